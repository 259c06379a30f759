//! The checks of a run whose script destroys zones together with writes that they have acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_core::api::inputs_outputs::Observation;
use meridian_core::catalog::Catalog;

use crate::checkers::QuorumRecoveryChecker;
use crate::violation::CheckerResult;

/// A check that does not hold in a scenario, by the name under which it reports violations.
pub(crate) type OmittedCheck = &'static str;

/// The survivors of a run, and the checks that it omits. The default loses no zone.
#[derive(Debug, Default)]
pub(crate) struct LostZones {
    pub(crate) checker: QuorumRecoveryChecker,
    omitted: &'static [OmittedCheck],
    /// Whether the lost zones may commit entries that the survivors replace.
    pub(super) has_second_history: bool,
    /// The last catalog of each survivor.
    catalogs: BTreeMap<usize, Arc<Catalog>>,
}

impl LostZones {
    pub(crate) fn new(survivors: &[usize], omitted: &'static [OmittedCheck]) -> Self {
        Self {
            checker: QuorumRecoveryChecker::new(survivors.iter().copied().collect()),
            omitted,
            has_second_history: false,
            catalogs: survivors
                .iter()
                .map(|node| (*node, Arc::default()))
                .collect(),
        }
    }

    pub(crate) fn with_second_history(self) -> Self {
        Self {
            has_second_history: true,
            ..self
        }
    }

    /// Returns whether the ordinary checkers see what `node` has observed. Of a second history, they see only what is durable.
    pub(super) fn is_checked(&self, node: usize, observation: &Observation) -> bool {
        !self.has_second_history
            || !self.is_lost(node)
            || matches!(observation, Observation::Durable { .. })
    }

    pub(super) fn is_active(&self) -> bool {
        !self.catalogs.is_empty()
    }

    pub(super) fn is_lost(&self, node: usize) -> bool {
        self.is_active() && !self.checker.is_survivor(node)
    }

    /// Returns the newest catalog of a survivor, even if all of them are down for a moment.
    pub(crate) fn newest_catalog(&self) -> Arc<Catalog> {
        let newest = self
            .catalogs
            .values()
            .max_by_key(|catalog| catalog.revision);
        newest.cloned().unwrap_or_default()
    }

    pub(super) fn observe_catalog(&mut self, node: usize, catalog: &Arc<Catalog>) {
        self.checker.observe_catalog(catalog);
        if let Some(last) = self.catalogs.get_mut(&node) {
            *last = Arc::clone(catalog);
        }
    }

    /// Discards the violation of an omitted check.
    pub(super) fn screen(&self, result: CheckerResult) -> CheckerResult {
        match result {
            Err(violation) if self.omitted.contains(&violation.check) => Ok(()),
            other => other,
        }
    }
}
