//! Tombstones that no zone needs any more (protocol rule 13).
//!
//! A key that holds nothing but tombstones may be dropped here when every zone has everything this key has seen, and
//! when every write that did not know of the tombstones has arrived. Without the second: a zone writes the key before
//! a tombstone reaches it; this zone, told meanwhile that the other has the tombstone, drops it; the write arrives, and
//! stands alone here but beside a `deleted` sibling there. [`Stability`] sees to it. A write made where no other
//! sibling lives replaces the tombstones that were received there, whatever context it bears; and where another lives,
//! that one has arrived here, and what replaced it here has arrived there.
//!
//! What an expiry replaced is the exception, as no zone ships one: a zone may have a version live, and keep old tombstones
//! beside it, that another dropped with the expired version. So such a key stays until every zone has said that it holds nothing
//! live that ends by then ([`Said`]).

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
    /// Drops the keys that hold nothing but the tombstones named, if nothing they have seen is still to come.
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
                // No zone has prolonged the map, or will.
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

/// What the leader has found of the other zones.
#[derive(Clone, Copy, Debug)]
pub struct Settled<'a> {
    /// The vector of a [`Stability`].
    pub stable: &'a VersionVector,
    /// What all other zones have said: keys within it whose versions have expired by then are live nowhere.
    pub ended: &'a Said,
    /// Log index up to which every mirror of the shard has passed; what was deleted later stays (protocol rule 24).
    pub through: u64,
}

/// Keys whose tombstones may go.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Droppable {
    /// With the dots of all of them.
    pub keys: Vec<(Bytes, Vec<Dot>)>,
    /// Others were not looked at.
    pub more: bool,
    /// How many were.
    pub looked_at: usize,
}

impl Shard {
    /// Looks at the next `limit` tombstones: a search goes on where the last one ended, so that those which have to stay hold up no
    /// others, and a round costs the same however many there are.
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

    /// The keys of an incarnation's next tombstones up to `through`.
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

/// The next `limit` entries of the index with the keys they name.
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

/// The dots of a key's tombstones, if the key may go.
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

/// What a group says of its shard at one point of its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Said {
    /// What it had received.
    pub received: VersionVector,
    /// Up to what time nothing live expired there, in milliseconds since 1970.
    pub nothing_ends_by_ms: u64,
}

impl Said {
    /// Whether no version of a key that has expired here is live there.
    fn covers(&self, set: &SiblingSet) -> bool {
        let expired = set.siblings().iter().filter(|sibling| sibling.is_expired());
        let mut times = expired.filter_map(|sibling| sibling.expires_at_ms);
        set.context().within(&self.received) && times.all(|at| at <= self.nothing_ends_by_ms)
    }
}

/// Finds the vector of writes that every zone has, and that no write still on its way here is ignorant of.
///
/// It takes what each zone has said it received, waits until this zone has received all of that too (so also whatever
/// those zones wrote before they said so), and only then counts what they all had as stable.
#[derive(Clone, Debug, Default)]
pub struct Stability {
    asked: BTreeMap<Incarnation, Said>,
    stable: Said,
}

impl Stability {
    /// What is stable, given what this group has `received` and what its `peers`, the groups of this shard in all other
    /// zones, have said of themselves. A peer that is not known has nothing; another set of peers, or one that has
    /// less than before, begins the search anew.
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

/// What holds in all zones; of this one it is known.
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
