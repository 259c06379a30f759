//! A shard in a mirror zone: pages of a generation come in, are written, and count when the last one is durable.
//!
//! A page and the place to go on from are one batch, so a node that dies goes on where it stood; a generation of another cut is
//! taken back before a new one begins. `fetch`: how pages come; `write`: what they leave; `sweep`: what goes again.
//!
//! Invariant: `state` is what the store holds: it changes when a batch is written, not before.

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

/// How long a part stays after other nodes have it, in milliseconds: who has yet to hear of that still reads it here.
const LEFT_MS: u64 = 5_000;

/// A shard that this core mirrors.
#[derive(Default)]
pub(super) struct Part {
    state: MirrorPart,
    /// What is to be received.
    order: Option<Order>,
    /// The generation that the zone shows.
    pointed: u64,
    asking: bool,
    retry_ns: u64,
    failures: u32,
    /// A view that cannot be read any more.
    lost: Option<u64>,
    /// What the keyspace before has left on this node, and what was said of it with the last question.
    base: Option<Base>,
    known: Ranges,
    /// A page that has come and is not being written yet.
    page: Option<Arrived>,
    /// What the store will hold after the batch that is being written.
    writing: Option<MirrorPart>,
    /// A deposed home zone may still hand over writes that are ignorant of deletes here. Should this mirror become a keyspace, it
    /// must know them: keys that hold nothing but tombstones are not swept.
    pub(super) keeps_deletes: bool,
    /// What is here is older than what the zone showed when this was ordered: home may have forgotten deletes since.
    lags: bool,
    /// Since when other nodes have this part.
    left_at: Option<Now>,
}

/// A page that has come, and what was packed in it.
pub(super) struct Arrived {
    page: MirrorPage,
    records: Page,
}

impl Arrived {
    /// Unpacks a page.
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

    /// The order, while it is not fulfilled.
    fn open_order(&self) -> Option<&Order> {
        let newest = self.newest().map_or(0, |held| held.generation);
        self.order
            .as_ref()
            .filter(|order| order.generation > newest && self.lost != Some(order.cut.view))
    }

    /// Whether the number of an order is not free here: another cut came to have it before the zone was told. Nothing more can
    /// come of such an order; the next one gets a number above all that parts have.
    fn is_taken(&self, order: &Order) -> bool {
        let newest = self.newest().map_or(0, |held| held.generation);
        let held = self.held(order.generation);
        order.generation <= newest && held.is_none_or(|held| held.view != order.cut.view)
    }

    /// Whether what has come of the newest generation belongs to another cut than the one ordered.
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

    /// The oldest generation that stays: the one before the one shown.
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

    /// The store holds this now.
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

    /// The holder of the zone says what to receive and what is shown, and hears how far this part is.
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

    /// The keyspace of each shard that this core is to mirror and has no whole generation of.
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

    /// Parts that other nodes have taken over go, once nobody reads them any more: their records.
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

    /// What was to be written is: the next pages are asked for.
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
