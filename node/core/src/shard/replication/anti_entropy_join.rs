//! Applies an anti-entropy round: joins the complete sibling sets from a snapshot of another zone
//! into this shard (protocol rule 11).
//!
//! Until the end of the round is logged, the shard applies no individually replicated writes of any
//! incarnation in which that snapshot is ahead. A round can be abandoned at any time by starting a
//! new one. The states joined so far remain correct, because each joined sibling set carries the
//! context of the writes that it has seen.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Dot, Sibling, SiblingSet, Subkey, VersionVector, ZoneId, parent_key,
};
use meridian_storage::TolerantRead;

use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::key_hash;
use crate::error::Error;
use crate::log::command::AntiEntropyJoinAtOp;
use crate::marks::Mark;
use crate::shard::applier::{Applier, LoadedKey};
use crate::shard::records::versions;
use crate::store::keys::{OpIdRecord, VersionKey};
use crate::store::meta::AntiEntropyState;

/// The differences between the operations that join a range.
#[derive(Clone, Copy, Default)]
pub(in crate::shard) struct JoinOptions {
    revive_after_ms: Option<u64>,
    skips_op_ids: bool,
}

impl JoinOptions {
    /// The options for the keys of staged pages.
    pub(in crate::shard) const COPY: Self = Self {
        revive_after_ms: None,
        skips_op_ids: true,
    };
}

impl Applier<'_, '_, '_> {
    /// Starts an anti-entropy round with a snapshot of the zone `source`, whose version vector is
    /// `snapshot`.
    ///
    /// Does nothing if `source` was removed from the cluster (fenced), or if it claims to have more
    /// of this group's writes than the group has made. Such a zone has a different history of this
    /// group, so none of its data is accepted (protocol rule 5).
    pub(in crate::shard) fn begin_anti_entropy(
        &mut self,
        source: ZoneId,
        snapshot: &VersionVector,
    ) -> Result<(), Error> {
        let own = self.meta.incarnation;
        if snapshot.get(own) > self.meta.received.get(own) || self.meta.is_zone_fenced(source) {
            return Ok(());
        }
        self.discard_round_pages();
        self.meta.anti_entropy = Some(AntiEntropyState {
            source,
            snapshot: snapshot.clone(),
        });
        self.applied.anti_entropy_changed = true;

        // Even a round that never finishes delivers some of these writes.
        self.note_unlogged_writes(&self.meta.received.clone(), snapshot)
    }

    pub(in crate::shard) fn is_current_round(&self, snapshot: &VersionVector) -> bool {
        self.meta
            .anti_entropy
            .as_ref()
            .is_some_and(|round| round.snapshot == *snapshot)
    }

    /// Joins `states`, which are all keys and sibling sets that the other zone's snapshot has in a
    /// key range, with all local keys in that range.
    pub(in crate::shard) fn join_range(
        &mut self,
        snapshot: &VersionVector,
        options: JoinOptions,
        (from, to): (&[u8], &[u8]),
        states: &[(Bytes, Bytes)],
    ) -> Result<(), Error> {
        if !self.is_current_round(snapshot) {
            return Ok(());
        }
        let to = (!to.is_empty()).then_some(to);
        let Some(theirs) = decode_states(states) else {
            // Every replica fails to decode the same states. The round is useless without this
            // range, so it is aborted.
            self.meta.anti_entropy = None;
            self.applied.anti_entropy_changed = true;
            self.discard_round_pages();
            return Ok(());
        };
        let mut joins: BTreeMap<Bytes, SiblingSet> = self.local_keys_in(from, to)?;
        let mut are_absent = joins.is_empty();
        joins.extend(
            theirs
                .into_iter()
                .filter(|(key, _)| **key >= *from && to.is_none_or(|to| **key < *to)),
        );

        let mut changed = false;
        for (key, theirs) in joins {
            // A copy into an empty range needs no lookups, but a subkey also writes other records of its map.
            are_absent &= Subkey::parse(&key).is_none();
            let state = if are_absent {
                self.absent_key(&key)?
            } else {
                self.load_key(&key)?
            };
            changed |= self.join_key(&key, state, &theirs, snapshot, options)?;
        }
        if changed {
            self.invalidate_watches()?;
        }
        Ok(())
    }

    /// Like `join_range`, but also revives versions that expired here too early, which are those
    /// that expire after the time in `join`.
    pub(in crate::shard) fn join_range_at(
        &mut self,
        join: &AntiEntropyJoinAtOp,
        skips_op_ids: bool,
    ) -> Result<(), Error> {
        self.join_range(
            &join.snapshot,
            JoinOptions {
                revive_after_ms: Some(join.expires_after_ms),
                skips_op_ids,
            },
            (&join.from, &join.to),
            &join.states,
        )
    }

    /// Returns all local keys in a range, each paired with an empty sibling set. The empty set
    /// stands for the remote state of any key that the other zone did not send.
    fn local_keys_in(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<BTreeMap<Bytes, SiblingSet>, Error> {
        let mut keys = BTreeMap::new();
        versions::scan(
            &TolerantRead(&*self.work),
            self.prefix,
            (from, to),
            &mut |store_key, _| {
                keys.insert(
                    Bytes::copy_from_slice(VersionKey::user_key(store_key)?),
                    SiblingSet::new(),
                );
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(keys)
    }

    /// Joins the remote state of one key into the local state. Returns whether the key changed in a way that the history
    /// does not show.
    pub(in crate::shard) fn join_key(
        &mut self,
        key: &[u8],
        mut state: LoadedKey,
        theirs: &SiblingSet,
        snapshot: &VersionVector,
        options: JoinOptions,
    ) -> Result<bool, Error> {
        state.damaged.repair(&mut state.set, theirs);
        let before = state.set.clone();
        state.set.join_at(theirs, &self.meta.received, snapshot);
        if let Some(revive_after_ms) = options.revive_after_ms {
            let seen = [&self.meta.received, snapshot];
            revive_early_expiries(&mut state.set, [&before, theirs], seen, revive_after_ms);
        }
        let has_no_own_writes = self.meta.received.get(self.meta.incarnation) == 0;
        if has_no_own_writes && snapshot.includes(&self.meta.received) {
            // The local data came from a mirror, which drops tombstones. The other zone has seen
            // all of this data, and still has the tombstones that must be kept.
            state.set.keep_tombstones(theirs);
        }
        // If the join emptied the key, leave a tombstone. The other zone may have dropped its own,
        // because it does not wait for this zone's mirrors. If the key simply disappeared here,
        // those mirrors would serve it forever (protocol rule 24). Only `drop_tombstones` removes a
        // tombstone, and only after the mirrors have passed it.
        Mark::JoinEmptiedKey.reach_if(state.set.is_empty() && before.has_live());
        if Subkey::parse(key).is_some() {
            // Clear the expiry times, so that a deleted expiry subkey is not mistaken for one that
            // has expired.
            state.set.leave_tombstone(&before.clone().without_expiry());
        } else {
            state.set.leave_tombstone(&before);
        }
        if state.set == before
            || (self.injected_bugs.anti_entropy_drops_subkeys.is_on()
                && Subkey::parse(key).is_some())
        {
            return Ok(false);
        }
        let arrived: Vec<_> = state
            .set
            .siblings()
            .iter()
            .filter(|s| !before.context().covers(s.dot))
            .cloned()
            .collect();
        state.damaged.match_intact_siblings(&mut state.set);
        let expired = self.expired_by_join(&before, &state.set, snapshot);
        self.store_key_state(key, state)?;
        for dot in expired.iter().flatten() {
            self.record_expiry(&Bytes::copy_from_slice(key), *dot);
        }
        let dots: Vec<Dot> = arrived.iter().map(|sibling| sibling.dot).collect();
        self.list_recovered_writes(key, &dots)?;

        // After a disk loss, a retry of an older write gets `OUTCOME_UNKNOWN` until the round copies the op
        // ids that the other zone retains. A record for every key would be far more.
        let skips_lost = self.meta.feature_level >= FeatureLevel::BULK_PAGES;
        let lost_before_ms = self.meta.ops_lost_before_ms * u64::from(skips_lost);
        for sibling in arrived {
            if let Some(op_id) = sibling.op_id
                && !options.skips_op_ids
                && op_id.stamp_ms >= lost_before_ms
                && self.should_record_op_id(op_id)?
            {
                let (key, result) = (parent_key(key), self.replicated_result(&sibling.content));
                let record = OpIdRecord {
                    dot: sibling.dot,
                    context: CausalContext::from_dot(sibling.dot),
                    key_hash: key_hash(key),
                    stamp_ms: op_id.stamp_ms,
                    key_start: OpIdRecord::start_of(key, &result, self.meta.feature_level),
                    result,
                };
                self.record_op_id(op_id, record);
            }
        }
        Ok(expired.is_none())
    }

    /// Returns the versions that have expired in a join, or `None` if it may have brought writes.
    ///
    /// A zone that has all writes of `snapshot` differs from it only in what each zone does by itself: it logs expiries,
    /// and removes what no read returns.
    fn expired_by_join(
        &self,
        before: &SiblingSet,
        after: &SiblingSet,
        snapshot: &VersionVector,
    ) -> Option<Vec<Dot>> {
        let was_live = |dot| {
            before
                .siblings()
                .iter()
                .any(|old| old.dot == dot && old.is_live())
        };
        let is_known = |one: &Sibling| {
            one.dots().all(|dot| self.meta.received.covers(dot))
                && (!one.is_live() || was_live(one.dot))
        };
        let has_no_writes = self.meta.feature_level >= FeatureLevel::FEED_STATES
            && self.meta.received.includes(snapshot)
            && after.siblings().iter().all(is_known);

        let expired = after
            .siblings()
            .iter()
            .filter(|one| !one.is_live() && was_live(one.dot));
        has_no_writes.then(|| expired.map(|one| one.dot).collect())
    }

    /// Records op ids from the other zone's snapshot. They are sent separately because no sibling
    /// set contains the op id of a version that was replaced before the snapshot was taken.
    ///
    /// Also raises the op id floor, below which retries get `OUTCOME_UNKNOWN`, to `floor_ms`,
    /// because the op ids that the other zone has evicted cannot be recovered.
    pub(in crate::shard) fn join_op_ids(
        &mut self,
        snapshot: &VersionVector,
        floor_ms: u64,
        operations: &[(Bytes, Bytes)],
    ) -> Result<(), Error> {
        if !self.is_current_round(snapshot) {
            return Ok(());
        }
        self.import_op_ids(operations, self.stores_results())?;
        self.meta.op_floor_ms = self.meta.op_floor_ms.max(floor_ms);
        Ok(())
    }

    /// Completes the anti-entropy round after all ranges are joined: every write in the other
    /// zone's version vector `snapshot` now counts as received here.
    ///
    /// The writes that were missing never arrive individually, so this zone can neither relay them
    /// nor report them to watchers. Its outbox starts after them.
    ///
    /// Tombstones among those writes may not have arrived at all. A mirror keeps none, and a group
    /// that an alter replaced may have dropped some that a third group still has. The whole
    /// interval is therefore added to the shard's `dropped` vector, so that a write to an empty key
    /// replaces those tombstones.
    pub(in crate::shard) fn finish_anti_entropy(
        &mut self,
        snapshot: &VersionVector,
    ) -> Result<(), Error> {
        if !self.is_current_round(snapshot) {
            return Ok(());
        }
        if !self.meta.received.includes(snapshot) {
            self.invalidate_watches()?;
        }
        for (incarnation, counter) in snapshot.iter() {
            let received = self.meta.received.get(incarnation);
            if counter <= received || incarnation == self.meta.incarnation {
                continue;
            }
            let bytes_added = self
                .meta
                .outbox_totals
                .get(&incarnation)
                .map_or(0, |totals| totals.appended);
            if received > self.meta.outbox_floor.get(incarnation) {
                self.drop_outbox_through(incarnation, received, bytes_added);
            }
            self.meta.received.advance(incarnation, counter);
            self.meta.outbox_floor.advance(incarnation, counter);
            self.meta.dropped.advance(incarnation, counter);
        }
        self.meta.anti_entropy = None;
        self.applied.anti_entropy_changed = true;
        self.save_recovered_counts();
        Ok(())
    }
}

/// Revives versions in `joined` that are expired on one side and live on the other.
///
/// A version is revived only if the side where it is live has seen every write to the key that the
/// other side has seen. Otherwise it may have been replaced. A version that is live here stays live
/// until this zone logs its expiry. A version that has expired here is revived only if it expires
/// after `revive_after_ms`.
fn revive_early_expiries(
    joined: &mut SiblingSet,
    [ours, theirs]: [&SiblingSet; 2],
    [ours_seen, theirs_seen]: [&VersionVector; 2],
    revive_after_ms: u64,
) {
    if theirs.context().is_within(ours_seen) {
        joined.revive(ours, |_| true);
    }
    if ours.context().is_within(theirs_seen) {
        let expires_later = |version: &Sibling| version.expires_at_ms > Some(revive_after_ms);
        joined.revive(theirs, expires_later);
    }
}

/// Decodes key states into sibling sets. Returns `None` if any of them is malformed.
fn decode_states(states: &[(Bytes, Bytes)]) -> Option<BTreeMap<Bytes, SiblingSet>> {
    states
        .iter()
        .map(|(key, set)| Some((key.clone(), SiblingSet::decode_shared(set).ok()?)))
        .collect()
}
