//! Applies a client's put or delete: checks its conditions and, if they hold, assigns it a dot and
//! stores it.

use std::borrow::Cow;

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, ReplaceMode, SiblingSet, TtlWrite, UpdateError, parse_integer,
    put_context,
};

use super::applier::{Applier, LoadedKey};
use super::records::damaged_values::needs_value;
use super::records::versions;
use super::write_size::WriteSize;
use crate::api::write::{Effect, KeyLimitExceeded, WriteIntent};
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::MEMBER_RESULTS_BYTES_MAX;
use crate::log::command::{WriteOp, WriteOutcome};
use crate::store::keys::OpIdRecord;
use crate::store::txn_records::IntentWrite;

impl Applier<'_, '_, '_> {
    /// Applies a client write and records its outcome for the waiting request. A write to a locked
    /// key is set aside to be proposed again.
    pub(super) fn apply_write(&mut self, op: &WriteOp) -> Result<(), Error> {
        let skips_dedup = op.content.is_increment() && self.injected_bugs.recount_retries.is_on();
        let previous = self.retry_outcome(op.op_id, &op.key, &op.content)?;
        let outcome = match previous.filter(|_| !skips_dedup) {
            Some(outcome) => outcome,
            None if self.meta.is_sealed() => WriteOutcome::Sealed,
            None if self.locks.holder_of(&op.key).is_some() => WriteOutcome::Locked,
            None => self.try_write(op)?,
        };
        if outcome == WriteOutcome::Locked {
            self.applied.blocked_writes.push(op.clone());
            return Ok(());
        }
        self.applied.outcomes.push((op.waiter, op.op_id, outcome));
        Ok(())
    }

    fn try_write(&mut self, op: &WriteOp) -> Result<WriteOutcome, Error> {
        let state = self.load_and_expire(&op.key)?;
        let (content, results) = match self.resolve_members(
            &op.key,
            &state,
            &op.intent,
            &op.content,
            MEMBER_RESULTS_BYTES_MAX,
        )? {
            Ok(resolved) => resolved,
            Err(rejection) => return Ok(rejection.into()),
        };
        let mut size = WriteSize::new(self.meta.feature_level, 1);
        if let Err(error) = size.add(&op.key, &content, state.subkeys) {
            return Ok(WriteRejection::Other(error).into());
        }

        let replaced = match self.plan_write(&op.key, &state, &op.intent, &content)? {
            Ok(replaced) => replaced,
            Err(rejection) => return Ok(rejection.into()),
        };
        let WriteResult {
            dot,
            context,
            number,
        } = if state.involves_subkeys(&content) || !results.is_empty() {
            let write = IntentWrite {
                key: op.key.clone(),
                content,
                replaced,
                expires_at_ms: op.expires_at_ms,
            };
            self.apply_map_write(&write, state, Some(op.op_id), None)?
        } else {
            self.write_plain(op, replaced, state)?
        };
        let number = number.filter(|_| results.is_empty());
        let (key_hash, result) = self.result_to_store(op, number, &results);
        let record = OpIdRecord {
            dot,
            context: context.clone(),
            key_hash,
            stamp_ms: op.op_id.stamp_ms,
            key_start: OpIdRecord::start_of(&op.key, &result, self.meta.feature_level),
            result,
        };
        self.record_op_id(op.op_id, record);
        Ok(WriteOutcome::Written {
            dot,
            context,
            repeated: false,
            number,
            results,
        })
    }

    fn write_plain(
        &mut self,
        op: &WriteOp,
        replaced: CausalContext,
        mut state: LoadedKey,
    ) -> Result<WriteResult, Error> {
        state.damaged.match_derived(&mut state.set, &op.content);
        let effect = Effect {
            op_id: Some(op.op_id),
            ..self.build_effect(&op.key, &state.set, &op.content, replaced, op.expires_at_ms)
        };
        let number = incremented_value(&op.content, &effect.content);
        let dot = self.allocate_dot();
        let context = self.apply_effect(dot, effect, state)?;
        Ok(WriteResult {
            dot,
            context,
            number,
        })
    }

    /// Checks whether a write can be applied now. Returns the causal context of the versions that
    /// it replaces, or the reason to reject it.
    pub(super) fn plan_write(
        &self,
        key: &Bytes,
        state: &LoadedKey,
        intent: &WriteIntent,
        content: &Content,
    ) -> Result<Result<CausalContext, WriteRejection>, Error> {
        if let WriteIntent::IfWithin(bounds) = intent {
            return self.plan_bounded_write(key, state, bounds, content);
        }
        if let WriteIntent::BlindAfter(earlier) | WriteIntent::OverwriteAfter(earlier) = intent {
            let is_blind = matches!(intent, WriteIntent::BlindAfter(_));
            let intent = if is_blind {
                WriteIntent::Blind
            } else {
                WriteIntent::Overwrite
            };
            let mut planned = self.plan_write(key, state, &intent, content)?;
            if let Ok(replaced) = &mut planned {
                replaced.join(earlier);
            }
            return Ok(planned);
        }
        if needs_value(intent, content) {
            self.require_values(state)?;
        }
        if state.involves_subkeys(content) {
            return self.plan_map_write(key, state, intent, content);
        }
        Ok(self.plan_plain_write(&state.set, intent, content))
    }

    /// Like `plan_write`, for a key that has no stored map fields or map expiry time (subkeys).
    pub(super) fn plan_plain_write(
        &self,
        set: &SiblingSet,
        intent: &WriteIntent,
        content: &Content,
    ) -> Result<CausalContext, WriteRejection> {
        let visible = self.meta.conflict_policy.without_losers(set);
        let compared = self
            .meta
            .conflict_policy
            .for_condition(set, self.meta.feature_level);
        if !condition_holds(intent, &compared, self.meta) {
            let found = visible.read_context();
            return Err(WriteRejection::Mismatch { found });
        }
        let is_blind = *intent == WriteIntent::Blind;
        let replaced = if self.deletes_every_version(intent, content) {
            set.read_context()
        } else if is_blind && (content.is_update() || self.meta.conflict_policy.is_lww()) {
            visible.read_context()
        } else {
            self.implied_context(intent, &visible)
        };
        let replaced =
            self.fit_sibling_limits(set, self.extend_to_tombstones(replaced, set), content);
        let replaced = replaced.map_err(WriteRejection::Overflow)?;
        let resolved = set.resolve_write(content, &replaced, self.peek_dot());
        resolved.map_err(WriteRejection::InvalidUpdate)?;

        let hides_conflict = content.delta().is_some()
            && self.meta.feature_level >= FeatureLevel::SAFE_DEFAULTS
            && !self.meta.conflict_policy.is_lww()
            && set.has_conflicting_bases();
        if hides_conflict {
            return Err(WriteRejection::InvalidUpdate(UpdateError::Conflict));
        }
        Ok(replaced)
    }

    /// Returns whether a write is a delete without a context. Its caller wants the key gone, so it spares neither
    /// unread siblings nor LWW losers.
    fn deletes_every_version(&self, intent: &WriteIntent, content: &Content) -> bool {
        *content == Content::Tombstone
            && !matches!(intent, WriteIntent::Context(_) | WriteIntent::IfContext(_))
            && self.meta.feature_level >= FeatureLevel::SAFE_DEFAULTS
    }

    /// Builds the effect of a write to a key whose siblings are `set`.
    ///
    /// If the write was planned before other writes arrived and can no longer be applied, the
    /// effect changes nothing.
    pub(super) fn build_effect(
        &self,
        key: &Bytes,
        set: &SiblingSet,
        requested: &Content,
        replaced: CausalContext,
        expires_at_ms: Option<u64>,
    ) -> Effect {
        if let Some(change) = self.plan_ttl_change(set, requested, &replaced) {
            return Effect {
                key: key.clone(),
                content: change.content,
                replaced: change.replaced,
                written_at: change.written_at,
                expires_at_ms,
                op_id: None,
                transaction: None,
            };
        }

        let mut siblings = Cow::Borrowed(set);
        if self.injected_bugs.counters_use_maximum.is_on() {
            keep_newest(siblings.to_mut());
        }
        let (set, requested_expiry_ms) = (&*siblings, expires_at_ms);
        let expires_at_ms = set.resolve_expiry(requested, &replaced, expires_at_ms);
        let (content, replaced) = match set.resolve_write(requested, &replaced, self.peek_dot()) {
            Ok(content) => (content, replaced),
            Err(_) => (Content::Nothing, CausalContext::new()),
        };
        let (content, expires_at_ms) = self.resolve_counter_ttl(
            set,
            requested,
            &replaced,
            (content, expires_at_ms),
            requested_expiry_ms,
        );
        // Under last-writer-wins, the writer has seen the current winner. The new write must get a
        // later timestamp, however wrong the clock of the earlier write was.
        let latest = set
            .last_written_at()
            .filter(|_| self.meta.conflict_policy.is_lww());
        let written_at = latest.map_or(self.header.hlc, |last| last.tick(0).max(self.header.hlc));
        // A TTL change copies the counter, and must not let it beat a newer put.
        let copied = set.siblings().iter().filter(|one| replaced.covers(one.dot));
        let copied_at = (*requested == Content::SetExpiry
            && self.meta.feature_level >= FeatureLevel::SAFE_DEFAULTS)
            .then(|| copied.map(|one| one.written_at).max());
        Effect {
            key: key.clone(),
            content: if self.injected_bugs.resets_forget.is_on() {
                content.without_reset_record()
            } else {
                content
            },
            replaced,
            written_at: copied_at.flatten().unwrap_or(written_at),
            expires_at_ms,
            op_id: None,
            transaction: None,
        }
    }

    /// Returns the write that changes the TTL of the versions in `seen`, if that is what is `requested`
    /// and they are plain values.
    fn plan_ttl_change(
        &self,
        set: &SiblingSet,
        requested: &Content,
        seen: &CausalContext,
    ) -> Option<TtlWrite> {
        let is_in_place = matches!(requested, Content::SetExpiry)
            && self.meta.feature_level >= FeatureLevel::TTL_CHANGES
            && !self.injected_bugs.ttl_change_rewrites.is_on();
        is_in_place.then(|| set.plan_ttl_change(seen, self.header.hlc))?
    }

    /// Returns the causal context of the versions that a write replaces among the visible siblings
    /// `set`, given its `intent` (for example blind, overwrite or conditional).
    fn implied_context(&self, intent: &WriteIntent, set: &SiblingSet) -> CausalContext {
        let replace = match intent {
            WriteIntent::Blind
                if self.injected_bugs.dedup_by_length.is_on() && has_equal_lengths(set) =>
            {
                ReplaceMode::All
            }
            WriteIntent::Blind | WriteIntent::BlindAfter(_) | WriteIntent::IfWithin(_) => {
                ReplaceMode::Newest
            }
            WriteIntent::Overwrite
            | WriteIntent::OverwriteAfter(_)
            | WriteIntent::IfAbsent
            | WriteIntent::IfValue(_) => ReplaceMode::All,
            WriteIntent::Context(context) | WriteIntent::IfContext(context) => {
                ReplaceMode::Exactly(context.clone())
            }
        };
        let zone = self.meta.incarnation.zone();
        set.replaced_context(zone, &replace, self.meta.sibling_dedup())
    }

    /// Extends `replaced`, the causal context that a write replaces, to all of the key's tombstones
    /// if the key has no live sibling to preserve.
    ///
    /// The write then replaces the key's tombstones in all zones. This includes tombstones that
    /// were already dropped here, which other zones may still have.
    pub(super) fn extend_to_tombstones(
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
    pub(super) fn peek_dot(&self) -> Dot {
        let own = self.meta.incarnation;
        Dot::new(own, self.meta.received.get(own).saturating_add(1))
    }

    pub(super) fn allocate_dot(&mut self) -> Dot {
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

    /// Applies an effect to its key and queues it for replication to other zones. Returns the
    /// causal context that the writer can use for its next write.
    ///
    /// The write's id `dot` must be the next in its writer's sequence, and must already be in the
    /// shard's `received` version vector.
    pub(super) fn apply_effect(
        &mut self,
        dot: Dot,
        effect: Effect,
        mut state: LoadedKey,
    ) -> Result<CausalContext, Error> {
        state.set.apply(
            effect.to_sibling(dot),
            &effect.replaced,
            &self.meta.received,
        );
        state.damaged.match_intact_siblings(&mut state.set);
        let visible = self.meta.conflict_policy.without_losers(&state.set);
        let context = visible.condense_context(put_context(&effect.replaced, dot));
        if self.injected_bugs.lose_sibling_in_merge.is_on()
            && dot.incarnation != self.meta.incarnation
        {
            keep_newest(&mut state.set);
        }
        self.store_key_state(&effect.key, state)?;
        self.emit_effect(dot, effect)?;
        Ok(context)
    }
}

impl LoadedKey {
    /// Returns whether the key has subkeys (stored map fields or a map expiry time), or whether the
    /// `requested` write changes map fields.
    pub(super) fn involves_subkeys(&self, requested: &Content) -> bool {
        self.subkeys.is_some() || requested.fields().is_some()
    }
}

/// The result of a write that was applied.
pub(super) struct WriteResult {
    /// The unique id of the write. A write to a map is split into several replicated writes, and
    /// this is the id of the last.
    pub(super) dot: Dot,
    /// The causal context that the writer can pass with its next write to replace this one.
    pub(super) context: CausalContext,
    /// For an increment, the new value. For any other write of map fields, the number of fields
    /// added or removed.
    pub(super) number: Option<i64>,
}

/// Returns the counter's new value if `requested` is an increment. `resolved` is the content that
/// the write stores.
pub(super) fn incremented_value(requested: &Content, resolved: &Content) -> Option<i64> {
    let text = requested.delta().and_then(|_| resolved.visible_value());
    text.as_deref().and_then(parse_integer)
}

/// The reason why a write is rejected.
pub(super) enum WriteRejection {
    /// The write's condition does not hold.
    Mismatch {
        /// The causal context of the versions that the key currently has.
        found: CausalContext,
    },
    /// The write would exceed a limit on the key's siblings or map fields.
    Overflow(KeyLimitExceeded),
    /// An update, such as an increment or a TTL change, cannot be applied to the key's current
    /// value.
    InvalidUpdate(UpdateError),
    /// Operations on the members of a collection have failed.
    Other(Error),
}

impl From<WriteRejection> for WriteOutcome {
    fn from(rejection: WriteRejection) -> Self {
        match rejection {
            WriteRejection::Mismatch { found } => Self::VersionMismatch { found },
            WriteRejection::Overflow(overflow) => Self::SiblingOverflow(overflow),
            WriteRejection::InvalidUpdate(error) => Self::UpdateFailed(error),
            WriteRejection::Other(error) => Self::Rejected(Box::new(error)),
        }
    }
}

impl From<WriteRejection> for Error {
    fn from(rejection: WriteRejection) -> Self {
        match rejection {
            WriteRejection::Mismatch { found } => Self::VersionMismatch { found },
            WriteRejection::Overflow(overflow) => overflow.into(),
            WriteRejection::InvalidUpdate(error) => error.into(),
            WriteRejection::Other(error) => error,
        }
    }
}

pub(super) fn condition_holds(
    intent: &WriteIntent,
    set: &SiblingSet,
    meta: &crate::store::meta::ShardMeta,
) -> bool {
    match intent {
        WriteIntent::Blind
        | WriteIntent::Context(_)
        | WriteIntent::Overwrite
        | WriteIntent::BlindAfter(_)
        | WriteIntent::OverwriteAfter(_) => true,
        // `plan_write` checks the bounds.
        WriteIntent::IfWithin(_) => true,
        WriteIntent::IfAbsent => !set.has_live(),
        // The key is empty, so the client may have read a version that has since been deleted and
        // dropped. A non-empty context passes only if it covers all dropped writes.
        WriteIntent::IfContext(context) if set.is_empty() => {
            context.is_empty() || context.vector().includes(&meta.dropped)
        }
        WriteIntent::IfValue(value) => versions::has_single_value(set, value, meta.sibling_dedup()),
        WriteIntent::IfContext(context) => set.is_covered_by(context),
    }
}

/// Returns whether all siblings are values of the same length. Used only by an injected bug.
fn has_equal_lengths(set: &SiblingSet) -> bool {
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
