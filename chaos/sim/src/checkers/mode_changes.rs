//! Checks that no write is lost when a keyspace's replication mode changes. Such a change (an
//! *alter*) replaces the keyspace with a new one that takes over its name, and every write to the
//! old keyspace must be visible in the new one.
//!
//! `docs/internals/mode-changes.md` guarantees the following between an earlier and a later
//! keyspace of the same name:
//!
//! 1. The later keyspace accepts no write of its own before the keyspace name has moved to it.
//! 2. A linearizable read of the later keyspace, in any zone, observes every write that took effect
//!    in the earlier keyspace, in any zone and whether acknowledged or not. It returns no version
//!    that one of those writes replaced. The same holds for `eventual` reads, which only
//!    filled replicas and complete mirrors serve.
//! 3. Once the later keyspace has completed a linearizable operation, the earlier keyspace serves
//!    no linearizable operation that is sent after that.
//!
//! If the later keyspace was created by promoting a mirror (see `promotions`), the second guarantee
//! covers only the writes in the mirror's snapshot. The third does not apply, because the old home
//! zone may keep running while it is unreachable.
//!
//! Together with the order within each keyspace (see `linearizability`), these guarantees keep a
//! history linearizable across an alter: for the entire store in `sync` mode, and for each zone
//! otherwise. Violations are reported under the name `moves`.

use std::collections::BTreeMap;

use meridian_core::ids::KeyspaceId;

use super::causal_history::CausalHistory;
use super::dots::ObservedEffect;
use super::final_state::FinalClusterState;
use super::key_history::{KeyHistory, KeyRead};
use super::promotions::{self, is_linearizable};
use crate::history::OperationHistory;
use crate::keyspace_history::KeyspaceLineage;
use crate::node::zone_id;
use crate::rng::MS;
use crate::violation::{CheckerResult, Violation};

/// Checks that a keyspace created by a mode change accepts no new write before it has taken over
/// the name of the keyspace that it replaces.
pub(super) fn check_no_early_write(
    now: u64,
    effect: &ObservedEffect,
    causal: &CausalHistory,
    lineage: &KeyspaceLineage,
) -> CheckerResult {
    let keyspace = effect.group.keyspace;
    if lineage.is_opened(keyspace) || causal.has_write(&effect.key, effect.dot) {
        return Ok(());
    }
    let message = format!(
        "write {} to key {:?} was applied too early: the new keyspace {} must not accept client writes until the replication mode \
         change switches clients to it",
        effect.dot, effect.key, keyspace.0
    );
    Err(Violation::new("moves", now, message))
}

/// Checks that the linearizable and `eventual` reads of a key observe the writes that were made
/// before a mode change replaced the keyspace.
pub(super) fn check_key(key: &KeyHistory<'_>, state: &FinalClusterState) -> CheckerResult {
    let is_from_complete_copy = |read: &KeyRead| {
        let lineage = &state.lineage;
        read.is_eventual
            && (lineage.tracks_fills(read.keyspace)
                || lineage.is_mirrored_in(read.keyspace, zone_id(read.zone)))
    };
    let mut reads: BTreeMap<KeyspaceId, Vec<&KeyRead>> = BTreeMap::new();
    for read in &key.reads {
        if read.is_linearizable || is_from_complete_copy(read) {
            reads.entry(read.keyspace).or_default().push(read);
        }
    }
    for (keyspace, reads) in reads {
        let earlier = key.writes_where(|write| promotions::is_inherited(state, write, keyspace));
        let replaced = key.certainly_replaced_by(&earlier);
        for read in reads {
            let mut missed = earlier.minus(&read.covered);
            if missed.first().is_some() {
                missed = missed.minus(&key.collectable(read.return_ns));
            }
            let resurrected = read.live.intersect(&replaced);
            let problem = match (missed.first(), resurrected.first()) {
                (Some(position), _) => ("missed write", position),
                (None, Some(position)) => ("returned the replaced write", position),
                (None, None) => continue,
            };
            let message = format!(
                "stale read after a replication mode change: op {} read key {:?} in keyspace {} and {} {}, which was made before the \
                 change",
                read.number,
                key.name,
                keyspace.0,
                problem.0,
                key.describe_write(problem.1)
            );
            return Err(Violation::new("moves", read.return_ns, message));
        }
    }
    Ok(())
}

/// Checks that a keyspace that a mode change has replaced serves no linearizable operation that was
/// sent after its replacement completed one.
pub(super) fn check_cutover(
    history: &OperationHistory,
    lineage: &KeyspaceLineage,
    at_ns: u64,
) -> CheckerResult {
    let mut first_response: BTreeMap<KeyspaceId, (u64, usize)> = BTreeMap::new();
    let completed = || {
        let operations = history.operations.iter().enumerate();
        operations.filter(|(_, operation)| is_linearizable(operation))
    };
    for (number, operation) in completed() {
        let at = (operation.return_ns.unwrap_or(at_ns), number);
        let first = first_response.entry(operation.keyspace).or_insert(at);
        *first = (*first).min(at);
    }
    for (number, operation) in completed() {
        let era = lineage.era(operation.keyspace);
        let later = first_response.range(operation.keyspace..).skip(1);
        let mut later = later.take_while(|(keyspace, _)| lineage.era(**keyspace) == era);
        let overtaken = later.find(|(_, (at, _))| *at < operation.attempt_ns);
        if let Some((keyspace, (at, first))) = overtaken {
            let message = format!(
                "a replication mode change moved the data to a new keyspace, but the old one kept serving: op {number}, sent at {} \
                 ms, was served by old keyspace {} after new keyspace {} had served op {first} at {} ms",
                operation.attempt_ns / MS,
                operation.keyspace.0,
                keyspace.0,
                at / MS
            );
            return Err(Violation::new("moves", at_ns, message));
        }
    }
    Ok(())
}
