//! Checks that after all faults are healed, an acknowledged write is readable or causally
//! superseded in every zone (invariant 1, and with it invariant 9).
//!
//! The causal context that a key stores at the end must cover every write that took effect. If such
//! a write is not among the key's siblings, another write that may have replaced it must have taken
//! effect. `no_lost_updates` checks whether that write was allowed to replace it.

use super::final_state::FinalClusterState;
use super::key_history::KeyHistory;
use crate::history::format_set;
use crate::violation::{CheckerResult, Violation};

pub(super) fn check(key: &KeyHistory<'_>, state: &FinalClusterState) -> CheckerResult {
    let expected = key.surviving(state);
    let maybe_replaced = key.possibly_replaced_by(&key.writes_where(|_| true));
    let tombstones = key.tombstones();
    let acked = key.writes_where(|write| write.acked_ns.is_some());
    for replica in &state.replicas {
        let Some(set) = replica.sets.get(&key.name) else {
            continue;
        };
        let (stored, covered) = key.siblings_and_covered(set);
        let mut lost = expected.minus(&stored).minus(&maybe_replaced);
        if !set.has_live() {
            lost = lost.minus(&tombstones);
        }
        if let Some(position) = lost.first() {
            return Err(Violation::new(
                "durability",
                state.at_ns,
                format!(
                    "write {} to key {:?} (acknowledged={}) is missing on n{}, although no write replaced it; the node stores {}",
                    key.describe_write(position),
                    key.name,
                    acked.contains(position),
                    replica.node + 1,
                    format_set(set)
                ),
            ));
        }
        let uncovered = expected
            .minus(&covered)
            .minus(&key.collectable(state.at_ns));
        if let Some(position) = uncovered.first() {
            return Err(Violation::new(
                "durability",
                state.at_ns,
                format!(
                    "write {} to key {:?} (acknowledged={}) was never replicated to n{}; the node stores {}",
                    key.describe_write(position),
                    key.name,
                    acked.contains(position),
                    replica.node + 1,
                    format_set(set)
                ),
            ));
        }
    }
    Ok(())
}
