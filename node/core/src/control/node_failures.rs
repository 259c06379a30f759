//! Catalog changes that mark nodes as dead or alive, and that start and end maintenance holds.
//!
//! Invariant: a node is not marked while the catalog has a hold for it, even if the mark was
//! proposed first.

use serde::{Deserialize, Serialize};

use super::nodes::update_control_voters;
use super::validation::invalid_argument;
use crate::catalog::Catalog;
use crate::catalog::node_failures::MaintenanceHold;
use crate::error::Error;
use crate::ids::{NodeId, StoreGeneration};
use crate::limits::DEAD_AFTER_MS_MIN;

/// A verdict of the failure detector on the control group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FailureVerdict {
    /// The node has been down for too long. Ignored if it has since returned with another store.
    Dead {
        node: NodeId,
        generation: StoreGeneration,
    },
    /// The dead node has returned, and has stayed up for long enough to get replicas again.
    Alive { node: NodeId },
    /// The hold is over. Ignored if an operator has since set another one.
    HoldEnded { node: NodeId, hold: MaintenanceHold },
}

pub(super) fn apply_verdict(catalog: &mut Catalog, verdict: FailureVerdict) {
    match verdict {
        FailureVerdict::Dead { node, generation } => {
            let current = catalog.nodes.get(&node).map(|record| record.generation);
            if current == Some(generation) && catalog.can_mark_dead(node) {
                catalog.failures.dead.insert(node);
                update_control_voters(catalog);
            }
        }
        FailureVerdict::Alive { node } => {
            if catalog.failures.dead.remove(&node) {
                update_control_voters(catalog);
            }
        }
        FailureVerdict::HoldEnded { node, hold } => {
            if catalog.failures.holds.get(&node) == Some(&hold) {
                catalog.failures.holds.remove(&node);
            }
        }
    }
}

/// Starts, replaces or ends the hold of a node. The hold for a restart does not replace one that an
/// operator has set, because it would end as soon as the node is back.
pub(super) fn set_hold(catalog: &mut Catalog, node: NodeId, hold: Option<MaintenanceHold>) {
    let holds = &mut catalog.failures.holds;
    let has_explicit = holds.get(&node).is_some_and(|old| !old.ends_after_restart);
    match hold {
        Some(hold) if hold.ends_after_restart && has_explicit => None,
        Some(hold) => holds.insert(node, hold),
        None => holds.remove(&node),
    };
}

pub(super) fn set_dead_after(catalog: &mut Catalog, ms: u64) -> Result<(), Error> {
    if ms > 0 && ms < DEAD_AFTER_MS_MIN {
        return Err(invalid_argument(format!(
            "a node cannot count as dead after only {ms} ms: use at least {DEAD_AFTER_MS_MIN} ms, and more than a restart takes"
        )));
    }
    catalog.failures.dead_after_ms = ms;
    Ok(())
}

/// Drops the marks and holds of nodes that have left the cluster.
pub(super) fn reconcile(catalog: &mut Catalog) {
    let (nodes, failures) = (&catalog.nodes, &mut catalog.failures);
    failures.dead.retain(|node| nodes.contains_key(node));
    failures.holds.retain(|node, _| nodes.contains_key(node));
}
