//! Mirroring of `snapshot` keyspaces: the home zone takes *cuts* (consistent snapshots of all
//! shards), and the other zones store them as numbered copies, called *generations*.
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
//! In a zone with several nodes, each shard has two replicas, a *primary* and a *standby*, which are
//! each other's *partners*. Normally the primary fetches a cut from the home zone, and the standby
//! copies it from the primary. Either serves reads, and the standby of the first shard coordinates
//! while its primary is down.
//!
//! A mirror has no log, originates no writes and makes no decisions about data. The home zone keeps
//! its cuts in memory only, so they are lost with the leader, and the next leader takes a new cut.
//! `control::promote` decides when a mirror becomes the home zone. This module only freezes the
//! mirror (`promotion_freeze`) and supplies its generation to the new groups (`successor_seeding`).
//!
//! Start with `docs/internals/snapshot-mirroring.md`. The submodules are:
//! * in the home zone: `home_snapshots` (takes cuts), `cut_propagation` (checks which nodes serve a
//!   cut), `page_server` (serves the pages of a shard) and `changed_keys` (lists the keys to send);
//! * in a mirror zone: `coordinator`, `replica_progress` (the coordinator's record of the replicas),
//!   `pointer_sync` (distributes the pointer), `freshness`, `shard` (receives and stores one shard), `relocation` (moves
//!   a mirror to other nodes), `predecessor_reuse` (reuses a predecessor keyspace's data), `reads`,
//!   `promotion_freeze`, `retained` (reports on old copies) and `successor_seeding`.

mod changed_keys;
pub(crate) mod codec;
mod coordinator;
mod cut_propagation;
mod freshness;
mod home_snapshots;
mod page_server;
mod periodic_work;
mod pointer_sync;
mod predecessor_reuse;
mod promotion_freeze;
mod reads;
mod relocation;
mod replica_progress;
mod retained;
mod serve_read;
mod shard;
mod successor_seeding;

use std::collections::{BTreeMap, BTreeSet};

use changed_keys::ChangedKeyLists;
use coordinator::MirrorCoordinator;
use home_snapshots::KeyspaceCuts;
use meridian_storage::Batch;
use replica_progress::ReplicaRole;
use shard::{MirrorShard, PageSource};
use successor_seeding::SeedSession;

use crate::api::request::Response;
use crate::catalog::GroupReport;
use crate::catalog::mirror_placement::mirror_zones;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, ShardId};
use crate::node_context::NodeContext;
use crate::replica::alter_report::LastAlterReport;
use crate::replica::groups::Groups;
use crate::store::keys::{MirrorPointerKey, ShardPrefix, mirror_ranges, successor};
use crate::store::write_workspace::WriteWorkspace;
use crate::time::Now;
use crate::tracker::wait_reason::MirrorCall;
use crate::tracker::{InternalCall, RequestTracker};

pub(crate) use reads::serve;
pub(crate) use retained::survey_retained;

/// The interval between two passes over all mirrored shards.
const PASS_INTERVAL_MS: u64 = 1_000;

/// A core's mirroring state, both for keyspaces whose home is this zone and for keyspaces that this
/// zone mirrors.
#[derive(Default)]
pub(crate) struct Mirrors {
    /// In the home zone: the cuts taken for the mirrors of each keyspace whose first shard this
    /// core leads.
    cuts: BTreeMap<KeyspaceId, KeyspaceCuts>,
    /// In the home zone: the recently changed keys of the shards that this core leads.
    changed_keys: ChangedKeyLists,
    /// In a mirror zone: for each mirrored keyspace, which snapshot the zone serves and, on the
    /// coordinating node, the progress of the next one.
    coordinators: BTreeMap<KeyspaceId, MirrorCoordinator>,
    /// In a mirror zone: the shards that this core mirrors.
    shards: BTreeMap<(KeyspaceId, ShardId), MirrorShard>,
    /// Those of them that may have something to fetch or write. Turns and most ticks skip the others.
    busy_shards: BTreeSet<(KeyspaceId, ShardId)>,
    /// The time of the next pass over all of them, and the catalog revision of the last one.
    next_pass: (u64, u64),
    /// In a mirror zone: the anti-entropy sessions that copy a mirror's data into the keyspace that
    /// replaces the mirrored one, by session id.
    seeds: BTreeMap<u64, SeedSession>,
    /// In a mirror zone: for each mirror that is being promoted to home zone, when it last reported
    /// to the control group which snapshot it has stopped at.
    freeze_reports: BTreeMap<KeyspaceId, LastAlterReport>,
    /// For each keyspace that needs a fallback, when this core last reported its retained shards.
    fallback_reports: BTreeMap<KeyspaceId, LastAlterReport>,
    /// When the stored state was loaded, which happens at the first tick that has a catalog.
    loaded_at: Option<Now>,
}

/// A mirror's progress report (on its promotion or relocation) that is due to be sent to the
/// control group, if any. Contains the group on whose behalf it is sent, the report, and the number
/// of attempts so far.
type DueControlReport = Option<((GroupId, GroupReport), usize)>;

/// A range of storage keys. The start is inclusive and the end is exclusive.
type StorageKeyRange = (Vec<u8>, Vec<u8>);

/// Returns whether this zone must keep its mirror of `keyspace`. The mirror of a keyspace that was replaced is kept while
/// the catalog retains it.
fn retains_mirror(node: &NodeContext, keyspace: KeyspaceId) -> bool {
    mirror_zones(&node.catalog, keyspace).contains(&node.zone()) || node.is_retained(keyspace)
}

impl Mirrors {
    /// Loads from the store the state of the mirrored shards, and the pointer records that name the
    /// snapshot that each mirror serves. Only the first call has an effect.
    fn load(&mut self, node: &NodeContext, tracker: &mut RequestTracker) {
        if self.loaded_at.is_none() {
            self.loaded_at = Some(node.now);
            let loaded = self
                .load_shards(node)
                .and_then(|()| self.load_pointers(node));
            tracker.report_read_error(loaded);
        }
    }

    /// Visits all shards once per interval and catalog: drops those that are no longer needed, and lets the
    /// others run their timers. Returns the storage ranges to delete.
    fn pass_over_shards(&mut self, node: &NodeContext) -> Vec<StorageKeyRange> {
        let (due_ns, revision) = self.next_pass;
        if node.now.mono_ns < due_ns && revision == node.catalog.revision {
            return Vec::new();
        }
        self.next_pass = (node.now.after_ms(PASS_INTERVAL_MS), node.catalog.revision);

        let mut ranges = self.drop_obsolete(node);
        ranges.extend(self.drop_moved_shards(node));
        self.busy_shards = self.shards.keys().copied().collect();
        ranges
    }

    /// Removes the state of mirrors that are no longer needed. Returns the storage ranges to
    /// delete.
    fn drop_obsolete(&mut self, node: &NodeContext) -> Vec<StorageKeyRange> {
        let mirrored = self.coordinators.keys().copied();
        let mirrored = mirrored.chain(self.shards.keys().map(|(id, _)| *id));
        let mut kept: BTreeSet<KeyspaceId> = mirrored.collect();
        kept.retain(|id| retains_mirror(node, *id));
        let removed = self.shards.extract_if(.., |(id, _), _| !kept.contains(id));
        let removed = removed
            .flat_map(|((keyspace, shard), _)| mirror_ranges(ShardPrefix { keyspace, shard }));
        let mut ranges: Vec<StorageKeyRange> = removed.collect();
        let removed_zones = self.coordinators.extract_if(.., |id, _| !kept.contains(id));
        ranges.extend(removed_zones.map(|(keyspace, _)| {
            let pointer = MirrorPointerKey::encode(keyspace);
            let end = successor(&pointer);
            (pointer, end)
        }));
        self.cuts
            .retain(|keyspace, _| !mirror_zones(&node.catalog, *keyspace).is_empty());
        ranges
    }

    /// Adds the pending mirror writes to the storage batch of this turn. Returns `true` if the
    /// batch must be synced before any message reports them.
    pub(crate) fn write_pending(
        &mut self,
        node: &NodeContext,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<bool, Error> {
        let shards_need_sync = self.write_shards(node, work)?;
        Ok(self.write_pointers(work) | shards_need_sync)
    }

    /// Records the keys that this turn's complete `batch` changes in shards that mirrors copy.
    pub(crate) fn record_batch(&mut self, node: &NodeContext, batch: &Batch) {
        let bytes_max = node.config.bounds.changed_keys_bytes;
        let recorded = self.changed_keys.record_batch(batch, bytes_max);
        if node.ok_or_report(recorded).is_none() {
            self.changed_keys = ChangedKeyLists::default();
        }
    }

    /// Updates the mirrors' in-memory state after their writes have reached the store. Returns the
    /// requests for the next pages of snapshot data.
    pub(crate) fn on_batch_written(
        &mut self,
        node: &NodeContext,
        groups: &Groups,
    ) -> Vec<InternalCall> {
        let calls = self.on_shards_written(node, groups);
        self.on_pointers_written();
        calls
    }

    /// Handles the response to an internal call that this module made. Returns any follow-up calls.
    pub(crate) fn handle_response(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        keyspace: KeyspaceId,
        call: MirrorCall,
        result: Result<Response, Error>,
    ) -> Vec<InternalCall> {
        match call {
            MirrorCall::OpenView { started: began } => {
                return self.on_cut_opened(node, keyspace, began, result);
            }
            MirrorCall::Cut { sent_ns } => self.on_cut_offer(node, keyspace, sent_ns, result),
            MirrorCall::ShardProgress { shard } => {
                self.on_shard_report(node, keyspace, shard, ReplicaRole::Primary, result);
            }
            MirrorCall::StandbyProgress { shard } => {
                self.on_shard_report(node, keyspace, shard, ReplicaRole::Standby, result);
            }
            MirrorCall::Page { shard, view } => {
                self.on_page_response(node, (keyspace, shard), view, PageSource::Home, result);
            }
            MirrorCall::PartnerPage { shard, view } => {
                self.on_page_response(node, (keyspace, shard), view, PageSource::Partner, result);
            }
            MirrorCall::PeerPointer {
                node: peer,
                sent_ns,
            } => {
                self.on_peer_pointer(node, keyspace, peer, sent_ns, result);
            }
            MirrorCall::Pointer { sent_ns } => {
                self.on_pointer_response(node, keyspace, sent_ns, result);
            }
            MirrorCall::NodeGeneration { node: responder } => {
                self.on_node_cut_report(node, tracker, keyspace, responder, result);
            }
            MirrorCall::NextShardProgress { shard, round } => {
                self.on_target_shard_report(keyspace, shard, round, result);
            }
            MirrorCall::NextHolder { round } => self.on_target_generation(keyspace, round, result),
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests;
