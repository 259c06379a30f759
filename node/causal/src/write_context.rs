//! Determines which of a key's siblings a write replaces, and the causal context that is returned
//! to the writer.

use crate::version_grouping::{GroupedVersion, SiblingDedup};
use crate::{CausalContext, Dot, SiblingSet, ZoneId};

/// Specifies the siblings that a write replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplaceMode {
    /// A blind write, without a context. It replaces the key's version if there is no conflict. In
    /// a conflict, it replaces only the newest version written by the writer's own zone, if any.
    /// Blind writes therefore always succeed, but never resolve a conflict that no client has read.
    Newest,
    /// An explicit overwrite, which replaces all siblings at this replica.
    All,
    /// A write with a context, which replaces exactly the siblings that the context covers. An
    /// empty context covers none.
    Exactly(CausalContext),
}

impl SiblingSet {
    /// Returns a causal context that covers the siblings that a write in `zone` replaces. `dedup`
    /// decides which siblings count as one version.
    ///
    /// If the key has no siblings, the result always includes the set's own context. There is no
    /// version to preserve, and tombstones that were dropped here must also be replaced in other
    /// zones ([`SiblingSet::absent`]).
    pub fn replaced_context(
        &self,
        zone: ZoneId,
        replace: &ReplaceMode,
        dedup: SiblingDedup,
    ) -> CausalContext {
        match replace {
            ReplaceMode::All => self.read_context(),
            ReplaceMode::Newest if self.is_conflict_by(dedup) => self.newest_in_zone(zone, dedup),
            ReplaceMode::Newest => self.read_context(),
            ReplaceMode::Exactly(context) if self.is_empty() => {
                let mut replaced = context.clone();
                replaced.join(self.context());
                replaced
            }
            ReplaceMode::Exactly(context) => context.clone(),
        }
    }

    /// Returns a context that covers the newest version written in `zone`, under any of the zone's
    /// current or past writer ids.
    ///
    /// If other zones also wrote that version, by a retry or with the same content, their writes
    /// are included so that the version is replaced as a unit.
    fn newest_in_zone(&self, zone: ZoneId, dedup: SiblingDedup) -> CausalContext {
        let versions = self.versions_by(dedup);
        let own = versions
            .iter()
            .filter_map(|version| Some((version.last_write_in(zone)?, version)));
        own.max_by_key(|(order, _)| *order)
            .map(|(_, version)| GroupedVersion::context(version))
            .unwrap_or_default()
    }

    /// Returns the context to send to the client after a put has been applied here, where `exact`
    /// is the put's [`put_context`]. This is the set's full context if `exact` covers every
    /// sibling, and `exact` otherwise.
    ///
    /// A writer that has seen all siblings has also seen every write that they superseded, so the
    /// two contexts are equivalent. Without this step, a writer that passes each put's context to
    /// its next put would accumulate one dot per put.
    pub fn condense_context(&self, exact: CausalContext) -> CausalContext {
        let covers_all = self
            .siblings()
            .iter()
            .all(|sibling| exact.covers(sibling.dot));
        if covers_all && self.context().includes(&exact) {
            self.read_context()
        } else {
            exact
        }
    }
}

/// Returns the causal context that a writer has after a put: the context of the writes that the put
/// replaced, plus the put's own id `dot`. The key's context must not be used instead, because it
/// may cover siblings that the writer has not read.
pub fn put_context(given_or_implied: &CausalContext, dot: Dot) -> CausalContext {
    let mut context = given_or_implied.clone();
    context.insert(dot);
    context
}
