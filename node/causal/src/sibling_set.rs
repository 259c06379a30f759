//! Sibling sets, which represent the state of one key.
//!
//! A set consists of a causal context, which covers every write of the key that this replica has
//! seen, and the siblings, which are the writes that no seen write has replaced. A write that the
//! context covers but that is not a sibling is permanently superseded.
//!
//! `write_context` determines the context that a write implies, `version_grouping` groups siblings
//! into versions, and `sibling_set_codec` encodes sets. A set never drops its tombstones. The
//! caller that drops a key's record must account for them ([`SiblingSet::absent`]).

use std::cmp::Ordering;
use std::mem;

use bytes::Bytes;

use crate::codec::serde_by_bytes;
use crate::ttl_change::PassedChange;
use crate::{CausalContext, Content, Dot, Sibling, TtlChange, TtlTargets, VersionVector};

/// The concurrent versions of one key: those that no later write has seen.
///
/// Invariants:
/// * Siblings are sorted by dot, and their dots are distinct.
/// * `context` covers every sibling's dot, and every sibling's content is a variant that is allowed
///   in a set.
/// * `context` never shrinks.
///
/// See Preguiça et al., "Dotted Version Vectors" (2012), section 4.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SiblingSet {
    context: CausalContext,
    siblings: Vec<Sibling>,
}

impl SiblingSet {
    /// Creates the set of a key that has never been written.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the set that represents a key without a stored record: no siblings, and a context
    /// that covers the deleted keys whose records the shard has garbage-collected.
    ///
    /// `dropped` must cover the context of every record that was dropped from the shard, and must
    /// be covered by V, the version vector of the writes that the shard has received. V itself is a
    /// valid choice.
    ///
    /// A local write to such a key must start from this set, not from an empty one, so that it
    /// replaces the dropped tombstone in zones that still have it. Otherwise those zones would
    /// return a `deleted` sibling that this zone does not.
    pub fn absent(dropped: &VersionVector) -> Self {
        Self {
            context: CausalContext::from_vector(dropped.clone()),
            siblings: Vec::new(),
        }
    }

    /// Creates a set from decoded parts. Returns `None` if they violate the invariants.
    pub(crate) fn from_parts(context: CausalContext, siblings: Vec<Sibling>) -> Option<Self> {
        let set = Self { context, siblings };
        set.is_valid().then_some(set)
    }

    /// Creates a set from parts that come from another set and therefore satisfy the invariants.
    /// Panics if they do not.
    pub(crate) fn from_valid_parts(context: CausalContext, siblings: Vec<Sibling>) -> Self {
        let set = Self { context, siblings };
        set.assert_valid();
        set
    }

    /// Returns the context, which covers every write of the key that this replica has seen.
    pub fn context(&self) -> &CausalContext {
        &self.context
    }

    /// Returns the siblings, sorted by dot.
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// Returns whether the set has no siblings. The context may still cover writes, and the key's
    /// record may be dropped only when the shard has received all of them through replication.
    pub fn is_empty(&self) -> bool {
        self.siblings.is_empty()
    }

    /// Returns whether any sibling is live, so that a read finds a value.
    pub fn has_live(&self) -> bool {
        self.siblings.iter().any(Sibling::is_live)
    }

    /// Returns whether the set has at least one sibling and all siblings are tombstones.
    pub fn has_only_tombstones(&self) -> bool {
        !self.is_empty() && !self.has_live()
    }

    /// Returns the context that a read sends to the client. A write with this context replaces
    /// exactly the current siblings and the writes that they replaced.
    pub fn read_context(&self) -> CausalContext {
        self.context.clone()
    }

    /// Applies one committed write, local or replicated: removes the siblings that `replaced`
    /// covers, and adds `sibling` unless it was seen before. Applying the same write again changes
    /// nothing.
    ///
    /// `received` is the version vector of the writes that this replica has received without gaps,
    /// and must already include the new write. It is used to compact (fold) the context, so that
    /// all zones store identical bytes once replication is complete.
    pub fn apply(&mut self, sibling: Sibling, replaced: &CausalContext, received: &VersionVector) {
        let dot = sibling.dot;
        if let Some(targets) = sibling.content.ttl_targets() {
            let change = TtlChange {
                changed_at: sibling.written_at,
                dot,
                expires_at_ms: sibling.expires_at_ms,
            };
            self.change_ttl(targets, change, replaced, received);
        } else {
            self.replace(sibling, replaced);
        }

        self.context.join(replaced);
        self.context.insert(dot);
        self.context.fold(received);
        self.assert_valid();
    }

    fn replace(&mut self, sibling: Sibling, replaced: &CausalContext) {
        let (dot, mut passed) = (sibling.dot, Vec::new());
        self.siblings.retain(|other| {
            let is_kept = other.dot == dot || !replaced.covers(other.dot);
            passed.extend(PassedChange::of(other, |seen| {
                !is_kept && !replaced.covers(seen)
            }));
            is_kept
        });

        if !self.context.covers(dot) && sibling.content != Content::Nothing {
            let index = self.siblings.partition_point(|other| other.dot < dot);
            self.siblings.insert(index, sibling);
        }
        self.pass_to_counters(passed);
    }

    /// Applies `change` to those of `targets` that have not been replaced. A target that has not arrived
    /// yet is added, in place of the writes that it replaced.
    fn change_ttl(
        &mut self,
        targets: &TtlTargets,
        change: TtlChange,
        replaced: &CausalContext,
        received: &VersionVector,
    ) {
        let is_target = |dot| targets.versions.iter().any(|version| version.dot == dot);
        self.siblings
            .retain(|other| is_target(other.dot) || !replaced.covers(other.dot));

        for version in targets.with_change(change) {
            let passed = PassedChange::of(&version, |dot| !self.context.covers(dot));
            let is_seen = self.context.covers(version.dot) || received.covers(version.dot);
            let index = self.siblings.partition_point(|own| own.dot < version.dot);

            match self
                .siblings
                .get_mut(index)
                .filter(|own| own.dot == version.dot)
            {
                Some(own) if own.ttl_change < version.ttl_change => *own = version,
                Some(_) => {}
                None if is_seen => self.pass_to_counters(passed),
                None => self.siblings.insert(index, version),
            }
        }
    }

    fn pass_to_counters(&mut self, changes: impl IntoIterator<Item = PassedChange>) {
        for change in changes {
            change.apply(&mut self.siblings);
        }
    }

    /// Merges another replica's set for the same key. The operation is commutative, associative and
    /// idempotent.
    pub fn merge(&mut self, other: &Self) {
        if self.map().or(other.map()).is_some() {
            return self.merge_maps(other);
        }
        let empty = VersionVector::new();
        self.join_at(other, &empty, &empty);
    }

    /// Merges the complete state of a key from another replica, during anti-entropy. `other` was
    /// read from a snapshot that contains the writes in `theirs_seen` (S), and this replica has
    /// received the writes in `ours_seen` (V).
    ///
    /// A replica that has received a write but does not store it must have seen it superseded. Each
    /// side therefore counts as having seen its vector in addition to its context, and an absent
    /// key is the empty set.
    ///
    /// The vectors only decide which siblings survive, and are not stored. Until V := max(V, S) is
    /// logged, the folded union of the two contexts is sufficient:
    /// * A sibling removed here was covered by our own context, which is kept, so no third replica
    ///   can bring it back.
    /// * A sibling that is added is covered by their context, which is stored.
    /// * A superseded write that V does not yet cover is covered by the context of the write that
    ///   superseded it, which is part of their context. It is therefore recognized if it arrives
    ///   through ordered replication after an abandoned anti-entropy round.
    /// * For this key, every write up to both vectors is accounted for, so dots within either
    ///   vector may be folded.
    ///
    /// A result without siblings must be stored as long as V does not cover its context.
    pub fn join_at(
        &mut self,
        other: &Self,
        ours_seen: &VersionVector,
        theirs_seen: &VersionVector,
    ) {
        let ours_context = &self.context;
        let unseen_here = |dot| !ours_context.covers(dot) && !ours_seen.covers(dot);
        let unseen_there = |dot| !other.context.covers(dot) && !theirs_seen.covers(dot);

        let from_ours = self
            .siblings
            .iter()
            .map(|own| PassedChange::of(own, unseen_there));
        let from_theirs = other
            .siblings
            .iter()
            .map(|one| PassedChange::of(one, unseen_here));
        let passed: Vec<PassedChange> = from_ours.chain(from_theirs).flatten().collect();

        let mut ours = mem::take(&mut self.siblings).into_iter().peekable();
        let mut theirs = other.siblings.iter().peekable();
        let mut joined = Vec::with_capacity(ours.len().max(theirs.len()));
        while let Some(side) = next_side(ours.peek(), theirs.peek().copied()) {
            let next = match side {
                Ordering::Less => ours.next().filter(|s| unseen_there(s.dot)),
                Ordering::Greater => theirs.next().filter(|s| unseen_here(s.dot)).cloned(),
                Ordering::Equal => ours.next().max(theirs.next().cloned()),
            };
            joined.extend(next);
        }
        self.siblings = joined;
        self.pass_to_counters(passed);

        self.context.join(&other.context);
        self.context.fold(ours_seen);
        self.context.fold(theirs_seen);
        self.assert_valid();
    }

    /// Copies the tombstones of `other` that this replica has dropped or never received.
    ///
    /// The other replica must have seen every write that this one has, which guarantees that none
    /// of its tombstones has been replaced.
    pub fn keep_tombstones(&mut self, other: &Self) {
        for tombstone in other.siblings.iter().filter(|sibling| !sibling.is_live()) {
            let index = self.siblings.partition_point(|own| own.dot < tombstone.dot);
            let is_present = self
                .siblings
                .get(index)
                .is_some_and(|own| own.dot == tombstone.dot);
            if !is_present {
                self.siblings.insert(index, tombstone.clone());
            }
        }
        self.assert_valid();
    }

    /// If this set is empty, inserts the last sibling of `superseded` as a tombstone, provided that
    /// the context covers it.
    ///
    /// Use this when a set turns out to be superseded, but the write that replaced it, and that
    /// write's content, are no longer known.
    pub fn leave_tombstone(&mut self, superseded: &Self) {
        let newest = superseded
            .siblings
            .last()
            .filter(|_| self.siblings.is_empty());
        let covered = newest.filter(|newest| self.context.covers(newest.dot));
        self.siblings.extend(covered.map(|newest| Sibling {
            content: newest.content.clone().into_expired(),
            ..newest.clone()
        }));
        self.assert_valid();
    }

    /// Returns the set with the expiry time of every sibling removed.
    #[must_use]
    pub fn without_expiry(mut self) -> Self {
        for sibling in &mut self.siblings {
            sibling.expires_at_ms = None;
        }
        self
    }

    /// Applies a committed expiry by turning the sibling with the write id `dot` into a tombstone
    /// with the same id.
    ///
    /// Returns whether the set changed. It does not if the sibling is missing, is not live or has
    /// no expiry time.
    pub fn expire(&mut self, dot: Dot) -> bool {
        let due = self
            .siblings
            .iter_mut()
            .find(|s| s.dot == dot && s.is_live() && s.expires_at_ms.is_some());
        let changed = due
            .map(|sibling| {
                let content = mem::replace(&mut sibling.content, Content::Tombstone);
                sibling.content = content.into_expired();
            })
            .is_some();
        self.assert_valid();
        changed
    }

    /// Undoes premature expiries: restores each expired sibling from its live copy in `source`, if
    /// `is_early` returns `true` for that copy.
    pub fn revive(&mut self, source: &Self, is_early: impl Fn(&Sibling) -> bool) {
        let expired = self.siblings.iter_mut().filter(|own| own.is_expired());
        for own in expired {
            let mut others = source.siblings.iter();
            let source = others.find(|other| other.dot == own.dot && other.is_live());
            if let Some(source) = source.filter(|source| is_early(source)) {
                own.content = source.content.clone();
            }
        }
        self.assert_valid();
    }

    /// Replaces the value of the sibling `dot`, if it has one. The store uses this to repair a
    /// damaged value.
    pub fn replace_value(&mut self, dot: Dot, value: Bytes) {
        let sibling = self.siblings.iter_mut().find(|sibling| sibling.dot == dot);
        if let Some(Content::Value(stored) | Content::ValueWithReset(stored, _)) =
            sibling.map(|sibling| &mut sibling.content)
        {
            *stored = value;
        }
    }

    /// Removes the fields of a map, for a reader that needs only its type and its expiry.
    pub fn clear_map(&mut self) {
        for sibling in &mut self.siblings {
            if let Content::Map(map) = &mut sibling.content
                && map.extent().is_none()
            {
                *map = map.select(|_| false, None).into();
            }
        }
    }

    fn is_valid(&self) -> bool {
        self.siblings.is_sorted_by(|a, b| a.dot < b.dot)
            && self
                .siblings
                .iter()
                .all(|s| self.context.covers(s.dot) && s.content.is_allowed_in_set())
    }

    fn assert_valid(&self) {
        assert!(
            self.is_valid(),
            "internal error: the set of versions of a key is inconsistent: {self:?}"
        );
    }
}

/// Compares the next dots of two sorted sibling lists, to determine which list to advance. Returns
/// `None` when both are exhausted.
fn next_side(ours: Option<&Sibling>, theirs: Option<&Sibling>) -> Option<Ordering> {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) => Some(ours.dot.cmp(&theirs.dot)),
        (Some(_), None) => Some(Ordering::Less),
        (None, Some(_)) => Some(Ordering::Greater),
        (None, None) => None,
    }
}

serde_by_bytes!(SiblingSet);
