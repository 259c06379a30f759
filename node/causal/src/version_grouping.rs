//! Groups siblings into the versions that a reader sees.
//!
//! An unconditional write that was retried in a second zone has two dots and one op id. The dots
//! remain separate siblings in the stored state, but a read returns them as one version, and a
//! context covers all of its dots. Writes with the same value and expiry time are grouped in the
//! same way, for example when two zones have resolved a conflict identically. Two derived values
//! are not, because each is the result of another read-modify-write.
//!
//! Counter siblings form one version together with the key's integer values and tombstones, because
//! they are summed ([`crate::CounterState`]).
//!
//! One op id with two *different* values is a caller's mistake rather than a retry. It remains two
//! versions, because a read never hides a value. An expired sibling is grouped as if it still had
//! its value.

use bytes::Bytes;

use crate::counter::expiry;
use crate::{
    CausalContext, Content, CounterState, Dot, Sibling, SiblingSet, ZoneId, parse_integer,
};

/// The rule that decides which siblings are grouped into one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiblingDedup {
    /// Groups only siblings that are retries of the same operation.
    Operation,
    /// Groups retries of the same operation, and writes with the same content and expiry time
    /// unless both are derived. Reads normally use this rule.
    Content,
    /// Groups retries of the same operation, and writes with the same content regardless of expiry
    /// time. Reads use this rule under last-writer-wins, so that a value whose TTL is extended in
    /// two zones, such as a login session, does not become two versions.
    Value,
}

/// The expiry time that means "never", used for a counter whose TTL was removed. It is later than
/// any expiry that another zone may have set.
pub const NEVER_MS: u64 = u64::MAX;

/// A group of siblings that a reader sees as one value.
///
/// Invariant: there is at least one sibling, and the siblings are sorted by dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupedVersion<'a> {
    siblings: Vec<&'a Sibling>,
    is_counter: bool,
}

impl<'a> GroupedVersion<'a> {
    /// Returns the version's siblings, sorted by dot. There is at least one.
    pub fn siblings(&self) -> &[&'a Sibling] {
        &self.siblings
    }

    /// Returns the dots of the siblings that form this version, sorted.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.siblings.iter().map(|sibling| sibling.dot)
    }

    /// Returns whether any of the version's siblings is neither deleted nor expired. A version has
    /// expired only when all of its siblings have.
    pub fn is_live(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.is_live())
    }

    /// Returns the version's value, or `None` if it is not live. For a counter, this is the sum as
    /// decimal text.
    pub fn value(&self) -> Option<Bytes> {
        if self.is_counter {
            return Some(self.counter_state().to_text());
        }
        let contents = self.siblings.iter().map(|sibling| &sibling.content);
        contents.min()?.value().cloned()
    }

    /// Returns the version as the content of a write: a plain value or a tombstone.
    pub fn content(&self) -> Content {
        self.value().map_or(Content::Tombstone, Content::Value)
    }

    /// Returns the integer that an increment would add to, or `None` if the version is neither a
    /// counter nor an integer.
    pub fn number(&self) -> Option<i64> {
        if self.is_counter {
            return Some(self.counter_state().number());
        }
        self.value().as_deref().and_then(parse_integer)
    }

    fn counter_state(&self) -> CounterState {
        CounterState::from_siblings(self.siblings.iter().copied())
    }

    /// Returns whether the version is a counter.
    pub const fn is_counter(&self) -> bool {
        self.is_counter
    }

    /// Returns whether the version is the result of a read-modify-write.
    pub fn is_derived(&self) -> bool {
        let mut siblings = self.siblings.iter();
        !self.is_counter && siblings.any(|sibling| sibling.content.is_derived())
    }

    /// Returns the newest sibling, ordered by timestamp and then by dot.
    pub fn newest(&self) -> Option<&'a Sibling> {
        self.siblings
            .iter()
            .copied()
            .max_by_key(|sibling| (sibling.written_at, sibling.dot))
    }

    /// Returns a context that covers exactly this version's siblings and their TTL changes.
    pub fn context(&self) -> CausalContext {
        Sibling::context_of(self.siblings.iter().copied())
    }

    /// Returns the timestamp and write id of the newest of this version's siblings that was written
    /// in `zone`, if any. Writes without a causal context use this to find their own zone's newest
    /// version.
    pub(crate) fn last_write_in(&self, zone: ZoneId) -> Option<(crate::Hlc, Dot)> {
        let own = self
            .siblings
            .iter()
            .filter(|sibling| sibling.dot.zone() == zone);
        own.map(|sibling| (sibling.written_at, sibling.dot)).max()
    }

    fn can_include(&self, sibling: &Sibling, dedup: SiblingDedup) -> bool {
        let mut members = self.siblings.iter();
        let is_match =
            |member: &&Sibling| is_retry(member, sibling) || dedup.is_duplicate(member, sibling);
        !self.is_counter && members.all(is_match)
    }

    /// Returns the latest expiry time of the version's live siblings, or `None` if one of them
    /// never expires.
    ///
    /// In a counter, a sibling that another zone incremented without a TTL inherits the expiry of
    /// the other siblings.
    pub fn expires_at_ms(&self) -> Option<u64> {
        let live = self.siblings.iter().filter(|sibling| sibling.is_live());
        if self.is_counter {
            let siblings = self.siblings.iter().copied();
            let last = if expiry::has_lifetimes(siblings.clone()) {
                expiry::live_expiries(siblings).latest_ms()
            } else {
                live.filter_map(|sibling| sibling.expires_at_ms).max()
            };
            return last.filter(|last| *last != NEVER_MS);
        }
        let times: Option<Vec<u64>> = live.map(|sibling| sibling.expires_at_ms).collect();
        times?.into_iter().max()
    }
}

impl SiblingDedup {
    fn is_duplicate(self, a: &Sibling, b: &Sibling) -> bool {
        let same_value = a.content.has_same_value(&b.content);
        match self {
            Self::Operation => false,
            Self::Content => {
                let are_derived = a.content.is_derived() && b.content.is_derived();
                same_value && a.expires_at_ms == b.expires_at_ms && !are_derived
            }
            Self::Value => same_value,
        }
    }
}

/// Returns whether two siblings are attempts of the same operation.
pub(crate) fn is_retry(a: &Sibling, b: &Sibling) -> bool {
    let same = a.content.has_same_value(&b.content) || a.is_expired() || b.is_expired();
    a.op_id.is_some() && a.op_id == b.op_id && same
}

/// Returns whether `sibling` is read as part of a counter that was written concurrently with it. An
/// integer is, because the increments are added to it, and so is a tombstone, because it cancels
/// the increments that it has seen.
fn is_counter_input(sibling: &Sibling) -> bool {
    let value = sibling.content.value();
    value.is_none_or(|value| parse_integer(value).is_some())
}

impl SiblingSet {
    pub(crate) fn has_counter(&self) -> bool {
        let is_counter = |sibling: &Sibling| matches!(sibling.content, Content::Counter(_));
        self.siblings().iter().any(is_counter)
    }

    /// Groups the siblings into versions as readers see them, sorted by the smallest dot of each.
    pub fn versions(&self) -> Vec<GroupedVersion<'_>> {
        self.versions_by(SiblingDedup::Content)
    }

    /// Like `versions`, but sorted by the dot of each version's newest sibling. A restore numbers the
    /// versions in this order, so last-writer-wins breaks a tie between timestamps as it did before.
    pub fn versions_for_backup(&self) -> Vec<GroupedVersion<'_>> {
        let mut versions = self.versions();
        versions.sort_by_key(|version| version.newest().map(|sibling| sibling.dot));
        versions
    }

    /// Groups the siblings into versions according to `dedup`, sorted by the smallest dot of each.
    pub fn versions_by(&self, dedup: SiblingDedup) -> Vec<GroupedVersion<'_>> {
        let mut versions: Vec<GroupedVersion<'_>> = Vec::with_capacity(self.siblings().len());
        let has_counter = self.has_counter();
        for sibling in self.siblings() {
            let in_counter = has_counter && is_counter_input(sibling);
            let accepts = |version: &&mut GroupedVersion<'_>| {
                if in_counter {
                    version.is_counter
                } else {
                    version.can_include(sibling, dedup)
                }
            };
            match versions.iter_mut().find(accepts) {
                Some(version) => version.siblings.push(sibling),
                None => versions.push(GroupedVersion {
                    siblings: vec![sibling],
                    is_counter: in_counter,
                }),
            }
        }
        versions
    }

    /// Returns the number of live versions.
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

    /// Returns whether the key is in conflict: it has more than one version, and at least one is
    /// live. A tombstone with a live sibling is a conflict, but tombstones alone are not.
    pub fn is_conflict(&self) -> bool {
        self.is_conflict_by(SiblingDedup::Content)
    }

    /// Like `is_conflict`, but groups siblings into versions according to `dedup`.
    pub fn is_conflict_by(&self, dedup: SiblingDedup) -> bool {
        self.siblings().len() > 1 && self.has_live() && self.versions_by(dedup).len() > 1
    }
}
