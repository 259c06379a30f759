//! TTLs of counters: records a counter's lifetime in each write, and expires counter siblings that
//! have outlived their key's expiry time.
//!
//! The rules are defined in `counter::expiry` of `meridian_causal`.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, Moment, SiblingSet};

use super::step::{Held, Step};
use crate::api::write::Effect;
use crate::catalog::level::Level;
use crate::error::Error;

impl Step<'_, '_, '_> {
    /// Returns the content and expiry time that a write stores, including the counter's lifetime.
    ///
    /// `resolved` is the result without lifetime tracking, which groups at earlier feature levels
    /// use unchanged.
    pub(super) fn living(
        &self,
        set: &SiblingSet,
        asked: &Content,
        replaced: &CausalContext,
        left: (Content, Option<u64>),
        given_ms: Option<u64>,
    ) -> (Content, Option<u64>) {
        if self.meta.level < Level::AGREED_TIME || self.planted.ends_stay_here.is_on() {
            return left;
        }
        let write = Moment {
            dot: self.upcoming_dot(),
            at_ms: self.agreed_ms.unwrap_or_else(|| self.header.hlc.wall_ms()),
            written_ms: self.header.hlc.wall_ms(),
            ends_ms: given_ms,
        };
        set.living(asked, replaced, left.0, write)
    }

    /// Expires counter siblings that were incremented in one zone while another zone set the key's
    /// expiry time.
    ///
    /// An ordinary write assigns that expiry time to them, because nothing else ever would. If the
    /// counter does not record which zone set which expiry time, the siblings are deleted
    /// immediately.
    pub(super) fn end_outlived(
        &mut self,
        key: &Bytes,
        held: Held,
        outlived: &[Dot],
    ) -> Result<(), Error> {
        if outlived.is_empty() || self.meta.quarantined.is_some() {
            return Ok(());
        }
        let effect = if let Some(overdue) = held.set.with_their_end(outlived) {
            Effect {
                key: key.clone(),
                content: overdue.content,
                replaced: overdue.replaced,
                // This is not a client write, so under last-writer-wins it must not change which
                // version wins.
                written_at: if self.meta.shows.shows_newest() {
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
            for dot in outlived {
                replaced.insert(*dot);
            }
            self.effect(key, &held.set, &Content::Tombstone, replaced, None)
        };
        let dot = self.next_dot();
        self.take_effect(dot, effect, held).map(drop)
    }
}
