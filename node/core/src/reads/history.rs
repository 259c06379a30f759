//! Reads a shard's history after a cursor from any group of the shard or of its predecessors.
//!
//! The history consists of the inherited entries, and then of the outbox and the expiries in the order of
//! their change numbers.
//!
//! Invariant: the returned entries are all that lie between the two cursors, apart from unwanted keys. If
//! some are no longer stored, the read reports a gap.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use az::SaturatingAs;
use meridian_causal::{Incarnation, VersionVector, parent_key};
use meridian_storage::Read;

use super::watch::head_position;
use super::watch_event::{expiry_change, write_change};
use crate::api::cache_invalidation::ChangePosition;
use crate::api::feed::{FeedCursor, HistoryEntry};
use crate::api::watch::WatchPageLimits;
use crate::error::Error;
use crate::ids::GroupId;
use crate::shard::records::versions;
use crate::shard::replication::{ALL_WRITES, outbox};
use crate::store::keys::{
    ExpiryKey, HistoryHeadKey, Inheritance, InheritedPageKey, LocalChangeKey, OutboxKey,
    corruption_error,
};
use crate::store::meta::ShardMeta;

/// The history of one replica, in an immutable view of its store.
pub(super) struct History<'a> {
    read: &'a dyn Read,
    group: GroupId,
    meta: &'a ShardMeta,
    /// The writes that the outbox lacks, and the time up to which expiries are missing.
    floor: VersionVector,
    floor_ms: u64,
    /// Whether `floor_ms` is only an upper bound, because an earlier release has discarded the changes.
    is_floor_ms_estimated: bool,
    inherited: Option<Inheritance>,
    /// Whether pages omit an expiry if the watcher has a write that has replaced its version.
    pub(super) omits_superseded: bool,
}

/// The entries between two cursors.
pub(super) struct HistoryPage {
    /// The entries of wanted keys, each with the cursor that follows it.
    pub(super) entries: Vec<(HistoryEntry, FeedCursor)>,
    pub(super) through: FeedCursor,
    pub(super) more: bool,
    /// The times at which the first and the last entry were logged, wanted or not.
    pub(super) logged_ms: Option<(u64, u64)>,
}

/// Selects the keys of a page.
pub(super) type KeyFilter<'a> = &'a dyn Fn(&[u8]) -> bool;

impl<'a> History<'a> {
    pub(super) fn open(
        read: &'a dyn Read,
        group: GroupId,
        meta: &'a ShardMeta,
    ) -> Result<Self, Error> {
        let head = HistoryHeadKey::load(read, group.into())?;
        let unknown_ms = if meta.changes_floor == 0 {
            0
        } else {
            meta.hlc.wall_ms()
        };
        Ok(Self {
            read,
            group,
            meta,
            floor: meta.without_lost_writes(&meta.outbox_floor),
            floor_ms: head.as_ref().map_or(unknown_ms, |head| head.floor_ms),
            is_floor_ms_estimated: head.is_none(),
            inherited: head
                .and_then(|head| head.inherited)
                .filter(|inherited| inherited.is_complete),
            omits_superseded: true,
        })
    }

    /// Returns the cursor before the first retained entry.
    pub(super) fn oldest(&self) -> FeedCursor {
        let (delivered, expired_ms) = match &self.inherited {
            Some(Inheritance { from, .. }) => (from.delivered.clone(), from.expired_ms),
            None => (Some(self.floor.clone()), self.floor_ms),
        };
        FeedCursor {
            delivered,
            expired_ms,
            ..FeedCursor::at(self.group, self.floor_position())
        }
    }

    pub(super) fn floor_position(&self) -> ChangePosition {
        ChangePosition {
            change: self.meta.changes_floor,
            ..head_position(self.meta)
        }
    }

    /// Returns whether `seen` has a write of the `finished` writers that no longer exists.
    pub(super) fn has_lost(&self, seen: &VersionVector, finished: &[Incarnation]) -> bool {
        let received = self.meta.without_lost_writes(&self.meta.received);
        let is_lost = |writer: &Incarnation| {
            (received.get(*writer) + 1..ALL_WRITES).contains(&seen.get(*writer))
        };
        self.meta.anti_entropy.is_none() && finished.iter().any(is_lost)
    }

    /// Converts `cursor` to this group. Returns `None` if the watcher would miss a change.
    pub(super) fn adopt(&self, mut cursor: FeedCursor) -> Result<Option<FeedCursor>, Error> {
        let floor = self.floor_position();
        let is_own = cursor.group == self.group;
        if is_own && cursor.position.incarnation != floor.incarnation {
            return Ok(None);
        }
        if cursor.delivered.is_none() {
            return if is_own {
                self.name_writes(cursor)
            } else {
                Ok(None)
            };
        }

        let is_behind_floor = cursor.position.change < floor.change;
        if is_own && is_behind_floor && cursor.position.change >= cursor.arrived_at {
            return Ok(None);
        }
        if is_own && !is_behind_floor && self.is_floor_ms_estimated {
            return Ok(Some(cursor));
        }
        if !is_own || is_behind_floor {
            (cursor.group, cursor.position, cursor.inherited) = (self.group, floor, 0);
            cursor.arrived_at = self.meta.changes;
        }
        Ok((!self.is_before_own(&cursor) || covers(&cursor, &self.oldest())).then_some(cursor))
    }

    /// Adds the writes to a cursor that has only a change number. A replica that is behind it leaves that to
    /// a later page.
    fn name_writes(&self, cursor: FeedCursor) -> Result<Option<FeedCursor>, Error> {
        let (meta, change) = (self.meta, cursor.position.change);
        if change < meta.changes_floor {
            return Ok(None);
        }
        if change > meta.changes {
            return Ok(Some(cursor));
        }

        let mut delivered = VersionVector::new();
        for (writer, _) in meta.received.iter() {
            let kept = meta.outbox_range(writer);
            let last =
                outbox::find_last_matching(self.read, self.group.into(), writer, kept, |frame| {
                    frame.change <= change
                })?;
            delivered.advance(writer, last);
        }
        Ok(Some(FeedCursor {
            delivered: Some(delivered),
            expired_ms: self.floor_ms,
            inherited: self
                .inherited
                .as_ref()
                .map_or(0, |inherited| inherited.entries),
            ..cursor
        }))
    }

    /// Whether `cursor` lacks changes that precede this group's own history.
    fn is_before_own(&self, cursor: &FeedCursor) -> bool {
        let has_writes = cursor
            .delivered
            .as_ref()
            .is_some_and(|writes| writes.includes(&self.floor));
        let has_passed_inherited = self
            .inherited
            .as_ref()
            .is_some_and(|inherited| cursor.inherited >= inherited.entries);
        let has_expiries = cursor.expired_ms >= self.floor_ms
            || cursor.position.change > self.meta.changes_floor
            || has_passed_inherited;
        !has_writes || !has_expiries
    }

    /// Returns the next entries after a cursor that [`Self::adopt`] has returned.
    pub(super) fn read_page(
        &self,
        after: FeedCursor,
        is_wanted: KeyFilter<'_>,
        limits: WatchPageLimits,
    ) -> Result<HistoryPage, Error> {
        let inherited = self
            .inherited
            .as_ref()
            .filter(|_| self.is_before_own(&after));
        let mut page = HistoryPage {
            entries: Vec::new(),
            more: inherited.is_some() || after.position.change < self.meta.changes,
            through: after,
            logged_ms: None,
        };
        if page.through.delivered.is_none() {
            return Ok(page);
        }

        match inherited {
            _ if limits.changes == 0 => {}
            Some(inherited) => self.read_inherited(&mut page, inherited, is_wanted)?,
            None => self.read_own(&mut page, is_wanted, limits)?,
        }
        if !page.more {
            self.advance_at_end(&mut page.through)?;
        }
        Ok(page)
    }

    /// Adds the rest of the next inherited page.
    fn read_inherited(
        &self,
        page: &mut HistoryPage,
        inherited: &Inheritance,
        is_wanted: KeyFilter<'_>,
    ) -> Result<(), Error> {
        let (from, to) = InheritedPageKey::range(self.group.into(), page.through.inherited);
        let mut next = None;
        self.read.scan(&from, &to, &mut |stored, record| {
            next = Some(
                InheritedPageKey::end(stored)
                    .and_then(|end| Ok((end, InheritedPageKey::decode_record(stored, record)?.1))),
            );
            ControlFlow::Break(())
        })?;

        let (end, entries) = next.transpose()?.unwrap_or_default();
        let first = end.saturating_sub(entries.len().saturating_as());
        let passed = page.through.inherited;
        if passed < inherited.entries && !(first..end).contains(&passed) {
            return Err(corruption_error(
                &from,
                "a page of the inherited history is missing",
            ));
        }
        for (entry, number) in entries
            .into_iter()
            .zip(first + 1..)
            .filter(|(_, number)| *number > passed)
        {
            page.through.inherited = number;
            self.pass(page, entry, true, is_wanted)?;
        }

        // The remaining writes belong to other children of a split.
        if page.through.inherited >= inherited.entries
            && let Some((delivered, all)) = page
                .through
                .delivered
                .as_mut()
                .zip(inherited.through.delivered.as_ref())
        {
            delivered.join(all);
        }
        Ok(())
    }

    fn read_own(
        &self,
        page: &mut HistoryPage,
        is_wanted: KeyFilter<'_>,
        limits: WatchPageLimits,
    ) -> Result<(), Error> {
        let mut window = Window {
            entries: BTreeMap::new(),
            through: self.meta.changes,
            limits,
        };
        let delivered = page.through.delivered.clone().unwrap_or_default();
        for (writer, received) in self.meta.without_lost_writes(&self.meta.received).iter() {
            if delivered.get(writer) < received {
                self.add_writes(&mut window, writer, delivered.get(writer) + 1)?;
            }
        }
        self.add_expiries(&mut window, page.through.position.change)?;

        for (number, entry) in window.entries {
            let may_repeat = number <= page.through.arrived_at;
            page.through.position.change = page.through.position.change.max(number);
            self.pass(page, entry, may_repeat, is_wanted)?;
        }
        page.through.position.change = page.through.position.change.max(window.through);
        page.more = window.through < self.meta.changes;
        Ok(())
    }

    fn add_writes(
        &self,
        window: &mut Window,
        writer: Incarnation,
        first: u64,
    ) -> Result<(), Error> {
        let range = OutboxKey::range(self.group.into(), writer, first, u64::MAX);
        let mut expected = first;
        window.add_stream(self.read, range, |stored, record| {
            let (frame, dot) = (
                OutboxKey::parse_record(stored, record)?,
                OutboxKey::dot(stored)?,
            );
            if std::mem::replace(&mut expected, dot.counter + 1) != dot.counter {
                return Err(corruption_error(
                    stored,
                    "the previous write is missing from the history",
                ));
            }
            Ok(HistoryEntry {
                logged_ms: frame.logged_ms,
                change: write_change(frame.change, dot, frame.decode_effect(stored)?),
            })
        })
    }

    fn add_expiries(&self, window: &mut Window, after: u64) -> Result<(), Error> {
        let range = LocalChangeKey::range(self.group.into(), after.saturating_add(1), u64::MAX);
        window.add_stream(self.read, range, |stored, record| {
            let (header, expiry) = LocalChangeKey::decode_record(stored, record)?;
            Ok(HistoryEntry {
                logged_ms: header.hlc.wall_ms(),
                change: expiry_change(LocalChangeKey::number(stored)?, header, expiry),
            })
        })
    }

    /// Advances the page past `entry`, and adds it if the watcher wants and lacks it. `may_repeat` means that
    /// another group may have reported the same expiry.
    fn pass(
        &self,
        page: &mut HistoryPage,
        entry: HistoryEntry,
        may_repeat: bool,
        is_wanted: KeyFilter<'_>,
    ) -> Result<(), Error> {
        let (change, cursor) = (&entry.change, &mut page.through);
        let delivered = cursor.delivered.get_or_insert_default();
        let is_seen = if change.expired {
            may_repeat && entry.logged_ms <= cursor.expired_ms
        } else {
            delivered.covers(change.dot)
        };
        if is_seen {
            return Ok(());
        }
        page.logged_ms = Some((
            page.logged_ms.map_or(entry.logged_ms, |(first, _)| first),
            entry.logged_ms,
        ));

        if !change.expired {
            delivered.advance(change.dot.incarnation, change.dot.counter);
            let expires_ms = change.expires_at_ms.unwrap_or(u64::MAX);
            cursor.expired_ms = cursor.expired_ms.min(expires_ms.saturating_sub(1));
        }
        // The placeholders of a split have no key.
        if change.key.is_empty() || !is_wanted(parent_key(&change.key)) {
            return Ok(());
        }
        let may_omit = change.expired && may_repeat && self.omits_superseded;
        if !(may_omit && self.is_superseded(&entry, delivered)?) {
            page.entries.push((entry, cursor.clone()));
        }
        Ok(())
    }

    /// Whether the watcher already has a write that has replaced the version of this expiry.
    fn is_superseded(
        &self,
        expiry: &HistoryEntry,
        delivered: &VersionVector,
    ) -> Result<bool, Error> {
        let set = versions::load_tolerant(self.read, self.group.into(), &expiry.change.key)?;
        let siblings = || set.siblings().iter();
        Ok(siblings().all(|sibling| sibling.dot != expiry.change.dot)
            && siblings().any(|sibling| sibling.is_live() && delivered.covers(sibling.dot)))
    }

    /// Completes the cursor of a watcher that has everything: it also has the writes that a retirement has
    /// written off, and every expiry up to the next one.
    fn advance_at_end(&self, cursor: &mut FeedCursor) -> Result<(), Error> {
        let Some(delivered) = cursor
            .delivered
            .as_mut()
            .filter(|_| cursor.position.change == self.meta.changes)
        else {
            return Ok(());
        };
        delivered.join(&self.meta.received);
        if cursor.expired_ms > self.meta.hlc.wall_ms() || *delivered != self.meta.received {
            return Ok(());
        }

        let (first, to) = ExpiryKey::due_range(self.group.into(), u64::MAX - 1);
        let mut next_ms = Ok(u64::MAX);
        // A cursor that had only a change number may precede an overdue expiry.
        let from = if cursor.expired_ms == self.floor_ms {
            first
        } else {
            ExpiryKey::encode(self.group.into(), cursor.expired_ms, &[])
        };
        self.read.scan(&from, &to, &mut |stored, _| {
            next_ms = ExpiryKey::decode(stored).map(|(at_ms, _)| at_ms);
            ControlFlow::Break(())
        })?;
        cursor.expired_ms = next_ms?.saturating_sub(1);
        Ok(())
    }
}

/// Whether `cursor` has all writes and expiries that `other` has.
fn covers(cursor: &FeedCursor, other: &FeedCursor) -> bool {
    let writes = cursor.delivered.as_ref().zip(other.delivered.as_ref());
    writes.is_some_and(|(own, theirs)| own.includes(theirs))
        && (cursor.expired_ms >= other.expired_ms || cursor.inherited > 0)
}

/// Merges the first entries of several streams, each of which has increasing change numbers.
struct Window {
    entries: BTreeMap<u64, HistoryEntry>,
    /// The change number up to which no stream has an entry that is missing here.
    through: u64,
    limits: WatchPageLimits,
}

impl Window {
    fn add_stream(
        &mut self,
        read: &dyn Read,
        (from, to): (Vec<u8>, Vec<u8>),
        mut decode: impl FnMut(&[u8], &[u8]) -> Result<HistoryEntry, Error>,
    ) -> Result<(), Error> {
        let (mut bytes, mut outcome) = (0, Ok(()));
        read.scan(&from, &to, &mut |stored, record| {
            bytes += record.len();
            match decode(stored, record) {
                Ok(entry) => self.add(entry, bytes >= self.limits.bytes),
                Err(error) => {
                    outcome = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        outcome
    }

    fn add(&mut self, entry: HistoryEntry, is_stream_full: bool) -> ControlFlow<()> {
        let number = entry.change.number;
        if number > self.through {
            return ControlFlow::Break(());
        }
        self.entries.insert(number, entry);

        if is_stream_full {
            self.through = number;
            drop(self.entries.split_off(&(number + 1)));
        }
        if self.entries.len().saturating_as::<u64>() > self.limits.changes
            && let Some((last, _)) = self.entries.pop_last()
        {
            self.through = last - 1;
        }
        ControlFlow::Continue(())
    }
}
