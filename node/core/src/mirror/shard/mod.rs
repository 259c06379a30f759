//! One shard of a mirror. It receives and stores the pages of a generation, which is complete once
//! its last page is durable.
//!
//! A page and the position of the next page are written in one batch, so a node resumes at the
//! right position after a crash. A partial generation from a different cut is rolled back before a
//! new one starts. `fetch` requests the pages, `write` stores them, and `gc` removes data that is
//! no longer needed. `partner` and `partner_pages` copy generations between the shard's two replicas.
//!
//! Invariant: `state` equals the state in the store, except that a `first_copy` is ahead of its last
//! checkpoint. It changes only after a batch is written.

mod fetch;
mod first_copy;
mod gc;
mod gc_delay;
mod obsolete_versions;
mod partner;
mod partner_pages;
mod sweep_cursor;
mod write;

use std::ops::ControlFlow;

use bytes::Bytes;

pub(super) use fetch::PageSource;
use first_copy::FirstCopy;
use gc_delay::GcDelay;
use partner::PartnerState;
use sweep_cursor::SweepCursor;

use super::codec::{self, KeyedRecords as Page};
use super::predecessor_reuse::{PredecessorCopy, RangeHashes};
use super::promotion_freeze::is_frozen;
use super::{Mirrors, StorageKeyRange};
use crate::api::internal_requests::InternalResponse;
use crate::api::mirror::{MirrorPage, MirrorReceiveOrder, ShardMirrorReport};
use crate::catalog::mirror_placement::{has_mirror, mirror_replicas, zones_to_mirror};
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::SNAPSHOT_PAUSE_MS;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::store::keys::{
    CompleteGeneration, MirrorShardKey, MirrorShardRecord, ShardPrefix, mirror_shard_ranges,
};
use crate::store::record::RecordError;
use crate::store::write_workspace::WriteWorkspace;
use crate::time::Now;
use crate::tracker::InternalCall;

/// How long a node keeps a shard after it has moved to another node, in milliseconds. Nodes that
/// have not yet learned of the move still read the shard here.
const MOVED_SHARD_GRACE_MS: u64 = 5_000;

/// The state of one shard that this core mirrors.
#[derive(Default)]
pub(super) struct MirrorShard {
    state: MirrorShardRecord,
    /// The snapshot that the mirror's coordinator has ordered this shard to receive, with the
    /// generation number to store it under.
    order: Option<MirrorReceiveOrder>,
    /// The number of the generation that the zone currently serves.
    current_generation: u64,
    is_fetching: bool,
    /// When the shard last had its turn to request a page.
    requested_ns: u64,
    retry_ns: u64,
    failures: u32,
    /// The id of a snapshot in the home zone that can no longer be read.
    lost_view: Option<u64>,
    /// This node's copy of the shard in the keyspace that this one replaced. `sent_hashes` has the
    /// hashes of its key ranges that were sent with the last page request.
    base: Option<PredecessorCopy>,
    sent_hashes: RangeHashes,
    /// A page received from the home zone that has not yet been added to a storage write batch.
    page: Option<ReceivedPage>,
    /// The state that the store will have once the current batch is written.
    writing: Option<MirrorShardRecord>,
    /// Whether garbage collection must keep keys that have only tombstones. A former home zone that
    /// was replaced in a failover may still deliver writes that are concurrent with those deletes,
    /// and if this mirror is promoted, the new keyspace must know of the deletes.
    pub(super) keeps_tombstones: bool,
    /// Whether this replica had missed the snapshot that the zone was serving when it got its order.
    /// The home zone may have dropped tombstones since then, so a delta from there is not enough.
    is_behind: bool,
    partner: PartnerState,
    /// In a zone with standby replicas, the delay with which old generations are dropped.
    gc_delay: Option<GcDelay>,

    first_copy: Option<FirstCopy>,
    sweep: SweepCursor,
    rollback: SweepCursor,
    /// When this node noticed that the shard has moved to another node.
    moved_at: Option<Now>,
}

/// A page received from the home zone, with its decoded records.
pub(super) struct ReceivedPage {
    page: MirrorPage,
    records: Page,
}

impl ReceivedPage {
    /// Decodes the records of `page`.
    pub(super) fn decode(page: MirrorPage) -> Result<Self, RecordError> {
        let records = codec::decode_page(&page.records)?;
        Ok(Self { page, records })
    }
}

impl MirrorShard {
    pub(super) fn generation(&self, generation: u64) -> Option<&CompleteGeneration> {
        let mut have = self.state.complete.iter();
        have.find(|stored| stored.generation == generation)
    }

    pub(super) fn newest(&self) -> Option<&CompleteGeneration> {
        self.state.complete.last()
    }

    fn newest_generation(&self) -> u64 {
        self.newest().map_or(0, |stored| stored.generation)
    }

    /// Returns the coordinator's order to receive a snapshot, unless the shard already has that
    /// snapshot or the home zone can no longer serve it.
    fn pending_order(&self) -> Option<&MirrorReceiveOrder> {
        let newest = self.newest_generation();
        self.order
            .as_ref()
            .filter(|order| order.generation > newest && self.lost_view != Some(order.cut.view))
    }

    /// Returns whether the generation number under which `order` would store a snapshot is
    /// unavailable on this shard, because a different snapshot got it before the coordinator
    /// learned of that. Such an order can never complete. The next order gets a number above those
    /// of all shards.
    fn is_generation_number_taken(&self, order: &MirrorReceiveOrder) -> bool {
        let newest = self.newest_generation();
        let stored = self.generation(order.generation);
        let is_taken =
            order.generation <= newest && stored.is_none_or(|stored| stored.view != order.cut.view);
        Mark::MirrorNumberTaken.reach_if(is_taken);
        is_taken
    }

    /// Returns whether the shard holds part of a different snapshot than the one that it has now
    /// been ordered to receive.
    fn has_stale_partial(&self) -> bool {
        match (&self.state.partial, self.pending_order()) {
            (Some(partial), Some(order)) => {
                (partial.generation, partial.view) != (order.generation, order.cut.view)
            }
            (Some(_), None) | (None, _) => false,
        }
    }

    pub(super) fn report(&self) -> ShardMirrorReport {
        let newest = self.newest();
        let partial = self.state.partial.as_ref();
        ShardMirrorReport {
            durable: newest.map_or((0, 0), |stored| (stored.generation, stored.view)),
            receiving: partial.map(|partial| (partial.generation, partial.view)),
            received: partial
                .map(|partial| (partial.bytes, partial.keys))
                .or_else(|| newest.map(|stored| (stored.bytes, stored.keys)))
                .unwrap_or_default(),
            lost: self.order.as_ref().is_some_and(|order| {
                self.lost_view == Some(order.cut.view) || self.is_generation_number_taken(order)
            }),
        }
    }

    /// Returns the number of the oldest generation that must be kept, which is the one before the
    /// generation that the zone serves.
    fn oldest_retained(&self) -> u64 {
        let mut served = self.state.complete.iter().rev();
        let mut served = served
            .by_ref()
            .filter(|stored| stored.generation <= self.current_generation);
        served.nth(1).map_or(0, |stored| stored.generation)
    }

    fn is_idle(&self) -> bool {
        let awaits_checkpoint = self
            .first_copy
            .as_ref()
            .is_some_and(FirstCopy::awaits_checkpoint);
        !self.is_fetching && self.page.is_none() && self.writing.is_none() && !awaits_checkpoint
    }

    pub(super) fn advance_current(&mut self, current: u64) {
        self.current_generation = self.current_generation.max(current);
    }

    /// Records that `state` has been written to the store.
    pub(super) fn set_state(&mut self, state: MirrorShardRecord) {
        self.state = state;
    }

    pub(super) fn set_order(&mut self, order: Option<MirrorReceiveOrder>) {
        if order.is_none() || order == self.order {
            return;
        }
        self.order = order;
        self.is_behind = self.newest_generation() < self.current_generation;
        self.partner.misses = 0;
        self.page = None;
        self.failures = 0;
        self.retry_ns = 0;
    }
}

impl Mirrors {
    pub(super) fn load_shards(&mut self, node: &NodeContext) -> Result<(), Error> {
        let (from, to) = MirrorShardKey::all();
        let mut found = Vec::new();
        node.engine.scan(&from, &to, &mut |stored, record| {
            found.push((stored.to_vec(), Bytes::copy_from_slice(record)));
            ControlFlow::Continue(())
        })?;
        for (stored, record) in found {
            let place = MirrorShardKey::shard_prefix(&stored)?;
            if node.is_own_shard(place.shard) {
                let mirror = MirrorShard {
                    state: MirrorShardKey::decode_record(&stored, &record)?,
                    ..MirrorShard::default()
                };
                self.shards.insert((place.keyspace, place.shard), mirror);
            }
        }
        Ok(())
    }

    /// Handles the coordinator's `MirrorReceive` request, which says which snapshot to receive and
    /// which one the zone serves. Returns the shard's progress.
    pub(crate) fn handle_receive_order(
        &mut self,
        node: &NodeContext,
        keyspace: KeyspaceId,
        shard: ShardId,
        order: Option<MirrorReceiveOrder>,
        current: u64,
    ) -> Result<InternalResponse, Error> {
        let is_own = has_mirror(
            &node.catalog,
            (keyspace, shard),
            node.zone(),
            node.config.node,
        );
        if !is_own || !node.has_mirror_of(keyspace) || self.loaded_at.is_none() {
            return Err(Error::NotAdmitted);
        }
        self.busy_shards.insert((keyspace, shard));
        let mirror = self.shards.entry((keyspace, shard)).or_default();
        // A promotion needs the generation at which the mirror was frozen, even if a node that has not
        // learned of the promotion goes on to later ones.
        if !is_frozen(&node.catalog, keyspace, node.zone()) {
            mirror.advance_current(current);
        }
        let report = if let Some(partner) = node.mirror_partner((keyspace, shard)) {
            let pointer = node.load_mirror_pointer(keyspace)?;
            mirror.follow_zone(node.now, order, current, pointer, !node.is_down(partner))
        } else {
            mirror.set_order(order);
            mirror.report()
        };
        Ok(InternalResponse::MirrorProgress(report))
    }

    /// Returns the keyspace id of each shard of which this core should have a replica, but lacks the
    /// snapshot that the zone serves.
    pub(crate) fn unfilled_shards(&self, node: &NodeContext) -> Vec<KeyspaceId> {
        let (catalog, zone) = (&node.catalog, node.zone());
        let open = catalog.open_keyspaces();
        let mirrored = open.filter(|found| zones_to_mirror(found).any(|to| to == zone));
        let shards =
            mirrored.flat_map(|found| (0..found.shards).map(|shard| (found.id, ShardId(shard))));
        let is_here = |shard_key: &(KeyspaceId, ShardId)| {
            node.is_own_shard(shard_key.1)
                && mirror_replicas(catalog, *shard_key, zone).any(|other| other == node.config.node)
        };
        let is_filled = |shard_key: &(KeyspaceId, ShardId)| {
            let pointer = node.ok_or_report(node.load_mirror_pointer(shard_key.0));
            let served = pointer.flatten().map_or(0, |pointer| pointer.generation);
            self.shards.get(shard_key).is_some_and(|mirror| {
                mirror.newest_generation() >= served.max(mirror.current_generation).max(1)
            })
        };
        let unfilled = shards.filter(|shard_key| is_here(shard_key) && !is_filled(shard_key));
        unfilled.map(|(keyspace, _)| keyspace).collect()
    }

    /// Removes the shards that have moved to other nodes, once their grace period for reads has
    /// passed. Returns the storage ranges to delete.
    pub(super) fn drop_moved_shards(&mut self, node: &NodeContext) -> Vec<StorageKeyRange> {
        let now = node.now;
        let (own_zone, own_node) = (node.zone(), node.config.node);
        let is_expired = |shard_key: &(KeyspaceId, ShardId), mirror: &mut MirrorShard| {
            if has_mirror(&node.catalog, *shard_key, own_zone, own_node)
                || node.is_retained(shard_key.0)
            {
                mirror.moved_at = None;
                return false;
            }
            let moved_at = *mirror.moved_at.get_or_insert(now);
            now.mono_ns >= moved_at.after_ms(MOVED_SHARD_GRACE_MS)
        };
        let removed = self.shards.extract_if(.., is_expired);
        removed
            .flat_map(|((keyspace, shard), _)| mirror_shard_ranges(ShardPrefix { keyspace, shard }))
            .collect()
    }

    pub(super) fn write_shards(
        &mut self,
        node: &NodeContext,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<bool, Error> {
        let mut sync = false;
        let mut settled = Vec::new();
        for key @ (keyspace, shard) in &self.busy_shards {
            let Some(mirror) = self
                .shards
                .get_mut(key)
                .filter(|mirror| mirror.writing.is_none())
            else {
                continue;
            };
            let place = ShardPrefix {
                keyspace: *keyspace,
                shard: *shard,
            };
            let is_copying = mirror
                .page
                .as_ref()
                .is_some_and(|received| received.page.full);
            if is_copying && node.engine.stats()?.is_compaction_behind {
                mirror.retry_ns = node.now.after_ms(SNAPSHOT_PAUSE_MS);
            }

            let found = node.catalog.keyspaces.get(keyspace);
            mirror.keeps_tombstones = found.is_some_and(|found| found.predecessor.is_some());

            let written = mirror.write_or_load(node, place, work)?;
            if let Some(state) = &written {
                sync |= state.complete.last() != mirror.newest();
            }
            mirror.writing = written;
            if mirror.is_idle() && mirror.first_copy.is_none() && mirror.pending_order().is_none() {
                settled.push(*key);
            }
        }

        for key in settled {
            self.busy_shards.remove(&key);
        }
        Ok(sync)
    }

    /// Returns the shards that may have something to fetch or write.
    fn busy(&self) -> impl Iterator<Item = (&(KeyspaceId, ShardId), &MirrorShard)> {
        self.busy_shards
            .iter()
            .filter_map(|key| self.shards.get_key_value(key))
    }

    /// Returns whether a shard waits for a load, which the next turn polls.
    pub(crate) fn is_loading(&self) -> bool {
        let mut copies = self
            .busy()
            .filter_map(|(_, mirror)| mirror.first_copy.as_ref());
        copies.any(FirstCopy::is_busy)
    }

    /// Updates the mirrored shards' in-memory state after their writes have reached the store.
    /// Returns the requests for their next pages.
    pub(super) fn on_shards_written(
        &mut self,
        node: &NodeContext,
        groups: &Groups,
    ) -> Vec<InternalCall> {
        let mut has_written = false;
        for key in &self.busy_shards {
            if let Some(mirror) = self.shards.get_mut(key)
                && let Some(state) = mirror.writing.take()
            {
                if state.complete.last() != mirror.newest() {
                    mirror.partner.completed_at = Some(node.now);
                }
                mirror.set_state(state);
                has_written = true;
            }
        }
        if !has_written {
            return Vec::new();
        }

        Mark::MirrorPage.reach();
        self.request_pages(node, groups)
    }
}
