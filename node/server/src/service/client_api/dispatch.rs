//! Prepares client operations for the cores, and encodes their results. The `Operate` stream and
//! the unary RPCs share this code.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_core::Error;
use meridian_core::api::mirror::MirrorReadInfo;
use meridian_core::api::read_levels::AnnotatedRead;
use meridian_core::api::request::{ReadResult, Receipt, Response};
use meridian_core::catalog::Catalog;
use meridian_core::ids::{KeyspaceId, NodeId};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;
use meridian_proto::retry::MAJORITY_REACHABLE;

use crate::access::Permissions;
use crate::api_error::ApiError;
use crate::convert::maps::require_whole;
use crate::convert::request_scope::{PreparedRequest, RequestScope};
use crate::convert::responses::ResponseMeta;
use crate::convert::sessions;
use crate::convert::transactions::ShardComparisons;
use crate::cores::{CompletedRequest, CoreSubmission, ResponseQueue, ResponseTicket};
use crate::service::KvService;
use crate::usage::{PhaseTimer, RequestKind, RequestSource};
use meridian_core::error::EffectStatus;

/// The result of an operation as a `kv.v1` response message.
#[derive(Clone, Debug)]
pub enum WireResponse {
    /// The result of a read.
    Get(kv::GetResponse),
    /// The receipt of a write.
    Write(kv::WriteResponse),
    /// The outcome of a transaction.
    Transact(kv::TransactResponse),
    /// Whether a transaction's reads are still current.
    Validate(kv::ValidateResponse),
}

/// Whether a response answers a unary call or is sent on the `Operate` stream. On the stream, the
/// serving node and the timestamp are sent once per message rather than in each response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::service) enum ResponseMode {
    Unary,
    Stream,
}

/// An operation that a single shard serves.
#[derive(Clone, Debug)]
pub enum ShardOp {
    /// A client's operation, other than a scan or a validation.
    Client(Operation),
    /// A get that returns the key's version stamp (a token with which a transaction detects
    /// changes), but omits long values and the fields of maps.
    Metadata(kv::Get),
    /// Checks the conditions of a transaction without writing anything. All their keys belong to
    /// one shard.
    Validate(ShardComparisons),
    /// A write whose kind is missing, or unknown to this node.
    Unknown,
}

impl ShardOp {
    fn prepare(self, scope: &RequestScope<'_>) -> Result<PreparedRequest, ApiError> {
        match self {
            Self::Client(Operation::Get(get)) => scope.prepare_get(get),
            Self::Metadata(get) => scope.prepare_metadata(get),
            Self::Client(Operation::Put(put)) => scope.prepare_put(put, fresh_op_id),
            Self::Client(Operation::Delete(delete)) => scope.prepare_delete(delete, fresh_op_id),
            Self::Client(Operation::Add(add)) => scope.prepare_add(add, fresh_op_id),
            Self::Client(Operation::BoundedWrite(write)) => {
                scope.prepare_bounded_write(write, fresh_op_id)
            }
            Self::Client(Operation::ReservingGet(get)) => scope.prepare_reserving_get(get),
            Self::Client(Operation::Expire(expire)) => scope.prepare_expire(expire, fresh_op_id),
            Self::Client(Operation::ChangeFields(change)) => {
                scope.prepare_change_fields(change, fresh_op_id)
            }
            Self::Client(Operation::ChangeMembers(change)) => {
                scope.prepare_change_members(change, fresh_op_id)
            }
            Self::Client(Operation::Transact(transact)) => {
                scope.prepare_transaction(transact, fresh_op_id)
            }
            Self::Validate(part) => scope.prepare_validation(part),
            Self::Client(
                Operation::Scan(_)
                | Operation::DescendingScan(_)
                | Operation::Query(_)
                | Operation::Validate(_),
            ) => Err(ApiError::missing("operation on one shard")),
            Self::Unknown => Err(ApiError::missing("write")),
        }
    }

    const fn kind(&self) -> RequestKind {
        let operation = match self {
            Self::Client(operation) => operation,
            Self::Metadata(_) => return RequestKind::Get,
            Self::Validate(_) => return RequestKind::Validate,
            Self::Unknown => return RequestKind::Put,
        };
        match operation {
            Operation::Get(_) | Operation::ReservingGet(_) => RequestKind::Get,
            Operation::Put(_) => RequestKind::Put,
            Operation::Delete(_) => RequestKind::Delete,
            Operation::Add(_) | Operation::BoundedWrite(_) => RequestKind::Add,
            Operation::Expire(_) => RequestKind::Expire,
            Operation::ChangeFields(_) | Operation::ChangeMembers(_) => RequestKind::Fields,
            Operation::Transact(_) => RequestKind::Transact,
            Operation::Validate(_) => RequestKind::Validate,
            Operation::Scan(_) | Operation::DescendingScan(_) | Operation::Query(_) => {
                RequestKind::Scan
            }
        }
    }

    /// Returns whether the caller of this write depends on its result, and not only on its success.
    fn needs_result(&self) -> bool {
        let is_increment = |field: &kv::FieldChange| {
            matches!(field.change, Some(kv::field_change::Change::Add(_)))
        };
        matches!(
            self,
            Self::Client(
                Operation::Add(_) | Operation::BoundedWrite(_) | Operation::ChangeMembers(_)
            )
        ) || matches!(self, Self::Client(Operation::ChangeFields(change)) if change.fields.iter().any(is_increment))
    }
}

/// The destination of an operation's result, and the operation's timeout.
pub(in crate::service) struct ReplyDestination<'a> {
    pub(super) replies: &'a Arc<ResponseQueue>,
    pub(in crate::service) id: u64,
    pub(in crate::service) timeout: Duration,
    /// Whether the operation may be forwarded to the home zone if this zone has only a mirror of
    /// the keyspace.
    pub(in crate::service) forward: bool,
}

impl KvService {
    /// Checks that the node accepts client requests. Fails while the node is shutting down or
    /// bootstrapping, while its disk has stalled, or while its store is not valid, for example after its
    /// removal from the cluster.
    pub fn admit(&self) -> Result<(), ApiError> {
        let status = &self.calls.status;
        if status.lifecycle.is_draining() && !self.serves_while_draining {
            return Err(ApiError::draining());
        }
        if status.disk_latency.is_stalled() {
            return Err(ApiError::disk_stalled());
        }

        let awaited = || (!status.is_member()).then(|| self.calls.links.join_wait_reason());
        let reason = status
            .floor
            .wait_reason()
            .or_else(|| status.store.invalid_reason())
            .or_else(awaited);
        reason.map_or(Ok(()), |reason| Err(ApiError::not_admitted(reason)))
    }

    /// Validates and authorizes a client operation, and converts it to a request for the core that
    /// runs its shard.
    pub(super) fn prepare_submission(
        &self,
        scope: &RequestScope<'_>,
        op: ShardOp,
        slot: &ReplyDestination<'_>,
    ) -> Result<CoreSubmission, ApiError> {
        let (kind, needs_result) = (op.kind(), op.needs_result());
        let prepared = op.prepare(scope).inspect_err(|error| {
            self.calls
                .record_rejection(scope.keyspace.id, kind, error.reason());
        })?;
        let PreparedRequest {
            shard,
            request,
            key,
            session,
            level,
            all_versions: every_version,
            op_id,
            action_keys,
            member_ops,
            authorized,
        } = prepared;
        let started = Instant::now();
        let ticket = ResponseTicket {
            responses: Arc::clone(slot.replies),
            slot: slot.id,
            kind,
            started,
            timer: PhaseTimer::start(started),
            source: RequestSource::current(),
            request_bytes: 0,
            deadline_ns: self
                .calls
                .cluster
                .clock
                .now()
                .after_ms(crate::core_client::millis(slot.timeout)),
            keyspace: scope.keyspace.id,
            shard,
            key,
            session,
            level,
            all_versions: every_version,
            needs_result,
            op_id,
            action_keys,
            member_ops,
            memory: Vec::new(),
            authorized,
        };
        let request = request.with_forwarding(slot.forward);
        Ok(CoreSubmission { request, ticket })
    }

    /// Encodes the result of a completed operation as a `kv.v1` response message.
    pub(super) fn encode_result(
        &self,
        catalog: &Catalog,
        done: CompletedRequest,
        mode: ResponseMode,
    ) -> Result<WireResponse, ApiError> {
        let CompletedRequest {
            ticket,
            served_by: server,
            result,
        } = done;
        let op_id = ticket.op_id;
        let response = result.map_err(|error| {
            self.operation_error(error, catalog, ticket.keyspace)
                .with_op_id(op_id)
        })?;
        let (response, metadata) = sessions::split_metadata(response);
        let keyspace = catalog
            .keyspaces
            .get(&ticket.keyspace)
            .ok_or_else(|| ApiError::from_core(Error::KeyspaceNotFound).with_op_id(op_id))?;
        let scope = RequestScope {
            catalog,
            keyspace,
            zone: self.calls.cluster.local.zone,
            times: self.calls.cluster.clock.times(),
            permissions: Permissions::none(),
        };
        let session = session_after(&scope, &ticket, &response, metadata.as_deref());
        let (response, mirror) = split_mirror_stamp(response);
        let served = self.served_metadata(server, session, mirror, mode);
        self.encode_response(&scope, ticket, response, served, metadata)
    }

    /// Converts the error of an operation on `keyspace`. `NO_QUORUM` also reports whether this node
    /// reaches a majority of the keyspace's zones, from which a client decides how long to retry.
    pub(super) fn operation_error(
        &self,
        error: Error,
        catalog: &Catalog,
        keyspace: KeyspaceId,
    ) -> ApiError {
        let calls = &self.calls;
        if error == Error::DiskFull
            && let largest = &calls.usage.sizes.borrow().largest
            && !largest.is_empty()
        {
            let message = format!("{error}. {largest}");
            return ApiError::from_core(error).with_message(message);
        }

        let is_electing = error == Error::NoQuorum
            && catalog.keyspaces.get(&keyspace).is_some_and(|found| {
                calls.cluster.reachability.reaches_majority(
                    catalog,
                    calls.cluster.local.zone,
                    &found.policy.zones,
                )
            });
        let error = ApiError::from_core_with_names(error, catalog);
        if is_electing {
            error.with(MAJORITY_REACHABLE, true)
        } else {
            error
        }
    }

    fn record_read(&self, scope: &RequestScope<'_>, set: &SiblingSet) {
        let is_conflict = scope.conflict_policy().is_conflict(set);
        let metrics = &self.calls.metrics;
        metrics.record_read(set.siblings().len(), is_conflict);
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no operation of the stream gets another response"
    )]
    fn encode_response(
        &self,
        scope: &RequestScope<'_>,
        ticket: ResponseTicket,
        response: Response,
        served: ResponseMeta,
        metadata: Option<Box<AnnotatedRead>>,
    ) -> Result<WireResponse, ApiError> {
        let results = member_results(scope, &ticket.member_ops, &response)?;
        let annotate = |mut get: kv::GetResponse| {
            get.results = results;
            if let Some(metadata) = &metadata {
                scope.add_read_metadata(&mut get, metadata);
            }
            WireResponse::Get(get)
        };
        let (key, level) = (&ticket.key, ticket.level);
        match require_whole_result(key, response)? {
            Response::Read(ReadResult::Key(set)) => {
                self.record_read(scope, &set);
                let respond = if ticket.all_versions {
                    RequestScope::get_all_response
                } else {
                    RequestScope::get_response
                };
                Ok(annotate(respond(scope, key, &set, level, served)))
            }
            Response::Read(ReadResult::StampedKey {
                set,
                stamp,
                unchanged_through,
            }) => {
                let get = scope.get_response(key, &set, level, served);
                let get = scope.add_stamp(get, ticket.shard, stamp, unchanged_through);
                Ok(annotate(get))
            }
            Response::Read(ReadResult::Validated(holds)) => {
                Ok(WireResponse::Validate(kv::ValidateResponse { holds }))
            }
            Response::Transacted(transacted) => {
                let keys = ticket.action_keys.unwrap_or_default();
                let response = scope.transact_response(&transacted, &keys, served);
                response.map(WireResponse::Transact)
            }
            Response::Written(receipt) if ticket.needs_result && is_result_lost(&receipt) => {
                Err(ApiError::result_lost(receipt.op_id))
            }
            Response::Written(receipt) => {
                let written = scope.write_response(key, &receipt, served);
                Ok(WireResponse::Write(written))
            }
            _ => Err(ApiError::unexpected_response()),
        }
    }
}

/// Returns whether `receipt` acknowledges the retry of a write that returns a result, without that
/// result. A client would mistake it for the number 0, or for a pop from an empty list.
const fn is_result_lost(receipt: &Receipt) -> bool {
    receipt.repeated && receipt.number.is_none() && receipt.results.is_empty()
}

impl KvService {
    /// Returns the metadata of a response, including which node served it and when. On the
    /// `Operate` stream, the timestamp and this node's identity are omitted, because each message
    /// carries them once for all its responses.
    fn served_metadata(
        &self,
        server: Option<NodeId>,
        session: Bytes,
        mirror: Option<MirrorReadInfo>,
        mode: ResponseMode,
    ) -> ResponseMeta {
        let other = server.and_then(|node| self.calls.cluster.served_by_node(node));
        match mode {
            ResponseMode::Stream => ResponseMeta {
                served_by: other,
                stamp_ms: 0,
                session,
                mirror,
            },
            ResponseMode::Unary => ResponseMeta {
                served_by: Some(other.unwrap_or_else(|| self.calls.cluster.local.served_by())),
                stamp_ms: self.calls.cluster.clock.stamp_ms(),
                session,
                mirror,
            },
        }
    }
}

/// Returns the client's session token, updated with this response. The token is empty if the
/// request had no session.
fn session_after(
    scope: &RequestScope<'_>,
    ticket: &ResponseTicket,
    response: &Response,
    metadata: Option<&AnnotatedRead>,
) -> Bytes {
    if let Response::Written(receipt) = response {
        scope.session_after_write(&ticket.session, ticket.shard, receipt)
    } else if let (Response::Read(result), Some(metadata)) = (response, metadata) {
        scope.session_after_read(&ticket.session, ticket.shard, result, &metadata.seen)
    } else {
        Bytes::new()
    }
}

/// Returns the results of `ops`, the operations of a read of a set, a sorted set or a list.
fn member_results(
    scope: &RequestScope<'_>,
    ops: &[meridian_causal::MemberOp],
    response: &Response,
) -> Result<Vec<kv::MemberResult>, ApiError> {
    let (Response::Read(ReadResult::Key(set) | ReadResult::StampedKey { set, .. }), [_, ..]) =
        (response, ops)
    else {
        return Ok(Vec::new());
    };
    let results = meridian_core::collections::results_of_read(
        &scope.conflict_policy().read(set),
        ops,
        scope.catalog.level,
    );
    Ok(crate::convert::members::results_to_wire(
        &results.map_err(ApiError::from_core)?,
    ))
}

/// Returns `response`, unless it is a read of `key` that lacks a map because the map is too large.
fn require_whole_result(key: &[u8], response: Response) -> Result<Response, ApiError> {
    if let Response::Read(ReadResult::Key(set) | ReadResult::StampedKey { set, .. }) = &response {
        require_whole(key, set.map(), EffectStatus::None)?;
    }
    Ok(response)
}

/// Splits the response of a read-only mirror into the read result and a stamp that gives the number
/// and age of the snapshot that was read. Other responses are returned unchanged.
fn split_mirror_stamp(response: Response) -> (Response, Option<MirrorReadInfo>) {
    if let Response::Read(ReadResult::Mirrored(result, stamp)) = response {
        (Response::Read(*result), Some(stamp))
    } else {
        (response, None)
    }
}

/// Number of bits of a generated op id that hold the per-process sequence number. A process cannot
/// exhaust them.
const SEQUENCE_BITS: u32 = 48;

/// Generates an op id for a write whose client did not supply one.
///
/// The id has the same layout as those of Meridian's own clients: ten bytes that identify the
/// process, then a sequence number. Records with such ids compress well when they are sent
/// together.
pub(crate) fn fresh_op_id() -> u128 {
    static PROCESS_PREFIX: LazyLock<u128> = LazyLock::new(|| random_process_id() << SEQUENCE_BITS);
    static SEQUENCE: AtomicU64 = AtomicU64::new(0);
    *PROCESS_PREFIX | u128::from(SEQUENCE.fetch_add(1, Ordering::Relaxed))
}

/// Returns a random value that is unique to this process. If no entropy is available, the current
/// time is used instead, so that processes do not all start from the same id.
fn random_process_id() -> u128 {
    let mut bytes = [0; 16];
    match getrandom::fill(&mut bytes) {
        Ok(()) => u128::from_be_bytes(bytes),
        Err(_) => std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .map_or(0, |since| since.as_nanos()),
    }
}
