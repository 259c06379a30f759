//! Serves a shard's data to the mirror zones, one page at a time, from a cut in the home zone. A
//! page contains records that changed since the last cut that the mirror stored.
//!
//! Each record's header has the log index of its last change. The changed keys are taken from a list
//! (`changed_keys`) if it reaches back far enough. Otherwise the view is scanned, a limited part for
//! each page.

use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::Incarnation;
use meridian_storage::Read;

use super::changed_keys::ChangedKeyLists;
use super::codec;
use super::codec::KeyedRecords;
use super::predecessor_reuse::{DeltaPage, delta_page};
use crate::api::internal_requests::{InternalResponse, MirrorFetch};
use crate::api::mirror::MirrorPage;
use crate::consensus::Proposer;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{
    MIRROR_PAGE_BYTES, MIRROR_PAGE_LOOKUPS, MIRROR_PAGE_READ_BYTES_MAX, MIRROR_PAGE_VISITS,
};
use crate::node_context::NodeContext;
use crate::replica::mirror_progress::{MirrorProgress, PageProgress};
use crate::shard::load_meta;
use crate::store::keys::{ShardPrefix, VersionKey, corruption_error};
use crate::transactions::views::PinnedView;

impl Core {
    /// Serves a mirror's request for the next page of a shard's records in a cut. `confirmed` is
    /// the log position that every replica of the shard in the mirror zone has.
    pub(crate) fn serve_mirror_fetch(
        &mut self,
        fetch: MirrorFetch,
        confirmed: Option<(Incarnation, u64)>,
    ) -> Result<InternalResponse, Error> {
        let group = self.node.serving_group(fetch.keyspace, fetch.shard);
        let replica = group.and_then(|group| self.groups.get_mut(&group));
        let replica_and_view = replica.zip(self.views.pinned_mut(fetch.view));
        let (replica, pinned_view) = replica_and_view.ok_or(Error::ViewLost)?;
        if !fetch.from.is_empty() && !self.node.is_short_of_space() {
            pinned_view.extend_for_resume(self.node.now);
        }

        let proposer = &mut replica.group.proposer();
        build_mirror_page(
            proposer,
            &mut replica.mirror_progress,
            &mut self.mirrors.changed_keys,
            &self.node,
            pinned_view,
            fetch,
            confirmed,
        )
    }
}

/// Builds the requested page from this core's pinned snapshot of the shard. Returns `MirrorWait`
/// while that snapshot has unresolved prepared transactions.
fn build_mirror_page(
    proposer: &mut Proposer<'_>,
    mirrored: &mut MirrorProgress,
    lists: &mut ChangedKeyLists,
    node: &NodeContext,
    pinned_view: &mut PinnedView,
    fetch: MirrorFetch,
    confirmed: Option<(Incarnation, u64)>,
) -> Result<InternalResponse, Error> {
    let MirrorFetch {
        keyspace,
        shard,
        zone,
        since,
        from,
        range_hashes: known,
        ..
    } = fetch;
    let source = proposer.shard().map(|shard| shard.meta().incarnation);
    let source = source.ok_or(Error::ViewLost)?;
    let (index, pinned) = pinned_view
        .state_for_cut(node.now, proposer.id())
        .ok_or(Error::ViewLost)?;
    let is_usable = |(incarnation, base): &(Incarnation, u64)| {
        *incarnation == source && *base <= index && !mirrored.is_past(zone, source, *base)
    };
    let base = since.filter(is_usable);
    if let Some((incarnation, position)) = confirmed.filter(is_usable) {
        mirrored.record(zone, incarnation, position);
    }
    let Some(pinned) = pinned else {
        return Ok(InternalResponse::MirrorWait);
    };
    let meta = pinned.read(|state| load_meta(state, proposer.id()))?;
    let received = meta.map(|meta| meta.received).unwrap_or_default();
    proposer.record_sent(source, received.get(source));
    let unchanged = base.is_some_and(|(_, base)| base == index) && !pinned.has_overlay();
    let place = ShardPrefix { keyspace, shard };
    let since = base.map_or(0, |(_, base)| base);
    let list = lists.track(place, source, proposer.group().machine.applied());
    if from.is_empty() {
        list.forget_through(
            since.min(mirrored.min_mirrored_index(proposer.group(), &node.catalog)),
        );
    }

    let delta = if unchanged {
        DeltaPage::default()
    } else if base.is_none() && !known.is_empty() {
        pinned.read(|state| delta_page(state, place, &from, &known))?
    } else {
        let page = match list.after(since, &from).filter(|_| since > 0) {
            Some(keys) => pinned.read(|state| listed_records(state, place, since, keys))?,
            None => pinned.read(|state| changed_records(state, place, since, &from))?,
        };
        mirrored.record_page(zone, &from, page.rest(place), node.now);
        DeltaPage {
            records: page.records,
            next: page.next,
            ..DeltaPage::default()
        }
    };
    Ok(InternalResponse::MirrorPage(Box::new(MirrorPage {
        source,
        index,
        received,
        full: base.is_none(),
        from,
        records: codec::encode_page(&delta.records),
        unchanged: delta.equal_ranges,
        next: delta.next,
    })))
}

/// One page of the records that have changed in a shard.
#[derive(Default)]
pub(super) struct ChangedPage {
    pub(super) records: KeyedRecords,
    /// The key at which the next page starts.
    pub(super) next: Option<Bytes>,
    /// The size of `records`.
    bytes: usize,
    /// The size of all records that a scan has visited.
    scanned_bytes: usize,
    /// The estimated size of the listed records that follow, if the keys are listed.
    listed_bytes: Option<usize>,
}

impl ChangedPage {
    /// Returns the start of the next page, and the progress of the copy.
    fn rest(&self, place: ShardPrefix) -> Option<(Bytes, PageProgress)> {
        let next = self.next.clone()?;
        let to_u64 = |bytes: usize| bytes.saturating_as::<u64>();
        let progress = self.listed_bytes.map_or_else(
            || {
                PageProgress::Scanned(
                    to_u64(self.scanned_bytes),
                    VersionKey::range(place, &next, None),
                )
            },
            |bytes| PageProgress::Listed(to_u64(bytes)),
        );
        Some((next, progress))
    }

    fn push(&mut self, key: Bytes, record: Bytes) {
        self.bytes += key.len() + record.len();
        self.records.push((key, record));
    }
}

/// Returns one page of the records that changed after the log index `since`, starting at the key
/// `from`. The large values of other records are not read.
pub(super) fn changed_records(
    state: &dyn Read,
    place: ShardPrefix,
    since: u64,
    from: &[u8],
) -> Result<ChangedPage, Error> {
    let (mut page, mut visits, mut read_bytes) = (ChangedPage::default(), 0, 0);
    let mut visit = |stored: &[u8], record: &[u8], is_partial: bool| {
        let key = VersionKey::user_key(stored)?;
        if page.bytes >= MIRROR_PAGE_BYTES
            || visits >= MIRROR_PAGE_VISITS
            || read_bytes >= MIRROR_PAGE_READ_BYTES_MAX
        {
            page.next = Some(Bytes::copy_from_slice(key));
            return Ok(ControlFlow::Break(()));
        }

        visits += 1;
        read_bytes += if is_partial { 0 } else { record.len() };
        page.scanned_bytes += stored.len() + record.len();
        if since == 0 || VersionKey::header(stored, record)?.index > since {
            let record = if is_partial {
                let missing = || corruption_error(stored, "the record has vanished from a view");
                state.get(stored)?.ok_or_else(missing)?
            } else {
                Bytes::copy_from_slice(record)
            };
            page.push(Bytes::copy_from_slice(key), record);
        }
        Ok(ControlFlow::Continue(()))
    };

    let (first, end) = VersionKey::range(place, from, None);
    let mut outcome: Result<ControlFlow<()>, Error> = Ok(ControlFlow::Continue(()));
    state.scan_without_values(&first, &end, &mut |stored, record, is_partial| {
        outcome = visit(stored, record, is_partial);
        outcome.as_ref().copied().unwrap_or(ControlFlow::Break(()))
    })?;
    outcome.map(|_| page)
}

/// Like [`changed_records`], but looks only at `keys`, which must be in order.
fn listed_records<'k>(
    state: &dyn Read,
    place: ShardPrefix,
    since: u64,
    keys: impl Iterator<Item = &'k Bytes>,
) -> Result<ChangedPage, Error> {
    let mut page = ChangedPage::default();
    let mut keys = keys.enumerate();
    while let Some((lookups, key)) = keys.next() {
        if page.bytes >= MIRROR_PAGE_BYTES || lookups >= MIRROR_PAGE_LOOKUPS {
            page.next = Some(key.clone());
            page.listed_bytes = Some((keys.count() + 1) * (page.bytes / lookups));
            break;
        }

        // The list also has the keys that were changed after the cut.
        let stored = VersionKey::encode(place, key);
        if let Some(record) = state.get(&stored)?
            && VersionKey::header(&stored, &record)?.index > since
        {
            page.push(key.clone(), record);
        }
    }
    Ok(page)
}

/// Identifies the shard that a fetch addresses.
impl MirrorFetch {
    pub(crate) const fn keyspace_and_shard(&self) -> (KeyspaceId, ShardId) {
        (self.keyspace, self.shard)
    }
}
