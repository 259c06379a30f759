//! Tests for cross-shard transactions, views and full disks in a zone of three nodes, and the
//! harness that these tests share.
//!
//! A test can delay selected messages, and can crash a node
//! in the very step in which it reaches a given protocol stage.

mod anchor_disk_loss;
mod disk_full;
mod outcomes;
mod views;

use bytes::Bytes;
use meridian_causal::{Content, OpId, SiblingSet};
use meridian_core::api::internal_requests::InternalRequest;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::ControlRequest;
use meridian_core::api::request::{
    LocalRequest, Query, Read, ReadLevel, ReadResult, Request, Response, Write,
};
use meridian_core::api::transaction::{
    Transaction, TransactionAction, TransactionComparison, ViewHandle,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::leader_layout::{LeaderChange, LeaderLayout};
use meridian_core::catalog::{Policy, shard_of};
use meridian_core::ids::{KeyspaceId, NodeId, RequestId, ShardId};
use meridian_core::marks::Mark;
use meridian_core::scripted::{Envelope, ScriptedNode};
use meridian_core::{Error, Input};
use meridian_storage::Engine;

use crate::cores;
use crate::cores::{Cluster, RequestResult, TICK_MS, TestScript, node_id, wraps_cluster};

const NODES: usize = 3;
const SHARDS: u16 = 4;
/// A period that is longer than all timeouts, elections and outcome queries of a transaction
/// together.
const LONG_MS: u64 = 10_000;

struct TransactionCluster {
    cluster: Cluster,
}

wraps_cluster!(TransactionCluster);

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

/// Returns the leader of `shard` according to the first node that knows one.
fn leader_among(nodes: &[ScriptedNode], shard: u16) -> usize {
    let mut running = nodes.iter().filter_map(|node| node.core.as_ref());
    let leader = running.find_map(|core| core.shard_leader(KeyspaceId::DEFAULT, ShardId(shard)));
    cores::index(leader.unwrap())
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

fn is_resolve(_: &[ScriptedNode], Envelope { message, .. }: &Envelope) -> bool {
    matches!(
        internal_request(message),
        Some(InternalRequest::Resolve { .. } | InternalRequest::QueryOutcome { .. })
    )
}

fn is_pin(_: &[ScriptedNode], Envelope { message, .. }: &Envelope) -> bool {
    matches!(
        internal_request(message),
        Some(InternalRequest::ViewPin { .. })
    )
}

fn is_pin_or_raft_to_second_leader(
    nodes: &[ScriptedNode],
    Envelope { to, message, .. }: &Envelope,
) -> bool {
    let is_raft = matches!(message, PeerMessage::Raft { .. }) && *to == leader_among(nodes, 1);
    is_raft
        || matches!(
            internal_request(message),
            Some(InternalRequest::ViewPin { .. })
        )
}

fn is_forward_response(_: &[ScriptedNode], Envelope { message, .. }: &Envelope) -> bool {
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
        let script = TestScript::new(1, initial_members, SHARDS, Policy::default());
        let mut cluster = script.into_cluster(3_000);
        cluster.starts = seed * 10;
        cluster.add_nodes(initial_members);
        cluster.run(LONG_MS);

        let (name, layout) = ("default".to_owned(), Some(LeaderLayout::Spread));
        cluster
            .call(
                0,
                ControlRequest::Leaders(LeaderChange::Pin { name, layout }),
            )
            .unwrap();
        cluster.run(3 * LONG_MS);
        Self { cluster }
    }

    /// Returns a cluster in which the last node leads no shard.
    fn with_follower_only_node(seed: u8) -> Self {
        let mut world = Self::from_seed(seed);
        let (node, condition) = (node_id(NODES - 1), NodeCondition::Slow);
        for receiver in 0..NODES {
            world.input(receiver, Input::NodeCondition { node, condition });
        }
        world.run(2 * LONG_MS);
        world
    }

    /// Stops delaying messages, and delivers those that were delayed.
    fn release_delayed(&mut self) {
        self.script.delay_if = None;
        let delayed = std::mem::take(&mut self.intercepted);
        self.messages.extend(delayed);
        self.deliver_all();
    }

    /// Returns the leader of `shard` according to `node`.
    fn leader_seen_by(&self, node: usize, shard: u16) -> Option<usize> {
        self.cluster
            .leader(node, KeyspaceId::DEFAULT, ShardId(shard))
    }

    fn leader(&self, shard: u16) -> usize {
        leader_among(&self.nodes, shard)
    }

    fn op_id(&self) -> OpId {
        OpId {
            stamp_ms: self.now().wall_ms,
            id: u128::from(self.requests) + 1_000,
        }
    }

    fn put(&mut self, key: &str, value: &str) -> RequestId {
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
    fn transact(&mut self, shards: &[u16], value: &str) -> RequestId {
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

    fn read(&mut self, node: usize, shard: u16, level: ReadLevel) -> RequestId {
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

    fn read_view(&mut self, view: &ViewHandle, shard: u16) -> RequestId {
        let node = view.pins[usize::from(shard)];
        let index = usize::try_from(node.0).unwrap() - 1;
        self.read(index, shard, ReadLevel::View { id: view.id, node })
    }

    fn expect_value(&mut self, id: RequestId) -> Option<String> {
        match self.take_response(id) {
            Some(Ok(Response::Read(ReadResult::Key(set)))) => live_value(&set),
            other => panic!("not read: {other:?}"),
        }
    }

    fn open_view(&mut self, node: usize) -> RequestId {
        self.send(
            node,
            Request::Local(LocalRequest::ViewOpen {
                keyspace: KeyspaceId::DEFAULT,
            }),
        )
    }

    fn expect_view(&mut self, id: RequestId) -> ViewHandle {
        match self.take_response(id) {
            Some(Ok(Response::ViewOpened(view))) => view,
            other => panic!("not open: {other:?}"),
        }
    }

    /// Returns the value of each shard's test key in the read snapshot `view`.
    fn view_values(&mut self, view: &ViewHandle, shards: &[u16]) -> Vec<String> {
        let reads: Vec<RequestId> = shards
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
