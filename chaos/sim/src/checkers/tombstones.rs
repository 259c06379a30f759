//! Checks that a deleted or replaced version does not reappear without a new write (invariant 7).
//!
//! Every write has a unique id, so the check is simple: a version must be absent wherever a write
//! that certainly replaced it has taken effect. At the end of the run, that is on every replica.
//! During the run, it is in every read, even an eventual one, that returns the replacing write as a
//! sibling. It is not enough that the read's causal context covers the replacing write, because a
//! client may bring a context from another zone whose writes have not arrived yet.

use super::final_state::FinalClusterState;
use super::key_history::KeyHistory;
use crate::history::format_set;
use crate::violation::{CheckerResult, Violation};

pub(super) fn check(key: &KeyHistory<'_>, state: &FinalClusterState) -> CheckerResult {
    let replaced = key.certainly_replaced_by(&key.surviving(state));
    for replica in &state.replicas {
        let Some(set) = replica.sets.get(&key.name) else {
            continue;
        };
        let (stored, _) = key.siblings_and_covered(set);
        let resurrected = stored.intersect(&replaced);
        if let Some(position) = resurrected.first().filter(|_| set.has_live()) {
            return Err(Violation::new(
                "tombstones",
                state.at_ns,
                format!(
                    "write {} to key {:?} was replaced or deleted, but still exists on n{}: {}",
                    key.describe_write(position),
                    key.name,
                    replica.node + 1,
                    format_set(set)
                ),
            ));
        }
    }
    for read in &key.reads {
        let replaced = key.certainly_replaced_by(&read.returned);
        if let Some(position) = read.returned.intersect(&replaced).first() {
            return Err(Violation::new(
                "tombstones",
                read.return_ns,
                format!(
                    "an overwritten value is still visible: op {} read both write {} of key {:?} and the later write that replaced it",
                    read.number,
                    key.describe_write(position),
                    key.name
                ),
            ));
        }
    }
    Ok(())
}
