//! Lists recovered writes: writes that a mirror was missing when it was promoted, and that arrive
//! later (protocol rule 25).
//!
//! A shard that was created from a mirror's generation has a *base*, the version vector of that
//! generation. No other zone writes to such a shard, so every remote write that arrives later was
//! made by a deposed home zone after the cut. It is merged like any other write: it becomes a
//! sibling if the new home zone has written the key in the meantime, and otherwise replaces the
//! version from the cut. If the two zones use anti-entropy, the writes that the old home zone had
//! itself replaced do not arrive individually, and are only counted.
//!
//! The list does not resolve any conflict. It exists so that users can reconcile the data, and is
//! deleted with the keyspace.
//!
//! Invariant: `counts.keys` is the number of listed keys, and is at most `RETURNED_KEYS_MAX`.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, SiblingSet, VersionVector, key_of};
use meridian_storage::Read;

use super::step::Step;
use super::versions;
use crate::api::request::{Answer, ReturnedRow};
use crate::api::returned::{Became, ReturnedCounts, ReturnedWrite};
use crate::catalog::level::Level;
use crate::error::Error;
use crate::limits::{RETURNED_KEYS_MAX, RETURNED_PAGE_KEYS, RETURNED_WRITES_MAX};
use crate::store::keys::{Place, ReturnedKey, successor};
use crate::store::meta::{Base, ShardMeta};

impl Step<'_, '_, '_> {
    /// Records that the shard now contains a complete mirror generation, whose received vector is
    /// `base`. An existing base is kept.
    pub(super) fn found(&mut self, base: &VersionVector) {
        // Below this feature level there are no increments, and the stored metadata has no field
        // for their floor.
        if self.meta.base.is_none() && self.meta.level >= Level::COUNTS {
            self.meta.add_floor_ms = self.header.hlc.wall_ms();
        }
        self.meta.base.get_or_insert_with(|| Base {
            received: base.clone(),
            counts: ReturnedCounts::default(),
        });
    }

    /// Lists those of `dots` that the promoted mirror was missing. Call this after storing remote
    /// versions of `key`.
    pub(super) fn list_returned(&mut self, key: &[u8], dots: &[Dot]) -> Result<(), Error> {
        let Some(base) = &self.meta.base else {
            return Ok(());
        };
        let lacked = |dot: &&Dot| dot.counter > base.received.get(dot.incarnation);
        let lacked: Vec<Dot> = dots.iter().filter(lacked).copied().collect();
        if lacked.is_empty() {
            return Ok(());
        }
        let stored = ReturnedKey::encode(self.place, key_of(key));
        let before = self.get(&stored)?;
        let is_listed = self.count_returned(lacked.len(), before.is_none());
        if is_listed {
            let mut writes = match before {
                Some(record) => ReturnedKey::decode_record(&stored, &record)?,
                None => Vec::new(),
            };
            let set = versions::load_tolerant(self.work, self.place, key)?;
            writes.extend(lacked.into_iter().map(|dot| ReturnedWrite {
                dot,
                became: became(&set, dot),
            }));
            let surplus = writes.len().saturating_sub(RETURNED_WRITES_MAX);
            writes.drain(..surplus);
            let record = ReturnedKey::encode_record(self.header, &writes);
            self.work.put(stored, record);
        }
        self.save_returned();
        Ok(())
    }

    /// Counts the recovered versions of one key. Returns whether the key is listed, which a new key
    /// is only if the list is not full.
    fn count_returned(&mut self, versions: usize, is_new: bool) -> bool {
        let Some(base) = self.meta.base.as_mut() else {
            return false;
        };
        let counts = &mut base.counts;
        counts.versions += u64::try_from(versions).unwrap_or(u64::MAX);
        let is_listed = !is_new || counts.keys < RETURNED_KEYS_MAX;
        counts.keys += u64::from(is_listed && is_new);
        is_listed
    }

    /// Stores the totals of recovered writes in the record that `read_page` reads.
    pub(super) fn save_returned(&mut self) {
        let writes = self.meta.writes_returned();
        let Some(base) = self.meta.base.as_mut() else {
            return;
        };
        base.counts.writes = writes;
        let record = ReturnedKey::encode_counts(self.header, base.counts);
        self.work.put(ReturnedKey::counts(self.place), record);
    }
}

impl ShardMeta {
    /// Returns the number of writes of other groups beyond the base, which a deposed home zone made
    /// after the cut.
    fn writes_returned(&self) -> u64 {
        let Some(base) = &self.base else {
            return 0;
        };
        let foreign = self.received.iter();
        foreign
            .filter(|(of, _)| *of != self.incarnation)
            .map(|(of, counter)| counter.saturating_sub(base.received.get(of)))
            .sum()
    }
}

fn became(set: &SiblingSet, dot: Dot) -> Became {
    let sibling = set.siblings().iter().find(|sibling| sibling.dot == dot);
    match sibling {
        Some(sibling) if sibling.is_live() && set.siblings().len() == 1 => Became::Newest,
        Some(_) if set.has_live() => Became::Sibling,
        Some(_) | None => Became::Unseen,
    }
}

/// Returns a page of a shard's recovered writes, starting at the key `from`, with the totals for
/// the entire shard.
pub fn page(read: &dyn Read, place: Place, from: &[u8]) -> Result<Answer, Error> {
    let stored = ReturnedKey::counts(place);
    let counts = match read.get(&stored)? {
        Some(record) => ReturnedKey::decode_counts(&stored, &record)?,
        None => ReturnedCounts::default(),
    };
    let first = if from.is_empty() {
        successor(&stored)
    } else {
        ReturnedKey::encode(place, from)
    };
    let mut rows: Vec<ReturnedRow> = Vec::new();
    let mut next = None;
    let mut outcome = Ok(());
    read.scan(&first, &ReturnedKey::end(place), &mut |stored, record| {
        let key = ReturnedKey::user_key(stored).map(Bytes::copy_from_slice);
        if rows.len() >= RETURNED_PAGE_KEYS {
            outcome = key.map(|key| next = Some(key));
            return ControlFlow::Break(());
        }
        outcome = key.and_then(|key| {
            let writes = ReturnedKey::decode_record(stored, record)?;
            rows.push(ReturnedRow { key, writes });
            Ok(())
        });
        if outcome.is_err() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome.map(|()| Answer::Returned { counts, rows, next })
}
