//! Mirrors of a keyspace of mode `snapshot`: cuts that the home zone takes, and generations of them in other zones.
//!
//! ```text
//! holder (one node of a mirror zone)     leader of shard 0, home zone       leaders of the shards
//! MirrorCut { what the zone shows } ---> takes a view of all shards    ---> (views: ViewPin, ViewConfirm)
//!                                   <--- the newest cut
//! MirrorReceive { generation, cut } ---> nodes of the zone that mirror the shards
//!                                          MirrorFetch { since, from } ---> what changed, from the view, a page at a time
//!                                   <--- how far each is
//! all are durable: the pointer flips, in one record
//! ```
//!
//! A cut is a view (`crate::transactions::views`): one point in time over all shards, so nothing is in it that was caused by something
//! that is not (protocol rule 23). A generation is laid over those before it, each version under its number; readers see
//! the versions up to the number that the zone's pointer names, and none beyond. So it does not matter at which moment a
//! node dies: what has come of a generation that the pointer does not name is not seen.
//!
//! Invariants:
//! * the pointer names a generation only when every shard's part of it is durable in the zone;
//! * a request reads the pointer once, and is served from that generation on every node or refused;
//! * the generation before the one that is shown stays whole;
//! * a delta holds every key whose record changed after the log index of the generation it is laid over; tombstones of the
//!   home zone stay until every mirror has passed them (rule 24).
//!
//! What it is not: a mirror writes nothing that goes elsewhere, has no log, and decides nothing about data. What home holds
//! of cuts is in memory: it is lost with a leader, and the next cut is another. That a mirror becomes the home zone is decided
//! in `control::promote`; here it stands still (`stop`) and gives its generation away (`seed`).
//!
//! Read `docs/internals/snapshot-mirroring.md`, then `cuts` (home, the cut), `nodes` (who shows it), `source` (home, a shard), `zone` (the holder), `part` (a shard in a
//! mirror zone), `moving`, `known`, `reading`, `stop`, `seed`.

mod cuts;
mod known;
mod moving;
mod nodes;
mod packing;
mod part;
mod reading;
mod released;
mod seed;
mod source;
mod stop;
mod timers;
mod zone;

use std::collections::{BTreeMap, BTreeSet};

use cuts::Cuts;
use part::Part;
use seed::Seed;
use zone::Zone;

use crate::api::request::Response;
use crate::catalog::AlterReport;
use crate::catalog::mirrors::mirror_zones;
use crate::desk::pending::MirrorAsk;
use crate::desk::{Desk, Question};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, ShardId};
use crate::node::Node;
use crate::replica::groups::Groups;
use crate::replica::told::Told;
use crate::store::keys::{MirrorPointerKey, Place, mirror_ranges, successor};
use crate::store::workspace::Workspace;

pub(crate) use reading::serve;

/// What a core knows of mirrors, at home and elsewhere.
#[derive(Default)]
pub(crate) struct Mirrors {
    /// Home: of keyspaces whose first shard this core leads.
    cuts: BTreeMap<KeyspaceId, Cuts>,
    /// Mirror zones: keyspaces whose pointer this node holds or follows.
    zones: BTreeMap<KeyspaceId, Zone>,
    /// Mirror zones: shards of this core.
    parts: BTreeMap<(KeyspaceId, ShardId), Part>,
    /// Mirror zones: generations from which the groups of a successor are filled, by session.
    seeds: BTreeMap<u64, Seed>,
    /// Mirror zones: when it was last said at which generation this zone stands still.
    stop_said: BTreeMap<KeyspaceId, Told>,
    loaded: bool,
}

/// Something that the control group is to know, in the name of a group, and how often it was told something before.
type Due = Option<((GroupId, AlterReport), usize)>;

/// Stored keys, from the first to before the last.
type Range = (Vec<u8>, Vec<u8>);

impl Mirrors {
    /// What the store holds of mirrors, once.
    fn load(&mut self, node: &Node, desk: &mut Desk) {
        if !std::mem::replace(&mut self.loaded, true) {
            let loaded = self
                .load_parts(node)
                .and_then(|()| self.load_pointers(node));
            desk.report(loaded);
        }
    }

    /// Whether the mirror of a keyspace stays in this zone: of one that has moved, until its successor is shown here.
    fn keeps(&self, node: &Node, keyspace: KeyspaceId) -> bool {
        let (catalog, zone) = (&node.catalog, node.zone());
        if mirror_zones(catalog, keyspace).contains(&zone) {
            return true;
        }
        let moved = catalog.keyspaces.get(&keyspace).filter(|found| found.moved);
        let successor = moved.and_then(|moved| {
            let mut open = catalog.open_keyspaces();
            open.find(|open| open.lineage == moved.lineage)
        });
        successor.is_some_and(|successor| {
            let shown = self.zones.get(&successor.id);
            let shown = shown.and_then(|zone| zone.pointer.as_ref());
            mirror_zones(catalog, successor.id).contains(&zone) && shown.is_none()
        })
    }

    /// Mirrors of keyspaces that are gone go too: their records.
    fn drop_gone(&mut self, node: &Node) -> Vec<Range> {
        let held = self.zones.keys().copied();
        let held = held.chain(self.parts.keys().map(|(of, _)| *of));
        let kept: BTreeSet<KeyspaceId> = held.filter(|of| self.keeps(node, *of)).collect();
        let gone = self.parts.extract_if(.., |(of, _), _| !kept.contains(of));
        let gone = gone.flat_map(|((keyspace, shard), _)| mirror_ranges(Place { keyspace, shard }));
        let mut ranges: Vec<Range> = gone.collect();
        let unshown = self.zones.extract_if(.., |of, _| !kept.contains(of));
        ranges.extend(unshown.map(|(keyspace, _)| {
            let pointer = MirrorPointerKey::encode(keyspace);
            let end = successor(&pointer);
            (pointer, end)
        }));
        self.cuts
            .retain(|keyspace, _| !mirror_zones(&node.catalog, *keyspace).is_empty());
        ranges
    }

    /// Writes what mirrors have to write in this turn. True: it must be on disk before anybody is told.
    pub(crate) fn collect(&mut self, node: &Node, work: &mut Workspace<'_>) -> Result<bool, Error> {
        let pages = self.collect_parts(node, work)?;
        Ok(self.collect_pointers(work) | pages)
    }

    /// What was to be written is: what is to be asked next.
    pub(crate) fn settle(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        groups: &Groups,
    ) -> Vec<Question> {
        let questions = self.settle_parts(node, &mut *desk, groups);
        self.settle_pointers(node, desk);
        questions
    }

    /// An answer to something that was asked for the mirrors' sake: what is to be said then.
    pub(crate) fn answered(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        keyspace: KeyspaceId,
        ask: MirrorAsk,
        result: Result<Response, Error>,
    ) -> Vec<Question> {
        match ask {
            MirrorAsk::Opened { began } => return self.cut_opened(node, keyspace, began, result),
            MirrorAsk::Cut { sent_ns } => self.cut_offered(node, keyspace, sent_ns, result),
            MirrorAsk::Part { shard } => self.part_reported(node, keyspace, shard, result),
            MirrorAsk::Page { shard, view } => {
                self.page_arrived(node, (keyspace, shard), view, result);
            }
            MirrorAsk::Pointer { sent_ns } => self.pointer_told(node, keyspace, sent_ns, result),
            MirrorAsk::Shown { node: of } => self.node_shows(node, desk, keyspace, of, result),
            MirrorAsk::NextPart { shard, round } => {
                self.next_part_reported(keyspace, shard, round, result);
            }
            MirrorAsk::NextHolder { round } => self.next_holder_shows(keyspace, round, result),
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests;
