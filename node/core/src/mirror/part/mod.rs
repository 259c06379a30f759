//! One shard of a mirror. It receives and stores the pages of a generation, which is complete once
//! its last page is durable.
//!
//! A page and the position of the next page are written in one batch, so a node resumes at the
//! right position after a crash. A partial generation from a different cut is rolled back before a
//! new one starts. `fetch` requests the pages, `write` stores them, and `gc` removes data that is
//! no longer needed.
//!
//! Invariant: `state` equals the state in the store. It changes only after a batch is written.

mod fetch;
mod sweep;
mod write;

use std::ops::ControlFlow;

use bytes::Bytes;

use super::known::{Base, Ranges};
use super::packing::{self, Records as Page};
use super::{Mirrors, Range};
use crate::api::inner::InnerResponse;
use crate::api::mirror::{MirrorPage, Order, PartReport};
use crate::api::output::Stage;
use crate::api::transaction::TransactionId;
use crate::catalog::mirrors::{has_mirror, mirror_node, zones_to_mirror};
use crate::desk::{Desk, Question};
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::node::Node;
use crate::replica::groups::Groups;
use crate::store::keys::{HeldGeneration, MirrorPart, MirrorPartKey, Place, mirror_part_ranges};
use crate::store::record::RecordError;
use crate::store::workspace::Workspace;
use crate::time::Now;

/// How long a node keeps a shard after it has moved to another node, in milliseconds. Nodes that
/// have not yet learned of the move still read the shard here.
const LEFT_MS: u64 = 5_000;

/// The state of one shard that this core mirrors.
#[derive(Default)]
pub(super) struct Part {
    state: MirrorPart,
    /// The generation and cut that the coordinator has ordered this shard to receive.
    order: Option<Order>,
    /// The generation that the zone currently serves.
    pointed: u64,
    asking: bool,
    retry_ns: u64,
    failures: u32,
    /// The id of a view in the home zone that can no longer be read.
    lost: Option<u64>,
    /// This node's data from the predecessor keyspace. `sent_hashes` has the hashes of its ranges
    /// that were sent with the last page request.
    base: Option<Base>,
    known: Ranges,
    /// A received page that has not yet been added to a batch.
    page: Option<Arrived>,
    /// The state that the store will have once the current batch is written.
    writing: Option<MirrorPart>,
    /// Whether garbage collection must keep keys that have only tombstones. A deposed home zone may
    /// still hand over writes that are concurrent with those deletes, and if this mirror is
    /// promoted, the new keyspace must know of the deletes.
    pub(super) keeps_deletes: bool,
    /// Whether this shard's newest generation was older than the zone's current one when the order
    /// arrived. The home zone may have dropped tombstones since then, so a delta is not enough.
    lags: bool,
    /// When this node noticed that the shard has moved to another node.
    left_at: Option<Now>,
}

/// A page received from the home zone, with its decoded records.
pub(super) struct Arrived {
    page: MirrorPage,
    records: Page,
}

impl Arrived {
    /// Decodes the records of `page`.
    pub(super) fn open(page: MirrorPage) -> Result<Self, RecordError> {
        let records = packing::unpack(&page.records)?;
        Ok(Self { page, records })
    }
}

impl Part {
    pub(super) fn held(&self, generation: u64) -> Option<&HeldGeneration> {
        let mut have = self.state.have.iter();
        have.find(|held| held.generation == generation)
    }

    pub(super) fn newest(&self) -> Option<&HeldGeneration> {
        self.state.have.last()
    }

    /// Returns the order if it is neither fulfilled nor for a lost view.
    fn open_order(&self) -> Option<&Order> {
        let newest = self.newest().map_or(0, |held| held.generation);
        self.order
            .as_ref()
            .filter(|order| order.generation > newest && self.lost != Some(order.cut.view))
    }

    /// Returns whether the order's generation number is unavailable on this shard, because a
    /// different cut got it before the coordinator learned of that. Such an order can never
    /// complete. The next order gets a number above those of all shards.
    fn is_taken(&self, order: &Order) -> bool {
        let newest = self.newest().map_or(0, |held| held.generation);
        let held = self.held(order.generation);
        order.generation <= newest && held.is_none_or(|held| held.view != order.cut.view)
    }

    /// Returns whether the partially received generation belongs to a different cut than the
    /// ordered one.
    fn is_stray(&self) -> bool {
        match (&self.state.partial, self.open_order()) {
            (Some(partial), Some(order)) => {
                (partial.generation, partial.view) != (order.generation, order.cut.view)
            }
            (Some(_), None) | (None, _) => false,
        }
    }

    pub(super) fn report(&self) -> PartReport {
        let newest = self.newest();
        let partial = self.state.partial.as_ref();
        PartReport {
            have: newest.map_or((0, 0), |held| (held.generation, held.view)),
            receiving: partial.map(|partial| (partial.generation, partial.view)),
            received: partial
                .map(|partial| (partial.bytes, partial.keys))
                .or_else(|| newest.map(|held| (held.bytes, held.keys)))
                .unwrap_or_default(),
            lost: self
                .order
                .as_ref()
                .is_some_and(|order| self.lost == Some(order.cut.view) || self.is_taken(order)),
        }
    }

    /// Returns the oldest generation that must be kept, which is the one before the current
    /// generation.
    fn floor(&self) -> u64 {
        let mut shown = self.state.have.iter().rev();
        let mut shown = shown
            .by_ref()
            .filter(|held| held.generation <= self.pointed);
        shown.nth(1).map_or(0, |held| held.generation)
    }

    fn idle(&self) -> bool {
        !self.asking && self.page.is_none() && self.writing.is_none()
    }

    pub(super) fn point(&mut self, pointed: u64) {
        self.pointed = self.pointed.max(pointed);
    }

    /// Records that `state` has been written to the store.
    pub(super) fn become_state(&mut self, state: MirrorPart) {
        self.state = state;
    }

    pub(super) fn take_order(&mut self, order: Option<Order>) {
        if order.is_none() || order == self.order {
            return;
        }
        self.order = order;
        self.lags = self
            .newest()
            .is_some_and(|held| held.generation < self.pointed);
        self.page = None;
        self.failures = 0;
        self.retry_ns = 0;
    }
}

impl Mirrors {
    pub(super) fn load_parts(&mut self, node: &Node) -> Result<(), Error> {
        let (from, to) = MirrorPartKey::everywhere();
        let mut found = Vec::new();
        node.engine.scan(&from, &to, &mut |stored, record| {
            found.push((stored.to_vec(), Bytes::copy_from_slice(record)));
            ControlFlow::Continue(())
        })?;
        for (stored, record) in found {
            let place = MirrorPartKey::place(&stored)?;
            if node.is_own_shard(place.shard) {
                let part = Part {
                    state: MirrorPartKey::decode_record(&stored, &record)?,
                    ..Part::default()
                };
                self.parts.insert((place.keyspace, place.shard), part);
            }
        }
        Ok(())
    }

    /// Handles the coordinator's `MirrorReceive` request, which contains the order and the current
    /// generation. Returns the shard's progress.
    pub(crate) fn receive(
        &mut self,
        node: &Node,
        keyspace: KeyspaceId,
        shard: ShardId,
        order: Option<Order>,
        pointed: u64,
    ) -> Result<InnerResponse, Error> {
        let is_own = has_mirror(
            &node.catalog,
            (keyspace, shard),
            node.zone(),
            node.config.node,
        );
        if !is_own || !node.mirrors(keyspace) || !self.loaded {
            return Err(Error::NotAdmitted);
        }
        let part = self.parts.entry((keyspace, shard)).or_default();
        part.point(pointed);
        part.take_order(order);
        Ok(InnerResponse::MirrorPart(part.report()))
    }

    /// Returns the keyspace id of each shard that this core should mirror but has no complete
    /// generation of.
    pub(crate) fn unfilled(&self, node: &Node) -> Vec<KeyspaceId> {
        let (catalog, zone) = (&node.catalog, node.zone());
        let open = catalog.open_keyspaces();
        let mirrored = open.filter(|found| zones_to_mirror(found).any(|to| to == zone));
        let shards =
            mirrored.flat_map(|found| (0..found.shards).map(|shard| (found.id, ShardId(shard))));
        let is_here = |place: &(KeyspaceId, ShardId)| {
            node.is_own_shard(place.1)
                && mirror_node(catalog, *place, zone) == Some(node.config.node)
        };
        let is_whole = |place: &(KeyspaceId, ShardId)| {
            let part = self.parts.get(place);
            part.is_some_and(|part| part.newest().is_some())
        };
        let unfilled = shards.filter(|place| is_here(place) && !is_whole(place));
        unfilled.map(|(keyspace, _)| keyspace).collect()
    }

    /// Removes the shards that have moved to other nodes, once their grace period for reads has
    /// passed. Returns the storage ranges to delete.
    pub(super) fn drop_left(&mut self, node: &Node) -> Vec<Range> {
        let now = node.now;
        let (own_zone, own_node) = (node.zone(), node.config.node);
        let is_gone = |place: &(KeyspaceId, ShardId), part: &mut Part| {
            if has_mirror(&node.catalog, *place, own_zone, own_node) {
                part.left_at = None;
                return false;
            }
            let left_at = *part.left_at.get_or_insert(now);
            now.mono_ns >= left_at.after_ms(LEFT_MS)
        };
        let gone = self.parts.extract_if(.., is_gone);
        gone.flat_map(|((keyspace, shard), _)| mirror_part_ranges(Place { keyspace, shard }))
            .collect()
    }

    pub(super) fn collect_parts(
        &mut self,
        node: &Node,
        work: &mut Workspace<'_>,
    ) -> Result<bool, Error> {
        let mut sync = false;
        for ((keyspace, shard), part) in &mut self.parts {
            if part.writing.is_some() {
                continue;
            }
            let place = Place {
                keyspace: *keyspace,
                shard: *shard,
            };
            let page = part.page.take();
            let found = node.catalog.keyspaces.get(keyspace);
            part.keeps_deletes = found.is_some_and(|found| found.before.is_some());
            let written = part.next_state(place, page, work)?;
            if let Some(state) = &written {
                sync |= state.have.last() != part.newest();
                work.put(
                    MirrorPartKey::encode(place),
                    MirrorPartKey::encode_record(state),
                );
            }
            part.writing = written;
        }
        Ok(sync)
    }

    /// Updates the shards' state after the turn's batch is written. Returns the requests for their
    /// next pages.
    pub(super) fn settle_parts(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        groups: &Groups,
    ) -> Vec<Question> {
        let mut written = Vec::new();
        for (place, part) in &mut self.parts {
            if let Some(state) = part.writing.take() {
                part.become_state(state);
                written.push(*place);
            }
        }
        if !written.is_empty() {
            desk.stage(node, TransactionId(0), Stage::MirrorPage);
        }
        let pages = written.into_iter();
        pages
            .filter_map(|place| self.next_page(node, groups, place))
            .collect()
    }
}
