//! Serves a shard's data to the mirror zones, one page at a time, from a snapshot (cut) in the home
//! zone. A page contains records that changed since the last snapshot that the mirror stored.
//!
//! Each record's header has the log index of its last change, so finding the changed records
//! requires scanning the view but decoding only the headers. The scan is limited per page, and is
//! skipped if the shard has not changed.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::Incarnation;
use meridian_storage::Read;

use super::codec;
use super::codec::KeyedRecords;
use super::predecessor_reuse::{DeltaPage, delta_page};
use crate::api::internal_requests::{InternalResponse, MirrorFetch};
use crate::api::mirror::MirrorPage;
use crate::consensus::Proposer;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{MIRROR_PAGE_BYTES, MIRROR_PAGE_VISITS};
use crate::node_context::NodeContext;
use crate::replica::mirror_progress::MirrorProgress;
use crate::shard::load_meta;
use crate::shard::records::versions;
use crate::store::keys::{ShardPrefix, VersionKey};
use crate::transactions::views::PinnedView;

impl Core {
    /// Serves a mirror's request for the next page of a shard's records in a snapshot (cut).
    /// `confirmed` is the log position that every replica of the shard in the mirror zone has.
    pub(crate) fn serve_mirror_fetch(
        &mut self,
        fetch: MirrorFetch,
        confirmed: Option<(Incarnation, u64)>,
    ) -> Result<InternalResponse, Error> {
        let group = self.node.serving_group(fetch.keyspace, fetch.shard);
        let replica = group.and_then(|group| self.groups.get_mut(&group));
        let replica_and_view = replica.zip(self.views.pinned_mut(fetch.view));
        let (replica, pinned_view) = replica_and_view.ok_or(Error::ViewLost)?;
        let proposer = &mut replica.group.proposer();
        build_mirror_page(
            proposer,
            &mut replica.mirror_progress,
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
    let delta = if unchanged {
        DeltaPage::default()
    } else if base.is_none() && !known.is_empty() {
        pinned.read(|state| delta_page(state, place, &from, &known))?
    } else {
        let since = base.map_or(0, |(_, base)| base);
        let (records, next) = pinned.read(|state| changed_records(state, place, since, &from))?;
        DeltaPage {
            records,
            next,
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

/// Returns one page of the records that changed after the log index `since`, starting at the key
/// `from`, and the key at which the next page starts.
pub(super) fn changed_records(
    state: &dyn Read,
    place: ShardPrefix,
    since: u64,
    from: &[u8],
) -> Result<(KeyedRecords, Option<Bytes>), Error> {
    let mut records: KeyedRecords = Vec::new();
    let (mut bytes, mut visits, mut next) = (0_usize, 0_usize, None);
    versions::scan(state, place, (from, None), &mut |stored, record| {
        let key = VersionKey::user_key(stored)?;
        if bytes >= MIRROR_PAGE_BYTES || visits >= MIRROR_PAGE_VISITS {
            next = Some(Bytes::copy_from_slice(key));
            return Ok(ControlFlow::Break(()));
        }
        visits += 1;
        if since == 0 || VersionKey::header(stored, record)?.index > since {
            bytes += key.len() + record.len();
            records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(record)));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((records, next))
}

/// Identifies the shard that a fetch addresses.
impl MirrorFetch {
    pub(crate) const fn keyspace_and_shard(&self) -> (KeyspaceId, ShardId) {
        (self.keyspace, self.shard)
    }
}
