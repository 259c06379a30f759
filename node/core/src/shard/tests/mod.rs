//! Tests of the shard state machine, and their shared harness.
//!
//! Each `TestZone` holds one zone's copy of a shard in an in-memory storage engine. A test applies
//! log entries to it directly, one at a time, without Raft or a network.

mod anti_entropy_join;
mod backups;
mod change_sequence;
mod concurrent_zones;
mod convergence;
mod corruption;
mod counter_ttl;
mod counters;
mod damaged_values;
mod determinism;
mod expiry;
mod indexes;
mod leases;
mod live_bytes;
mod lww;
mod lww_reads;
mod maps;
mod merge_effects;
mod op_ids;
mod rollback_quarantine;
mod stored_results;
mod tombstones;
mod transactions;
mod writes;

use crate::catalog::shard_split::KeyFilter;
use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, OpId, SiblingSet, VersionVector, ZoneId,
};
use meridian_storage::{Durability, Engine, MemoryEngine};

use super::cleanup::tombstone_gc::{self, GcReport, StabilityTracker};
use super::records::versions;
use super::replication::{anti_entropy, outbox};
use super::{EntryResults, Shard, load_meta};
use crate::api::write::{Effect, ProposalWaiter, WriteIntent};
use crate::config::{BugSwitch, InjectedBugs};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, ShardId};
use crate::log::command::{AntiEntropyJoinAtOp, Command, Op, WriteOp, WriteOutcome};
use crate::store::keys::ShardPrefix;
use crate::store::meta::ShardMeta;
use crate::store::write_workspace::WriteWorkspace;

const SHARD_PREFIX: ShardPrefix = ShardPrefix {
    keyspace: KeyspaceId(1),
    shard: ShardId(0),
};

fn incarnation(zone: u16) -> Incarnation {
    Incarnation::new(ZoneId(zone), 7)
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn value(text: &str) -> Content {
    Content::Value(bytes(text))
}

/// One zone's copy of the shard under test, with the index of its last log entry.
struct TestZone {
    engine: MemoryEngine,
    shard: Shard,
    index: u64,
    clock_ms: u64,
    last_op_id: u128,
    peer_received: BTreeMap<Incarnation, VersionVector>,
    /// For each other zone, the time up to which that zone has reported that no live version
    /// expires. The report accompanies the zone's vector in `peer_received`.
    peer_no_expiry_until_ms: BTreeMap<Incarnation, u64>,
    stability: StabilityTracker,
    /// If set, anti-entropy revives an expired version whose expiry time is later than this,
    /// because it expired too early.
    revive_after_ms: Option<u64>,
    /// The time on which the nodes' clocks agree, which new log entries carry, or `None` if that
    /// time is uncertain.
    agreed_ms: Option<u64>,
}

impl TestZone {
    fn new(zone: u16) -> Self {
        Self::with_injected_bugs(zone, InjectedBugs::default())
    }

    fn with_injected_bugs(zone: u16, injected_bugs: InjectedBugs) -> Self {
        let group = GroupId {
            keyspace: SHARD_PREFIX.keyspace,
            shard: SHARD_PREFIX.shard,
            zone: ZoneId(zone),
            epoch: 0,
        };
        let mut new = Self {
            engine: MemoryEngine::new(),
            shard: Shard::create(group, incarnation(zone), injected_bugs),
            index: 0,
            clock_ms: 0,
            last_op_id: u128::from(zone) << 64,
            peer_received: BTreeMap::new(),
            peer_no_expiry_until_ms: BTreeMap::new(),
            stability: StabilityTracker::default(),
            revive_after_ms: None,
            agreed_ms: None,
        };
        new.run_turn(|shard, work| shard.save(work));
        new
    }

    fn meta(&self) -> &ShardMeta {
        self.shard.meta()
    }

    fn received(&self) -> &VersionVector {
        &self.shard.meta().received
    }

    /// Simulates a restart by loading the shard from the store again.
    fn restart(&mut self, injected_bugs: InjectedBugs) {
        self.shard = Shard::load(self.shard.group(), &self.engine, injected_bugs)
            .unwrap()
            .unwrap();
    }

    /// Runs `action` as one turn, and writes its changes to the store in one batch.
    ///
    /// Then asserts that the stored metadata equals the in-memory metadata. At every feature level,
    /// a restart must recover all metadata that the shard depends on.
    fn run_turn<T>(&mut self, action: impl FnOnce(&mut Shard, &mut WriteWorkspace<'_>) -> T) -> T {
        let mut work = WriteWorkspace::new(&self.engine, false);
        let result = action(&mut self.shard, &mut work);
        self.shard.save(&mut work);
        let batch = work.into_batch();
        self.engine.write(&batch, Durability::Buffered).unwrap();
        let stored_meta = load_meta(&self.engine, self.shard.group())
            .unwrap()
            .unwrap();
        assert_eq!(&stored_meta, self.shard.meta());
        result
    }

    fn try_apply(&mut self, ops: Vec<Op>) -> Result<EntryResults, Error> {
        self.index += 1;
        self.clock_ms = self.clock_ms.max(1_000 + self.index);
        let command = Command {
            hlc: Hlc::new(self.clock_ms, 0),
            agreed_ms: self.agreed_ms,
            ops,
        };
        let command = Command::decode(&command.encode()).unwrap();
        let index = self.index;
        self.run_turn(|shard, work| shard.apply(index, command, work))
    }

    fn apply(&mut self, ops: Vec<Op>) -> EntryResults {
        self.try_apply(ops).unwrap()
    }

    fn new_op_id(&mut self) -> OpId {
        self.last_op_id += 1;
        OpId {
            stamp_ms: 1_000 + self.index,
            id: self.last_op_id,
        }
    }

    fn write_with_op_id(
        &mut self,
        op_id: OpId,
        key: &str,
        content: Content,
        intent: WriteIntent,
    ) -> WriteOutcome {
        let key = bytes(key);
        let op = WriteOp {
            key,
            content,
            intent,
            op_id,
            expires_at_ms: None,
            waiter: ProposalWaiter::default(),
        };
        let mut applied = self.apply(vec![Op::Write(op)]);
        assert_eq!(applied.outcomes.len(), 1);
        let (_, outcome_op_id, outcome) = applied.outcomes.remove(0);
        assert_eq!(outcome_op_id, op_id);
        outcome
    }

    fn write(&mut self, key: &str, content: Content, intent: WriteIntent) -> WriteOutcome {
        let op_id = self.new_op_id();
        self.write_with_op_id(op_id, key, content, intent)
    }

    fn write_ok(
        &mut self,
        key: &str,
        content: Content,
        intent: WriteIntent,
    ) -> (Dot, CausalContext) {
        let outcome = self.write(key, content, intent);
        let WriteOutcome::Written {
            dot,
            context,
            repeated: false,
            ..
        } = outcome
        else {
            panic!("not written: {outcome:?}")
        };
        (dot, context)
    }

    fn put(&mut self, key: &str, text: &str) -> (Dot, CausalContext) {
        self.write_ok(key, value(text), WriteIntent::Blind)
    }

    fn delete(&mut self, key: &str) -> (Dot, CausalContext) {
        self.write_ok(key, Content::Tombstone, WriteIntent::Blind)
    }

    fn sibling_set(&self, key: &str) -> SiblingSet {
        versions::load(&self.engine, SHARD_PREFIX, key.as_bytes()).unwrap()
    }

    /// Returns the values of a key's siblings, ordered by dot. A tombstone is returned as `-`.
    fn values(&self, key: &str) -> Vec<String> {
        let text = |content: &Content| match content {
            Content::Value(value) => String::from_utf8(value.to_vec()).unwrap(),
            Content::Tombstone => "-".to_owned(),
            Content::Counter(_)
            | Content::CounterExpired(_)
            | Content::ValueWithReset(..)
            | Content::TombstoneWithReset(_)
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::SetExpiry
            | Content::TtlChange(_)
            | Content::Fields(_)
            | Content::Members(_)
            | Content::Map(_)
            | Content::Clear(_)
            | Content::Nothing => format!("{content:?}"),
        };
        self.sibling_set(key)
            .siblings()
            .iter()
            .map(|sibling| text(&sibling.content))
            .collect()
    }

    /// Returns the writes of `incarnation` in this zone's replication backlog, starting after
    /// sequence number `after`.
    fn outbox(&self, incarnation: Incarnation, after: u64) -> Vec<Effect> {
        outbox::read_effects(
            &self.engine,
            self.shard.group(),
            incarnation,
            after,
            usize::MAX,
        )
        .unwrap()
    }

    /// Replicates from `from` the writes of `incarnation` that this zone has not received.
    fn pull(&mut self, from: &Self, incarnation: Incarnation) -> EntryResults {
        let after = self.received().get(incarnation);
        let effects = from.outbox(incarnation, after);
        self.peer_received
            .insert(from.meta().incarnation, from.received().clone());
        self.apply(vec![Op::Merge {
            incarnation,
            first: after + 1,
            effects,
        }])
    }

    /// Merges all writes that are in the replication backlog of `from` and that this zone has not
    /// received.
    fn pull_all(&mut self, from: &Self) {
        let incarnations: Vec<_> = from
            .received()
            .iter()
            .map(|(incarnation, _)| incarnation)
            .collect();
        for incarnation in incarnations {
            self.pull(from, incarnation);
        }
    }

    fn trim_outbox(&mut self) {
        let through = self.received().clone();
        self.apply(vec![Op::TrimOutbox { through }]);
    }

    /// Runs an anti-entropy round that fetches from `source`, in ranges of two keys. Calls
    /// `after_range` after each range, with the number of that range.
    fn run_anti_entropy(&mut self, source: &Self, mut after_range: impl FnMut(&mut Self, usize)) {
        let (view, group) = (source.engine.view().unwrap(), source.shard.group());
        let snapshot = load_meta(&*view, group).unwrap().unwrap().received;
        self.apply(vec![Op::AntiEntropyBegin {
            source: group.zone,
            snapshot: snapshot.clone(),
        }]);
        let mut from = Bytes::new();
        for range in 0.. {
            let hashes = anti_entropy::range_hashes(&*view, group, KeyFilter::All, &from, 1, 2)
                .unwrap()
                .ranges;
            let [(to, remote_hash)] = &hashes[..] else {
                panic!("one range was asked for")
            };
            if *remote_hash
                != anti_entropy::range_hash(&self.engine, self.shard.group(), &from, to).unwrap()
            {
                let (states, end) =
                    anti_entropy::read_states(&*view, group, KeyFilter::All, &from, to, usize::MAX)
                        .unwrap();
                assert_eq!(end, *to);
                let (snapshot, from, to) = (snapshot.clone(), from.clone(), to.clone());
                self.apply(vec![match self.revive_after_ms {
                    None => Op::AntiEntropyJoin {
                        snapshot,
                        from,
                        to,
                        states,
                    },
                    Some(revive_after_ms) => Op::AntiEntropyJoinAt(Box::new(AntiEntropyJoinAtOp {
                        expires_after_ms: revive_after_ms,
                        snapshot,
                        from,
                        to,
                        states,
                    })),
                }]);
            }
            after_range(self, range);
            from = to.clone();
            if from.is_empty() {
                break;
            }
        }
        self.import_op_ids(&*view, group, &snapshot);
        self.apply(vec![Op::AntiEntropyEnd { snapshot }]);
    }

    /// Imports the op ids from a snapshot of another zone, in pages that each scan three records.
    fn import_op_ids(
        &mut self,
        view: &dyn meridian_storage::Read,
        group: GroupId,
        snapshot: &VersionVector,
    ) {
        let mut from = Bytes::new();
        loop {
            let received = self.received().clone();
            let request = (from.as_ref(), &received);
            let page =
                anti_entropy::read_op_ids(view, (group, KeyFilter::All), request, 3).unwrap();
            self.apply(vec![Op::AntiEntropyOpIds {
                snapshot: snapshot.clone(),
                floor_ms: page.floor_ms,
                operations: page.operations,
            }]);
            from = page.next;
            if from.is_empty() {
                break;
            }
        }
    }

    /// Runs one round of tombstone garbage collection, using the latest reports from the other
    /// `zones`. Returns the number of keys dropped.
    fn run_gc(&mut self, zones: &[u16]) -> usize {
        let own = self.meta().incarnation;
        let peers = zones
            .iter()
            .map(|zone| incarnation(*zone))
            .filter(|peer| *peer != own);
        let stable = self
            .stability
            .observe(&self.shard.meta().received, peers, |peer| GcReport {
                received: self.peer_received.get(&peer).cloned().unwrap_or_default(),
                no_expiry_until_ms: self
                    .peer_no_expiry_until_ms
                    .get(&peer)
                    .copied()
                    .unwrap_or_default(),
            })
            .clone();
        let horizon = tombstone_gc::GcHorizon {
            aged_index: u64::MAX,
            stable: &stable.received,
            peer_report: &stable,
            mirrored_index: u64::MAX,
        };
        let droppable = self.shard.find_droppable_keys(&self.engine, horizon, 100);
        let keys = droppable.unwrap().keys;
        let count = keys.len();
        self.apply(vec![Op::DropTombstones { keys }]);
        count
    }

    /// Asserts that the shard's indexes and totals match its records.
    fn check(&self) {
        assert_eq!(self.meta().live_bytes.total, live_bytes::recount(self));
        corruption::check_indexes(self);
    }
}

/// Replicates the writes of every zone to all other zones.
fn replicate(zones: &mut [TestZone]) {
    for _ in 0..2 {
        for to in 0..zones.len() {
            for from in 0..zones.len() {
                if let Ok([to, from]) = zones.get_disjoint_mut([to, from]) {
                    to.pull_all(from);
                }
            }
        }
    }
}
