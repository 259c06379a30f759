//! Last-writer-wins (LWW) reads of a key's siblings.
//!
//! An LWW keyspace stores siblings like any other keyspace, but reads return only the version with
//! the latest timestamp. The other versions are the *LWW losers*. A write replaces only the
//! siblings that its writer could read, so losers survive later writes until they are resolved or
//! their retention period ends.

use std::borrow::Cow;

use crate::{Dot, Hlc, Sibling, SiblingDedup, SiblingSet};

impl SiblingSet {
    /// Returns the set without the values that lose under last-writer-wins. What remains is the
    /// newest version, plus all deleted and expired siblings.
    ///
    /// If any values were removed, the context of the result covers only the remaining siblings.
    pub fn lww_view(&self, dedup: SiblingDedup) -> Cow<'_, Self> {
        let losers = self.lww_losers(dedup);
        if losers.is_empty() {
            return Cow::Borrowed(self);
        }
        let is_visible = |sibling: &&Sibling| !losers.contains(&sibling.dot);
        let visible: Vec<Sibling> = self.siblings().iter().filter(is_visible).cloned().collect();
        let context = Sibling::context_of(&visible);
        Cow::Owned(Self::from_valid_parts(context, visible).with_map_context())
    }

    /// Like `lww_view`, but also omits deleted and expired siblings if a live version remains, for
    /// readers that expect a single version.
    ///
    /// The context still covers the omitted siblings, so the next write replaces them too.
    pub fn lww_live_view(&self, dedup: SiblingDedup) -> Cow<'_, Self> {
        let newest = self.lww_view(dedup);
        let all_live = newest.siblings().iter().all(Sibling::is_live);
        if all_live || !newest.has_live() {
            return newest;
        }
        // A counter's value is its actor totals minus the resets in other siblings, so those
        // siblings must stay with the counter.
        let versions = newest.versions_by(dedup);
        let live = versions.iter().filter(|version| version.is_live());
        let live = live.flat_map(|version| version.siblings().iter().copied());
        let mut live: Vec<Sibling> = live.cloned().collect();
        live.sort_unstable_by_key(|sibling| sibling.dot);
        Cow::Owned(Self::from_valid_parts(newest.context().clone(), live))
    }

    /// Returns the set reduced to the one version that a client reads under last-writer-wins, or to
    /// no live version if a delete is the newest.
    ///
    /// [`lww_live_view`](Self::lww_live_view) keeps concurrent writes of the same value, because
    /// none of them loses to another. If their expiry times differ they are still separate
    /// versions, so this method keeps only the newest, whose expiry applies to the key. The context
    /// covers them all.
    pub fn lww_winner(&self, dedup: SiblingDedup) -> Cow<'_, Self> {
        let view = self.lww_live_view(dedup);
        if view.siblings().len() < 2 {
            return view;
        }
        let versions = view.versions_by(match dedup {
            SiblingDedup::Operation => SiblingDedup::Operation,
            SiblingDedup::Content | SiblingDedup::Value => SiblingDedup::Content,
        });
        let live = versions.iter().filter(|version| version.is_live());
        let newest = live.max_by_key(|version| {
            version
                .newest()
                .map(|sibling| (sibling.written_at, sibling.dot))
        });
        let Some(newest) = newest.filter(|_| versions.len() > 1) else {
            return view;
        };
        let siblings = newest.siblings().iter().copied().cloned().collect();
        Cow::Owned(Self::from_valid_parts(view.context().clone(), siblings))
    }

    /// Returns the dots of the live siblings that last-writer-wins hides because another version is
    /// newer, oldest first.
    pub fn lww_losers(&self, dedup: SiblingDedup) -> Vec<Dot> {
        self.losers_matching(dedup, Sibling::is_live)
    }

    /// Returns the dots of all siblings that lose under last-writer-wins. Unlike `lww_losers`, it
    /// includes deleted and expired siblings. Returns no dots if the set has no live sibling.
    pub fn all_lww_losers(&self, dedup: SiblingDedup) -> Vec<Dot> {
        self.losers_matching(dedup, |_| true)
    }

    fn losers_matching(
        &self,
        dedup: SiblingDedup,
        predicate: impl Fn(&Sibling) -> bool,
    ) -> Vec<Dot> {
        if self.siblings().len() < 2 || !self.has_live() {
            return Vec::new();
        }
        let versions = self.versions_by(dedup);
        let lww_order = |sibling: &Sibling| (sibling.written_at, sibling.dot);
        let newest = versions
            .iter()
            .enumerate()
            .max_by_key(|(_, version)| version.newest().map(lww_order));
        let winner = newest.map(|(index, _)| index);
        let others = versions.iter().enumerate();
        let others = others.filter(|(index, _)| Some(*index) != winner);
        let siblings = others.flat_map(|(_, version)| version.siblings().iter().copied());
        let mut losers: Vec<(Hlc, Dot)> = siblings
            .filter(|one| predicate(one))
            .map(lww_order)
            .collect();
        losers.sort_unstable();
        losers.into_iter().map(|(_, dot)| dot).collect()
    }

    /// Returns the timestamp of the newest sibling.
    pub fn last_written_at(&self) -> Option<Hlc> {
        self.siblings()
            .iter()
            .map(|sibling| sibling.written_at)
            .max()
    }
}
