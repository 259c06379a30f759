//! Last-writer-wins (LWW) views of a sibling set.
//!
//! An LWW keyspace stores siblings like any other keyspace, but reads return only the version with
//! the latest timestamp. The other versions are the *LWW losers*. A write replaces only the
//! siblings that its writer could read, so losers survive later writes until they are resolved or
//! their time runs out.

use std::borrow::Cow;

use crate::{CausalContext, Dot, Hlc, Sameness, Sibling, SiblingSet};

impl SiblingSet {
    /// Returns the set without its live LWW losers: the newest version, plus all siblings that are
    /// not live.
    ///
    /// If there are such losers, the context of the result covers only the remaining siblings.
    pub fn newest(&self, sameness: Sameness) -> Cow<'_, Self> {
        let lost = self.lost(sameness);
        if lost.is_empty() {
            return Cow::Borrowed(self);
        }
        let is_shown = |sibling: &&Sibling| !lost.contains(&sibling.dot);
        let shown: Vec<Sibling> = self.siblings().iter().filter(is_shown).cloned().collect();
        let mut context = CausalContext::new();
        for sibling in &shown {
            context.insert(sibling.dot);
        }
        Cow::Owned(Self::of_parts(context, shown).covering_map())
    }

    /// Like `lww_view`, but also omits deleted and expired siblings if a live version remains, for
    /// readers that expect a single version.
    ///
    /// The context still covers the omitted siblings, so the next write replaces them too.
    pub fn newest_alone(&self, sameness: Sameness) -> Cow<'_, Self> {
        let newest = self.newest(sameness);
        let is_alone = newest.siblings().iter().all(Sibling::is_live);
        if is_alone || !newest.has_live() {
            return newest;
        }
        // A counter's value is its actor totals minus the resets in other siblings, so those
        // siblings must stay with the counter.
        let versions = newest.versions_by(sameness);
        let live = versions.iter().filter(|version| version.is_live());
        let live = live.flat_map(|version| version.siblings().iter().copied());
        let mut live: Vec<Sibling> = live.cloned().collect();
        live.sort_unstable_by_key(|one| one.dot);
        Cow::Owned(Self::of_parts(newest.context().clone(), live))
    }

    /// Returns the one version that a client reads, or no live version if a delete is the newest.
    ///
    /// [`lww_live_view`](Self::lww_live_view) keeps concurrent writes of the same value, because
    /// none of them is an LWW loser. If their expiry times differ they are still separate versions,
    /// so this method keeps only the newest, whose expiry applies to the key. The context covers
    /// them all.
    pub fn newest_only(&self, sameness: Sameness) -> Cow<'_, Self> {
        let alone = self.newest_alone(sameness);
        if alone.siblings().len() < 2 {
            return alone;
        }
        let versions = alone.versions_by(match sameness {
            Sameness::Operation => Sameness::Operation,
            Sameness::Content | Sameness::Value => Sameness::Content,
        });
        let live = versions.iter().filter(|version| version.is_live());
        let newest =
            live.max_by_key(|version| version.newest().map(|one| (one.written_at, one.dot)));
        let Some(newest) = newest.filter(|_| versions.len() > 1) else {
            return alone;
        };
        let siblings = newest.siblings().iter().copied().cloned().collect();
        Cow::Owned(Self::of_parts(alone.context().clone(), siblings))
    }

    /// Returns the dots of the live siblings that are LWW losers, oldest first.
    pub fn lost(&self, sameness: Sameness) -> Vec<Dot> {
        self.beside_newest(sameness, Sibling::is_live)
    }

    /// Like `lww_losers`, but also includes deleted and expired siblings that are LWW losers.
    /// Returns no dots if the set has no live sibling.
    pub fn lost_or_over(&self, sameness: Sameness) -> Vec<Dot> {
        self.beside_newest(sameness, |_| true)
    }

    fn beside_newest(&self, sameness: Sameness, is_meant: impl Fn(&Sibling) -> bool) -> Vec<Dot> {
        if self.siblings().len() < 2 || !self.has_live() {
            return Vec::new();
        }
        let versions = self.versions_by(sameness);
        let age = |sibling: &Sibling| (sibling.written_at, sibling.dot);
        let newest = versions
            .iter()
            .enumerate()
            .max_by_key(|(_, version)| version.newest().map(age));
        let shown = newest.map(|(place, _)| place);
        let others = versions.iter().enumerate();
        let others = others.filter(|(place, _)| Some(*place) != shown);
        let siblings = others.flat_map(|(_, version)| version.siblings().iter().copied());
        let mut lost: Vec<(Hlc, Dot)> = siblings.filter(|one| is_meant(one)).map(age).collect();
        lost.sort_unstable();
        lost.into_iter().map(|(_, dot)| dot).collect()
    }

    /// Returns the timestamp of the newest sibling.
    pub fn written_last(&self) -> Option<Hlc> {
        self.siblings()
            .iter()
            .map(|sibling| sibling.written_at)
            .max()
    }
}
