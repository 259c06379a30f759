//! Tests for cross-shard transactions, views (keyspace-wide read snapshots) and full disks in a
//! zone of three nodes, and the harness that these tests share.
//!
//! The cores use in-memory engines and simulated time. A test can delay selected messages, and can
//! crash a node in the very step in which it reaches a given protocol stage.

mod anchor_disk_loss;
mod disk_full;
mod outcomes;
mod views;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::{Content, OpId, SiblingSet};
use meridian_core::api::inputs_outputs::{CrashPoint, Observation, OperatorNotice};
use meridian_core::api::internal_requests::InternalRequest;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{
    LocalRequest, Query, Read, ReadLevel, ReadResult, Request, Response, Write,
};
use meridian_core::api::transaction::{
    Transaction, TransactionAction, TransactionComparison, ViewHandle,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Policy, shard_of};
use meridian_core::config::CoreConfig;
use meridian_core::ids::{KeyspaceId, NodeId, RequestId, ShardId};
use meridian_core::{Core, Error, Input, Now, Outputs};
use meridian_storage::{Engine, MemoryEngine};

use crate::cores;

const NODES: usize = 3;
const SHARDS: u16 = 4;
const TICK_MS: u64 = 50;
/// A period that is longer than all timeouts, elections and outcome queries of a transaction
/// together.
const LONG_MS: u64 = 10_000;

type RequestResult = Result<Response, Error>;
/// A predicate that selects the messages to delay. Its arguments are the cluster, the sender, the
/// receiver and the message.
type MessageFilter = fn(&TransactionCluster, usize, usize, &PeerMessage) -> bool;

struct TransactionCluster {
    /// The number of nodes that bootstrap the cluster. Any further nodes join it.
    initial_members: usize,
    engines: Vec<Arc<MemoryEngine>>,
    cores: Vec<Option<Core>>,
    ms: u64,
    starts: u8,
    requests: u64,
    messages: VecDeque<(usize, usize, PeerMessage)>,
    delayed: Vec<(usize, usize, PeerMessage)>,
    delay_if: Option<MessageFilter>,
    /// A node whose Raft messages to and from other nodes are dropped.
    raft_isolated: Option<usize>,
    responses: BTreeMap<u64, RequestResult>,
    /// The next node that reaches this stage of the transaction protocol crashes.
    crash_at: Option<CrashPoint>,
    crashed: Option<usize>,
}

fn to_bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns a key that belongs to `shard`.
fn shard_key(shard: u16) -> String {
    (0..1000)
        .map(|n| format!("k{n}"))
        .find(|key| shard_of(key.as_bytes(), SHARDS) == ShardId(shard))
        .unwrap()
}

fn put(key: &str, value: &str) -> TransactionAction {
    TransactionAction::Write {
        key: to_bytes(key),
        content: Content::Value(to_bytes(value)),
        intent: WriteIntent::Blind,
        expires_at_ms: None,
    }
}

fn live_value(set: &SiblingSet) -> Option<String> {
    let live = set.siblings().iter().filter(|sibling| sibling.is_live());
    let values: Vec<String> = live
        .map(|sibling| {
            let value = sibling.content.value().cloned().unwrap_or_default();
            String::from_utf8(value.to_vec()).unwrap()
        })
        .collect();
    assert!(values.len() < 2, "one zone has no conflicts");
    values.into_iter().next()
}

fn internal_request(message: &PeerMessage) -> Option<&InternalRequest> {
    let PeerMessage::Forward { request, .. } = message else {
        return None;
    };
    if let Request::Internal(internal) = &**request {
        Some(internal)
    } else {
        None
    }
}

fn is_resolve(_: &TransactionCluster, _: usize, _: usize, message: &PeerMessage) -> bool {
    matches!(
        internal_request(message),
        Some(InternalRequest::Resolve { .. } | InternalRequest::QueryOutcome { .. })
    )
}

fn is_pin(_: &TransactionCluster, _: usize, _: usize, message: &PeerMessage) -> bool {
    matches!(
        internal_request(message),
        Some(InternalRequest::ViewPin { .. })
    )
}

fn is_pin_or_raft_to_second_leader(
    world: &TransactionCluster,
    _: usize,
    to: usize,
    message: &PeerMessage,
) -> bool {
    let is_raft = matches!(message, PeerMessage::Raft { .. }) && to == world.leader(1);
    is_raft
        || matches!(
            internal_request(message),
            Some(InternalRequest::ViewPin { .. })
        )
}

fn is_forward_response(_: &TransactionCluster, _: usize, _: usize, message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::ForwardResponse { .. })
}

impl TransactionCluster {
    /// Returns a cluster in which the first two shards have different leaders, and one key per
    /// shard has the value `old`.
    fn new() -> Self {
        let candidate = (0..20)
            .map(Self::from_seed)
            .find(|world| world.leader(0) != world.leader(1));
        let mut world = candidate.unwrap();
        for shard in 0..SHARDS {
            let put = world.put(&shard_key(shard), "old");
            assert!(matches!(
                world.take_response(put),
                Some(Ok(Response::Written(_)))
            ));
        }
        world
    }

    fn from_seed(seed: u8) -> Self {
        Self::bootstrap(NODES, seed)
    }

    fn bootstrap(initial_members: usize, seed: u8) -> Self {
        let mut world = Self {
            initial_members,
            engines: Vec::new(),
            cores: Vec::new(),
            ms: 1_000,
            starts: seed * 10,
            requests: 0,
            messages: VecDeque::new(),
            delayed: Vec::new(),
            delay_if: None,
            raft_isolated: None,
            responses: BTreeMap::new(),
            crash_at: None,
            crashed: None,
        };
        (0..initial_members).for_each(|_| world.add_node());
        world.run(LONG_MS);
        world
    }

    /// Returns a cluster in which the last node leads no shard.
    fn with_follower_only_node(seed: u8) -> Self {
        let mut world = Self::from_seed(seed);
        world.raft_isolated = Some(NODES - 1);
        world.run(LONG_MS);
        world.raft_isolated = None;
        world.run(LONG_MS);
        world
    }

    const fn now(&self) -> Now {
        cores::now(self.ms)
    }

    /// Adds a node with an empty disk and starts it.
    fn add_node(&mut self) {
        self.engines.push(Arc::new(MemoryEngine::new()));
        self.cores.push(None);
        self.start(self.cores.len() - 1);
    }

    fn start(&mut self, node: usize) {
        self.starts += 1;
        let config = CoreConfig {
            observe: true,
            is_joining: node >= self.initial_members,
            ..cores::config(
                node,
                self.starts,
                1,
                self.initial_members.max(node + 1),
                SHARDS,
                &Policy::default(),
            )
        };
        let engine: Arc<dyn Engine> = self.engines[node].clone();
        self.cores[node] = Some(Core::open(config, engine, self.now()).unwrap());
    }

    fn input(&mut self, node: usize, input: Input) {
        let now = self.now();
        let mut out = Outputs::default();
        let Some(core) = &mut self.cores[node] else {
            return;
        };
        core.step(now, input, &mut out);
        while !reaches_stage(self.crash_at, &out)
            && let Some(turn) = core.turn(now, &mut out)
        {
            if reaches_stage(self.crash_at, &out) {
                break;
            }
            let engine = &self.engines[node];
            engine.write(&turn.batch, turn.durability).unwrap();
            core.on_batch_written(now, &mut out);
        }
        if reaches_stage(self.crash_at, &out) {
            self.crash(node);
        } else {
            self.route_outputs(node, out);
        }
    }

    /// Crashes a node. Its unsent outputs and unsynced writes are lost.
    fn crash(&mut self, node: usize) {
        self.crash_at = None;
        self.crashed = Some(node);
        self.cores[node] = None;
        self.engines[node] = Arc::new(self.engines[node].durable_copy());
        self.messages.retain(|(_, to, _)| *to != node);
    }

    fn route_outputs(&mut self, node: usize, out: Outputs) {
        for (to, message) in out.messages {
            let to = cores::index(to);
            let is_raft = matches!(message, PeerMessage::Raft { .. });
            let is_dropped =
                is_raft && to != node && [Some(node), Some(to)].contains(&self.raft_isolated);
            if is_dropped {
                continue;
            }
            if self
                .delay_if
                .is_some_and(|filter| filter(self, node, to, &message))
            {
                self.delayed.push((node, to, message));
            } else {
                self.messages.push_back((node, to, message));
            }
        }
        for notice in &out.notices {
            assert!(
                !matches!(notice, OperatorNotice::Damaged { .. }),
                "{notice:?}"
            );
        }
        for (id, response) in out.replies {
            assert!(
                self.responses.insert(id.0, response).is_none(),
                "answered once"
            );
        }
        for read in out.reads {
            let response = read.serve(&*self.engines[node], SHARDS);
            self.responses
                .insert(read.id.0, response.map(Response::Read));
        }
    }

    fn deliver_all(&mut self) {
        while let Some((from, to, message)) = self.messages.pop_front() {
            let from = cores::node_id(from);
            self.input(to, Input::Peer { from, message });
        }
    }

    /// Stops delaying messages, and delivers those that were delayed.
    fn release_delayed(&mut self) {
        self.delay_if = None;
        self.messages.extend(self.delayed.drain(..));
        self.deliver_all();
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.ms += TICK_MS;
            (0..self.cores.len()).for_each(|node| self.input(node, Input::Tick));
            self.deliver_all();
        }
    }

    /// Returns the leader of `shard` according to `node`.
    fn leader_seen_by(&self, node: usize, shard: u16) -> Option<usize> {
        let core = self.cores[node].as_ref()?;
        let leader = core.shard_leader(KeyspaceId::DEFAULT, ShardId(shard))?;
        Some(cores::index(leader))
    }

    fn leader(&self, shard: u16) -> usize {
        (0..self.cores.len())
            .find_map(|node| self.leader_seen_by(node, shard))
            .unwrap()
    }

    fn send(&mut self, node: usize, request: Request) -> u64 {
        self.requests += 1;
        let input = Input::Request {
            id: RequestId(self.requests),
            deadline_ns: self.now().after_ms(3_000),
            request: request.into(),
        };
        self.input(node, input);
        self.deliver_all();
        self.requests
    }

    fn take_response(&mut self, id: u64) -> Option<RequestResult> {
        self.responses.remove(&id)
    }

    fn op_id(&self) -> OpId {
        OpId {
            stamp_ms: self.now().wall_ms,
            id: u128::from(self.requests) + 1_000,
        }
    }

    fn put(&mut self, key: &str, value: &str) -> u64 {
        let node = self.leader(shard_of(key.as_bytes(), SHARDS).0);
        let write = Write {
            keyspace: KeyspaceId::DEFAULT,
            key: to_bytes(key),
            content: Content::Value(to_bytes(value)),
            intent: WriteIntent::Blind,
            op_id: self.op_id(),
            expires_at_ms: None,
        };
        self.send(node, Request::from(write))
    }

    /// Sends a transaction that writes `value` to one key in each of `shards`. The first shard
    /// coordinates it.
    fn transact(&mut self, shards: &[u16], value: &str) -> u64 {
        let node = self.leader(shards[0]);
        let transaction = Transaction {
            keyspace: KeyspaceId::DEFAULT,
            op_id: self.op_id(),
            compare: vec![TransactionComparison::Exists {
                key: to_bytes(&shard_key(shards[0])),
            }],
            then: shards
                .iter()
                .map(|shard| put(&shard_key(*shard), value))
                .collect(),
            otherwise: Vec::new(),
        };
        self.send(node, Request::from(transaction))
    }

    fn read(&mut self, node: usize, shard: u16, level: ReadLevel) -> u64 {
        let read = Read {
            keyspace: KeyspaceId::DEFAULT,
            level,
            query: Query::Get {
                key: to_bytes(&shard_key(shard)),
            },
            session: None,
        };
        self.send(node, Request::from(read))
    }

    fn read_view(&mut self, view: &ViewHandle, shard: u16) -> u64 {
        let node = view.pins[usize::from(shard)];
        let index = usize::try_from(node.0).unwrap() - 1;
        self.read(index, shard, ReadLevel::View { id: view.id, node })
    }

    fn expect_value(&mut self, id: u64) -> Option<String> {
        match self.take_response(id) {
            Some(Ok(Response::Read(ReadResult::Key(set)))) => live_value(&set),
            other => panic!("not read: {other:?}"),
        }
    }

    fn open_view(&mut self, node: usize) -> u64 {
        self.send(
            node,
            Request::Local(LocalRequest::ViewOpen {
                keyspace: KeyspaceId::DEFAULT,
            }),
        )
    }

    fn expect_view(&mut self, id: u64) -> ViewHandle {
        match self.take_response(id) {
            Some(Ok(Response::ViewOpened(view))) => view,
            other => panic!("not open: {other:?}"),
        }
    }

    /// Returns the value of each shard's test key in the read snapshot `view`.
    fn view_values(&mut self, view: &ViewHandle, shards: &[u16]) -> Vec<String> {
        let reads: Vec<u64> = shards
            .iter()
            .map(|shard| self.read_view(view, *shard))
            .collect();
        reads
            .into_iter()
            .map(|id| self.expect_value(id).unwrap())
            .collect()
    }

    /// Reads each shard's key linearizably, and returns their common value. Panics if the values
    /// differ, because a transaction must change all of the keys or none.
    fn common_value(&mut self, shards: &[u16]) -> String {
        let mut values = Vec::new();
        for shard in shards {
            let node = self.leader(*shard);
            let read = self.read(node, *shard, ReadLevel::Linearizable);
            values.push(self.expect_value(read).unwrap());
        }
        assert!(
            values.windows(2).all(|pair| pair[0] == pair[1]),
            "{values:?}"
        );
        values.remove(0)
    }

    /// Asserts that the test keys of `shards` are not locked, by writing the value `"after"` to
    /// them in a new transaction.
    fn assert_unlocked(&mut self, shards: &[u16]) {
        let id = self.transact(shards, "after");
        let response = self.take_response(id);
        assert!(
            matches!(response, Some(Ok(Response::Transacted(_)))),
            "{response:?}"
        );
        self.run(1_000);
        assert_eq!(self.common_value(shards), "after");
    }
}

fn reaches_stage(crash_at: Option<CrashPoint>, out: &Outputs) -> bool {
    out.observations.iter().any(|observation| {
        let Observation::CrashPointReached { stage, .. } = observation else {
            return false;
        };
        Some(*stage) == crash_at
    })
}
