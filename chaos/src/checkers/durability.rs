//! Checks invariant 1, and with it invariant 9: after all faults are healed, an acknowledged write
//! is readable or causally superseded in every zone.
//!
//! The context of a key's final sibling set must cover every write that took effect. If such a
//! write is not among the siblings, another write that may have replaced it must have taken effect.
//! `no_lost_updates` checks whether that write was allowed to replace it.

use super::key::KeyHistory;
use super::state::FinalState;
use crate::sim::history::show_set;
use crate::sim::violation::{Checked, Violation};

pub(super) fn check(key: &KeyHistory<'_>, state: &FinalState) -> Checked {
    let everything = key.surviving(state);
    let excused = key.possibly_replaced_by(&key.which(|_| true));
    let tombstones = key.tombstones();
    let acked = key.which(|write| write.acked_ns.is_some());
    for replica in &state.replicas {
        let Some(set) = replica.sets.get(&key.name) else {
            continue;
        };
        let (held, covered) = key.rows_of(set);
        let mut lost = everything.minus(&held).minus(&excused);
        if !set.has_live() {
            lost = lost.minus(&tombstones);
        }
        if let Some(place) = lost.first() {
            return Err(Violation::new(
                "durability",
                state.at_ns,
                format!(
                    "write {} to key {:?} (acknowledged={}) is missing on n{}, although no write replaced it; the node stores {}",
                    key.show(place),
                    key.name,
                    acked.has(place),
                    replica.node + 1,
                    show_set(set)
                ),
            ));
        }
        let unseen = everything
            .minus(&covered)
            .minus(&key.forgettable(state.at_ns));
        if let Some(place) = unseen.first() {
            return Err(Violation::new(
                "durability",
                state.at_ns,
                format!(
                    "write {} to key {:?} (acknowledged={}) was never replicated to n{}; the node stores {}",
                    key.show(place),
                    key.name,
                    acked.has(place),
                    replica.node + 1,
                    show_set(set)
                ),
            ));
        }
    }
    Ok(())
}
