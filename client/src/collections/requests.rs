//! Sends operations on sets, sorted sets and lists.

use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use tokio::time::{Instant, sleep};
use wire::outcome::Outcome;

use super::{Action, Collection, MemberOp, MemberResult, Operation};
use crate::calls::client::{Client, wrong_result_type};
use crate::keys::key_operations::copy_bytes;
use crate::keys::keyspace::Keyspace;
use crate::reason;
use crate::values::error::{Error, ErrorKind};
use crate::values::options::{ReadOptions, WriteOptions, millis};
use crate::values::results::Written;
use crate::values::tokens_and_op_ids::{OpId, SessionToken};

/// The first and the longest pause of a pop that waits for a member.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// The result of [`Client::run`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MemberOutcome<T> {
    /// The result of the operation.
    pub result: T,
    /// The acknowledgement, if a write was sent.
    pub written: Option<Written>,
    /// The updated session token.
    pub session: SessionToken,
}

fn wrong_type() -> Error {
    Error::new(
        ErrorKind::Refused,
        reason::WRONG_TYPE,
        "the key holds another type, or has conflicting versions; read it with `get`",
    )
}

impl Client {
    /// Runs an operation on the collection at `key`, with `read` if it only reads, and otherwise with `write`.
    ///
    /// A TTL in `write` replaces the collection's. A write fails over to another zone only in a `sync` keyspace.
    pub async fn run<T>(
        &self,
        key: impl AsRef<[u8]>,
        operation: Operation<T>,
        read: &ReadOptions,
        write: &WriteOptions,
    ) -> Result<MemberOutcome<T>, Error> {
        let (key, Operation { op, decode, wait }) = (copy_bytes(key), operation);
        let waits = !wait.is_zero() && matches!(op.action(), Action::Pop | Action::PopRandom);
        if waits && write.op_id.is_some() {
            return Err(Error::invalid(
                "a pop that waits may need several writes, so it cannot have an op id",
            ));
        }
        let (started, mut pause) = (Instant::now(), POLL_INTERVAL_MIN);
        loop {
            let outcome = if waits {
                self.pop_if_present(&key, &op, read, write).await?
            } else if op.is_write() {
                self.change_members(&key, op.clone(), None, write).await?
            } else {
                self.read_members(&key, op.clone(), read).await?
            };
            let remaining = wait.saturating_sub(started.elapsed());
            if !waits || !outcome.result.members.is_empty() || remaining.is_zero() {
                return Ok(MemberOutcome {
                    result: decode(outcome.result),
                    written: outcome.written,
                    session: outcome.session,
                });
            }
            sleep(pause.min(remaining)).await;
            pause = (2 * pause).min(POLL_INTERVAL_MAX);
        }
    }

    /// Pops only after a read has seen a member, so that waiting writes nothing.
    async fn pop_if_present(
        &self,
        key: &Bytes,
        pop: &MemberOp,
        read: &ReadOptions,
        write: &WriteOptions,
    ) -> Result<MemberOutcome<MemberResult>, Error> {
        let probed = self
            .read_members(
                key,
                MemberOp {
                    count: 0,
                    ..pop.clone()
                },
                read,
            )
            .await?;
        if probed.result.size == 0 {
            return Ok(probed);
        }
        self.change_members(key, pop.clone(), None, write).await
    }

    async fn read_members(
        &self,
        key: &Bytes,
        op: MemberOp,
        options: &ReadOptions,
    ) -> Result<MemberOutcome<MemberResult>, Error> {
        let tokens = self.request_tokens(&options.session);
        let get = wire::Get {
            key: key.clone(),
            level: options.level_to_wire(),
            session: tokens.token.as_bytes().clone(),
            members: vec![op],
            ..wire::Get::default()
        };
        let Outcome::Get(mut get) = self.operate(wire::operation::Operation::Get(get)).await?
        else {
            return Err(wrong_result_type());
        };
        let session = SessionToken::from(get.session);
        self.update_session(&tokens, &session);
        let result = get.results.pop().ok_or_else(|| {
            Error::bad_response("the node runs a release without sets, sorted sets and lists")
        })?;
        if !result.failure.is_empty() {
            return Err(wrong_type());
        }
        Ok(MemberOutcome {
            result,
            written: None,
            session,
        })
    }

    /// Runs an operation that changes the collection at `key`. `expires_at_ms`, in milliseconds since the Unix
    /// epoch, takes precedence over the TTL in `options`.
    pub async fn change_members(
        &self,
        key: impl AsRef<[u8]>,
        op: MemberOp,
        expires_at_ms: Option<u64>,
        options: &WriteOptions,
    ) -> Result<MemberOutcome<MemberResult>, Error> {
        if options.lease.is_some() {
            return Err(Error::invalid(
                "members cannot be attached to a lease: leave the option `lease` unset",
            ));
        }
        let (key, tokens, intent) = (
            copy_bytes(key),
            self.request_tokens(&options.session),
            options.intent.to_wire(),
        );
        let change = wire::ChangeMembers {
            key: key.clone(),
            ops: vec![op],
            intent: intent.intent,
            context: intent.context,
            level: options.level.to_wire(),
            op_id: options.op_id.map(OpId::to_wire),
            ttl_ms: options.ttl.map_or(0, |ttl| millis(ttl).max(1)),
            session: tokens.token.as_bytes().clone(),
            renews: options.ttl.is_some() || expires_at_ms.is_some(),
            expires_at_ms: expires_at_ms.unwrap_or(0),
        };
        let Outcome::Write(mut write) = self
            .operate(wire::operation::Operation::ChangeMembers(change))
            .await?
        else {
            return Err(wrong_result_type());
        };
        let result = write.results.pop().ok_or_else(|| {
            Error::bad_response("the operation was applied, so do not repeat it; its result is unknown, because another zone applied it")
        })?;
        let written = Written::from_wire(key, write);
        self.update_session(&tokens, &written.session);
        Ok(MemberOutcome {
            result,
            session: written.session.clone(),
            written: Some(written),
        })
    }

    /// Reads about `limit` members of a set, a sorted set or a list of any size. `from` is empty for the first
    /// page, and otherwise the `next` of the previous one. Returns `None` if the key is absent.
    ///
    /// A list is read in order. Successive pages are separate reads, which together have every member that
    /// exists throughout. A page can be empty although more follow.
    pub async fn member_page(
        &self,
        key: impl AsRef<[u8]>,
        from: Bytes,
        limit: u32,
        options: &ReadOptions,
    ) -> Result<Option<Collection>, Error> {
        let page = wire::FieldSelection {
            from,
            limit: limit.max(1),
            names: Vec::new(),
        };
        let entry = self
            .read_selected(copy_bytes(key), options, false, Some(page))
            .await?;
        let found = (0..entry.siblings.len()).find_map(|index| entry.collection(index));
        match found {
            None if entry.found => Err(wrong_type()),
            found => Ok(found.cloned()),
        }
    }
}

impl Keyspace {
    /// Runs an operation on the set, sorted set or list at `key`; see [`collections`](crate::collections).
    pub async fn run<T>(&self, key: impl AsRef<[u8]>, operation: Operation<T>) -> Result<T, Error> {
        Ok(self
            .client()
            .run(key, operation, &self.read, &WriteOptions::default())
            .await?
            .result)
    }
}
