//! Catching up by comparing: whole key states of another zone joined into this shard (protocol rule 11).
//!
//! Until the end is logged, no ordered effect of an incarnation that the other zone's view is ahead in is applied.
//! Anti-entropy may be given up at any time, by beginning anew: what was joined stays right, since each joined set
//! carries the context of what it has seen.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{CausalContext, Dot, Part, Sibling, SiblingSet, VersionVector, ZoneId};
use meridian_storage::TolerantRead;

use super::step::Step;
use super::{anti_entropy, versions};
use crate::error::Error;
use crate::log::command::JoinAt;
use crate::store::keys::VersionKey;
use crate::store::meta::CompareState;

impl Step<'_, '_, '_> {
    /// Begins to compare with a view of `source` that has received `snapshot`. A zone that claims to have more of our
    /// own writes than we made holds another history of this group: nothing of it is taken (protocol rule 5).
    pub(super) fn compare_begin(&mut self, source: ZoneId, snapshot: &VersionVector) {
        let own = self.meta.incarnation;
        if snapshot.get(own) > self.meta.received.get(own) || self.meta.has_fenced(source) {
            return;
        }
        self.meta.compare = Some(CompareState {
            source,
            snapshot: snapshot.clone(),
        });
        self.applied.compare_changed = true;
    }

    fn is_comparing(&self, snapshot: &VersionVector) -> bool {
        self.meta
            .compare
            .as_ref()
            .is_some_and(|compare| compare.snapshot == *snapshot)
    }

    /// Joins `states`, which are all that the view holds in a range, with all that stands here in it.
    pub(super) fn compare_join(
        &mut self,
        snapshot: &VersionVector,
        ends_after_ms: Option<u64>,
        (from, to): (&[u8], &[u8]),
        states: &[(Bytes, Bytes)],
    ) -> Result<(), Error> {
        if !self.is_comparing(snapshot) {
            return Ok(());
        }
        let to = (!to.is_empty()).then_some(to);
        let Some(theirs) = read_states(states) else {
            // Every replica finds the same damage; without this range all the others are worth nothing.
            self.meta.compare = None;
            self.applied.compare_changed = true;
            return Ok(());
        };
        let mut joins: BTreeMap<Bytes, SiblingSet> = self.keys_in(from, to)?;
        joins.extend(
            theirs
                .into_iter()
                .filter(|(key, _)| **key >= *from && to.is_none_or(|to| **key < *to)),
        );
        let mut changed = false;
        for (key, theirs) in joins {
            changed |= self.join_key(&key, &theirs, snapshot, ends_after_ms)?;
        }
        if changed {
            self.lose_changes()?;
        }
        Ok(())
    }

    /// The same, where the entry says what time it is.
    pub(super) fn compare_join_at(&mut self, join: &JoinAt) -> Result<(), Error> {
        self.compare_join(
            &join.snapshot,
            Some(join.ends_after_ms),
            (&join.from, &join.to),
            &join.states,
        )
    }

    /// Every key of ours in a range, each with the empty set: what the other side holds unless it says otherwise.
    fn keys_in(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<BTreeMap<Bytes, SiblingSet>, Error> {
        let mut keys = BTreeMap::new();
        versions::scan(
            &TolerantRead(&*self.work),
            self.place,
            (from, to),
            &mut |stored, _| {
                keys.insert(
                    Bytes::copy_from_slice(VersionKey::user_key(stored)?),
                    SiblingSet::new(),
                );
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(keys)
    }

    /// Whether the key is another one now.
    fn join_key(
        &mut self,
        key: &[u8],
        theirs: &SiblingSet,
        snapshot: &VersionVector,
        ends_after_ms: Option<u64>,
    ) -> Result<bool, Error> {
        let mut held = self.hold(key)?;
        held.damaged.repair(&mut held.set, theirs);
        let before = held.set.clone();
        held.set.join_at(theirs, &self.meta.received, snapshot);
        if let Some(ends_after_ms) = ends_after_ms {
            let seen = [&self.meta.received, snapshot];
            live_on(&mut held.set, [&before, theirs], seen, ends_after_ms);
        }
        let takes_over = self.meta.received.get(self.meta.incarnation) == 0;
        if takes_over && snapshot.includes(&self.meta.received) {
            // What is here came from a mirror, which sweeps tombstones. They have seen all of it, and keep those that must be kept.
            held.set.keep_tombstones(theirs);
        }
        // What the other side has deleted and forgotten it need not keep for the mirrors of this one: they would show a key that just
        // went here for ever (protocol rule 24). A tombstone goes by `drop_tombstones` alone, which waits for them.
        if Part::named(key).is_some() {
            // An end that was deleted has not passed.
            held.set.leave_tombstone(&before.clone().without_ends());
        } else {
            held.set.leave_tombstone(&before);
        }
        if held.set == before
            || (self.planted.join_drops_parts.is_on() && Part::named(key).is_some())
        {
            return Ok(false);
        }
        let arrived: Vec<_> = held
            .set
            .siblings()
            .iter()
            .filter(|s| !before.context().covers(s.dot))
            .cloned()
            .collect();
        held.damaged.equalize(&mut held.set);
        self.store(key, held)?;
        let dots: Vec<Dot> = arrived.iter().map(|sibling| sibling.dot).collect();
        self.list_returned(key, &dots)?;
        for sibling in arrived {
            if let Some(op_id) = sibling.op_id
                && self.is_to_remember(op_id)?
            {
                self.enter_op_id(
                    op_id,
                    key,
                    None,
                    sibling.dot,
                    &CausalContext::from_dot(sibling.dot),
                );
            }
        }
        Ok(true)
    }

    /// Enters operations that the view remembers: of versions that were replaced before it was taken, no state tells the op id.
    /// What the view has forgotten, nobody can tell.
    pub(super) fn compare_remember(
        &mut self,
        snapshot: &VersionVector,
        floor_ms: u64,
        operations: &[(Bytes, Bytes)],
    ) -> Result<(), Error> {
        if !self.is_comparing(snapshot) {
            return Ok(());
        }
        self.enter_recalled(operations)?;
        self.meta.op_floor_ms = self.meta.op_floor_ms.max(floor_ms);
        Ok(())
    }

    /// Enters op id records of another group that this shard does not have yet.
    pub(super) fn enter_recalled(&mut self, operations: &[(Bytes, Bytes)]) -> Result<(), Error> {
        for (id, record) in operations {
            // Every replica finds the same damage.
            if let Some((op_id, operation)) = anti_entropy::recalled(id, record)
                && self.is_to_remember(op_id)?
            {
                self.enter_operation(op_id, operation);
            }
        }
        Ok(())
    }

    /// Every range is joined: what the view had received counts as received here. The effects in between never come
    /// one by one, so this zone cannot relay them: its outbox begins after them. Nor can it show them to watchers.
    ///
    /// Tombstones among them may never have come at all: a mirror keeps none, and a group that another one takes over from may have
    /// dropped some that a third still has. So all of that counts as dropped here, for writes to keys that hold nothing.
    pub(super) fn compare_end(&mut self, snapshot: &VersionVector) -> Result<(), Error> {
        if !self.is_comparing(snapshot) {
            return Ok(());
        }
        if !self.meta.received.includes(snapshot) {
            self.lose_changes()?;
        }
        for (incarnation, counter) in snapshot.iter() {
            let received = self.meta.received.get(incarnation);
            if counter <= received || incarnation == self.meta.incarnation {
                continue;
            }
            let entered = self
                .meta
                .outbox_totals
                .get(&incarnation)
                .map_or(0, |totals| totals.entered);
            if received > self.meta.outbox_floor.get(incarnation) {
                self.drop_outbox(incarnation, received, entered);
            }
            self.meta.received.advance(incarnation, counter);
            self.meta.outbox_floor.advance(incarnation, counter);
            self.meta.dropped.advance(incarnation, counter);
        }
        self.meta.compare = None;
        self.applied.compare_changed = true;
        self.save_returned();
        Ok(())
    }
}

/// What one side has expired and the other has live lives on in what both have joined, if whoever has it live has seen all that the
/// other one has seen of the key: else it may have been replaced. What lives here does so until its expiry is logged here; what
/// has expired here comes back only where its time is still to come.
fn live_on(
    joined: &mut SiblingSet,
    [ours, theirs]: [&SiblingSet; 2],
    [ours_seen, theirs_seen]: [&VersionVector; 2],
    ends_after_ms: u64,
) {
    if theirs.context().within(ours_seen) {
        joined.revive(ours, |_| true);
    }
    if ours.context().within(theirs_seen) {
        let ends_later = |version: &Sibling| version.expires_at_ms > Some(ends_after_ms);
        joined.revive(theirs, ends_later);
    }
}

/// The states as sets; none when one does not read.
fn read_states(states: &[(Bytes, Bytes)]) -> Option<BTreeMap<Bytes, SiblingSet>> {
    states
        .iter()
        .map(|(key, set)| Some((key.clone(), SiblingSet::decode_shared(set).ok()?)))
        .collect()
}
