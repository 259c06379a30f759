//! Garbage collection of tombstones that no zone needs any more (protocol rule 13).
//!
//! A key that has only tombstones may be dropped when two conditions hold, both of which
//! [`StabilityTracker`] establishes:
//! 1. Every zone has received all writes in the key's context.
//! 2. Every write that was made without knowledge of the tombstones has arrived in this zone.
//!
//! Without the second condition, another zone could write the key before the tombstone reaches it.
//! This zone then learns that the other zone has the tombstone, and drops it. When the write
//! arrives, it is the only sibling here, but has a `deleted` sibling in the other zone.
//!
//! Later writes are safe. If the key has no live sibling in the writer's zone, the write replaces
//! the tombstones received there, regardless of its context. If the key does have a live sibling
//! there, that sibling has arrived here, and the write that replaced it here has arrived there.
//!
//! Expired versions are the exception, because expiries are not replicated. One zone may still have
//! a version live, together with older tombstones that another zone would drop along with the
//! expired version. A key with an expired version is therefore kept until every zone has reported
//! that it has no live version expiring by that time ([`GcReport`]).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation, Label, Part, Sibling, SiblingSet, VersionVector};
use meridian_storage::Read;

use super::Shard;
use super::step::Step;
use super::versions;
use crate::error::Error;
use crate::limits::PARTS_SWEPT_MAX;
use crate::store::keys::{Place, TombstoneKey, successor};

impl Step<'_, '_, '_> {
    /// Drops each key whose siblings are exactly the listed tombstones, provided that this shard
    /// has received every write in the key's context.
    pub(super) fn drop_tombstones(&mut self, keys: &[(Bytes, Vec<Dot>)]) -> Result<(), Error> {
        let mut swept = 0;
        for (key, dots) in keys {
            let held = self.hold(key)?;
            let only_these =
                held.set.all_tombstones() && versions::dots(&held.set).eq(dots.iter().copied());
            if !only_these || !held.set.context().within(&self.meta.received) {
                continue;
            }
            let is_over =
                |part: &Part<'_>| part.label == Label::End && held.set.over_before_ms() > 0;
            match Part::named(key).filter(is_over) {
                // The map has expired, and no zone has extended its TTL or can still do so. Its
                // fields can be deleted.
                Some(end) if swept < PARTS_SWEPT_MAX && self.may_write(end.key) => {
                    swept += self.sweep(end.key)?;
                }
                Some(_) => {}
                None => self.drop_set(key, held)?,
            }
        }
        Ok(())
    }

    fn may_write(&self, key: &[u8]) -> bool {
        !self.meta.is_sealed() && self.meta.quarantined.is_none() && !self.is_locked(key)
    }
}

/// The leader's knowledge of other zones and mirrors, which limits the tombstones that may be
/// dropped.
#[derive(Clone, Copy, Debug)]
pub struct Settled<'a> {
    /// The stable vector computed by a [`StabilityTracker`].
    pub stable: &'a VersionVector,
    /// The combined report of all other zones. An expired version is live in no zone if this report
    /// covers its key's context and its expiry time.
    pub ended: &'a Said,
    /// The log index that every mirror of the shard has passed. Keys deleted after it keep their
    /// tombstones (protocol rule 24).
    pub through: u64,
}

/// The result of a scan for keys whose tombstones can be dropped.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Droppable {
    /// The keys that can be dropped, each with the dots of all its tombstones.
    pub keys: Vec<(Bytes, Vec<Dot>)>,
    /// Whether the scan stopped at its limit, so that more tombstones may remain to be examined.
    pub more: bool,
    /// The number of tombstones examined.
    pub looked_at: usize,
}

impl Shard {
    /// Examines the next `limit` tombstones and returns the keys that can be dropped.
    ///
    /// Each scan resumes where the previous one stopped. Tombstones that must be kept therefore do
    /// not block the others, and the cost of a scan does not depend on the total number of
    /// tombstones.
    pub(crate) fn droppable(
        &mut self,
        read: &dyn Read,
        settled: Settled<'_>,
        limit: usize,
    ) -> Result<Droppable, Error> {
        let mut found = BTreeMap::new();
        let mut left = if self.meta.tombstones == 0 { 0 } else { limit };
        let mut looked_at_in_all = 0_usize;
        for (incarnation, through) in settled.stable.iter() {
            if left == 0 {
                break;
            }
            let looked_at = self.next_tombstones(read, incarnation, through, left)?;
            left = left.saturating_sub(looked_at.len());
            looked_at_in_all = looked_at_in_all.saturating_add(looked_at.len());
            for key in looked_at {
                if let Some(dots) = droppable(read, self.group.into(), settled, &key)? {
                    found.insert(key, dots);
                }
            }
        }
        Ok(Droppable {
            keys: found.into_iter().collect(),
            more: left == 0 && self.meta.tombstones > 0,
            looked_at: looked_at_in_all,
        })
    }

    /// Returns the keys of the next `limit` tombstones of `incarnation`, up to sequence number
    /// `through`.
    fn next_tombstones(
        &mut self,
        read: &dyn Read,
        incarnation: Incarnation,
        through: u64,
        limit: usize,
    ) -> Result<Vec<Bytes>, Error> {
        let (from, to) = TombstoneKey::through(self.group.into(), incarnation, through);
        let front = self.fronts.tombstones(incarnation);
        let from = front.begin(from);
        let entries = if from < to {
            indexed(read, (&from, &to), limit)?
        } else {
            Vec::new()
        };
        let first = entries
            .first()
            .map_or(from.max(to), |(first, _)| first.clone());
        let last = entries.last().filter(|_| entries.len() >= limit);
        front.searched(&first, last.map(|(last, _)| successor(last)));
        Ok(entries.into_iter().map(|(_, key)| key).collect())
    }
}

/// Returns the first `limit` entries of the tombstone index in `[from, to)`, as pairs of store key
/// and user key.
fn indexed(
    read: &dyn Read,
    (from, to): (&[u8], &[u8]),
    limit: usize,
) -> Result<Vec<(Vec<u8>, Bytes)>, Error> {
    let mut entries = Vec::new();
    let mut outcome = Ok(());
    read.scan(from, to, &mut |stored, record| {
        outcome = TombstoneKey::decode_record(stored, record)
            .map(|key| entries.push((stored.to_vec(), Bytes::copy_from_slice(key))));
        if outcome.is_err() || entries.len() >= limit {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome.map(|()| entries)
}

/// Returns the dots of a key's tombstones if the key can be dropped.
fn droppable(
    read: &dyn Read,
    place: Place,
    settled: Settled<'_>,
    key: &[u8],
) -> Result<Option<Vec<Dot>>, Error> {
    let set = versions::load_tolerant(read, place, key)?;
    let kept = set.siblings().iter().any(Sibling::is_expired) && !settled.ended.covers(&set);
    let passed = settled.through == u64::MAX
        || versions::stamp(read, place, key)?.is_some_and(|index| index <= settled.through);
    let droppable = passed && set.all_tombstones() && set.context().within(settled.stable) && !kept;
    Ok(droppable.then(|| versions::dots(&set).collect()))
}

/// A group's report of its shard's state at one log index, which other zones use for garbage
/// collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Said {
    /// The writes that the group had received.
    pub received: VersionVector,
    /// The time up to which no live version of the group was due to expire, in Unix milliseconds.
    pub nothing_ends_by_ms: u64,
}

impl Said {
    /// Returns whether the report proves that none of the expired versions in `set` is live in the
    /// reporting group.
    fn covers(&self, set: &SiblingSet) -> bool {
        let expired = set.siblings().iter().filter(|sibling| sibling.is_expired());
        let mut times = expired.filter_map(|sibling| sibling.expires_at_ms);
        set.context().within(&self.received) && times.all(|at| at <= self.nothing_ends_by_ms)
    }
}

/// Computes the stable vector: the writes that every zone has received, and that no write still in
/// flight to this zone is concurrent with.
///
/// The tracker takes a report from each zone and waits until this zone has received all writes in
/// those reports, which include every write that the zones made before reporting. Only then does it
/// treat the writes common to all reports as stable.
#[derive(Clone, Debug, Default)]
pub struct Stability {
    asked: BTreeMap<Incarnation, Said>,
    stable: Said,
}

impl Stability {
    /// Updates and returns the stable state.
    ///
    /// `received` is this group's vector, `peers` are the groups of this shard in all other zones,
    /// and `report_of` returns a peer's latest report. An unknown peer counts as having received
    /// nothing. The tracker starts over if the set of peers changes, or if a peer reports less than
    /// before.
    pub fn observe(
        &mut self,
        received: &VersionVector,
        peers: impl IntoIterator<Item = Incarnation>,
        said: impl Fn(Incarnation) -> Said,
    ) -> &Said {
        let now: BTreeMap<_, _> = peers.into_iter().map(|peer| (peer, said(peer))).collect();
        let includes = |(now, then): (&Said, &Said)| now.received.includes(&then.received);
        let goes_on =
            self.asked.keys().eq(now.keys()) && now.values().zip(self.asked.values()).all(includes);
        if !goes_on {
            self.stable = Said::default();
        } else if self
            .asked
            .values()
            .all(|theirs| received.includes(&theirs.received))
        {
            self.stable = meet(received, &self.asked);
        } else {
            return &self.stable;
        }
        self.asked = now;
        &self.stable
    }
}

/// Returns the greatest lower bound of `received` and all peers' reports. This zone's expiry times
/// are not included, because they are known locally.
fn meet(received: &VersionVector, peers: &BTreeMap<Incarnation, Said>) -> Said {
    let mut everywhere = Said {
        received: received.clone(),
        nothing_ends_by_ms: u64::MAX,
    };
    for theirs in peers.values() {
        everywhere.received.meet(&theirs.received);
        let ends = &mut everywhere.nothing_ends_by_ms;
        *ends = theirs.nothing_ends_by_ms.min(*ends);
    }
    everywhere
}
