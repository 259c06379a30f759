//! Serves the pages of a watch that may change its group.

use az::SaturatingAs;
use meridian_storage::Read;

use super::feed_cursors::PageCursors;
use super::feed_states::StatePage;
use super::history::{History, HistoryPage};
use super::watch::head_position;
use super::watch_event::{EventFilter, to_key_changes};
use crate::api::feed::{FeedPage, InheritanceRequest, InheritedPage};
use crate::api::feed_events::{EventsPage, EventsRequest, FeedEvent};
use crate::api::watch::{WatchPageLimits, WatchResult};
use crate::catalog::Sharding;
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{INHERITED_PAGE_BYTES, INHERITED_PAGE_CHANGES};
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::store::meta::ShardMeta;

/// Returns a watcher's next page.
pub(super) fn read_events(
    read: &dyn Read,
    group: GroupId,
    meta: &ShardMeta,
    request: &EventsRequest,
) -> Result<WatchResult, Error> {
    let page = |page| Ok(WatchResult::Events(Box::new(page)));
    let (after, head) = (&request.after.feed, head_position(meta));
    let is_own = after.group == group && after.position.incarnation == head.incarnation;
    if is_own && after.position.change > head.change {
        return page(EventsPage::empty(request.after.clone(), false));
    }

    let mut history = History::open(read, group, meta)?;
    history.omits_superseded = !request.wants_states;
    let Some((cursors, start)) = PageCursors::open(&history, meta, request)? else {
        return Ok(WatchResult::Compacted(history.floor_position()));
    };
    let reader = LogicalKeyReader::as_logged(read, group.into());
    if let Some(from) = cursors.pending.conflicts_from.clone()
        && request.limits.changes > 0
    {
        return page(StatePage::new(reader, meta, request, cursors).of_conflicts(&from, start)?);
    }

    let entries = history.read_page(start, &|key| request.selection.covers(key), request.limits)?;
    page(if request.wants_states {
        StatePage::new(reader, meta, request, cursors).of_history(entries)?
    } else {
        let filter = EventFilter::new(group, meta);
        written_events(entries, &filter, reader, &cursors, request.limits.bytes)?
    })
}

/// Returns the events of a watch without states.
fn written_events(
    page: HistoryPage,
    filter: &EventFilter,
    reader: LogicalKeyReader<'_>,
    cursors: &PageCursors,
    bytes_max: usize,
) -> Result<EventsPage, Error> {
    // Inherited entries have the change numbers of another group, so the events get their index instead.
    let (mut changes, mut positions) = (Vec::new(), Vec::new());
    for (mut entry, position) in page.entries {
        entry.change.number = positions.len().saturating_as();
        changes.extend(filter.visible_change(reader.read, entry.change)?);
        positions.push(position);
    }
    let (changes, last) = to_key_changes(changes, reader, filter.policy, bytes_max)?;

    let after = |index: u64| positions.get(index.saturating_as::<usize>()).cloned();
    let events = changes.into_iter().filter_map(|change| {
        let cursor = cursors.at(after(change.number)?);
        Some(FeedEvent::written(change, cursor))
    });
    Ok(EventsPage {
        events: events.collect(),
        through: cursors.at(last.and_then(after).unwrap_or(page.through)),
        more: page.more || last.is_some(),
        first_logged_ms: page.logged_ms.map(|(first, _)| first),
    })
}

/// Returns an empty page that ends at the start of the history.
pub(super) fn read_oldest(
    read: &dyn Read,
    group: GroupId,
    meta: &ShardMeta,
) -> Result<WatchResult, Error> {
    let history = History::open(read, group, meta)?;
    let limits = WatchPageLimits {
        changes: 1,
        bytes: 0,
    };
    let first = history.read_page(history.oldest(), &|_| false, limits)?;

    Ok(WatchResult::Feed(Box::new(FeedPage {
        events: Vec::new(),
        through: history.oldest(),
        more: true,
        first_logged_ms: first.logged_ms.map(|(first, _)| first),
    })))
}

/// Returns the next page for a successor. If the history has a gap there, the successor starts again.
pub(super) fn read_inheritance(
    read: &dyn Read,
    group: GroupId,
    meta: &ShardMeta,
    request: &InheritanceRequest,
) -> Result<WatchResult, Error> {
    let history = History::open(read, group, meta)?;
    let adopted = request.after.clone().map(|after| history.adopt(after));
    let (from, start, is_first) = match request.after.clone().zip(adopted.transpose()?.flatten()) {
        Some((from, start)) => (from, start, false),
        None => (history.oldest(), history.oldest(), true),
    };

    let sharding = Sharding {
        shards: request.shards.max(1),
        has_hash_tags: request.has_hash_tags,
    };
    let limits = WatchPageLimits {
        changes: INHERITED_PAGE_CHANGES,
        bytes: INHERITED_PAGE_BYTES,
    };
    let mut page = history.read_page(
        start,
        &|key| sharding.shard_of(key) == request.shard,
        limits,
    )?;

    // The limit of a page applies to each writer, but all of it must fit into a log entry.
    let mut bytes = 0;
    let last = page.entries.iter().position(|(entry, _)| {
        bytes += entry.change.size_bytes();
        bytes >= 2 * INHERITED_PAGE_BYTES
    });
    let mut through_ms = if page.more {
        page.logged_ms.map_or(0, |(_, last)| last)
    } else {
        u64::MAX
    };
    if let Some(last) = last
        && let Some((entry, cursor)) = page.entries.get(last)
    {
        (page.through, through_ms) = (cursor.clone(), entry.logged_ms);
        page.entries.truncate(last + 1);
    }

    Ok(WatchResult::Inheritance(Box::new(InheritedPage {
        from,
        is_first,
        entries: page.entries.into_iter().map(|(entry, _)| entry).collect(),
        through: page.through,
        through_ms,
    })))
}
