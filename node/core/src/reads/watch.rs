//! Reads a shard's changes in order, for a watcher.
//!
//! The result depends only on the replica's stored state and on the position from which the watcher
//! continues. Positions are change numbers, which are the same on every replica of the group, so
//! each page can come from a different replica. This module does not wait for changes, and keeps no
//! state per watcher.
//!
//! Changes are stored in one stream per incarnation, or writer (the replication outbox, in which
//! change numbers increase with the writer's sequence numbers), and in one more stream for
//! expirations. A page takes the changes within a window of numbers from every stream, and sorts
//! them.
//!
//! Invariant: a page contains every change between the given position and the returned one. A
//! missing number causes an error and is never skipped.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use meridian_causal::{Incarnation, parent_key};
use meridian_storage::Read;

use super::feed;
use super::watch_event::{EventFilter, expiry_change, to_key_changes, write_change};
pub use crate::api::cache_invalidation::ChangePosition;
use crate::api::watch::{ChangesQuery, ChangesRequest};
pub use crate::api::watch::{WatchPageLimits, WatchResult, WatchSelection, WatchedChange};
use crate::consensus::log::GroupLog;
use crate::error::Error;
use crate::ids::GroupId;
use crate::shard::load_meta;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::replication::outbox;
use crate::store::keys::{LocalChangeKey, OutboxKey, ShardMetaKey, ShardPrefix, corruption_error};
use crate::store::meta::ShardMeta;

pub(super) fn low_bits(incarnation: Incarnation) -> u32 {
    let [.., a, b, c, d] = incarnation.raw().to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Loads the shard metadata of `group`, or returns `None` if this node has no complete replica.
fn load_complete_meta(read: &dyn Read, group: GroupId) -> Result<Option<ShardMeta>, Error> {
    if !GroupLog::is_stored_complete(group, read)? {
        return Ok(None);
    }
    load_meta(read, group)
}

/// Returns the position after the last applied change, or `None` if this node has no complete
/// replica.
pub fn current_position(read: &dyn Read, group: GroupId) -> Result<Option<ChangePosition>, Error> {
    let meta = load_complete_meta(read, group)?;
    Ok(meta.as_ref().map(head_position))
}

pub(super) fn head_position(meta: &ShardMeta) -> ChangePosition {
    ChangePosition {
        incarnation: low_bits(meta.incarnation),
        change: meta.changes,
    }
}

/// Executes a watch's query against a snapshot of the store. A position is returned as an empty
/// page that ends there.
pub fn serve_query(read: &dyn Read, query: &ChangesQuery) -> Result<WatchResult, Error> {
    let group = query.group;
    let with_meta = |serve: &dyn Fn(&ShardMeta) -> Result<WatchResult, Error>| {
        load_complete_meta(read, group)?.map_or(Ok(WatchResult::NoReplica), |meta| serve(&meta))
    };

    match &query.request {
        ChangesRequest::Page {
            after,
            selection,
            limits,
        } => read_page(read, query.group, *after, selection, *limits),
        ChangesRequest::Events(request) => {
            with_meta(&|meta| feed::read_events(read, group, meta, request))
        }
        ChangesRequest::Feed(request) => with_meta(&|meta| {
            let result = feed::read_events(read, group, meta, &(**request).clone().into())?;
            Ok(if let WatchResult::Events(page) = result {
                WatchResult::Feed(Box::new((*page).into()))
            } else {
                result
            })
        }),
        ChangesRequest::Oldest => with_meta(&|meta| feed::read_oldest(read, group, meta)),
        ChangesRequest::Inheritance(request) => {
            with_meta(&|meta| feed::read_inheritance(read, group, meta, request))
        }
        ChangesRequest::Position | ChangesRequest::NextPosition(_) => {
            let position = current_position(read, query.group)?;
            Ok(
                position.map_or(WatchResult::NoReplica, |through| WatchResult::Page {
                    changes: Vec::new(),
                    through,
                    more: false,
                }),
            )
        }
    }
}

/// Returns the next page of changes after the position `after`.
///
/// `read` must be an immutable view. A replica that has not yet reached `after` returns an empty
/// page.
pub fn read_page(
    read: &dyn Read,
    group: GroupId,
    after: ChangePosition,
    selection: &WatchSelection,
    limits: WatchPageLimits,
) -> Result<WatchResult, Error> {
    let Some(meta) = load_complete_meta(read, group)? else {
        return Ok(WatchResult::NoReplica);
    };
    let at = |change| ChangePosition {
        incarnation: low_bits(meta.incarnation),
        change,
    };
    if after.incarnation != at(0).incarnation || after.change < meta.changes_floor {
        return Ok(WatchResult::Compacted(at(meta.changes_floor)));
    }
    if after.change >= meta.changes {
        return Ok(WatchResult::Page {
            changes: Vec::new(),
            through: after,
            more: false,
        });
    }
    let window = ChangeWindow {
        place: group.into(),
        filter: EventFilter::new(group, &meta),
        selection,
        limits,
        after: after.change,
        through: meta
            .changes
            .min(after.change.saturating_add(limits.changes.max(1))),
        found: BTreeMap::new(),
    };
    let (changes, through) = window.fill(read, &meta, group)?;
    Ok(WatchResult::Page {
        changes,
        through: at(through),
        more: through < meta.changes,
    })
}

/// Collects the changes in a range of change numbers for one page.
struct ChangeWindow<'q> {
    place: ShardPrefix,
    filter: EventFilter,
    selection: &'q WatchSelection,
    limits: WatchPageLimits,
    /// The change number after which the window starts.
    after: u64,
    /// The last change number in the window.
    through: u64,
    /// Every change in the range that has been read so far, by number. `None` marks a change that
    /// produces no event, for example because its key is not watched.
    found: BTreeMap<u64, Option<WatchedChange>>,
}

impl ChangeWindow<'_> {
    fn fill(
        mut self,
        read: &dyn Read,
        meta: &ShardMeta,
        group: GroupId,
    ) -> Result<(Vec<WatchedChange>, u64), Error> {
        for (incarnation, _) in meta.received.iter() {
            let kept @ (_, received) = meta.outbox_range(incarnation);
            let after = self.after;
            let seen = outbox::find_last_matching(read, self.place, incarnation, kept, |frame| {
                frame.change <= after
            })?;
            if seen < received {
                self.add_effects(read, incarnation, seen.saturating_add(1))?;
            }
        }
        self.add_expirations(read)?;
        let (reader, policy, bytes) = (
            LogicalKeyReader::as_logged(read, self.place),
            meta.conflict_policy,
            self.limits.bytes,
        );
        let (changes, through) = self.finish(group)?;
        let (changes, truncated_at) = to_key_changes(changes, reader, policy, bytes)?;
        Ok((changes, truncated_at.unwrap_or(through)))
    }

    /// Adds the effects of one incarnation, starting at sequence number `first`. If they exceed the
    /// page's byte limit, the window shrinks to end before the first omitted write.
    fn add_effects(
        &mut self,
        read: &dyn Read,
        incarnation: Incarnation,
        first: u64,
    ) -> Result<(), Error> {
        let (from, to) = OutboxKey::range(self.place, incarnation, first, u64::MAX);
        let mut bytes = 0;
        self.scan(read, (&from, &to), &mut |window, stored, record| {
            let frame = OutboxKey::parse_record(stored, record)?;
            if window.is_beyond_window(frame.change, &mut bytes, record.len()) {
                return Ok(ControlFlow::Break(()));
            }
            let effect = frame.decode_effect(stored)?;
            let watched =
                !effect.is_placeholder() && window.selection.covers(parent_key(&effect.key));
            let dot = OutboxKey::dot(stored)?;
            let change = watched.then(|| write_change(frame.change, dot, effect));
            let change = match change {
                Some(change) => window.filter.visible_change(read, change)?,
                None => None,
            };
            window.found.insert(frame.change, change);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Adds the expirations that lie within the window.
    fn add_expirations(&mut self, read: &dyn Read) -> Result<(), Error> {
        let (from, to) = LocalChangeKey::range(self.place, self.after.saturating_add(1), u64::MAX);
        let mut bytes = 0;
        self.scan(read, (&from, &to), &mut |window, stored, record| {
            let number = LocalChangeKey::number(stored)?;
            if window.is_beyond_window(number, &mut bytes, record.len()) {
                return Ok(ControlFlow::Break(()));
            }
            let (header, expiry) = LocalChangeKey::decode_record(stored, record)?;
            let watched = window.selection.covers(parent_key(&expiry.key));
            let change = watched.then(|| expiry_change(number, header, expiry));
            let change = match change {
                Some(change) => window.filter.visible_change(read, change)?,
                None => None,
            };
            window.found.insert(number, change);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Returns whether a change lies beyond the window. If its record exceeds the byte limit, the
    /// window first shrinks to end before it.
    fn is_beyond_window(&mut self, change: u64, bytes: &mut usize, record_bytes: usize) -> bool {
        let first = *bytes == 0;
        *bytes = bytes.saturating_add(record_bytes);
        if !first && *bytes > self.limits.bytes {
            self.through = self.through.min(change.saturating_sub(1));
        }
        change > self.through
    }

    /// Returns the events in the window and the window's last change number. Fails if a change
    /// number is missing.
    fn finish(mut self, group: GroupId) -> Result<(Vec<WatchedChange>, u64), Error> {
        drop(self.found.split_off(&self.through.saturating_add(1)));
        let expected = self.after.saturating_add(1)..=self.through;
        if !self.found.keys().copied().eq(expected) {
            let found: Vec<_> = self.found.keys().take(8).collect();
            return Err(corruption_error(
                &ShardMetaKey::encode(group),
                format!(
                    "the change log is incomplete between changes {} and {}; the first changes found are {found:?}",
                    self.after, self.through
                ),
            ));
        }
        let changes = self.found.into_values().flatten().collect();
        Ok((changes, self.through))
    }

    fn scan(
        &mut self,
        read: &dyn Read,
        (from, to): (&[u8], &[u8]),
        visit: &mut ChangeRecordVisitor<'_, Self>,
    ) -> Result<(), Error> {
        let mut outcome = Ok(());
        read.scan(from, to, &mut |stored, record| {
            visit(self, stored, record).unwrap_or_else(|error| {
                outcome = Err(error);
                ControlFlow::Break(())
            })
        })?;
        outcome
    }
}

/// A callback that adds one stored change record to the window of changes being collected for a
/// page.
type ChangeRecordVisitor<'v, W> =
    dyn FnMut(&mut W, &[u8], &[u8]) -> Result<ControlFlow<()>, Error> + 'v;
