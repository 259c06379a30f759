//! Recognizes read-modify-writes, and marks their values as derived, so that equal results of concurrent ones
//! remain a conflict.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_causal::{Content, FieldChange};
use meridian_core::api::transaction::{TransactionAction, TransactionComparison};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Mode;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_proto::kv::v1 as kv;

use super::request_scope::RequestScope;

/// The keys whose content a transaction has read. A test of existence reads none.
#[derive(Debug, Default)]
pub(super) struct ReadKeys<'t> {
    keys: BTreeSet<&'t Bytes>,
    /// Each range has an inclusive start and an exclusive end, which is empty if there is none.
    ranges: BTreeSet<(&'t Bytes, &'t Bytes)>,
}

impl<'t> ReadKeys<'t> {
    fn contains(&self, key: &Bytes) -> bool {
        let mut before = self.ranges.iter().take_while(|(from, _)| *from <= key);
        self.keys.contains(key) || before.any(|(_, to)| to.is_empty() || key < *to)
    }

    fn add(&mut self, comparison: &'t TransactionComparison) {
        match comparison {
            TransactionComparison::Unchanged { key, .. }
            | TransactionComparison::Value { key, .. }
            | TransactionComparison::Context { key, .. } => {
                self.keys.insert(key);
            }
            TransactionComparison::RangeUnchanged { from, to, .. } => {
                self.ranges.insert((from, to));
            }
            TransactionComparison::Absent { .. }
            | TransactionComparison::Exists { .. }
            | TransactionComparison::Members { .. }
            | TransactionComparison::Anchor { .. } => {}
        }
    }
}

impl RequestScope<'_> {
    /// Returns the keys that `comparisons` read, or none if no other zone can write them concurrently.
    pub(super) fn read_keys<'t>(&self, comparisons: &'t [TransactionComparison]) -> ReadKeys<'t> {
        let mut read = ReadKeys::default();
        if self.has_independent_logs() {
            for one in comparisons {
                read.add(one);
            }
        }
        read
    }

    /// Marks the values that `action` writes, if it is a read-modify-write.
    pub(super) fn mark_derived_action(&self, action: &mut TransactionAction, read: &ReadKeys<'_>) {
        if let TransactionAction::Write {
            key,
            content,
            intent,
            ..
        } = action
        {
            self.mark_derived(content, intent, read.contains(key));
        }
    }

    /// Marks the values in `content` if `intent` refers to a read, or if the write's transaction has read its key.
    pub(super) fn mark_derived(&self, content: &mut Content, intent: &WriteIntent, is_read: bool) {
        let is_derived = match intent {
            // Two writers with one context are concurrent even within a log.
            WriteIntent::Context(_) => true,
            WriteIntent::IfContext(_) | WriteIntent::IfValue(_) => self.has_independent_logs(),
            WriteIntent::Blind | WriteIntent::Overwrite => is_read,
            WriteIntent::IfAbsent
            | WriteIntent::IfWithin(_)
            | WriteIntent::BlindAfter(_)
            | WriteIntent::OverwriteAfter(_) => false,
        };
        if !is_derived || self.catalog.level < FeatureLevel::SAFE_DEFAULTS {
            return;
        }

        if let Content::Value(value) = content {
            *content = Content::derived(std::mem::take(value));
        } else if let Content::Fields(change) = content {
            for (_, change) in &mut change.fields {
                if let FieldChange::Put(value) = change {
                    *change = FieldChange::PutDerived(std::mem::take(value));
                }
            }
        }
    }

    /// Returns whether two writes can pass the same condition. In a `snapshot` keyspace, they can after a
    /// forced promotion.
    fn has_independent_logs(&self) -> bool {
        let policy = &self.keyspace.policy;
        policy.mode != Mode::Sync && policy.zones.len() > 1
    }
}

/// Returns whether the client has declared that `action` is no read-modify-write.
pub(super) const fn merges_if_equal(action: &kv::Action) -> bool {
    matches!(
        &action.action,
        Some(
            kv::action::Action::Put(kv::Put {
                merges_if_equal: true,
                ..
            }) | kv::action::Action::ChangeFields(kv::ChangeFields {
                merges_if_equal: true,
                ..
            })
        )
    )
}
