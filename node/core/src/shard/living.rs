//! How long counts live (`meridian_causal::ends`): what a write tells of it, and what becomes of counts that have outlived their end.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, Moment, SiblingSet};

use super::step::{Held, Step};
use crate::api::write::Effect;
use crate::catalog::level::Level;
use crate::error::Error;

impl Step<'_, '_, '_> {
    /// What a write leaves, and when it expires, where `left` is what groups at earlier feature levels say.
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

    /// What was added in one zone while another gave the key an end gets that end by an ordinary write: nobody else would ever give it one.
    /// Where it is not known who gave which end, it goes at once.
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
                // Nobody has written anything: what the key shows stays what it was.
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
