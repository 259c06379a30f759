//! Prepares operations for submission to the cores, and encodes the cores' results. The `Operate`
//! stream and the unary RPCs share this code.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::levels::Shown;
use meridian_core::api::mirror::MirrorStamp;
use meridian_core::api::request::{Answer, Request, Response};
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;
use meridian_proto::kv::v1 as kv;

use super::KvService;
use crate::access::Rights;
use crate::convert::answers::Served;
use crate::convert::scope::{Prepared, Scope};
use crate::convert::transactions::ShardCompare;
use crate::convert::{Failure, sessions};
use crate::cores::{Done, Kind, Replies, Submission, Ticket};

/// The result of an operation as a `kv.v1` response message.
#[derive(Clone, Debug)]
pub(crate) enum Worded {
    Get(kv::GetResponse),
    Write(kv::WriteResponse),
    Transact(kv::TransactResponse),
    Validate(kv::ValidateResponse),
}

/// How a response is delivered. On a stream, the enclosing message has the serving node and the
/// timestamp once for all its responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Unary,
    Stream,
}

/// An operation that a single shard serves.
#[derive(Clone, Debug)]
pub(crate) enum Single {
    Get(kv::Get),
    /// A stamped get that omits long values and the fields of maps.
    Metadata(kv::Get),
    Put(kv::Put),
    Delete(kv::Delete),
    Add(kv::Add),
    Expire(kv::Expire),
    ChangeFields(kv::ChangeFields),
    Transact(kv::Transact),
    /// Comparisons whose keys all belong to one shard.
    Validate(ShardCompare),
    /// A write whose kind is missing, or unknown to this node.
    Unknown,
}

impl Single {
    const fn kind(&self) -> Kind {
        match self {
            Self::Get(_) | Self::Metadata(_) => Kind::Get,
            Self::Put(_) | Self::Unknown => Kind::Put,
            Self::Delete(_) => Kind::Delete,
            Self::Add(_) => Kind::Add,
            Self::Expire(_) => Kind::Expire,
            Self::ChangeFields(_) => Kind::Fields,
            Self::Transact(_) => Kind::Transact,
            Self::Validate(_) => Kind::Validate,
        }
    }
}

/// The destination of an operation's result, and the operation's timeout.
pub(super) struct Slot<'a> {
    pub(super) replies: &'a Arc<Replies>,
    pub(super) id: u64,
    pub(super) timeout: Duration,
    /// Whether the operation may be forwarded to the home zone if this zone has only a mirror of
    /// the keyspace.
    pub(super) forward: bool,
}

impl KvService {
    /// Checks that the node accepts client requests. Fails while the node is shutting down or
    /// bootstrapping, or may not serve from its store.
    pub(crate) fn admit(&self) -> Result<(), Failure> {
        let shared = &self.calls.shared;
        if shared.is_draining() {
            return Err(Failure::draining());
        }
        let awaited = || shared.is_founding().then(|| self.calls.links.awaited());
        let reason = shared.withheld().or_else(awaited);
        reason.map_or(Ok(()), |reason| Err(Failure::withheld(reason)))
    }

    /// Validates and authorizes an operation, and returns it ready for submission to its core.
    pub(super) fn submission(
        &self,
        scope: &Scope<'_>,
        single: Single,
        slot: &Slot<'_>,
    ) -> Result<Submission, Failure> {
        let kind = single.kind();
        let prepared = match single {
            Single::Get(get) => scope.get(get),
            Single::Metadata(get) => scope.metadata(get),
            Single::Put(put) => scope.put(put, fresh_id),
            Single::Delete(delete) => scope.delete(delete, fresh_id),
            Single::Add(add) => scope.add(add, fresh_id),
            Single::Expire(expire) => scope.expire(expire, fresh_id),
            Single::ChangeFields(change) => scope.change_fields(change, fresh_id),
            Single::Transact(transact) => scope.transact(transact, fresh_id),
            Single::Validate(part) => scope.validation(part),
            Single::Unknown => Err(Failure::missing("write")),
        };
        let prepared = prepared.inspect_err(|failure| {
            self.calls
                .answered(scope.keyspace.id, kind, failure.reason(), Duration::ZERO);
        })?;
        let Prepared {
            shard,
            request,
            key,
            session,
            level,
            every_version,
            op_id,
            action_keys,
            verdict,
        } = prepared;
        let ticket = Ticket {
            replies: Arc::clone(slot.replies),
            slot: slot.id,
            kind,
            started: Instant::now(),
            deadline_ns: self
                .calls
                .shared
                .clock
                .now()
                .after_ms(crate::calls::millis(slot.timeout)),
            keyspace: scope.keyspace.id,
            shard,
            key,
            session,
            level,
            every_version,
            op_id,
            action_keys,
            verdict,
        };
        let request = if slot.forward {
            Request::AtHome(Box::new(request))
        } else {
            request
        };
        Ok(Submission { request, ticket })
    }

    /// Encodes a core's result as a response message.
    pub(super) fn word(
        &self,
        catalog: &Catalog,
        done: Done,
        form: Form,
    ) -> Result<Worded, Failure> {
        let Done { ticket, by, result } = done;
        let op_id = ticket.op_id;
        let response =
            result.map_err(|error| Failure::named(error, catalog).of_operation(op_id))?;
        let (response, shown) = sessions::unwrap(response);
        let keyspace = catalog
            .keyspaces
            .get(&ticket.keyspace)
            .ok_or_else(|| Failure::from_core(Error::KeyspaceNotFound).of_operation(op_id))?;
        let scope = Scope {
            catalog,
            keyspace,
            zone: self.calls.shared.zone,
            times: self.calls.shared.clock.times(),
            rights: Rights::nothing(),
        };
        let session = session_after(&scope, &ticket, &response, shown.as_deref());
        let (response, mirror) = from_mirror(response);
        let served = self.served(by, session, mirror, form);
        self.word_response(&scope, ticket, response, served, shown)
    }

    fn word_response(
        &self,
        scope: &Scope<'_>,
        ticket: Ticket,
        response: Response,
        served: Served,
        shown: Option<Box<Shown>>,
    ) -> Result<Worded, Failure> {
        let say = |mut get: kv::GetResponse| {
            if let Some(shown) = &shown {
                scope.say_shown(&mut get, shown);
            }
            Worded::Get(get)
        };
        match response {
            Response::Read(Answer::Key(set)) => {
                let metrics = &self.calls.shared.metrics;
                metrics.found(set.siblings().len(), scope.shows().is_conflict(&set));
                let (key, level) = (&ticket.key, ticket.level);
                Ok(say(if ticket.every_version {
                    scope.get_every(key, &set, level, served)
                } else {
                    scope.get_response(key, &set, level, served)
                }))
            }
            Response::Read(Answer::Examined {
                set,
                stamp,
                held_through,
            }) => {
                let get = scope.get_response(&ticket.key, &set, ticket.level, served);
                Ok(say(scope.stamped(get, ticket.shard, stamp, held_through)))
            }
            Response::Read(Answer::Holds(holds)) => {
                Ok(Worded::Validate(kv::ValidateResponse { holds }))
            }
            Response::Transacted(transacted) => {
                let keys = ticket.action_keys.unwrap_or_default();
                let response = scope.transact_response(&transacted, &keys, served);
                response.map(Worded::Transact)
            }
            Response::Written(receipt) => {
                let written = scope.write_response(&ticket.key, &receipt, served);
                Ok(Worded::Write(written))
            }
            Response::Read(
                Answer::Page { .. }
                | Answer::Digest(_)
                | Answer::Count(_)
                | Answer::Touched(_)
                | Answer::Range { .. }
                | Answer::Leases(_)
                | Answer::Returned { .. }
                | Answer::Changed(_)
                | Answer::Shown(_)
                | Answer::Mirrored(..),
            )
            | Response::ViewOpened(_)
            | Response::ViewClosed
            | Response::Inner(_)
            | Response::Counted(..)
            | Response::LeasesFreed(_)
            | Response::LeaseHeld(_)
            | Response::LeaseEnded
            | Response::Mirror(_)
            | Response::MirrorShown(_)
            | Response::KeyspaceCreated(_)
            | Response::KeyspaceDeleted(_)
            | Response::NodeChanged(_)
            | Response::ZoneAdded(_)
            | Response::UsersChanged(_)
            | Response::KeyspaceAltered { .. }
            | Response::Lag(_)
            | Response::Groups(_)
            | Response::Backup(_)
            | Response::Copies(_) => Err(Failure::unexpected_answer()),
        }
    }
}

impl KvService {
    /// Returns the metadata of a response, including which node served it and when. On a stream,
    /// the enclosing message has most of this once for all its responses.
    fn served(
        &self,
        by: Option<NodeId>,
        session: Bytes,
        mirror: Option<MirrorStamp>,
        form: Form,
    ) -> Served {
        let other = by.and_then(|node| self.calls.shared.served_by_node(node));
        match form {
            Form::Stream => Served {
                by: other,
                stamp_ms: 0,
                session,
                mirror,
            },
            Form::Unary => Served {
                by: Some(other.unwrap_or_else(|| self.calls.shared.served_by())),
                stamp_ms: self.calls.shared.clock.stamp_ms(),
                session,
                mirror,
            },
        }
    }
}

/// Returns the updated session token for a response. The token is empty if the request had no
/// session.
fn session_after(
    scope: &Scope<'_>,
    ticket: &Ticket,
    response: &Response,
    shown: Option<&Shown>,
) -> Bytes {
    if let Response::Written(receipt) = response {
        scope.session_after_write(&ticket.session, ticket.shard, receipt)
    } else if let (Response::Read(answer), Some(shown)) = (response, shown) {
        scope.session_after_read(&ticket.session, ticket.shard, answer, &shown.seen)
    } else {
        Bytes::new()
    }
}

/// Splits a mirror's response into the read result and the mirror's stamp. Other responses are
/// returned unchanged.
fn from_mirror(response: Response) -> (Response, Option<MirrorStamp>) {
    if let Response::Read(Answer::Mirrored(answer, stamp)) = response {
        (Response::Read(*answer), Some(stamp))
    } else {
        (response, None)
    }
}

/// Number of bits of an op id that hold the per-process sequence number. A process cannot exhaust
/// them.
const NUMBER_BITS: u32 = 48;

/// Generates an op id for a write whose client did not supply one.
///
/// The id has the same layout as those of Meridian's own clients: ten bytes that identify the
/// process, then a sequence number. Records with such ids compress well when they are sent
/// together.
pub(crate) fn fresh_id() -> u128 {
    static PROCESS: LazyLock<u128> = LazyLock::new(|| process_part() << NUMBER_BITS);
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    *PROCESS | u128::from(NUMBER.fetch_add(1, Ordering::Relaxed))
}

/// Returns a random value that is unique to this process. If no entropy is available, the current
/// time is used instead, so that processes do not all start from the same id.
fn process_part() -> u128 {
    let mut bytes = [0; 16];
    match getrandom::fill(&mut bytes) {
        Ok(()) => u128::from_be_bytes(bytes),
        Err(_) => std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .map_or(0, |since| since.as_nanos()),
    }
}
