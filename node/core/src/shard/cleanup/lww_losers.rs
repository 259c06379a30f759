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
use meridian_causal::{
    CausalContext, Content, Dot, Sibling, SiblingDedup, SiblingSet, VersionVector,
};
use meridian_storage::Read;

use crate::api::write::{Effect, KeyLimitExceeded};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::config::BugSwitch;
use crate::error::Error;
use crate::limits::LOSER_SCAN_KEYS_MAX;
use crate::shard::applier::{Applier, LoadedKey};
use crate::shard::records::versions;
use crate::store::keys::{ConflictKey, LwwLosers, ShardPrefix, successor};
use crate::store::meta::ShardMeta;

/// The parameters of one scan for last-writer-wins losers: siblings that reads hide because another
/// has a later timestamp.
#[derive(Clone, Copy, Debug)]
pub struct LoserScanParams<'a> {
    /// The first key to scan.
    pub from: &'a [u8],
    /// The current time on which most nodes' clocks agree, in Unix milliseconds.
    pub now_ms: u64,
    /// The retention time of LWW losers, in milliseconds.
    pub retention_ms: u64,
    /// The writes that every zone has received.
    pub stable: &'a VersionVector,
    /// Injected bug: measures the retention time from when a version was written.
    pub retain_by_write_time: BugSwitch,
}

/// A list of keys, each with the dots of some of its versions.
pub type DotsByKey = Vec<(Bytes, Vec<Dot>)>;

/// The last-writer-wins losers, found by one scan, whose retention time the leader should start or
/// that it should drop.
#[derive(Debug, Default)]
pub struct LoserActions {
    /// Losers whose winner every zone has received, so that their retention time can start.
    pub new_losers: DotsByKey,
    /// Losers whose retention time has ended.
    pub overdue: DotsByKey,
    /// The key at which the next scan starts. If empty, it starts from the beginning.
    pub next: Bytes,
}

/// Scans the next batch of conflicting keys for losers whose retention time should start or has
/// ended.
pub fn scan_losers(
    read: &dyn Read,
    prefix: ShardPrefix,
    meta: &ShardMeta,
    scan: LoserScanParams<'_>,
) -> Result<LoserActions, Error> {
    let (first, end) = ConflictKey::range(prefix, scan.from, None);
    let mut keys: Vec<(Bytes, LwwLosers)> = Vec::new();
    let mut outcome = Ok(());
    read.scan(&first, &end, &mut |store_key, record| {
        let losers = ConflictKey::decode_record(store_key, record);
        let key = ConflictKey::user_key(store_key).map(Bytes::copy_from_slice);
        let actions = key.and_then(|key| Ok((key, losers?)));
        outcome = actions.map(|actions| keys.push(actions));
        if outcome.is_err() || keys.len() >= LOSER_SCAN_KEYS_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome?;
    let last = keys.last().filter(|_| keys.len() >= LOSER_SCAN_KEYS_MAX);
    let next = last.map(|(last, _)| Bytes::from(successor(last)));
    let mut actions = LoserActions {
        next: next.unwrap_or_default(),
        ..LoserActions::default()
    };
    for (key, losers) in keys {
        let set = versions::load_tolerant(read, prefix, &key)?;
        if set.context().is_within(scan.stable) {
            let (new_losers, overdue) = classify_losers(&set, &losers, meta.lww_since_ms, scan);
            actions.new_losers.extend(non_empty_entry(&key, new_losers));
            actions.overdue.extend(non_empty_entry(&key, overdue));
        }
    }
    Ok(actions)
}

fn non_empty_entry(key: &Bytes, dots: Vec<Dot>) -> Option<(Bytes, Vec<Dot>)> {
    (!dots.is_empty()).then(|| (key.clone(), dots))
}

/// Returns two lists of a key's losers: those whose retention time should start, and those whose
/// retention time has ended.
fn classify_losers(
    set: &SiblingSet,
    losers: &LwwLosers,
    since_ms: u64,
    scan: LoserScanParams<'_>,
) -> (Vec<Dot>, Vec<Dot>) {
    let loser_dots = set.all_lww_losers(SiblingDedup::Value);
    if scan.retain_by_write_time.is_on() {
        let old = |sibling: &&Sibling| {
            sibling
                .written_at
                .wall_ms()
                .saturating_add(scan.retention_ms)
                <= scan.now_ms
        };
        let old = set.siblings().iter().filter(old).map(|old| old.dot);
        return (
            Vec::new(),
            old.filter(|dot| loser_dots.contains(dot)).collect(),
        );
    }
    let is_recorded = |dot: &Dot| losers.iter().any(|(recorded, _)| recorded == dot);
    let is_overdue =
        |at_ms: u64| at_ms.max(since_ms).saturating_add(scan.retention_ms) <= scan.now_ms;
    let overdue = losers
        .iter()
        .filter(|(dot, at_ms)| loser_dots.contains(dot) && is_overdue(*at_ms));
    let overdue = overdue.map(|(dot, _)| *dot).collect();
    (
        loser_dots
            .into_iter()
            .filter(|dot| !is_recorded(dot))
            .collect(),
        overdue,
    )
}

impl Applier<'_, '_, '_> {
    /// Sets the conflict policy for subsequent operations, and records the time of a switch to LWW.
    pub(in crate::shard) fn set_conflict_policy(&mut self, policy: ConflictPolicy) {
        let enables_lww = policy.is_lww() && !self.meta.conflict_policy.is_lww();
        if enables_lww && self.meta.feature_level >= FeatureLevel::AGREED_TIME {
            self.meta.lww_since_ms = self.entry_time_ms();
        }
        self.meta.conflict_policy = policy;
    }

    /// Starts the retention time of the listed versions, if they are still last-writer-wins losers.
    /// They are dropped when that time ends.
    pub(in crate::shard) fn start_loser_retention(
        &mut self,
        keys: &[(Bytes, Vec<Dot>)],
    ) -> Result<(), Error> {
        if self.meta.feature_level < FeatureLevel::AGREED_TIME
            || !self.meta.conflict_policy.is_lww()
        {
            return Ok(());
        }
        let now_ms = self.entry_time_ms();
        for (key, dots) in keys {
            let loser_dots = versions::load_tolerant(self.work, self.prefix, key)?
                .all_lww_losers(SiblingDedup::Value);
            let before = self.load_losers(key)?;
            let existing_entry = |dot: &Dot| before.iter().find(|(recorded, _)| recorded == dot);
            let new_entry = |dot: &Dot| dots.contains(dot).then_some((*dot, now_ms));
            let losers = loser_dots.iter();
            let losers =
                losers.filter_map(|dot| existing_entry(dot).copied().or_else(|| new_entry(dot)));
            let losers: LwwLosers = losers.collect();
            if losers != before {
                let store_key = ConflictKey::encode(self.prefix, key);
                let record = ConflictKey::encode_record(self.header, &losers);
                self.work.put(store_key, record);
            }
        }
        Ok(())
    }

    /// Returns the losers recorded for a conflicting key, each with the start of its retention
    /// time.
    fn load_losers(&self, key: &[u8]) -> Result<LwwLosers, Error> {
        let store_key = ConflictKey::encode(self.prefix, key);
        let record = self.get(&store_key)?;
        record.map_or(Ok(LwwLosers::new()), |record| {
            ConflictKey::decode_record(&store_key, &record)
        })
    }

    /// Returns the time on which most nodes' clocks agreed when the log entry was proposed, or the
    /// entry's own timestamp if that time was uncertain.
    fn entry_time_ms(&self) -> u64 {
        self.agreed_ms.unwrap_or(self.header.hlc.wall_ms())
    }

    /// Removes the listed versions, if they are still last-writer-wins losers. Skips keys that a
    /// transaction has locked. Does nothing while the shard is sealed for a keyspace alter, or in
    /// quarantine after a rollback of its store.
    pub(in crate::shard) fn drop_losers(
        &mut self,
        keys: &[(Bytes, Vec<Dot>)],
    ) -> Result<(), Error> {
        let is_frozen = self.meta.is_sealed() || self.meta.quarantined.is_some();
        for (key, dots) in keys.iter().filter(|_| !is_frozen) {
            if !self.is_locked(key) {
                self.drop_losers_of_key(key, dots)?;
            }
        }
        Ok(())
    }

    fn drop_losers_of_key(&mut self, key: &Bytes, dots: &[Dot]) -> Result<(), Error> {
        let state = self.load_key(key)?;
        let mut replaced = CausalContext::new();
        for dot in state.set.all_lww_losers(SiblingDedup::Value) {
            if dots.contains(&dot) {
                replaced.insert(dot);
            }
        }
        if replaced.is_empty() || !self.meta.conflict_policy.is_lww() {
            return Ok(());
        }
        self.remove_versions(key, replaced, state)
    }

    /// Removes the versions that `replaced` covers in all zones, with a write that has no content.
    pub(in crate::shard) fn remove_versions(
        &mut self,
        key: &Bytes,
        replaced: CausalContext,
        state: LoadedKey,
    ) -> Result<(), Error> {
        let effect = Effect {
            key: key.clone(),
            content: Content::Nothing,
            replaced,
            written_at: self.header.hlc,
            expires_at_ms: None,
            op_id: None,
            transaction: None,
        };
        let dot = self.allocate_dot();
        self.apply_effect(dot, effect, state).map(drop)
    }

    /// Returns the causal context that a write must replace to stay within the limits on a key's
    /// siblings, or the limit that it would exceed.
    ///
    /// Under last-writer-wins, the oldest losing siblings are added to `replaced` until the write
    /// fits.
    pub(in crate::shard) fn fit_sibling_limits(
        &self,
        set: &SiblingSet,
        mut replaced: CausalContext,
        content: &Content,
    ) -> Result<CausalContext, KeyLimitExceeded> {
        let mut loser_dots = if self.meta.conflict_policy.is_lww() {
            set.lww_losers(SiblingDedup::Value)
        } else {
            Vec::new()
        }
        .into_iter();
        while let Some(overflow) = self.sibling_overflow(set, &replaced, content) {
            let mut oldest = loser_dots.by_ref().filter(|dot| !replaced.covers(*dot));
            replaced.insert(oldest.next().ok_or(overflow)?);
        }
        Ok(replaced)
    }
}
