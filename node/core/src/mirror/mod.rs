//! Mirroring of `snapshot` keyspaces: the home zone takes cuts, and the other zones store them as
//! numbered generations.
//!
//! In each mirror zone, one node is the *coordinator*. It owns the zone's *pointer*, the record
//! that names the *current* generation, from which the zone serves reads.
//!
//! ```text
//! coordinator (mirror zone)             leader of shard 0 (home zone)     shard leaders
//! MirrorCut { current generation } ---> opens a view of all shards   ---> ViewPin, ViewConfirm
//!                                  <--- the newest cut
//!
//! coordinator                           nodes that mirror the shards      nodes with the view
//! MirrorReceive { generation, cut } --> MirrorFetch { since, from }  ---> changed records,
//!                                  <--- progress of each shard       <--- one page at a time
//!
//! all shards are durable: the coordinator advances the pointer by writing one record
//! ```
//!
//! A cut is a view (`crate::transactions::views`), a single point in time across all shards. If it
//! contains a write, it also contains the writes that caused that write (protocol rule 23). A
//! generation is layered on top of earlier ones: each version is stored under its generation
//! number, and readers see only versions up to the number in the pointer. A node can therefore
//! crash at any moment, because a generation is invisible until the pointer names it.
//!
//! Invariants:
//! * the pointer names a generation only when that generation is durable in the zone for every
//!   shard;
//! * a request reads the pointer once, and every node either serves it from that generation or
//!   rejects it;
//! * the generation before the current one stays complete;
//! * a delta contains every key whose record changed after the log index of its base generation,
//!   and the home zone keeps a tombstone until every mirror has passed it (rule 24).
//!
//! A mirror has no log, originates no writes and makes no decisions about data. The home zone keeps
//! its cuts in memory only, so they are lost with the leader, and the next leader takes a new cut.
//! `control::promote` decides when a mirror becomes the home zone. This module only freezes the
//! mirror (`freeze`) and supplies its generation to the new groups (`seed`).
//!
//! Start with `docs/internals/snapshot-mirroring.md`. The submodules are:
//! * in the home zone: `cuts` (takes cuts), `await_cut` (checks which nodes serve a cut) and
//!   `source` (serves the pages of a shard);
//! * in a mirror zone: `coordinator`, `shard` (receives and stores one shard), `relocation` (moves
//!   a mirror to other nodes), `delta_base` (reuses a predecessor keyspace's data), `reads`,
//!   `freeze` and `seed`.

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

/// A core's mirroring state, both for keyspaces whose home is this zone and for keyspaces that this
/// zone mirrors.
#[derive(Default)]
pub(crate) struct Mirrors {
    /// In the home zone: the cuts of each keyspace whose first shard this core leads.
    cuts: BTreeMap<KeyspaceId, Cuts>,
    /// In a mirror zone: the state of each keyspace whose pointer this node owns or follows.
    zones: BTreeMap<KeyspaceId, Zone>,
    /// In a mirror zone: the shards that this core mirrors.
    parts: BTreeMap<(KeyspaceId, ShardId), Part>,
    /// In a mirror zone: the generations that are filling the groups of a successor keyspace, by
    /// anti-entropy session id.
    seeds: BTreeMap<u64, Seed>,
    /// In a mirror zone: for each frozen mirror, when its generation was last reported to the
    /// control group.
    stop_said: BTreeMap<KeyspaceId, Told>,
    loaded: bool,
}

/// A report that is due to be sent to the control group, if any. Contains the group on whose behalf
/// it is sent, the report, and the number of attempts so far.
type Due = Option<((GroupId, AlterReport), usize)>;

/// A range of storage keys. The start is inclusive and the end is exclusive.
type Range = (Vec<u8>, Vec<u8>);

impl Mirrors {
    /// Loads the mirrored shards and the pointers from the store. Only the first call has an
    /// effect.
    fn load(&mut self, node: &Node, desk: &mut Desk) {
        if !std::mem::replace(&mut self.loaded, true) {
            let loaded = self
                .load_parts(node)
                .and_then(|()| self.load_pointers(node));
            desk.report(loaded);
        }
    }

    /// Returns whether this zone must keep its mirror of `keyspace`. The mirror of a keyspace that
    /// was replaced is kept until this zone serves a generation of the successor.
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

    /// Removes the state of mirrors that are no longer needed. Returns the storage ranges to
    /// delete.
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

    /// Adds this turn's mirror writes to the batch. Returns `true` if the batch must be synced
    /// before any message reports them.
    pub(crate) fn collect(&mut self, node: &Node, work: &mut Workspace<'_>) -> Result<bool, Error> {
        let pages = self.collect_parts(node, work)?;
        Ok(self.collect_pointers(work) | pages)
    }

    /// Updates the in-memory state after the turn's batch is written. Returns the next page
    /// requests.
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

    /// Handles the response to an internal call that this module made. Returns any follow-up calls.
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
