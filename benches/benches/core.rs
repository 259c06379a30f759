//! Measures one turn of a node's core state machine with 64 puts, on a single-node cluster and on
//! both storage engines.
//!
//! The benchmark runs the driver loop that the crate documentation of `meridian_core` describes. On
//! RocksDB each batch is fsynced, as in a real node.

use std::sync::Arc;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use meridian_causal::{Content, OpId, ZoneId};
use meridian_core::api::request::{Request, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Policy;
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::config::{
    ClusterSeed, ConfigurableLimits, InjectedBugs, NodeSeed, TimingConfig, ZoneSeed,
};
use meridian_core::ids::{KeyspaceId, NodeId, RequestId};
use meridian_core::time::MS;
use meridian_core::{Core, CoreConfig, Input, Now, Outputs};
use meridian_storage::{Engine, MemoryEngine, RocksEngine, RocksOptions};

const PUTS: u64 = 64;
const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 100;
const WALL_MS: u64 = 1_700_000_000_000;
/// Maximum number of ticks to wait for the node to accept puts. Elections take only a few ticks, so
/// a single-node cluster that is not ready by then never will be.
const START_TICKS_MAX: u32 = 1_000;

/// A minimal node for the benchmark: one `Core` state machine with its storage engine and a
/// simulated clock.
struct BenchNode {
    core: Core,
    engine: Arc<dyn Engine>,
    out: Outputs,
    now: Now,
    requests_sent: u64,
    value: Bytes,
}

fn config() -> CoreConfig {
    let zone = ZoneId(1);
    CoreConfig {
        node: NodeId(1),
        seed: ClusterSeed {
            cluster: "bench".to_owned(),
            zones: vec![ZoneSeed {
                is_witness: false,
                id: zone,
                name: "zone-1".to_owned(),
            }],
            nodes: vec![NodeSeed {
                id: NodeId(1),
                name: "n1".to_owned(),
                zone,
                addr: "n1:1".to_owned(),
                peer_addr: "n1:2".to_owned(),
            }],
        },
        is_joining: false,
        core_index: 0,
        core_count: 1,
        entropy: [3; 32],
        default_shards: 8,
        default_policy: Policy::default(),
        timing: TimingConfig::default(),
        bounds: ConfigurableLimits::default(),
        announcement: VersionAnnouncement::default(),
        observe: false,
        injected_bugs: InjectedBugs::default(),
    }
}

impl BenchNode {
    /// Starts a node and ticks it until it accepts puts.
    fn start(engine: Arc<dyn Engine>) -> Self {
        let now = Now {
            mono_ns: 0,
            wall_ms: WALL_MS,
        };
        let core = Core::open(config(), Arc::clone(&engine), now).expect("the store is empty");
        let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
        let mut node = Self {
            core,
            engine,
            out: Outputs::default(),
            now,
            requests_sent: 0,
            value,
        };
        let is_ready = (0..START_TICKS_MAX).any(|_| {
            node.tick();
            node.core.catalog().revision > 0 && node.put_batch(PUTS) == PUTS
        });
        assert!(is_ready, "the node did not accept puts in time");
        node
    }

    fn tick(&mut self) {
        let tick_ms = TimingConfig::default().tick_ms;
        self.now.mono_ns += tick_ms * MS;
        self.now.wall_ms += tick_ms;
        self.core.step(self.now, Input::Tick, &mut self.out);
        self.run_turns();
    }

    fn run_turns(&mut self) {
        while let Some(turn) = self.core.turn(self.now, &mut self.out) {
            self.engine
                .write(&turn.batch, turn.durability)
                .expect("the disk works");
            self.core.on_batch_written(self.now, &mut self.out);
        }
    }

    /// Runs one batch of `PUTS` puts to completion. This is the measured operation.
    fn run_batch(&mut self) {
        assert_eq!(self.put_batch(PUTS), PUTS);
    }

    /// Submits `puts` puts as one batch, and returns the number that were acknowledged.
    fn put_batch(&mut self, puts: u64) -> u64 {
        for _ in 0..puts {
            self.requests_sent += 1;
            let request = Request::from(Write {
                keyspace: KeyspaceId::DEFAULT,
                key: format!(
                    "key-{:010}",
                    self.requests_sent.wrapping_mul(0x9e37_79b9) % KEYS
                )
                .into(),
                content: Content::Value(self.value.clone()),
                intent: WriteIntent::Blind,
                op_id: OpId {
                    stamp_ms: self.now.wall_ms,
                    id: u128::from(self.requests_sent),
                },
                expires_at_ms: None,
            });
            let input = Input::Request {
                id: RequestId(self.requests_sent),
                deadline_ns: self.now.after_ms(5_000),
                request: request.into(),
            };
            self.core.step(self.now, input, &mut self.out);
        }
        self.run_turns();
        let out = std::mem::take(&mut self.out);
        out.replies
            .iter()
            .filter(|(_, result)| result.is_ok())
            .map(|_| 1)
            .sum()
    }
}

fn bench_turns(c: &mut Criterion) {
    let mut group = c.benchmark_group("turn of 64 puts");
    group.throughput(Throughput::Elements(PUTS));
    let mut node = BenchNode::start(Arc::new(MemoryEngine::new()));
    group.bench_function("memory", |b| b.iter(|| node.run_batch()));
    let dir = tempfile::tempdir().expect("there is room for a folder");
    let engine =
        RocksEngine::open(dir.path(), &RocksOptions::default()).expect("the folder is empty");
    let mut node = BenchNode::start(Arc::new(engine));
    group.bench_function("rocksdb", |b| b.iter(|| node.run_batch()));
    group.finish();
}

criterion_group!(benches, bench_turns);
criterion_main!(benches);
