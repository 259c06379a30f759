//! Estimates the size of a peer message on the wire. The byte limits of queues and frames are
//! measured with this estimate.

use crate::api::backup::{BackupQuery, BackupRequest};
use crate::api::fast_path::FastPathBody;
use crate::api::internal_requests::{InternalRequest, InternalResponse};
use crate::api::peer_message::{PeerMessage, RaftSnapshotMessage, ReplicationMessage};
use crate::api::request::{Query, ReadResult, Request, Response, ShardRequest};
use crate::api::transaction::{
    ActionResult, Transaction, TransactionAction, TransactionComparison,
};
use crate::api::transaction_log::LoggedWrite;
use crate::api::watch::WatchResult;
use crate::api::write::Effect;
use crate::limits::KEY_SIZE_BYTES_MAX;
use bytes::Bytes;
use meridian_causal::{Content, MemberResult};

/// Estimated size of a message, excluding its keys and values.
const OVERHEAD: usize = 64;

/// Estimated size of an effect, excluding its key and value.
const EFFECT_OVERHEAD: usize = 96;

/// Returns the approximate size of `message` in bytes.
pub fn estimate_size(message: &PeerMessage) -> usize {
    let body = match message {
        PeerMessage::Raft { group: _, message } => {
            let entries = message
                .entries
                .iter()
                .map(|entry| entry.data.len() + entry.context.len() + OVERHEAD)
                .sum();
            message
                .snapshot
                .as_ref()
                .map_or(0, |snapshot| snapshot.data.len())
                .saturating_add(entries)
        }
        PeerMessage::Forward { request, .. } => request_size(request),
        PeerMessage::ForwardResponse { result, .. } => match &**result {
            Ok(response) => response_size(response),
            Err(_) => OVERHEAD,
        },
        PeerMessage::Replication { body, .. } => replication_size(body),
        PeerMessage::RaftSnapshot { group: _, body } => match body {
            RaftSnapshotMessage::Page { records, .. } => records.len(),
            RaftSnapshotMessage::Fetch { after, .. } => after.len(),
            RaftSnapshotMessage::Lost { .. } => 0,
        },
        PeerMessage::FastPath { message, .. } => match &message.body {
            FastPathBody::Stored(report) => report.proposals.len() * OVERHEAD / 2,
            FastPathBody::Poll(_) | FastPathBody::PollResponse(_) => 0,
        },
        PeerMessage::Pulse(_) => 0,
        PeerMessage::Admission(_) => OVERHEAD,
        PeerMessage::Relayed(relayed) => estimate_size(&relayed.message),
    };
    body + OVERHEAD
}

fn replication_size(body: &ReplicationMessage) -> usize {
    match body {
        ReplicationMessage::Subscribe { known, relay, .. } => {
            OVERHEAD * (known.len() + relay.len() + 1)
        }
        ReplicationMessage::Effects { effects, .. } => effects.iter().map(effect_size).sum(),
        ReplicationMessage::AntiEntropyRanges { ranges, .. } => {
            ranges.iter().map(|(to, _)| to.len() + OVERHEAD).sum()
        }
        ReplicationMessage::AntiEntropyStates { states, .. } => pairs_size(states),
        ReplicationMessage::AntiEntropyCompareKeys { ranges, .. } => ranges
            .iter()
            .map(|range| range.from.len() + range.to.len() + range.hashes.len() + OVERHEAD)
            .sum(),
        ReplicationMessage::AntiEntropyDifferences { differences, .. } => differences
            .iter()
            .map(|range| range.from.len() + range.to.len() + pairs_size(&range.states) + OVERHEAD)
            .sum(),
        ReplicationMessage::AntiEntropyCopied { plain, others, .. } => {
            plain.len() + pairs_size(&others.states) + OVERHEAD
        }
        ReplicationMessage::AntiEntropyOpIds { operations, .. } => pairs_size(operations),
        ReplicationMessage::CheckTombstones { tombstones, .. } => {
            tombstones.iter().map(|(key, _)| key.len() + OVERHEAD).sum()
        }
        ReplicationMessage::NeedsAntiEntropy
        | ReplicationMessage::AntiEntropyOpen { .. }
        | ReplicationMessage::AntiEntropyOpened { .. }
        | ReplicationMessage::AntiEntropyHashes { .. }
        | ReplicationMessage::AntiEntropyFetch { .. }
        | ReplicationMessage::AntiEntropyCopyKeys { .. }
        | ReplicationMessage::AntiEntropyFetchOpIds { .. }
        | ReplicationMessage::AntiEntropyLost { .. } => OVERHEAD,
    }
}

fn effect_size(effect: &Effect) -> usize {
    effect.key.len() + content_size(&effect.content) + EFFECT_OVERHEAD
}

pub(super) fn request_size(request: &Request) -> usize {
    match request {
        Request::Shard(request) => shard_request_size(request),
        Request::Internal(inner) => internal_request_size(inner),
        Request::Control(_) | Request::Local(_) => OVERHEAD,
    }
}

fn shard_request_size(request: &ShardRequest) -> usize {
    match request {
        ShardRequest::Write(write, _) => write.key.len() + content_size(&write.content) + OVERHEAD,
        ShardRequest::Transact(transaction, _) => transaction_size(transaction) + OVERHEAD,
        ShardRequest::Read(read) => query_size(&read.query),
        ShardRequest::Backup(BackupRequest::RestoreWrite(restored)) => {
            restored.effects.iter().map(effect_size).sum::<usize>() + OVERHEAD
        }
        ShardRequest::Backup(BackupRequest::RestoreLoad(page)) => page.records.len() + OVERHEAD,
        ShardRequest::Erase(request) => request.removal.size_bytes() + OVERHEAD,
        ShardRequest::Backup(_)
        | ShardRequest::Lag { .. }
        | ShardRequest::WriteCheck { .. }
        | ShardRequest::TransactionLog(_)
        | ShardRequest::LeaseAcquire(_)
        | ShardRequest::LeaseRenew { .. }
        | ShardRequest::LeaseEnd { .. }
        | ShardRequest::Mirrors { .. } => OVERHEAD,
    }
}

fn query_size(query: &Query) -> usize {
    match query {
        Query::Validate { compare, .. } => compare_bytes(compare) + OVERHEAD,
        Query::Fields { selection, .. } => selection.size_bytes() + OVERHEAD,
        Query::Get { .. }
        | Query::Scan { .. }
        | Query::Digest { .. }
        | Query::DigestPage { .. }
        | Query::Count { .. }
        | Query::StampedGet { .. }
        | Query::Metadata { .. }
        | Query::Range { .. } => OVERHEAD,
        Query::Reserving { key, .. } => key.len() + OVERHEAD,
        Query::RecoveredWrites { from, .. }
        | Query::LeasePage { from, .. }
        | Query::BackupDelta(BackupQuery { from, .. }) => from.len() + OVERHEAD,
        Query::Changes(_) => KEY_SIZE_BYTES_MAX + OVERHEAD,
        Query::Invalidation(query) => query.prefix.len() + OVERHEAD,
        Query::Index(query) => query.size_bytes() + OVERHEAD,
        Query::Leases { names, .. } => names.iter().map(Bytes::len).sum::<usize>() + OVERHEAD,
    }
}

fn internal_request_size(inner: &InternalRequest) -> usize {
    match inner {
        InternalRequest::Prepare(prepare) | InternalRequest::PrepareBranches(prepare, _) => {
            prepare.part.encoded_bytes() + OVERHEAD
        }
        InternalRequest::MeasureGrowth { part, .. } => part.encoded_bytes() + OVERHEAD,
        InternalRequest::ViewConfirm { pins, .. } => pins.len() * 16 + OVERHEAD,
        InternalRequest::LeaseTimes(times) => times.remaining_ms.len() * size_of::<(u64, u64)>(),
        InternalRequest::Resolve { .. }
        | InternalRequest::QueryOutcome { .. }
        | InternalRequest::AwaitZones { .. }
        | InternalRequest::ViewPin { .. }
        | InternalRequest::MeasureStaleness { .. }
        | InternalRequest::Read { .. }
        | InternalRequest::ViewDrop { .. }
        | InternalRequest::MirrorCut { .. }
        | InternalRequest::MirrorPeerPointer { .. }
        | InternalRequest::MirrorPointer { .. } => OVERHEAD,
        InternalRequest::Handover(request) => request.encoded_bytes() + OVERHEAD,
        InternalRequest::ZoneKeyState { key, .. } => key.len() + OVERHEAD,
        InternalRequest::MirrorPartnerFetch(fetch) => fetch.from.len() + 2 * OVERHEAD,
        InternalRequest::MirrorFetch(fetch) | InternalRequest::MirrorReplicaFetch { fetch, .. } => {
            let known = fetch.range_hashes.iter();
            let known: usize = known.map(|(end, _)| end.len() + OVERHEAD).sum();
            fetch.from.len() + known + OVERHEAD
        }
        InternalRequest::MirrorReceive { order, .. } => {
            order.as_ref().map_or(0, |order| order.cut.pins.len() * 8) + OVERHEAD
        }
    }
}

fn response_size(response: &Response) -> usize {
    match response {
        Response::Read(result) => read_result_size(result),
        Response::TransactionLog(page) => {
            page.writes
                .iter()
                .map(LoggedWrite::size_bytes)
                .sum::<usize>()
                + OVERHEAD
        }
        Response::Mirror(status) => status.zones.len() * OVERHEAD,
        Response::Transacted(transacted) => transacted.results.iter().map(action_result_size).sum(),
        Response::Written(receipt) => {
            let results = receipt.results.iter();
            results.map(MemberResult::size_bytes).sum::<usize>() + OVERHEAD
        }
        Response::LeasesFreed(_)
        | Response::KeyspaceCreated(_)
        | Response::KeyspaceDeleted(_)
        | Response::NodeChanged(_)
        | Response::ZoneAdded(_)
        | Response::UsersChanged(_)
        | Response::KeyspaceAltered { .. }
        | Response::Lag(_)
        | Response::ViewOpened(_)
        | Response::ViewClosed
        | Response::Writable
        | Response::Erased(_)
        | Response::ZonesHolding(_)
        | Response::LeaseHeld(_)
        | Response::LeaseEnded
        | Response::MirrorGeneration(_)
        | Response::Groups(_)
        | Response::Backup(_)
        | Response::RestoreLoaded(_)
        | Response::Surveyed(_)
        | Response::ReplicaHealth(_) => OVERHEAD,
        Response::Internal(inner) => match &**inner {
            InternalResponse::Voted(vote) => {
                let read = vote.then.iter().chain(&vote.otherwise);
                read.map(siblings_size).sum::<usize>() + OVERHEAD
            }
            InternalResponse::StalenessMeasured { received, ages, .. } => {
                (received.len() + ages.len()) * 16 + OVERHEAD
            }
            InternalResponse::Resolved
            | InternalResponse::Growth(_)
            | InternalResponse::Outcome(_)
            | InternalResponse::ViewPinned { .. }
            | InternalResponse::ViewConfirmed
            | InternalResponse::MirrorWait
            | InternalResponse::MirrorProgress(_) => OVERHEAD,
            InternalResponse::ZoneKeyState(state) => {
                siblings_size(&state.set) + state.seen.len() * 16 + OVERHEAD
            }
            InternalResponse::HandoverPage(page) => page.encoded_bytes() + OVERHEAD,
            InternalResponse::MirrorPage(page) => page.shipped_bytes() + OVERHEAD,
            InternalResponse::MirrorCut { offer } => {
                offer.as_ref().map_or(0, |(cut, _)| cut.pins.len() * 8) + OVERHEAD
            }
            InternalResponse::MirrorPointer(pointer)
            | InternalResponse::MirrorPeerPointer { pointer, .. } => {
                let pins = pointer
                    .as_ref()
                    .map_or(0, |(pointer, _)| pointer.cut.pins.len());
                pins * 8 + OVERHEAD
            }
        },
    }
}

fn read_result_size(result: &ReadResult) -> usize {
    match result {
        ReadResult::Key(set) | ReadResult::StampedKey { set, .. } => siblings_size(set),
        ReadResult::Page { keys, .. } | ReadResult::Range { keys, .. } => keys
            .iter()
            .map(|(key, set)| key.len() + siblings_size(set))
            .sum(),
        ReadResult::LeasePage(leases) => leases.iter().map(|(name, _)| name.len() + OVERHEAD).sum(),
        ReadResult::Leases(leases) => leases.len() * OVERHEAD,
        ReadResult::Annotated(annotated) => {
            read_result_size(&annotated.result) + annotated.seen.len() * 16 + OVERHEAD
        }
        ReadResult::Changes(WatchResult::Compacted(_) | WatchResult::NoReplica)
        | ReadResult::Digest(_)
        | ReadResult::DigestPage(..)
        | ReadResult::Count(_)
        | ReadResult::Validated(_) => OVERHEAD,
        ReadResult::RecoveredWrites { rows, .. } => rows
            .iter()
            .map(|row| row.key.len() + (1 + row.writes.len()) * OVERHEAD)
            .sum(),
        ReadResult::BackupDelta(page) => {
            let keys = page.keys.iter();
            keys.map(|key| key.key.len() + siblings_size(&key.set) + OVERHEAD)
                .sum()
        }
        ReadResult::Invalidation(invalidation) => {
            let keys = invalidation.keys.iter().flatten();
            keys.map(Bytes::len).sum::<usize>() + OVERHEAD
        }
        ReadResult::Changes(WatchResult::Feed(page)) => page.size_bytes() + OVERHEAD,
        ReadResult::Changes(WatchResult::Events(page)) => page.size_bytes() + OVERHEAD,
        ReadResult::Changes(WatchResult::Inheritance(page)) => page.encoded_bytes() + OVERHEAD,
        ReadResult::Changes(WatchResult::Page { changes, .. }) => {
            let sizes = changes
                .iter()
                .map(|change| change.key.len() + content_size(&change.content) + EFFECT_OVERHEAD);
            sizes.sum::<usize>() + OVERHEAD
        }
        ReadResult::Mirrored(result, _) => read_result_size(result) + OVERHEAD,
    }
}

fn action_result_size(result: &ActionResult) -> usize {
    match result {
        ActionResult::Read(set) => siblings_size(set) + OVERHEAD,
        ActionResult::Written(_) => OVERHEAD,
    }
}

fn siblings_size(set: &meridian_causal::SiblingSet) -> usize {
    set.siblings()
        .iter()
        .map(|sibling| content_size(&sibling.content) + EFFECT_OVERHEAD)
        .sum()
}

fn content_size(content: &Content) -> usize {
    content.size_bytes()
}

fn pairs_size(pairs: &[(Bytes, Bytes)]) -> usize {
    pairs
        .iter()
        .map(|(key, value)| key.len() + value.len() + OVERHEAD)
        .sum()
}

/// Returns the size of a transaction's keys and values in bytes. The estimate is accurate enough
/// for bounding queues.
pub fn transaction_size(transaction: &Transaction) -> usize {
    let actions = transaction.then.iter().chain(&transaction.otherwise);
    compare_bytes(&transaction.compare) + actions.map(action_bytes).sum::<usize>()
}

/// Returns the size of the keys and values in comparisons, in bytes. The estimate is accurate
/// enough for bounding queues.
fn compare_bytes(compare: &[TransactionComparison]) -> usize {
    let size = |comparison: &TransactionComparison| match comparison {
        TransactionComparison::Unchanged { key, .. }
        | TransactionComparison::Absent { key }
        | TransactionComparison::Exists { key }
        | TransactionComparison::Context { key, .. } => key.len(),
        TransactionComparison::RangeUnchanged { from, to, .. } => from.len() + to.len(),
        TransactionComparison::Members { key, ops, .. } => {
            key.len()
                + ops
                    .iter()
                    .map(meridian_causal::MemberOp::size_bytes)
                    .sum::<usize>()
        }
        TransactionComparison::Value { key, value } => key.len() + value.len(),
        TransactionComparison::Anchor { .. } => 0,
    };
    compare.iter().map(size).sum()
}

fn action_bytes(action: &TransactionAction) -> usize {
    match action {
        TransactionAction::Get { key } => key.len(),
        TransactionAction::Write { key, content, .. } => key.len() + content.size_bytes(),
    }
}
