//! Checks the guarantees of a mirror promotion: the failover in which a read-only mirror of a
//! `snapshot` keyspace becomes a new, writable keyspace (protocol rules 25 and 27,
//! `docs/internals/snapshot-mirroring.md`).
//!
//! * *One cut.* When the new keyspace takes over the name, it contains, key by key, exactly the
//!   state of the old keyspace at the cut that the mirror was serving.
//! * *Fencing.* Once every Raft group of the old keyspace has reported its last write, that
//!   keyspace serves no linearizable operation that is sent later.
//! * *Recovered writes.* A write that the old home zone made after the cut is recovered and listed
//!   under its key, unless it had been replaced in either keyspace by then. No other write is
//!   listed.
//!
//! `durability` checks that the recovered writes are present at the end and that none is lost.
//!
//! Whether a cut contains a write follows from the log of the group that accepted the write: the
//! cut contains every entry up to the index at which that shard took its snapshot. If the shard
//! took the snapshot more than once, the writes between those indexes are not checked.

use meridian_core::api::recovered_writes::RecoveredWriteOutcome;
use meridian_core::api::request::ReadLevel;
use meridian_core::ids::KeyspaceId;
use meridian_core::limits::RECOVERED_WRITES_MAX;

use super::final_state::FinalClusterState;
use super::key_history::{KeyHistory, KeyWrite, may_be_tombstone};
use crate::history::{Operation, OperationHistory, OperationOutcome};
use crate::keyspace_history::{KeyspaceLineage, PromotedKeyspace};
use crate::rng::MS;
use crate::violation::{CheckerResult, Violation};

/// Whether a new keyspace started out with a write that was made in a keyspace that it replaced. If
/// a mirror was promoted in between, this depends on whether the mirror's snapshot contained the
/// write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteInheritance {
    /// The write was in the promoted mirror's snapshot, or no mirror promotion was involved.
    Certain,
    /// It is unknown whether the promoted mirror had the write. Either the shard took the snapshot
    /// twice and only one of the two states contains the write, or the write may have missed the
    /// snapshot of another promotion.
    Possible,
    /// The write was made after the promoted mirror's snapshot was taken. It was recovered from the
    /// old home zone later, or has not been recovered yet.
    AfterCut,
}

/// Determines whether `keyspace` started out with a write that was accepted by an earlier keyspace,
/// which it replaced in a mode change or a failover.
fn inheritance(
    state: &FinalClusterState,
    write: &KeyWrite<'_>,
    keyspace: KeyspaceId,
) -> WriteInheritance {
    let Some(promoted) = state.lineage.promotion_between(write.origin, keyspace) else {
        return WriteInheritance::Certain;
    };
    let copied_keyspace = |promotion: &PromotedKeyspace| Some(promotion.retained.as_ref()?.copy.0);
    if copied_keyspace(promoted).is_some_and(|copied| copied < write.oldest_holder) {
        return WriteInheritance::AfterCut;
    }
    // `mirrors::check_promoted` compares a promoted retained copy with its source, key by key.
    let mut since = state
        .lineage
        .promotions()
        .filter(|next| (promoted.keyspace..=keyspace).contains(&next.keyspace));
    if since.any(|next| copied_keyspace(next).is_some_and(|copied| copied <= write.origin)) {
        return WriteInheritance::Possible;
    }
    if write.origin < promoted.predecessor {
        // The mirror's source keyspace contained the write from its creation.
        return WriteInheritance::Certain;
    }
    let (shard, index) = write.log_position;
    let promoted_cut = state.cuts.get(&promoted.keyspace);
    match promoted_cut.and_then(|cut| cut.get(&shard)) {
        Some((first, _)) if index <= *first => WriteInheritance::Certain,
        Some((_, last)) if index > *last => WriteInheritance::AfterCut,
        Some(_) | None => WriteInheritance::Possible,
    }
}

/// Returns whether `write` was accepted by a keyspace that `keyspace` replaced, and was certainly
/// present in `keyspace` from its creation.
pub(super) fn is_inherited(
    state: &FinalClusterState,
    write: &KeyWrite<'_>,
    keyspace: KeyspaceId,
) -> bool {
    write.origin < keyspace && inheritance(state, write, keyspace) == WriteInheritance::Certain
}

/// Checks that a keyspace that was replaced in a failover serves no linearizable operation that is
/// sent after it has reported its last write.
pub(super) fn check_fence(
    history: &OperationHistory,
    lineage: &KeyspaceLineage,
    at_ns: u64,
) -> CheckerResult {
    for (number, operation) in history.operations.iter().enumerate() {
        let ended = lineage.finalized_ns(operation.keyspace);
        let late = ended.filter(|ended| *ended < operation.attempt_ns);
        if let Some(ended) = late.filter(|_| is_linearizable(operation)) {
            let message = format!(
                "the old keyspace kept serving after a failover: op {number}, sent at {} ms, was served by keyspace {}, which should \
                 have stopped at {} ms",
                operation.attempt_ns / MS,
                operation.keyspace.0,
                ended / MS
            );
            return Err(Violation::new("fence", at_ns, message));
        }
    }
    Ok(())
}

/// Checks the writes to a key that the store lists as recovered from the old home zone after a
/// failover. The list must contain the writes that the promoted mirror lacked, and no others.
pub(super) fn check_recovered(key: &KeyHistory<'_>, state: &FinalClusterState) -> CheckerResult {
    let serving = state.lineage.serving();
    let Some(recovered) = &state.recovered else {
        return Ok(());
    };
    let Some(promoted) = state
        .lineage
        .promotions()
        .find(|promotion| promotion.keyspace == serving)
    else {
        return Ok(());
    };
    let no_rows = Vec::new();
    let rows = recovered.get(&key.name).unwrap_or(&no_rows);
    for row in rows {
        let position = key.dots.binary_search(&row.dot).ok();
        let write = position.and_then(|position| key.writes.get(position));
        if write.is_none_or(|write| {
            write.origin >= serving
                || inheritance(state, write, serving) == WriteInheritance::Certain
        }) {
            let message = format!(
                "write {} to key {:?} is wrongly listed as recovered after the failover (status: {}); only writes that the old \
                 keyspace had and the new keyspace {} lacked should be listed",
                row.dot,
                key.name,
                outcome_name(row.outcome),
                serving.0
            );
            return Err(Violation::new("divergence", state.at_ns, message));
        }
    }
    let recovered_ns = state.lineage.caught_up_ns(serving).unwrap_or(state.at_ns);
    let before = key.writes_where(|write| {
        write.origin <= promoted.predecessor || write.seen_ns <= recovered_ns
    });
    let replaced = key.possibly_replaced_by(&before);
    for (position, write) in key.writes.iter().enumerate() {
        let missed_cut = write.origin == promoted.predecessor
            && inheritance(state, write, serving) == WriteInheritance::AfterCut;
        let may_be_missing = replaced.contains(position)
            || may_be_tombstone(write)
            || rows.len() >= RECOVERED_WRITES_MAX
            || rows.iter().any(|row| row.dot == write.dot);
        if missed_cut && !may_be_missing {
            let message = format!(
                "write {} to key {:?} existed only in the old keyspace {} at the failover, so it should be listed as recovered, but \
                 it is not",
                key.describe_write(position),
                key.name,
                promoted.predecessor.0
            );
            return Err(Violation::new("divergence", state.at_ns, message));
        }
    }
    Ok(())
}

const fn outcome_name(outcome: RecoveredWriteOutcome) -> &'static str {
    match outcome {
        RecoveredWriteOutcome::Newest => "newest",
        RecoveredWriteOutcome::Sibling => "sibling",
        RecoveredWriteOutcome::Unseen => "unseen",
    }
}

/// Returns whether an operation is a successful linearizable read, or a write that its final
/// attempt executed rather than deduplicated.
pub(super) fn is_linearizable(operation: &Operation) -> bool {
    match &operation.outcome {
        OperationOutcome::Written(receipt) => !receipt.repeated,
        OperationOutcome::Read(_) => operation.level() == Some(ReadLevel::Linearizable),
        OperationOutcome::Info | OperationOutcome::Fail(_) => false,
    }
}
