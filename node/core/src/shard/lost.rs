//! Retention of last-writer-wins (LWW) losers: siblings that reads hide because another sibling has
//! a later timestamp.
//!
//! A loser is kept until a client resolves the conflict, its retention time ends, or a write needs
//! its space under the sibling limits. The same applies to deletes that lost, which are never
//! returned to clients.
//!
//! The retention time starts when every zone has the winner, or when the keyspace switched to LWW
//! if that is later. Until then, clients may not have been able to see that a version lost, however
//! old it is. Each zone measures the time independently, and the first zone in which it ends
//! removes the loser in all zones.
//!
//! Invariant: a loser is dropped at the end of its retention time only if every zone has received
//! all writes in its key's context. No zone is therefore left without the winner.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, Sameness, Sibling, SiblingSet, VersionVector};
use meridian_storage::Read;

use super::step::Step;
use super::versions;
use crate::api::write::{Crowding, Effect};
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::config::BugSwitch;
use crate::error::Error;
use crate::limits::LOST_LOOKED_AT_MAX;
use crate::store::keys::{ConflictKey, Losers, Place, successor};
use crate::store::meta::ShardMeta;

/// The parameters of one scan for LWW losers.
#[derive(Clone, Copy, Debug)]
pub struct Asked<'a> {
    /// The first key to scan.
    pub from: &'a [u8],
    /// The current agreed time, in Unix milliseconds.
    pub now_ms: u64,
    /// The retention time of LWW losers, in milliseconds.
    pub keep_ms: u64,
    /// The writes that every zone has received.
    pub stable: &'a VersionVector,
    /// Injected bug: measures the retention time from when a version was written.
    pub by_age: BugSwitch,
}

/// A list of keys, each with the dots of some of its versions.
pub type ByKey = Vec<(Bytes, Vec<Dot>)>;

/// The LWW losers for which the leader should propose an operation, as found by one scan.
#[derive(Debug, Default)]
pub struct Found {
    /// Losers whose winner every zone has received, so that their retention time can start.
    pub lost: ByKey,
    /// Losers whose retention time has ended.
    pub overdue: ByKey,
    /// The key at which the next scan starts. If empty, it starts from the beginning.
    pub next: Bytes,
}

/// Scans the next batch of conflicting keys for losers whose retention time should start or has
/// ended.
pub fn look(
    read: &dyn Read,
    place: Place,
    meta: &ShardMeta,
    asked: Asked<'_>,
) -> Result<Found, Error> {
    let (first, end) = ConflictKey::range(place, asked.from, None);
    let mut keys: Vec<(Bytes, Losers)> = Vec::new();
    let mut outcome = Ok(());
    read.scan(&first, &end, &mut |stored, record| {
        let losers = ConflictKey::decode_record(stored, record);
        let key = ConflictKey::user_key(stored).map(Bytes::copy_from_slice);
        let found = key.and_then(|key| Ok((key, losers?)));
        outcome = found.map(|found| keys.push(found));
        if outcome.is_err() || keys.len() >= LOST_LOOKED_AT_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome?;
    let last = keys.last().filter(|_| keys.len() >= LOST_LOOKED_AT_MAX);
    let next = last.map(|(last, _)| Bytes::from(successor(last)));
    let mut found = Found {
        next: next.unwrap_or_default(),
        ..Found::default()
    };
    for (key, losers) in keys {
        let set = versions::load_tolerant(read, place, &key)?;
        if set.context().within(asked.stable) {
            let (lost, overdue) = judge(&set, &losers, meta.newest_since_ms, asked);
            found.lost.extend(some(&key, lost));
            found.overdue.extend(some(&key, overdue));
        }
    }
    Ok(found)
}

fn some(key: &Bytes, dots: Vec<Dot>) -> Option<(Bytes, Vec<Dot>)> {
    (!dots.is_empty()).then(|| (key.clone(), dots))
}

/// Returns two lists of a key's losers: those whose retention time should start, and those whose
/// retention time has ended.
fn judge(
    set: &SiblingSet,
    losers: &Losers,
    since_ms: u64,
    asked: Asked<'_>,
) -> (Vec<Dot>, Vec<Dot>) {
    let lost = set.lost_or_over(Sameness::Value);
    if asked.by_age.is_on() {
        let old = |sibling: &&Sibling| {
            sibling.written_at.wall_ms().saturating_add(asked.keep_ms) <= asked.now_ms
        };
        let old = set.siblings().iter().filter(old).map(|old| old.dot);
        return (Vec::new(), old.filter(|dot| lost.contains(dot)).collect());
    }
    let is_noted = |dot: &Dot| losers.iter().any(|(noted, _)| noted == dot);
    let is_over = |at_ms: u64| at_ms.max(since_ms).saturating_add(asked.keep_ms) <= asked.now_ms;
    let overdue = losers
        .iter()
        .filter(|(dot, at_ms)| lost.contains(dot) && is_over(*at_ms));
    let overdue = overdue.map(|(dot, _)| *dot).collect();
    (
        lost.into_iter().filter(|dot| !is_noted(dot)).collect(),
        overdue,
    )
}

impl Step<'_, '_, '_> {
    /// Sets the conflict policy for subsequent operations, and records the time of a switch to LWW.
    pub(super) fn show(&mut self, conflicts: Conflicts) {
        let begins = conflicts.shows_newest() && !self.meta.shows.shows_newest();
        if begins && self.meta.level >= Level::AGREED_TIME {
            self.meta.newest_since_ms = self.time_ms();
        }
        self.meta.shows = conflicts;
    }

    /// Starts the retention time of the listed versions, if they are still losers.
    pub(super) fn note_lost(&mut self, keys: &[(Bytes, Vec<Dot>)]) -> Result<(), Error> {
        if self.meta.level < Level::AGREED_TIME || !self.meta.shows.shows_newest() {
            return Ok(());
        }
        let now_ms = self.time_ms();
        for (key, dots) in keys {
            let lost =
                versions::load_tolerant(self.work, self.place, key)?.lost_or_over(Sameness::Value);
            let before = self.losers(key)?;
            let since = |dot: &Dot| before.iter().find(|(noted, _)| noted == dot);
            let now = |dot: &Dot| dots.contains(dot).then_some((*dot, now_ms));
            let losers = lost.iter();
            let losers = losers.filter_map(|dot| since(dot).copied().or_else(|| now(dot)));
            let losers: Losers = losers.collect();
            if losers != before {
                let stored = ConflictKey::encode(self.place, key);
                let record = ConflictKey::encode_record(self.header, &losers);
                self.work.put(stored, record);
            }
        }
        Ok(())
    }

    /// Returns the losers recorded for a conflicting key, each with the start of its retention
    /// time.
    fn losers(&self, key: &[u8]) -> Result<Losers, Error> {
        let stored = ConflictKey::encode(self.place, key);
        let record = self.get(&stored)?;
        record.map_or(Ok(Losers::new()), |record| {
            ConflictKey::decode_record(&stored, &record)
        })
    }

    /// Returns the entry's agreed time, or the entry's own timestamp if the agreed time was
    /// uncertain.
    fn time_ms(&self) -> u64 {
        self.agreed_ms.unwrap_or(self.header.hlc.wall_ms())
    }

    /// Removes the listed versions, if they are still losers. Skips locked keys, and does nothing
    /// while the shard is sealed or in quarantine.
    pub(super) fn drop_lost(&mut self, keys: &[(Bytes, Vec<Dot>)]) -> Result<(), Error> {
        let waits = self.meta.is_sealed() || self.meta.quarantined.is_some();
        for (key, dots) in keys.iter().filter(|_| !waits) {
            if !self.is_locked(key) {
                self.drop_lost_of(key, dots)?;
            }
        }
        Ok(())
    }

    fn drop_lost_of(&mut self, key: &Bytes, dots: &[Dot]) -> Result<(), Error> {
        let held = self.hold(key)?;
        let mut replaced = CausalContext::new();
        for dot in held.set.lost_or_over(Sameness::Value) {
            if dots.contains(&dot) {
                replaced.insert(dot);
            }
        }
        if replaced.is_empty() || !self.meta.shows.shows_newest() {
            return Ok(());
        }
        let effect = Effect {
            key: key.clone(),
            content: Content::Nothing,
            replaced,
            written_at: self.header.hlc,
            expires_at_ms: None,
            op_id: None,
            transaction: None,
        };
        let dot = self.next_dot();
        self.take_effect(dot, effect, held).map(drop)
    }

    /// Returns the context that a write must replace to stay within the sibling limits, or the
    /// limit that it would exceed.
    ///
    /// Under LWW, the oldest losers are added to `replaced` until the write fits.
    pub(super) fn with_room(
        &self,
        set: &SiblingSet,
        mut replaced: CausalContext,
        content: &Content,
    ) -> Result<CausalContext, Crowding> {
        let mut lost = if self.meta.shows.shows_newest() {
            set.lost(Sameness::Value)
        } else {
            Vec::new()
        }
        .into_iter();
        while let Some(crowding) = self.crowding(set, &replaced, content) {
            let mut oldest = lost.by_ref().filter(|dot| !replaced.covers(*dot));
            replaced.insert(oldest.next().ok_or(crowding)?);
        }
        Ok(replaced)
    }
}
