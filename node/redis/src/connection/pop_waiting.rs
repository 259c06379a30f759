//! Serves the commands that wait for an element, such as `BRPOP`.
//!
//! The clients of this node that wait for the same keys form a queue. The first is woken when one of
//! the keys changes, and does an ordinary pop once it sees an element. An idle client therefore writes nothing
//! to the log.
//!
//! Invariant: only the wait is ever cancelled. A pop that has been sent always gets its reply.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use meridian_node_server::limits::KEY_WAIT_LEADER_INTERVAL;
use meridian_node_server::service::ChangeSeen;
use meridian_proto::kv::v1 as kv;
use tokio::time::{Instant, sleep, timeout_at};

use super::blocked_pop::BlockedPop;
use super::session::RedisSession;
use crate::commands::failure_reply;
use crate::limits::{REDIS_POP_OUTAGE_MAX, REDIS_POP_RECHECK_INTERVAL, REDIS_POP_RETRY_DELAY};
use crate::protocol::errors;
use crate::protocol::reply::Reply;
use crate::transactions::watched_keys::WatchedKeys;

/// Counts a client as blocked until it is dropped.
struct BlockedCount<'a>(&'a AtomicUsize);

impl Drop for BlockedCount<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RedisSession {
    /// Pops from the first key that has an element. Returns `None` if the client should keep waiting,
    /// because all are empty or a shard is electing a leader.
    pub(super) async fn try_pop(
        &mut self,
        blocked: &mut BlockedPop,
    ) -> Result<Option<Reply>, Reply> {
        let started = Instant::now();
        let result = self.pop_first(blocked).await;
        let result = result.inspect_err(|error| self.writes.record_failure(error));
        if !result.as_ref().is_err_and(errors::is_transient) {
            self.pop_failure_time = Duration::ZERO;
            return result;
        }

        self.pop_failure_time += started.elapsed().max(REDIS_POP_RETRY_DELAY);
        if self.pop_failure_time >= REDIS_POP_OUTAGE_MAX {
            return result;
        }
        sleep(REDIS_POP_RETRY_DELAY).await;
        Ok(None)
    }

    async fn pop_first(&mut self, blocked: &mut BlockedPop) -> Result<Option<Reply>, Reply> {
        let command = &blocked.command;
        // A pop decides for itself whether the first key is empty, which saves a round trip between zones.
        let first = command.keys.get(..1).unwrap_or_default();
        let has_first = std::mem::take(&mut blocked.trusts_replica)
            && self
                .peek(first, &command.pop, kv::read_level::Kind::Eventual)
                .await?
                .is_some();
        let found = if has_first {
            first.first()
        } else {
            self.peek(
                &command.keys,
                &command.pop,
                kv::read_level::Kind::Linearizable,
            )
            .await?
            .map(|(key, _)| key)
        };
        let Some(key) = found else {
            return Ok(None);
        };
        self.record_writes();
        let must_queue = self
            .frontend
            .hot_keys
            .queues_plain_writes(self.backend().keyspace, key);
        let reply = if command.is_move || must_queue {
            // Another node may already have encoded the reply.
            let none = Reply::Encoded(Reply::NullArray.to_bytes(self.protocol));
            let replies = self
                .transact(vec![blocked.step.clone()], &WatchedKeys::default())
                .await?;
            replies
                .and_then(|mut replies| replies.pop())
                .filter(|reply| ![Reply::Null, Reply::NullArray, none].contains(reply))
        } else {
            let result = self
                .backend()
                .change_members(key, command.pop.clone())
                .await;
            let member = result
                .map_err(|error| errors::from_service(&error))?
                .members
                .pop();
            member.map(|member| command.to_reply(key, member))
        };
        blocked.has_lost_race = reply.is_none();
        Ok(reply)
    }

    /// Returns the first of `keys` from which `pop` would return an element, and the number of elements that would remain.
    async fn peek<'k>(
        &self,
        keys: &'k [Bytes],
        pop: &kv::MemberOp,
        kind: kv::read_level::Kind,
    ) -> Result<Option<(&'k Bytes, u64)>, Reply> {
        let backend = self.backend();
        let level = backend.mirror_read_level().unwrap_or(kv::ReadLevel {
            kind: kind.into(),
            ..kv::ReadLevel::default()
        });
        // A pop of no element checks the type and the keyspace's rules for pops, and reads only the size.
        let probe = kv::MemberOp {
            count: 0,
            ..pop.clone()
        };
        let results = join_all(
            keys.iter()
                .map(|key| backend.read_members(key, probe.clone(), Some(level))),
        )
        .await;
        for (key, result) in keys.iter().zip(results) {
            let result = result.map_err(|error| errors::from_service(&error))?;
            match failure_reply(&result.failure) {
                Some(error) if kind == kv::read_level::Kind::Linearizable => return Err(error),
                None if result.size > 0 => return Ok(Some((key, result.size - 1))),
                Some(_) | None => {}
            }
        }
        Ok(None)
    }

    /// Waits until an element may be available. This can be cancelled.
    pub(super) async fn wait_for_element(&self, blocked: &mut BlockedPop) {
        if std::mem::take(&mut blocked.has_lost_race) {
            return;
        }
        self.frontend
            .blocked_clients
            .fetch_add(1, Ordering::Relaxed);
        let _counted = BlockedCount(&self.frontend.blocked_clients);
        let command = &blocked.command;
        if blocked.turn.is_none() {
            blocked.turn = Some(
                self.frontend
                    .pop_queues
                    .join(self.database, &command.keys)
                    .lock_owned()
                    .await,
            );
        }

        let (calls, keyspace) = (&self.frontend.service.calls, self.backend().keyspace);
        let waiters = &self.frontend.key_waiters;
        let Some(waiter) = waiters.register(calls, keyspace, &command.keys) else {
            return sleep(KEY_WAIT_LEADER_INTERVAL).await;
        };

        let recheck = Instant::now() + REDIS_POP_RECHECK_INTERVAL;
        loop {
            match self
                .peek(&command.keys, &command.pop, kv::read_level::Kind::Eventual)
                .await
            {
                Ok(None) => {}
                Ok(Some((_, remaining))) => {
                    // The next client need not wait for this one's pop if there is an element for it too.
                    blocked.turn.take_if(|_| remaining > 0);
                    blocked.trusts_replica = true;
                    return;
                }
                // The attempt that follows returns the error to the client, if it persists.
                Err(_) => return sleep(REDIS_POP_RETRY_DELAY).await,
            }
            if timeout_at(recheck, waiter.changed()).await != Ok(ChangeSeen::Locally) {
                return;
            }
        }
    }
}
