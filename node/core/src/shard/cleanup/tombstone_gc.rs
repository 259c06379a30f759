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
//! `stranded_tombstones` covers a writer that has since lost the tombstones, or is new.
//!
//! Expired versions are the exception, because expiries are not replicated. One zone may still have
//! a version live, together with older tombstones that another zone would drop along with the
//! expired version. A key with an expired version is therefore kept until every zone has reported
//! that it has no live version expiring by that time ([`GcReport`]).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation, Sibling, SiblingSet, Subkey, SubkeyKind, VersionVector};
use meridian_storage::Read;

use crate::error::Error;
use crate::limits::SUBKEYS_SWEPT_MAX;
use crate::shard::Shard;
use crate::shard::applier::Applier;
use crate::shard::records::versions;
use crate::store::keys::{ShardPrefix, TombstoneKey, successor};

impl Applier<'_, '_, '_> {
    /// Drops each key whose siblings are exactly the listed tombstones, provided that this shard
    /// has received every write in the key's context.
    pub(in crate::shard) fn drop_tombstones(
        &mut self,
        keys: &[(Bytes, Vec<Dot>)],
    ) -> Result<(), Error> {
        let (mut deleted, mut clears) = (0, Vec::new());
        for (key, dots) in keys {
            let state = self.load_key(key)?;
            let is_unchanged = state.set.has_only_tombstones()
                && versions::dots(&state.set).eq(dots.iter().copied());
            if !is_unchanged || !state.set.context().is_within(&self.meta.received) {
                continue;
            }
            if state.set.clears().next().is_some() {
                clears.push(key);
                continue;
            }
            let is_expired_map = |subkey: &Subkey<'_>| {
                subkey.kind == SubkeyKind::Expiry && state.set.expiry_cutoff_ms() > 0
            };
            match Subkey::parse(key).filter(is_expired_map) {
                // The map has expired, and no zone has extended its TTL or can still do so. Its
                // fields can be deleted.
                Some(expiry) if deleted < SUBKEYS_SWEPT_MAX && self.can_write_key(expiry.key) => {
                    deleted += self.delete_expired_fields(expiry.key)?;
                }
                Some(_) => {}
                None => self.drop_set(key, state)?,
            }
        }
        let mut budget = if self.injected_bugs.tiny_collections.is_on() {
            8
        } else {
            SUBKEYS_SWEPT_MAX.saturating_sub(deleted)
        };
        // The newest clear of a key usually includes its others, which then need no sweep.
        for clear in clears.into_iter().rev() {
            if self.can_write_key(clear) {
                self.sweep_clear(clear, &mut budget)?;
            }
        }
        Ok(())
    }

    pub(in crate::shard) fn can_write_key(&self, key: &[u8]) -> bool {
        !self.meta.is_sealed() && self.meta.quarantined.is_none() && !self.is_locked(key)
    }
}

/// The leader's knowledge of how far other zones and mirrors have replicated, which limits the
/// tombstones that may be dropped.
#[derive(Clone, Copy, Debug)]
pub struct GcHorizon<'a> {
    /// The writes that every zone has received and that no write in flight is concurrent with, as
    /// computed by a [`StabilityTracker`].
    pub stable: &'a VersionVector,
    /// The minimum of all other zones' reports of their received writes and next expiry. An expired
    /// version is live in no zone if this report covers its key's context and its expiry time.
    pub peer_report: &'a GcReport,
    /// The log index up to which every mirror has copied the shard. Keys deleted after it keep
    /// their tombstones (protocol rule 24).
    pub mirrored_index: u64,
    /// The log index up to which tombstones have been kept for their minimum time.
    pub aged_index: u64,
}

/// The result of a scan for keys whose tombstones can be dropped.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DroppableKeys {
    /// The keys that can be dropped, each with the dots of all its tombstones.
    pub keys: Vec<(Bytes, Vec<Dot>)>,
    /// Whether the scan stopped at its limit, so that more tombstones may remain to be examined.
    pub has_more: bool,
    /// The number of tombstones examined.
    pub examined: usize,
}

impl Shard {
    /// Examines the next `limit` tombstones and returns the keys that can be dropped.
    ///
    /// Each scan resumes where the previous one stopped. Tombstones that must be kept therefore do
    /// not block the others, and the cost of a scan does not depend on the total number of
    /// tombstones.
    pub(crate) fn find_droppable_keys(
        &mut self,
        read: &dyn Read,
        horizon: GcHorizon<'_>,
        limit: usize,
    ) -> Result<DroppableKeys, Error> {
        let mut found = BTreeMap::new();
        let mut remaining = if self.meta.tombstones == 0 { 0 } else { limit };
        let mut examined = 0_usize;
        for (incarnation, through) in horizon.stable.iter() {
            if remaining == 0 {
                break;
            }
            let candidates = self.next_tombstones(
                read,
                Dot::new(incarnation, through),
                horizon.aged_index,
                remaining,
            )?;
            remaining = remaining.saturating_sub(candidates.len());
            examined = examined.saturating_add(candidates.len());
            for key in candidates {
                if let Some(dots) = droppable_dots(read, self.group.into(), horizon, &key)? {
                    found.insert(key, dots);
                }
            }
        }
        Ok(DroppableKeys {
            keys: found.into_iter().collect(),
            has_more: remaining == 0 && self.meta.tombstones > 0,
            examined,
        })
    }

    /// Returns the keys of the next `limit` tombstones that one incarnation wrote, up to the write `last`.
    /// Stops at the first tombstone that was stored after the log index `aged_index`.
    fn next_tombstones(
        &mut self,
        read: &dyn Read,
        last: Dot,
        aged_index: u64,
        limit: usize,
    ) -> Result<Vec<Bytes>, Error> {
        let (from, to) =
            TombstoneKey::range_through(self.group.into(), last.incarnation, last.counter);
        let watermark = self.watermarks.tombstones(last.incarnation);
        let from = watermark.scan_start(from);
        let page = if from < to {
            scan_tombstone_index(read, (&from, &to), aged_index, limit)?
        } else {
            TombstonePage::default()
        };

        let first = page.first.unwrap_or(from.max(to));
        let next = page.last.filter(|_| page.keys.len() >= limit);
        watermark.record_scan(&first, next.map(|last| successor(&last)));
        Ok(page.keys)
    }
}

/// Consecutive entries of the tombstone index.
#[derive(Default)]
struct TombstonePage {
    /// The user keys of the entries.
    keys: Vec<Bytes>,
    /// The store keys of the first and the last entry that the scan has visited.
    first: Option<Vec<u8>>,
    last: Option<Vec<u8>>,
}

/// Returns the first `limit` entries of the tombstone index in `[from, to)`, up to the first one that was
/// stored after the log index `aged_index`.
fn scan_tombstone_index(
    read: &dyn Read,
    (from, to): (&[u8], &[u8]),
    aged_index: u64,
    limit: usize,
) -> Result<TombstonePage, Error> {
    let (mut page, mut outcome) = (TombstonePage::default(), Ok(()));
    read.scan(from, to, &mut |store_key, record| {
        page.first.get_or_insert_with(|| store_key.to_vec());
        page.last = Some(store_key.to_vec());
        if TombstoneKey::stored_index(store_key, record).is_ok_and(|index| index > aged_index) {
            return ControlFlow::Break(());
        }

        match TombstoneKey::decode_record(store_key, record) {
            Ok(key) => page.keys.push(Bytes::copy_from_slice(key)),
            Err(error) => outcome = Err(error),
        }

        if outcome.is_err() || page.keys.len() >= limit {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome.map(|()| page)
}

/// Returns the dots of a key's tombstones if the key can be dropped.
fn droppable_dots(
    read: &dyn Read,
    prefix: ShardPrefix,
    horizon: GcHorizon<'_>,
    key: &[u8],
) -> Result<Option<Vec<Dot>>, Error> {
    let set = versions::load_tolerant(read, prefix, key)?;
    let may_be_live =
        set.siblings().iter().any(Sibling::is_expired) && !horizon.peer_report.covers(&set);
    let is_mirrored = horizon.mirrored_index == u64::MAX
        || versions::last_change_index(read, prefix, key)?
            .is_some_and(|index| index <= horizon.mirrored_index);
    let droppable = is_mirrored
        && set.has_only_tombstones()
        && set.context().is_within(horizon.stable)
        && !may_be_live;
    Ok(droppable.then(|| versions::dots(&set).collect()))
}

/// A group's report of the writes that it has received and of its next expiry, as of one log index.
/// Other zones use it to decide which tombstones they may drop.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GcReport {
    /// The writes that the group had received.
    pub received: VersionVector,
    /// The time up to which no live version of the group was due to expire, in Unix milliseconds.
    pub no_expiry_until_ms: u64,
}

impl GcReport {
    /// Returns whether the report proves that none of the expired versions in `set` is live in the
    /// reporting group.
    fn covers(&self, set: &SiblingSet) -> bool {
        let expired = set.siblings().iter().filter(|sibling| sibling.is_expired());
        let mut times = expired.filter_map(|sibling| sibling.expires_at_ms);
        set.context().is_within(&self.received) && times.all(|at| at <= self.no_expiry_until_ms)
    }
}

/// Computes the stable vector: the writes that every zone has received, and that no write still in
/// flight to this zone is concurrent with.
///
/// The tracker takes a report from each zone and waits until this zone has received all writes in
/// those reports, which include every write that the zones made before reporting. Only then does it
/// treat the writes common to all reports as stable.
#[derive(Clone, Debug, Default)]
pub struct StabilityTracker {
    pending_reports: BTreeMap<Incarnation, GcReport>,
    stable: GcReport,
}

impl StabilityTracker {
    /// Returns the writes that were stable at the last observation.
    pub(crate) fn stable(&self) -> &VersionVector {
        &self.stable.received
    }

    /// Takes in the peers' latest reports, and returns the writes and the expiry time that are now
    /// stable, so that tombstones within them may be dropped.
    ///
    /// `received` is this group's version vector, `peers` are the groups of this shard in all other
    /// zones, and `report_of` returns a peer's latest report. An unknown peer counts as having
    /// received nothing. The tracker starts over if the set of peers changes, or if a peer reports
    /// less than before.
    pub fn observe(
        &mut self,
        received: &VersionVector,
        peers: impl IntoIterator<Item = Incarnation>,
        report_of: impl Fn(Incarnation) -> GcReport,
    ) -> &GcReport {
        let reports: BTreeMap<_, _> = peers
            .into_iter()
            .map(|peer| (peer, report_of(peer)))
            .collect();
        let includes = |(reports, pending): (&GcReport, &GcReport)| {
            reports.received.includes(&pending.received)
        };
        let is_consistent = self.pending_reports.keys().eq(reports.keys())
            && reports
                .values()
                .zip(self.pending_reports.values())
                .all(includes);
        if !is_consistent {
            self.stable = GcReport::default();
        } else if self
            .pending_reports
            .values()
            .all(|report| received.includes(&report.received))
        {
            self.stable = meet(received, &self.pending_reports);
        } else {
            return &self.stable;
        }
        self.pending_reports = reports;
        &self.stable
    }
}

/// Returns the greatest lower bound of `received` and all peers' reports. This zone's expiry times
/// are not included, because they are known locally.
fn meet(received: &VersionVector, peers: &BTreeMap<Incarnation, GcReport>) -> GcReport {
    let mut common = GcReport {
        received: received.clone(),
        no_expiry_until_ms: u64::MAX,
    };
    for report in peers.values() {
        common.received.meet(&report.received);
        let until_ms = &mut common.no_expiry_until_ms;
        *until_ms = report.no_expiry_until_ms.min(*until_ms);
    }
    common
}
