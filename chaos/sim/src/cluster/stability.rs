//! Checks that a cluster under a steady load and without faults comes to rest: leaders, replicas and routes stop
//! moving.

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::ops::Range;
use std::sync::Arc;

use meridian_core::catalog::Catalog;
use meridian_core::ids::GroupId;

use crate::rng::SEC;
use crate::scenario::Scenario;
use crate::violation::{CheckerResult, Violation};

/// The state of the checks of a steady run.
#[derive(Debug)]
pub(crate) struct StabilityChecker {
    /// The time in which nothing may move.
    rest_ns: Range<u64>,
    catalog: Arc<Catalog>,
    moved: BTreeSet<GroupId>,
}

impl StabilityChecker {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let end_ns = scenario.duration_ns * u64::from(scenario.is_steady);
        Self {
            rest_ns: end_ns / 2..end_ns,
            catalog: Arc::default(),
            moved: BTreeSet::new(),
        }
    }

    /// Fails if `change` happens in the second half of a steady run.
    pub(crate) fn check_settled(&self, now: u64, change: Arguments<'_>) -> CheckerResult {
        if !self.rest_ns.contains(&now) {
            return Ok(());
        }

        let message = format!(
            "after {} s of a steady load without faults, {change}",
            now / SEC
        );
        Err(Violation::new("stability", now, message))
    }

    /// Checks that `group` changes its leader at most once in the second half of a steady run. A load that is just
    /// short of justifying a move crosses that threshold by chance sooner or later, but never crosses back.
    pub(crate) fn check_leader_settled(
        &mut self,
        now: u64,
        node: usize,
        group: GroupId,
    ) -> CheckerResult {
        if !self.rest_ns.contains(&now) || self.moved.insert(group) {
            return Ok(());
        }
        self.check_settled(
            now,
            format_args!(
                "group {group} has changed its leader again, to n{}",
                node + 1
            ),
        )
    }

    /// Checks that a newer catalog places all replicas as before.
    pub(crate) fn check_placement_settled(
        &mut self,
        now: u64,
        catalog: &Arc<Catalog>,
    ) -> CheckerResult {
        if catalog.revision <= self.catalog.revision {
            return Ok(());
        }

        let before = std::mem::replace(&mut self.catalog, Arc::clone(catalog));
        if before.keyspaces == catalog.keyspaces && before.nodes == catalog.nodes {
            return Ok(());
        }
        self.check_settled(
            now,
            format_args!("catalog revision {} moved replicas", catalog.revision),
        )
    }
}
