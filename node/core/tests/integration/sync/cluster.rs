//! A test cluster with a `sync` keyspace and three zones of one or two nodes each.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::cores::{self, index, node_id, now};
use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::inputs_outputs::OperatorNotice;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::read_levels::AnnotatedRead;
use meridian_core::api::request::{
    GroupStatus, LocalRequest, Query, Read, ReadLevel, ReadResult, Receipt, Request, Response,
    ShardRequest, Write, WriteKind,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Mode, Policy, shard_of};
use meridian_core::ids::{KeyspaceId, RequestId};
use meridian_core::{Core, Error, Input, Outputs};
use meridian_storage::{Durability, Engine, MemoryEngine};

/// The interval at which every core receives a tick.
pub(crate) const TICK_MS: u64 = 50;

/// The longest time without a leader before an election starts, as set by `TimingConfig::default()`.
pub(crate) const ELECTION_MS: u64 = 500;

const SHARDS: u16 = 1;

pub(crate) type RequestResult = Result<Response, Error>;

/// A simulated cluster of three zones with a `sync` keyspace. Nodes are indexed from 0, zone by
/// zone.
pub(crate) struct SyncCluster {
    engines: Vec<Arc<MemoryEngine>>,
    cores: Vec<Core>,
    ms: u64,
    requests: u64,
    messages: VecDeque<(usize, usize, PeerMessage)>,
    /// For each node, whether all its messages to and from other nodes are dropped.
    pub(crate) isolated: Vec<bool>,
    responses: BTreeMap<u64, RequestResult>,
}

impl SyncCluster {
    /// Starts three zones of `per_zone` nodes with one shard, and runs them long enough to elect a
    /// leader.
    pub(crate) fn new(per_zone: usize, policy: Policy) -> Self {
        Self::with_shards(per_zone, policy, SHARDS)
    }

    /// Like `new`, but with the given number of shards.
    pub(crate) fn with_shards(per_zone: usize, policy: Policy, shards: u16) -> Self {
        let policy = Policy {
            mode: Mode::Sync,
            ..policy
        };
        let now = now(1_000);
        let engines: Vec<Arc<MemoryEngine>> = (0..3 * per_zone)
            .map(|_| Arc::new(MemoryEngine::new()))
            .collect();
        let open = |(index, engine): (usize, &Arc<MemoryEngine>)| {
            let start = u8::try_from(index).unwrap() + 1;
            let config = cores::config(index, start, 3, per_zone, shards, &policy);
            let engine: Arc<dyn Engine> = engine.clone();
            Core::open(config, engine, now).unwrap()
        };
        let cores = engines.iter().enumerate().map(open).collect();
        let mut world = Self {
            isolated: vec![false; engines.len()],
            engines,
            cores,
            ms: 1_000,
            requests: 0,
            messages: VecDeque::new(),
            responses: BTreeMap::new(),
        };
        world.run(10_000);
        world
    }

    fn input(&mut self, node: usize, input: Input) {
        let mut out = Outputs::default();
        self.cores[node].step(now(self.ms), input, &mut out);
        self.run_turns(node, out);
    }

    /// Runs one turn (event-loop iteration) of a node. Returns whether the turn's write batch was
    /// synced or only buffered, or `None` if the node had no work.
    fn run_turn(&mut self, node: usize, out: &mut Outputs) -> Option<Durability> {
        let now = now(self.ms);
        let turn = self.cores[node].turn(now, out)?;
        self.engines[node]
            .write(&turn.batch, turn.durability)
            .unwrap();
        self.cores[node].on_batch_written(now, out);
        Some(turn.durability)
    }

    fn run_turns(&mut self, node: usize, mut out: Outputs) {
        while self.run_turn(node, &mut out).is_some() {}
        self.route_outputs(node, out);
    }

    fn route_outputs(&mut self, node: usize, mut out: Outputs) {
        for (to, message) in out.messages.drain(..) {
            let to = index(to);
            if to == node || !(self.isolated[node] || self.isolated[to]) {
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
            self.responses.insert(id.0, response);
        }
        for read in out.reads {
            let response = read.serve(&*self.engines[node], SHARDS);
            self.responses
                .insert(read.id.0, response.map(Response::Read));
        }
    }

    fn deliver_all(&mut self) {
        while let Some((from, to, message)) = self.messages.pop_front() {
            let from = node_id(from);
            self.input(to, Input::Peer { from, message });
        }
    }

    /// Advances time by `ms` without sending a tick, so a core does work only if it has asked to be
    /// woken.
    pub(crate) fn wake(&mut self, ms: u64) {
        self.ms += ms;
        (0..self.cores.len()).for_each(|node| self.run_turns(node, Outputs::default()));
        self.deliver_all();
    }

    /// Passes the next message and a new put to the message's receiver together, as if both had
    /// arrived during a disk write, and runs one iteration of its event loop.
    ///
    /// Returns whether that iteration's writes were synced or only buffered, and the request id of
    /// the put.
    pub(crate) fn deliver_with_put(&mut self, value: &'static str) -> (Durability, u64) {
        let (from, node, message) = self.messages.pop_front().unwrap();
        let from = node_id(from);
        let (now, mut out) = (now(self.ms), Outputs::default());
        self.cores[node].step(now, Input::Peer { from, message }, &mut out);
        self.requests += 1;
        let put = Input::Request {
            id: RequestId(self.requests),
            deadline_ns: now.after_ms(60_000),
            request: self.build_write(value).into(),
        };
        self.cores[node].step(now, put, &mut out);
        let durability = self.run_turn(node, &mut out).unwrap();
        self.route_outputs(node, out);
        (durability, self.requests)
    }

    /// Advances time by `ms`. Every tick is followed by the delivery of all messages.
    pub(crate) fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.ms += TICK_MS;
            (0..self.cores.len()).for_each(|node| self.input(node, Input::Tick));
            self.deliver_all();
        }
    }

    /// Sets the health of a node, such as being low on disk space, and notifies all nodes of it.
    pub(crate) fn set_condition(&mut self, node: usize, condition: NodeCondition) {
        let id = node_id(node);
        for core in 0..self.cores.len() {
            self.input(
                core,
                Input::NodeCondition {
                    node: id,
                    condition,
                },
            );
        }
        self.deliver_all();
    }

    /// Returns a node's status for each data group of which it has a replica.
    pub(crate) fn groups(&mut self, node: usize) -> Vec<GroupStatus> {
        let id = self.send(node, Request::Local(LocalRequest::Groups));
        let Some(Ok(Response::Groups(groups))) = self.take_response(id) else {
            panic!("groups are told at once");
        };
        let data = groups.into_iter();
        data.filter(|group| group.group.keyspace == KeyspaceId::DEFAULT)
            .collect()
    }

    /// Returns the leader among the nodes that are not isolated, if there is one.
    pub(crate) fn leader(&mut self) -> Option<usize> {
        let connected: Vec<usize> = (0..self.cores.len())
            .filter(|node| !self.isolated[*node])
            .collect();
        connected
            .into_iter()
            .find(|node| self.groups(*node).iter().any(|group| group.is_leader))
    }

    /// Delivers at most `count` messages.
    pub(crate) fn deliver(&mut self, count: usize) {
        for _ in 0..count {
            let Some((from, to, message)) = self.messages.pop_front() else {
                return;
            };
            let from = node_id(from);
            self.input(to, Input::Peer { from, message });
        }
    }

    pub(crate) fn send(&mut self, node: usize, request: Request) -> u64 {
        let id = self.submit(node, request);
        self.deliver_all();
        id
    }

    /// Submits a request to a node without delivering any messages, and returns the request id.
    pub(crate) fn submit(&mut self, node: usize, request: Request) -> u64 {
        self.requests += 1;
        let input = Input::Request {
            id: RequestId(self.requests),
            deadline_ns: now(self.ms).after_ms(60_000),
            request: request.into(),
        };
        self.input(node, input);
        self.requests
    }

    pub(crate) fn take_response(&mut self, id: u64) -> Option<RequestResult> {
        self.responses.remove(&id)
    }

    fn build_write(&self, value: &str) -> Write {
        let id = u128::from(self.requests);
        Write {
            keyspace: KeyspaceId::DEFAULT,
            key: Bytes::from_static(b"k"),
            content: Content::Value(Bytes::copy_from_slice(value.as_bytes())),
            intent: WriteIntent::Overwrite,
            op_id: OpId { stamp_ms: 1, id },
            expires_at_ms: None,
        }
    }

    pub(crate) fn put(&mut self, node: usize, value: &str) -> u64 {
        let write = self.build_write(value);
        self.send(node, Request::from(write))
    }

    /// Submits a put without delivering any messages, and returns the request id.
    pub(crate) fn submit_put(&mut self, node: usize, value: &str) -> u64 {
        let write = self.build_write(value);
        self.submit(node, Request::from(write))
    }

    /// Sends a put that must reach the given number of zones, and returns the request id.
    pub(crate) fn put_to_zones(&mut self, node: usize, value: &str, zones: u16) -> u64 {
        let write = self.build_write(value);
        self.send(
            node,
            Request::Shard(ShardRequest::Write(write, WriteKind::Zones(zones))),
        )
    }

    /// Reads the test key `k` from the given number of zones, and returns the result, which must
    /// arrive within `ms`.
    pub(crate) fn read_zones(
        &mut self,
        node: usize,
        zones: u16,
        ms: u64,
    ) -> Result<AnnotatedRead, Error> {
        let id = self.get(node, ReadLevel::Zones { count: zones });
        self.run(ms);
        match self.take_response(id) {
            Some(Ok(Response::Read(ReadResult::Annotated(annotated)))) => Ok(*annotated),
            Some(Err(error)) => Err(error),
            other => panic!("at node {node}: {other:?}"),
        }
    }

    pub(crate) fn get(&mut self, node: usize, level: ReadLevel) -> u64 {
        let read = Read {
            keyspace: KeyspaceId::DEFAULT,
            level,
            query: Query::Get {
                key: Bytes::from_static(b"k"),
            },
            session: None,
        };
        self.send(node, Request::from(read))
    }

    /// Sends a put and returns its acknowledgment. Panics unless the put is acknowledged without
    /// advancing time.
    pub(crate) fn put_ok(&mut self, node: usize, value: &str) -> Receipt {
        let id = self.put(node, value);
        match self.take_response(id) {
            Some(Ok(Response::Written(receipt))) => receipt,
            other => panic!("{value} at node {node}: {other:?}"),
        }
    }

    /// Reads the test key `k` and returns its values. Panics unless the read succeeds without
    /// advancing time.
    pub(crate) fn get_ok(&mut self, node: usize, level: ReadLevel) -> Vec<Bytes> {
        let id = self.get(node, level);
        match self.take_response(id) {
            Some(Ok(Response::Read(ReadResult::Key(set)))) => {
                let values = set
                    .siblings()
                    .iter()
                    .filter_map(|sibling| sibling.content.value());
                values.cloned().collect()
            }
            other => panic!("at node {node}: {other:?}"),
        }
    }

    /// Returns the shard of `k`, the only key that this harness reads and writes.
    pub(crate) fn shard() -> u16 {
        shard_of(b"k", SHARDS).0
    }
}
