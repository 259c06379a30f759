//! Checks that a version is removed only by a write that has seen it (protocol rule 2).
//!
//! The check has two parts:
//!
//! * A put without a causal context replaces at most one version if any of the replaced versions
//!   is live. Otherwise it would resolve a conflict that no client has read.
//! * If a read's context covers a version that the read did not return, the context must also cover
//!   a write that replaced that version. Otherwise the version was lost in a merge.
//!
//! Violations are reported under the name `justified`.

use std::collections::BTreeSet;

use meridian_causal::Content;
use meridian_core::api::write::WriteIntent;

use super::final_state::FinalClusterState;
use super::key_history::{KeyHistory, KeyWrite, may_be_tombstone};
use crate::violation::{CheckerResult, Violation};

pub(super) fn check(key: &KeyHistory<'_>, state: &FinalClusterState) -> CheckerResult {
    // Under last-writer-wins, a write replaces the version that reads return, together with any
    // sibling tombstones.
    let mut blind = key.writes.iter().filter(|_| !state.used_lww);
    blind.try_for_each(|write| check_blind(key, write))?;
    check_reads(key)
}

fn check_blind(key: &KeyHistory<'_>, write: &KeyWrite<'_>) -> CheckerResult {
    let max_versions = match write.intent {
        WriteIntent::Blind if *write.content == Content::Tombstone => return Ok(()),
        WriteIntent::Blind | WriteIntent::IfValue(_) | WriteIntent::IfWithin(_) => 1,
        WriteIntent::IfAbsent => 0,
        WriteIntent::Context(_)
        | WriteIntent::Overwrite
        | WriteIntent::IfContext(_)
        | WriteIntent::BlindAfter(_)
        | WriteIntent::OverwriteAfter(_) => {
            return Ok(());
        }
    };
    let Some(replaced) = &write.replaced else {
        return Ok(());
    };
    let mut newest = replaced.minus(&key.possibly_replaced_by(replaced));
    if newest.iter().nth(max_versions).is_some() {
        // A delete may have replaced some of these writes and then been garbage-collected in every
        // zone. Their dots are then folded into the context of later writes to the key.
        newest = newest.minus(&key.collectable(write.seen_ns));
    }
    let newest: Vec<&KeyWrite<'_>> = newest
        .iter()
        .filter_map(|position| key.writes.get(position))
        .collect();
    // Writes with equal content and no TTL count as one version. Writes with a TTL count
    // separately, because their expiry times may differ.
    let versions: BTreeSet<_> = newest
        .iter()
        .map(|write| (write.expires.then_some(write.op_id), write.content))
        .collect();
    let any_live = newest.iter().any(|write| !may_be_tombstone(write));
    if versions.len() <= max_versions || !any_live {
        return Ok(());
    }
    let replaced: Vec<String> = newest
        .iter()
        .map(|write| format!("{} (op {})", write.dot, write.number))
        .collect();
    Err(Violation::new(
        "justified",
        write.seen_ns,
        format!(
            "write {} (op {}) to key {:?} overwrote the conflicting writes {} without reading them first",
            write.dot,
            write.number,
            key.name,
            replaced.join(" and ")
        ),
    ))
}

fn check_reads(key: &KeyHistory<'_>) -> CheckerResult {
    for read in &key.reads {
        let omitted = read.covered.minus(&read.returned);
        let mut lost = omitted.minus(&key.possibly_replaced_by(&read.covered));
        if lost.first().is_some() {
            lost = lost.minus(&key.collectable(read.return_ns));
        }
        if let Some(position) = lost.first() {
            return Err(Violation::new(
                "justified",
                read.return_ns,
                format!(
                    "op {} read key {:?}, and the response omits the current write {} but includes it in the context token; a put \
                     with that token would overwrite a value that the client never saw",
                    read.number,
                    key.name,
                    key.describe_write(position)
                ),
            ));
        }
    }
    Ok(())
}
