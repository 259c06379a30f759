//! Versions that have lost, where the newest one counts: they stand beside it until somebody resolves them, their time is over, or a
//! write needs their place. So do deletes, which nobody is shown.
//!
//! Their time is counted from when every zone has what has won, and from when the newest version began to count: until then somebody may
//! not have seen that they lost, however old they are. Each zone counts by itself, and the first to find it over ends them everywhere.
//!
//! Invariant: a version goes by its time only when every zone has whatever its key has seen. So no zone is left without the version
//! that has won.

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

/// What is to be looked at, from a key on.
#[derive(Clone, Copy, Debug)]
pub struct Asked<'a> {
    /// First key.
    pub from: &'a [u8],
    /// The agreed time.
    pub now_ms: u64,
    /// How long what has lost is kept.
    pub keep_ms: u64,
    /// What every zone has.
    pub stable: &'a VersionVector,
    /// The planted bug: time is counted from when a version was written.
    pub by_age: BugSwitch,
}

/// Versions by their keys.
pub type ByKey = Vec<(Bytes, Vec<Dot>)>;

/// What is to be done about versions that have lost.
#[derive(Debug, Default)]
pub struct Found {
    /// Every zone knows that they have: their time begins.
    pub lost: ByKey,
    /// Their time is over.
    pub overdue: ByKey,
    /// Where to go on; from the start again when that is empty.
    pub next: Bytes,
}

/// Looks at the next keys in conflict.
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

/// Those of a key whose time is to begin, and those whose time is over.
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
    /// What is shown of conflicts from here on.
    pub(super) fn show(&mut self, conflicts: Conflicts) {
        let begins = conflicts.shows_newest() && !self.meta.shows.shows_newest();
        if begins && self.meta.level >= Level::AGREED_TIME {
            self.meta.newest_since_ms = self.time_ms();
        }
        self.meta.shows = conflicts;
    }

    /// The time of these versions begins, as far as they have lost.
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

    /// Since when versions of a key in conflict have lost, as far as that is on record.
    fn losers(&self, key: &[u8]) -> Result<Losers, Error> {
        let stored = ConflictKey::encode(self.place, key);
        let record = self.get(&stored)?;
        record.map_or(Ok(Losers::new()), |record| {
            ConflictKey::decode_record(&stored, &record)
        })
    }

    /// The agreed time; if that isn't certain, the entry's own.
    fn time_ms(&self) -> u64 {
        self.agreed_ms.unwrap_or(self.header.hlc.wall_ms())
    }

    /// These versions go, as far as they have lost.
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

    /// What a write replaces that has room: where the newest version counts, the oldest that have lost make place for it.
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
