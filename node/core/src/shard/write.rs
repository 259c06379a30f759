//! Applies a client's put or delete: checks its conditions and, if they hold, assigns it a dot and
//! stores it.

use std::borrow::Cow;

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, NotCounted, Replace, Sibling, SiblingSet, number_of, put_context,
};

use super::damaged_values::needs_value;
use super::step::{Held, Step};
use super::versions;
use crate::api::write::{Crowding, Effect, WriteIntent};
use crate::error::Error;
use crate::log::command::{WriteOp, WriteOutcome};
use crate::store::promises::IntentWrite;

impl Step<'_, '_, '_> {
    /// Applies a client write and records its outcome for the waiting request. A write to a locked
    /// key is set aside to be proposed again.
    pub(super) fn write(&mut self, op: &WriteOp) -> Result<(), Error> {
        let counted_anew = op.content.adds() && self.planted.recount_retries.is_on();
        let known = self.remembered(op.op_id, &op.key, &op.content)?;
        let outcome = match known.filter(|_| !counted_anew) {
            Some(outcome) => outcome,
            None if self.meta.is_sealed() => WriteOutcome::Moving,
            None if self.locks.holder_of(&op.key).is_some() => WriteOutcome::Locked,
            None => self.write_once(op)?,
        };
        if outcome == WriteOutcome::Locked {
            self.applied.locked.push(op.clone());
            return Ok(());
        }
        self.applied.outcomes.push((op.waiter, op.op_id, outcome));
        Ok(())
    }

    fn write_once(&mut self, op: &WriteOp) -> Result<WriteOutcome, Error> {
        let held = self.hold_in_time(&op.key)?;
        let replaced = match self.plan_write(&op.key, &held, &op.intent, &op.content)? {
            Ok(replaced) => replaced,
            Err(refusal) => return Ok(refusal.into()),
        };
        let Done {
            dot,
            context,
            number,
        } = if held.involves_parts(&op.content) {
            let write = IntentWrite {
                key: op.key.clone(),
                content: op.content.clone(),
                replaced,
                expires_at_ms: op.expires_at_ms,
            };
            self.write_with_parts(&write, Some(op.op_id), None)?
        } else {
            self.write_plain(op, replaced, held)?
        };
        let changed = number.filter(|_| !op.content.adds());
        self.enter_op_id(op.op_id, &op.key, changed, dot, &context);
        Ok(WriteOutcome::Written {
            dot,
            context,
            repeated: false,
            number,
        })
    }

    fn write_plain(
        &mut self,
        op: &WriteOp,
        replaced: CausalContext,
        held: Held,
    ) -> Result<Done, Error> {
        let effect = Effect {
            op_id: Some(op.op_id),
            ..self.effect(&op.key, &held.set, &op.content, replaced, op.expires_at_ms)
        };
        let number = number_added(&op.content, &effect.content);
        let dot = self.next_dot();
        let context = self.take_effect(dot, effect, held)?;
        Ok(Done {
            dot,
            context,
            number,
        })
    }

    /// Checks whether a write can be applied now. Returns the context that it replaces, or the
    /// reason to reject it.
    pub(super) fn plan_write(
        &self,
        key: &Bytes,
        held: &Held,
        intent: &WriteIntent,
        content: &Content,
    ) -> Result<Result<CausalContext, Refusal>, Error> {
        if needs_value(intent, content) {
            self.require_values(held)?;
        }
        if held.involves_parts(content) {
            return self.planned_with_parts(key, held, intent, content);
        }
        Ok(self.planned(&held.set, intent, content))
    }

    /// Like `plan_write`, for a key without subkeys.
    pub(super) fn planned(
        &self,
        set: &SiblingSet,
        intent: &WriteIntent,
        content: &Content,
    ) -> Result<CausalContext, Refusal> {
        let shown = self.meta.shows.shown(set);
        let compared = self.meta.shows.compared(set, self.meta.level);
        if !condition_holds(intent, &compared, self.meta) {
            let found = shown.read_context();
            return Err(Refusal::Mismatch { found });
        }
        let blind = *intent == WriteIntent::Blind;
        let replaced = if blind && (content.goes_on() || self.meta.shows.shows_newest()) {
            shown.read_context()
        } else {
            self.implied(intent, &shown)
        };
        let replaced = self.with_room(set, self.with_dropped(replaced, set), content);
        let replaced = replaced.map_err(Refusal::Crowded)?;
        let left = set.left_by(content, &replaced, self.upcoming_dot());
        left.map_err(Refusal::NotCounted)?;
        Ok(replaced)
    }

    /// Builds the effect of a write to a key whose siblings are `set`.
    ///
    /// If the write was planned before other writes arrived and can no longer be applied, the
    /// effect changes nothing.
    pub(super) fn effect(
        &self,
        key: &Bytes,
        set: &SiblingSet,
        asked: &Content,
        replaced: CausalContext,
        expires_at_ms: Option<u64>,
    ) -> Effect {
        let mut greatest = Cow::Borrowed(set);
        if self.planted.counts_by_maximum.is_on() {
            keep_newest(greatest.to_mut());
        }
        let (set, given_ms) = (&*greatest, expires_at_ms);
        let expires_at_ms = set.expiry_left_by(asked, &replaced, expires_at_ms);
        let (content, replaced) = match set.left_by(asked, &replaced, self.upcoming_dot()) {
            Ok(content) => (content, replaced),
            Err(_) => (Content::Nothing, CausalContext::new()),
        };
        let (content, expires_at_ms) =
            self.living(set, asked, &replaced, (content, expires_at_ms), given_ms);
        // Under last-writer-wins, the writer has seen the current winner. The new write must get a
        // later timestamp, however wrong the clock of the earlier write was.
        let after = set
            .written_last()
            .filter(|_| self.meta.shows.shows_newest());
        Effect {
            key: key.clone(),
            content: if self.planted.resets_forget.is_on() {
                content.without_memory()
            } else {
                content
            },
            replaced,
            written_at: after.map_or(self.header.hlc, |last| last.tick(0).max(self.header.hlc)),
            expires_at_ms,
            op_id: None,
            transaction: None,
        }
    }

    /// Returns the context that a write with this intent replaces, among the visible siblings
    /// `set`.
    fn implied(&self, intent: &WriteIntent, set: &SiblingSet) -> CausalContext {
        let replace = match intent {
            WriteIntent::Blind if self.planted.alike_by_length.is_on() && are_as_long(set) => {
                Replace::All
            }
            WriteIntent::Blind => Replace::Newest,
            WriteIntent::Overwrite | WriteIntent::IfAbsent | WriteIntent::IfValue(_) => {
                Replace::All
            }
            WriteIntent::Context(context) | WriteIntent::IfContext(context) => {
                Replace::Exactly(context.clone())
            }
        };
        let zone = self.meta.incarnation.zone();
        set.replaced_by(zone, &replace, self.meta.sameness())
    }

    /// Extends `replaced` if the key has no live sibling, in which case there is nothing to
    /// preserve.
    ///
    /// The write then replaces the key's tombstones in all zones. This includes tombstones that
    /// were already dropped here, which other zones may still have.
    pub(super) fn with_dropped(
        &self,
        mut replaced: CausalContext,
        set: &SiblingSet,
    ) -> CausalContext {
        if !set.has_live() {
            replaced.join(set.context());
            replaced.join(&CausalContext::from_vector(self.meta.dropped.clone()));
        }
        replaced
    }

    /// Returns the dot that the next write will get, without allocating it.
    pub(super) fn upcoming_dot(&self) -> Dot {
        let own = self.meta.incarnation;
        Dot::new(own, self.meta.received.get(own).saturating_add(1))
    }

    pub(super) fn next_dot(&mut self) -> Dot {
        let own = self.meta.incarnation;
        let counter = self.meta.received.get(own).checked_add(1);
        #[expect(
            clippy::expect_used,
            reason = "2^64 writes of one shard do not happen; going on would reuse a dot"
        )]
        let dot = Dot::new(own, counter.expect("the shard's write counter overflowed"));
        self.meta.received.advance(own, dot.counter);
        dot
    }

    /// Applies an effect to its key and adds it to the outbox. Returns the context that the writer
    /// can use for its next write.
    ///
    /// `dot` must be the next dot of its incarnation, and must already be in the received vector.
    pub(super) fn take_effect(
        &mut self,
        dot: Dot,
        effect: Effect,
        mut held: Held,
    ) -> Result<CausalContext, Error> {
        held.set
            .apply(sibling(dot, &effect), &effect.replaced, &self.meta.received);
        held.damaged.equalize(&mut held.set);
        let shown = self.meta.shows.shown(&held.set);
        let context = shown.condensed(put_context(&effect.replaced, dot));
        if self.planted.lose_sibling_in_merge.is_on() && dot.incarnation != self.meta.incarnation {
            keep_newest(&mut held.set);
        }
        self.store(&effect.key, held)?;
        self.ship(dot, effect);
        Ok(context)
    }
}

impl Held {
    /// Returns whether the key has subkeys, or whether the `requested` write changes map fields.
    pub(super) fn involves_parts(&self, asked: &Content) -> bool {
        self.parts.is_some() || asked.fields().is_some()
    }
}

/// The result of a write that was applied.
pub(super) struct Done {
    /// The dot of the write's last effect.
    pub(super) dot: Dot,
    /// The context that the writer can use for its next write.
    pub(super) context: CausalContext,
    /// For an increment, the new value. For any other write of map fields, the number of fields
    /// added or removed.
    pub(super) number: Option<i64>,
}

/// Returns the counter's new value if `requested` is an increment. `resolved` is the content that
/// the write stores.
pub(super) fn number_added(asked: &Content, left: &Content) -> Option<i64> {
    let text = asked.added().and_then(|_| left.shown());
    text.as_deref().and_then(number_of)
}

/// The reason why a write is rejected.
pub(super) enum Refusal {
    /// The write's condition does not hold.
    Mismatch {
        /// The context of the versions that the key currently has.
        found: CausalContext,
    },
    /// The write would exceed a limit on the key's siblings or map fields.
    Crowded(Crowding),
    /// The key has no value that the update can be applied to.
    NotCounted(NotCounted),
}

impl From<Refusal> for WriteOutcome {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Mismatch { found } => Self::VersionMismatch { found },
            Refusal::Crowded(crowding) => Self::Crowded(crowding),
            Refusal::NotCounted(why) => Self::NotCounted(why),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Mismatch { found } => Self::VersionMismatch { found },
            Refusal::Crowded(crowding) => crowding.into(),
            Refusal::NotCounted(why) => why.into(),
        }
    }
}

impl WriteIntent {
    /// Returns whether the write takes effect only if the key's state in this zone meets a
    /// condition.
    pub(crate) const fn is_conditional(&self) -> bool {
        match self {
            Self::Blind | Self::Context(_) | Self::Overwrite => false,
            Self::IfAbsent | Self::IfContext(_) | Self::IfValue(_) => true,
        }
    }
}

pub(super) fn condition_holds(
    intent: &WriteIntent,
    set: &SiblingSet,
    meta: &crate::store::meta::ShardMeta,
) -> bool {
    match intent {
        WriteIntent::Blind | WriteIntent::Context(_) | WriteIntent::Overwrite => true,
        WriteIntent::IfAbsent => !set.has_live(),
        // The key is empty, so the client may have read a version that has since been deleted and
        // dropped. A non-empty context passes only if it covers all dropped writes.
        WriteIntent::IfContext(context) if set.is_empty() => {
            context.is_empty() || context.vector().includes(&meta.dropped)
        }
        WriteIntent::IfValue(value) => versions::holds_value(set, value, meta.sameness()),
        WriteIntent::IfContext(context) => set.is_covered_by(context),
    }
}

/// Returns the sibling that an effect creates.
fn sibling(dot: Dot, effect: &Effect) -> Sibling {
    Sibling {
        dot,
        content: effect.content.clone(),
        written_at: effect.written_at,
        expires_at_ms: effect.expires_at_ms,
        op_id: effect.op_id,
        transaction: effect.transaction,
    }
}

/// Returns whether all siblings are values of the same length. Used only by an injected bug.
fn are_as_long(set: &SiblingSet) -> bool {
    let lengths = set.siblings().iter();
    let mut lengths = lengths.map(|sibling| sibling.content.value().map(bytes::Bytes::len));
    let first = lengths.next().flatten();
    first.is_some() && lengths.all(|length| length == first)
}

/// Discards all siblings except the newest. Used only by injected bugs.
fn keep_newest(set: &mut SiblingSet) {
    let newest = set
        .siblings()
        .iter()
        .max_by_key(|sibling| (sibling.written_at, sibling.dot))
        .cloned();
    if let Some(newest) = newest {
        let all = set.read_context();
        set.apply(newest, &all, &meridian_causal::VersionVector::new());
    }
}
