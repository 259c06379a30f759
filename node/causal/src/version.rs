//! Versions: what a reader counts.
//!
//! An unconditional write that was retried in a second zone bears two dots and one op id. The dots stay apart in the
//! state, and are shown as one version, which a context covers whole. So are writes that say the same until the same time,
//! as when two zones have settled a conflict alike.
//!
//! Counts are one version, with the numbers and tombstones beside them: they add up ([`crate::Tally`]).
//!
//! One op id with two *different* values is no retry but a caller's mistake, and stays two versions: a read never
//! hides a value. A dot that has expired counts as the value it was.

use bytes::Bytes;

use crate::ends;
use crate::{CausalContext, Content, Dot, Sibling, SiblingSet, Tally, ZoneId, number_of};

/// Which siblings are one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sameness {
    /// Attempts of one operation.
    Operation,
    /// These, and writes of one content with one expiry. What readers see.
    Content,
    /// These, and writes of one content. What readers see where the newest version counts: who prolongs a session in two zones has not
    /// written two sessions.
    Value,
}

/// When a count ends that was told to stay: later than any time that another zone may have given it.
pub const NEVER_MS: u64 = u64::MAX;

/// The siblings that say one thing.
///
/// Invariant: at least one sibling, sorted by dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version<'a> {
    siblings: Vec<&'a Sibling>,
    counts: bool,
}

impl<'a> Version<'a> {
    /// Its siblings, sorted by dot; at least one.
    pub fn siblings(&self) -> &[&'a Sibling] {
        &self.siblings
    }

    /// Its dots, sorted.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.siblings.iter().map(|sibling| sibling.dot)
    }

    /// Whether one of its dots is live: expiry ends a version when it was logged for each.
    pub fn is_live(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.is_live())
    }

    /// What it says: the value for as long as it is live; of a count, the number.
    pub fn value(&self) -> Option<Bytes> {
        if self.counts {
            return Some(self.tally().text());
        }
        let contents = self.siblings.iter().map(|sibling| &sibling.content);
        contents.min()?.value().cloned()
    }

    /// The same as what a write would say.
    pub fn content(&self) -> Content {
        self.value().map_or(Content::Tombstone, Content::Value)
    }

    /// The number that adds go on from, if it is one.
    pub fn number(&self) -> Option<i64> {
        if self.counts {
            return Some(self.tally().number());
        }
        self.value().as_deref().and_then(number_of)
    }

    fn tally(&self) -> Tally {
        Tally::of(self.siblings.iter().copied())
    }

    /// Whether zones add to it.
    pub const fn is_count(&self) -> bool {
        self.counts
    }

    /// Its youngest record, by time and then by dot.
    pub fn newest(&self) -> Option<&'a Sibling> {
        self.siblings
            .iter()
            .copied()
            .max_by_key(|sibling| (sibling.written_at, sibling.dot))
    }

    /// A context that covers its dots, and nothing else.
    pub fn context(&self) -> CausalContext {
        let mut context = CausalContext::new();
        for dot in self.dots() {
            context.insert(dot);
        }
        context
    }

    /// When `zone` wrote it last, if it did: what "newest of the own zone" is judged by.
    pub(crate) fn age_in(&self, zone: ZoneId) -> Option<(crate::Hlc, Dot)> {
        let own = self
            .siblings
            .iter()
            .filter(|sibling| sibling.dot.zone() == zone);
        own.map(|sibling| (sibling.written_at, sibling.dot)).max()
    }

    fn takes(&self, sibling: &Sibling, sameness: Sameness) -> bool {
        let mut members = self.siblings.iter();
        let joins =
            |member: &&Sibling| is_retry(member, sibling) || sameness.joins(member, sibling);
        !self.counts && members.all(joins)
    }

    /// When it expires: with the last of its dots; `None` when one of them never does. A count that was added to elsewhere, without a
    /// time, has that of the others.
    pub fn expires_at_ms(&self) -> Option<u64> {
        let live = self.siblings.iter().filter(|sibling| sibling.is_live());
        if self.counts {
            let siblings = self.siblings.iter().copied();
            let last = if ends::are_known(siblings.clone()) {
                ends::ends_of_live(siblings).last_ms()
            } else {
                live.filter_map(|sibling| sibling.expires_at_ms).max()
            };
            return last.filter(|last| *last != NEVER_MS);
        }
        let times: Option<Vec<u64>> = live.map(|sibling| sibling.expires_at_ms).collect();
        times?.into_iter().max()
    }
}

impl Sameness {
    fn joins(self, a: &Sibling, b: &Sibling) -> bool {
        let alike = a.content.says_as(&b.content);
        match self {
            Self::Operation => false,
            Self::Content => alike && a.expires_at_ms == b.expires_at_ms,
            Self::Value => alike,
        }
    }
}

/// Whether two siblings are attempts of one operation.
fn is_retry(a: &Sibling, b: &Sibling) -> bool {
    let same = a.content.says_as(&b.content) || a.is_expired() || b.is_expired();
    a.op_id.is_some() && a.op_id == b.op_id && same
}

/// Whether a sibling is one version with a count beside it: a number is what the count goes on from, a tombstone ends what it saw.
fn is_number(sibling: &Sibling) -> bool {
    let value = sibling.content.value();
    value.is_none_or(|value| number_of(value).is_some())
}

impl SiblingSet {
    pub(crate) fn has_count(&self) -> bool {
        let is_count = |sibling: &Sibling| matches!(sibling.content, Content::Count(_));
        self.siblings().iter().any(is_count)
    }

    /// The siblings grouped into versions as readers see them, sorted by the least dot of each.
    pub fn versions(&self) -> Vec<Version<'_>> {
        self.versions_by(Sameness::Content)
    }

    /// The siblings grouped into versions, sorted by the least dot of each.
    pub fn versions_by(&self, sameness: Sameness) -> Vec<Version<'_>> {
        let mut versions: Vec<Version<'_>> = Vec::with_capacity(self.siblings().len());
        let counts = self.has_count();
        for sibling in self.siblings() {
            let is_counted = counts && is_number(sibling);
            let takes = |version: &&mut Version<'_>| {
                if is_counted {
                    version.counts
                } else {
                    version.takes(sibling, sameness)
                }
            };
            match versions.iter_mut().find(takes) {
                Some(version) => version.siblings.push(sibling),
                None => versions.push(Version {
                    siblings: vec![sibling],
                    counts: is_counted,
                }),
            }
        }
        versions
    }

    /// How many versions are live.
    pub fn live_versions(&self) -> usize {
        match self.siblings() {
            [] => 0,
            [only] => usize::from(only.is_live()),
            _ => self
                .versions()
                .iter()
                .filter(|version| version.is_live())
                .count(),
        }
    }

    /// Whether a reader has to choose: more than one version, of which at least one is live. A `deleted` sibling
    /// beside a live one is a conflict; tombstones alone are none.
    pub fn is_conflict(&self) -> bool {
        self.is_conflict_by(Sameness::Content)
    }

    /// The same, for versions of another kind.
    pub fn is_conflict_by(&self, sameness: Sameness) -> bool {
        self.siblings().len() > 1 && self.has_live() && self.versions_by(sameness).len() > 1
    }
}
