//! Checks that a cluster under a steady load and without faults comes to rest: leaders, replicas and routes stop
//! moving.

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::sync::Arc;

use meridian_core::catalog::Catalog;
use meridian_core::ids::GroupId;

use super::Cluster;
use crate::rng::SEC;
use crate::violation::{CheckerResult, Violation};

/// The state of the checks of a steady run.
#[derive(Debug, Default)]
pub(crate) struct StabilityChecker {
    catalog: Arc<Catalog>,
    moved: BTreeSet<GroupId>,
}

impl Cluster {
    /// Fails if `change` happens in the second half of a steady run.
    pub(crate) fn check_settled(&self, change: Arguments<'_>) -> CheckerResult {
        let now = self.queue.now();
        if !self.must_be_at_rest() {
            return Ok(());
        }

        let message = format!(
            "after {} s of a steady load without faults, {change}",
            now / SEC
        );
        Err(Violation::new("stability", now, message))
    }

    const fn must_be_at_rest(&self) -> bool {
        self.scenario.is_steady
            && !self.is_healing
            && self.queue.now() >= self.scenario.duration_ns / 2
    }

    /// Checks that `group` changes its leader at most once in the second half of a steady run. A load that is just
    /// short of justifying a move crosses that threshold by chance sooner or later, but never crosses back.
    pub(crate) fn check_leader_settled(&mut self, node: usize, group: GroupId) -> CheckerResult {
        if !self.must_be_at_rest() || self.stability.moved.insert(group) {
            return Ok(());
        }
        self.check_settled(format_args!(
            "group {group} has changed its leader again, to n{}",
            node + 1
        ))
    }

    /// Checks that a newer catalog places all replicas as before.
    pub(crate) fn check_placement_settled(&mut self, catalog: &Arc<Catalog>) -> CheckerResult {
        if catalog.revision <= self.stability.catalog.revision {
            return Ok(());
        }

        let before = std::mem::replace(&mut self.stability.catalog, Arc::clone(catalog));
        if before.keyspaces == catalog.keyspaces && before.nodes == catalog.nodes {
            return Ok(());
        }
        self.check_settled(format_args!(
            "catalog revision {} moved replicas",
            catalog.revision
        ))
    }
}
