//! Acknowledges a transaction once enough zones have all of its writes.
//!
//! ```text
//! client -> anchor's leader: Transact, at zones:N      commits like any other, and releases its locks
//!           written shards : AwaitZones                -> the zones that have the shard's writes
//! client <- anchor's leader: Transacted                once N zones are common to all shards
//! ```
//!
//! Nothing is stored. The retry of a committed transaction repeats the wait.
//!
//! Invariant: each zone in the response has every write of the transaction.

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use meridian_causal::{OpId, ZoneId};

use crate::api::internal_requests::InternalRequest;
use crate::api::request::Response;
use crate::api::request_origin::{RequestOrigin, Requester};
use crate::api::transaction::{Transaction, TransactionAction, TransactionResult};
use crate::catalog::Mode;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::leader::zone_acks::response_deadline_ns;
use crate::limits::{LEVEL_WAITS_MAX, RESPONSE_MARGIN_MS};
use crate::node_context::NodeContext;
use crate::requests::zone_acks::check_write_level;
use crate::tracker::wait_reason::{CommitWait, InternalWait, LevelCommit};
use crate::tracker::waiters::Waiter;
use crate::tracker::{CallTarget, InternalCall, RoutedRequest};

/// The requests that wait for other zones on this core.
#[derive(Default)]
pub(crate) struct LevelWaits {
    open: BTreeMap<u64, LevelWait>,
    last_id: u64,
}

struct LevelWait {
    origin: RequestOrigin,
    deadline_ns: u64,
    keyspace: KeyspaceId,
    op_id: OpId,
    need: u16,
    /// The result to acknowledge. `None` if the request only asks for the zones.
    transacted: Option<Box<TransactionResult>>,
    shards: BTreeMap<ShardId, ShardProgress>,
}

#[derive(Default)]
struct ShardProgress {
    zones: BTreeSet<ZoneId>,
    is_asked: bool,
}

impl LevelWaits {
    /// Removes all waits after a store failure, and returns their senders.
    pub(crate) fn take_origins(&mut self) -> impl Iterator<Item = RequestOrigin> {
        std::mem::take(&mut self.open)
            .into_values()
            .map(|wait| wait.origin)
    }
}

impl LevelWait {
    /// Returns the zones that have the writes of every shard.
    fn common_zones(&self) -> Vec<ZoneId> {
        let first = self.shards.values().take(1).flat_map(|shard| &shard.zones);
        let is_common =
            |zone: &ZoneId| self.shards.values().all(|shard| shard.zones.contains(zone));
        first.copied().filter(is_common).collect()
    }

    /// Returns the shards to ask, each with the number of zones to wait for.
    ///
    /// If every shard has enough zones, but not the same ones, each waits for one more.
    fn take_due(&mut self, zone_count: usize) -> Vec<(ShardId, u16)> {
        let need = usize::from(self.need);
        let has_enough_each = self.shards.values().all(|shard| shard.zones.len() >= need);

        let mut due = Vec::new();
        for (id, shard) in self.shards.iter_mut().filter(|(_, shard)| !shard.is_asked) {
            let wanted = if has_enough_each {
                zone_count.min(shard.zones.len() + 1)
            } else {
                need
            };
            if shard.zones.len() < wanted {
                shard.is_asked = true;
                due.push((*id, wanted.saturating_as()));
            }
        }
        due
    }

    fn into_result(self) -> Result<Response, Error> {
        let (zones, need, op_id) = (self.common_zones(), self.need, self.op_id);
        match self.transacted {
            None => Ok(Response::ZonesHolding(zones)),
            Some(_) if zones.len() < usize::from(need) => {
                Err(Error::TransactionLevelNotReached { zones, need, op_id })
            }
            Some(mut transacted) => {
                transacted.zones = zones;
                Ok(Response::Transacted(transacted))
            }
        }
    }
}

impl Core {
    /// Commits a transaction, and withholds its response until `zones` zones have it.
    pub(super) fn start_commit_with_level(
        &mut self,
        routed: RoutedRequest,
        transaction: Transaction,
        zones: u16,
    ) {
        let anchor = routed.group;
        let checked = self.groups.group(anchor).map_or(Ok(()), |group| {
            check_write_level(group, &self.node, transaction.op_id, zones)
        });
        if let Err(error) = checked {
            return self.tracker.respond(routed.origin, Err(error));
        }
        // The commit of a `sync` group has reached that many zones.
        if anchor.spans_zones()
            && 2 * usize::from(zones) <= zone_count(&self.node, anchor.keyspace) + 1
        {
            return self.start_commit(routed, transaction);
        }

        let sharding = self.node.sharding(anchor.keyspace);
        let written = |branch: &[TransactionAction]| {
            let writes = branch.iter().filter(|action| action.is_write());
            let shards: BTreeSet<ShardId> =
                writes.map(|write| sharding.shard_of(write.key())).collect();
            shards.into_iter().collect()
        };
        let commit = LevelCommit {
            origin: routed.origin,
            deadline_ns: response_deadline_ns(
                &self.node,
                anchor,
                routed.origin,
                routed.deadline_ns,
            ),
            anchor,
            op_id: transaction.op_id,
            zones,
            then: written(&transaction.then),
            otherwise: written(&transaction.otherwise),
        };

        // The commit has a deadline of its own, and its error says more than a timeout here would.
        let waiter = Waiter {
            origin: routed.origin,
            ..Waiter::internal(
                InternalWait::Commit(CommitWait::LevelCommit(Box::new(commit))),
                u64::MAX,
            )
        };
        let Ok(ticket) = self.tracker.waiters.try_add(waiter) else {
            let what = "the table of waiting requests".to_owned();
            return self
                .tracker
                .respond(routed.origin, Err(Error::Overloaded { what }));
        };
        let origin = RequestOrigin::Internal(ticket);
        self.start_commit(RoutedRequest { origin, ..routed }, transaction);
    }

    /// Starts the wait for other zones, if the transaction has committed and has written anything.
    pub(super) fn handle_level_commit(
        &mut self,
        commit: LevelCommit,
        result: Result<Response, Error>,
    ) {
        let Ok(Response::Transacted(transacted)) = result else {
            return self.tracker.respond(commit.origin, result);
        };
        let mut shards = if transacted.succeeded {
            commit.then
        } else {
            commit.otherwise
        };
        if self.node.config.injected_bugs.ack_anchor_only.is_on() {
            shards = vec![commit.anchor.shard];
        }
        if shards.is_empty() {
            return self
                .tracker
                .respond(commit.origin, Ok(Response::Transacted(transacted)));
        }

        let progress = || ShardProgress {
            zones: commit.anchor.local_zone().collect(),
            is_asked: false,
        };
        self.start_level_wait(LevelWait {
            origin: commit.origin,
            deadline_ns: commit.deadline_ns,
            keyspace: commit.anchor.keyspace,
            op_id: commit.op_id,
            need: commit.zones,
            transacted: Some(transacted),
            shards: shards
                .into_iter()
                .map(|shard| (shard, progress()))
                .collect(),
        });
    }

    /// Responds with the zones that have all acknowledged writes of `keyspace`, once they are `zones` or the
    /// deadline is near.
    pub(crate) fn await_zones_in_all_shards(
        &mut self,
        from: Requester,
        keyspace: KeyspaceId,
        zones: u16,
        since_ms: u64,
    ) {
        let Some(record) = self.node.catalog.keyspaces.get(&keyspace) else {
            return self
                .tracker
                .respond(from.origin, Err(Error::KeyspaceNotFound));
        };
        if record.policy.mode == Mode::Snapshot {
            let level = "the writes of a snapshot keyspace cannot wait for other zones".to_owned();
            return self
                .tracker
                .respond(from.origin, Err(Error::LevelUnsupported { level }));
        }

        let shards = (0..record.shards).map(|shard| (ShardId(shard), ShardProgress::default()));
        self.start_level_wait(LevelWait {
            origin: from.origin,
            deadline_ns: from.deadline_ns,
            keyspace,
            op_id: OpId {
                stamp_ms: since_ms,
                id: 0,
            },
            need: zones.max(1),
            transacted: None,
            shards: shards.collect(),
        });
    }

    fn start_level_wait(&mut self, wait: LevelWait) {
        if self.level_waits.open.len() >= LEVEL_WAITS_MAX {
            return self.tracker.respond(wait.origin, wait.into_result());
        }

        self.level_waits.last_id += 1;
        let id = self.level_waits.last_id;
        self.level_waits.open.insert(id, wait);
        self.ask_shards(id);
    }

    fn ask_shards(&mut self, id: u64) {
        let Some(wait) = self.level_waits.open.get_mut(&id) else {
            return;
        };
        let (keyspace, op_id, deadline_ns) = (wait.keyspace, wait.op_id, wait.deadline_ns);

        for (shard, zones) in wait.take_due(zone_count(&self.node, keyspace)) {
            match self.node.group_for_shard(keyspace, shard) {
                Ok(group) => self.send_internal(InternalCall::new(
                    CallTarget::Leader(group),
                    InternalRequest::AwaitZones {
                        keyspace,
                        shard,
                        op_id,
                        zones,
                    },
                    (
                        InternalWait::Commit(CommitWait::ShardLevel { id, shard }),
                        deadline_ns,
                    ),
                )),
                Err(error) => self.handle_shard_level(id, shard, Err(error)),
            }
        }
    }

    /// Handles the response of `shard`. After a failure, the next tick asks it again.
    pub(super) fn handle_shard_level(
        &mut self,
        id: u64,
        shard: ShardId,
        result: Result<Response, Error>,
    ) {
        let Some(wait) = self.level_waits.open.get_mut(&id) else {
            return;
        };
        let (progress, has_succeeded) = (wait.shards.entry(shard).or_default(), result.is_ok());
        progress.is_asked = false;

        match result {
            Ok(Response::ZonesHolding(zones))
            | Err(Error::TransactionLevelNotReached { zones, .. }) => {
                progress.zones.extend(zones);
            }
            // After an alter, the client's retry resumes the wait in the successor.
            Err(Error::OutcomeUnknown { .. } | Error::KeyspaceMoving | Error::KeyspaceNotFound) => {
                let (origin, op_id) = (wait.origin, wait.op_id);
                self.level_waits.open.remove(&id);
                return self
                    .tracker
                    .respond(origin, Err(Error::OutcomeUnknown { op_id }));
            }
            Ok(_) | Err(_) => {}
        }

        let is_late = wait.deadline_ns <= self.node.now.after_ms(RESPONSE_MARGIN_MS);
        let is_over = is_late && wait.shards.values().all(|shard| !shard.is_asked);
        if is_over || wait.common_zones().len() >= usize::from(wait.need) {
            self.finish_level_wait(id);
        } else if has_succeeded {
            self.ask_shards(id);
        }
    }

    pub(crate) fn tick_level_waits(&mut self) {
        let waits = self.level_waits.open.iter();
        let waits: Vec<(u64, u64)> = waits.map(|(id, wait)| (*id, wait.deadline_ns)).collect();
        for (id, deadline_ns) in waits {
            if deadline_ns <= self.node.now.mono_ns {
                self.finish_level_wait(id);
            } else {
                self.ask_shards(id);
            }
        }
    }

    fn finish_level_wait(&mut self, id: u64) {
        if let Some(wait) = self.level_waits.open.remove(&id) {
            self.tracker.respond(wait.origin, wait.into_result());
        }
    }
}

fn zone_count(node: &NodeContext, keyspace: KeyspaceId) -> usize {
    let record = node.catalog.keyspaces.get(&keyspace);
    record.map_or(0, |record| record.policy.zones.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a wait for two zones, whose shards have reported `zones`.
    fn wait(zones: [&[u16]; 2]) -> LevelWait {
        let progress = |zones: &[u16]| ShardProgress {
            zones: zones.iter().copied().map(ZoneId).collect(),
            is_asked: false,
        };
        LevelWait {
            origin: RequestOrigin::Core,
            deadline_ns: 0,
            keyspace: KeyspaceId::DEFAULT,
            op_id: OpId { stamp_ms: 0, id: 1 },
            need: 2,
            transacted: None,
            shards: (0..).map(ShardId).zip(zones.map(progress)).collect(),
        }
    }

    #[test]
    fn only_a_shard_with_too_few_zones_is_asked_and_only_once() {
        let mut wait = wait([&[1, 2], &[1]]);
        assert_eq!(wait.take_due(3), [(ShardId(1), 2)]);
        assert_eq!(wait.take_due(3), []);
    }

    #[test]
    fn parts_in_different_zones_do_not_meet_the_level() {
        let mut wait = wait([&[1, 2], &[1, 3]]);
        assert_eq!(wait.common_zones(), [ZoneId(1)]);
        assert_eq!(wait.take_due(3), [(ShardId(0), 3), (ShardId(1), 3)]);
    }
}
