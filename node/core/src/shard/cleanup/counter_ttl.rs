//! TTLs of counters: records a counter's lifetime in each write, and expires counter siblings that
//! have outlived their key's expiry time.
//!
//! The rules are defined in `counter::expiry` of `meridian_causal`.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, CounterWrite, Dot, SiblingSet};

use crate::api::write::Effect;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::shard::applier::{Applier, LoadedKey};

impl Applier<'_, '_, '_> {
    /// Returns the content and expiry time that a write stores. For a counter, these include the
    /// lifetime information that lets a TTL set in one zone apply to the increments of other zones.
    ///
    /// `resolved` is the result without that information, which groups at earlier feature levels
    /// use unchanged.
    pub(in crate::shard) fn resolve_counter_ttl(
        &self,
        set: &SiblingSet,
        requested: &Content,
        replaced: &CausalContext,
        resolved: (Content, Option<u64>),
        requested_expiry_ms: Option<u64>,
    ) -> (Content, Option<u64>) {
        if self.meta.feature_level < FeatureLevel::AGREED_TIME
            || self.injected_bugs.counter_ttl_stays_local.is_on()
        {
            return resolved;
        }
        let write = CounterWrite {
            dot: self.peek_dot(),
            at_ms: self.agreed_ms.unwrap_or_else(|| self.header.hlc.wall_ms()),
            written_ms: self.header.hlc.wall_ms(),
            expires_at_ms: requested_expiry_ms,
        };
        set.resolve_lifetime(requested, replaced, resolved.0, write)
    }

    /// Expires counter siblings that were incremented in one zone while another zone set the key's
    /// expiry time.
    ///
    /// An ordinary write assigns that expiry time to them, because nothing else ever would. If the
    /// counter does not record which zone set which expiry time, the siblings are deleted
    /// immediately.
    pub(super) fn expire_overdue_counters(
        &mut self,
        key: &Bytes,
        state: LoadedKey,
        overdue_dots: &[Dot],
    ) -> Result<(), Error> {
        if overdue_dots.is_empty() || self.meta.quarantined.is_some() {
            return Ok(());
        }
        let effect = if let Some(overdue) = state.set.merge_overdue(overdue_dots) {
            Effect {
                key: key.clone(),
                content: overdue.content,
                replaced: overdue.replaced,
                // This is not a client write, so under last-writer-wins it must not change which
                // version wins.
                written_at: if self.meta.conflict_policy.is_lww() {
                    overdue.written_at
                } else {
                    self.header.hlc
                },
                expires_at_ms: Some(overdue.expires_at_ms),
                op_id: None,
                transaction: None,
            }
        } else {
            let mut replaced = CausalContext::new();
            for dot in overdue_dots {
                replaced.insert(*dot);
            }
            self.build_effect(key, &state.set, &Content::Tombstone, replaced, None)
        };
        let dot = self.allocate_dot();
        self.apply_effect(dot, effect, state).map(drop)
    }
}
