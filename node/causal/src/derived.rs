//! Derived values: the results of read-modify-writes.
//!
//! If two zones each take a stock from 100 to 99, the equal results stand for two sales. Derived values are
//! therefore never grouped for being equal. The mark is part of the record that a value keeps of the versions
//! that it has replaced, so it stays with the value through replication and TTL changes.

use bytes::Bytes;

use crate::{CausalContext, Content, CounterState, SiblingSet};

impl Content {
    /// Returns a value that was computed from the versions that it replaces.
    pub fn derived(value: Bytes) -> Self {
        Self::Value(value).into_derived()
    }

    /// Marks a value as derived. Other variants are returned unchanged.
    #[must_use]
    pub fn into_derived(self) -> Self {
        let marked = |mut record: Box<CounterState>| {
            record.is_derived = true;
            record
        };
        if let Self::Value(value) = self {
            Self::ValueWithReset(value, marked(Box::default()))
        } else if let Self::ValueWithReset(value, record) = self {
            Self::ValueWithReset(value, marked(record))
        } else {
            self
        }
    }

    /// Returns whether the content is a value that was computed from the versions that it replaces.
    pub fn is_derived(&self) -> bool {
        matches!(self, Self::ValueWithReset(_, record) if record.is_derived)
    }

    /// Returns the value, if the content is a client's put.
    pub fn put_value(&self) -> Option<&Bytes> {
        let is_put = matches!(self, Self::Value(_)) || self.is_derived();
        self.value().filter(|_| is_put)
    }
}

impl SiblingSet {
    /// Returns whether a write of `value` only chooses among the siblings that it replaces. Zones that make the
    /// same choice agree, so its result is not derived.
    pub(crate) fn is_resolution(&self, value: &Bytes, replaced: &CausalContext) -> bool {
        let mut siblings = self.siblings().iter();
        siblings.any(|one| replaced.covers(one.dot) && one.content.value() == Some(value))
    }

    /// Returns whether an increment would hide a conflict, because it builds on only one of the values. Equal
    /// initial values are none, and neither is 0, which has nothing to lose.
    pub fn has_conflicting_bases(&self) -> bool {
        if self.siblings().len() < 2 || self.has_counter() {
            return false;
        }

        let versions = self.versions_by(crate::SiblingDedup::Content);
        let live = versions.iter().filter(|version| version.is_live());
        let Some(first) = live.clone().next() else {
            return false;
        };
        let results = live.clone().filter(|version| version.is_derived());
        live.clone().any(|other| other.value() != first.value())
            || (results.count() > 1 && first.number() != Some(0))
    }
}
