//! A test cluster of three zones, by default with one node each.
//!
//! The cores use in-memory engines and simulated time, and messages are delivered without delay.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::{Content, OpId, Sibling, ZoneId};
use meridian_core::api::inputs_outputs::OperatorNotice;
use meridian_core::api::internal_requests::InternalResponse;
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::request::{
    ControlRequest, Query, Read, ReadLevel, ReadResult, Receipt, Request, Response, Write,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Policy;
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::config::{ConfigurableLimits, CoreConfig, InjectedBugs};
use meridian_core::ids::{GroupId, KeyspaceId, RequestId, ShardId};
use meridian_core::reads::serve;
use meridian_core::{Core, Error, Input, Now, Outputs, TurnBatch};
use meridian_storage::{Engine, MemoryEngine};

use crate::cores;

pub(crate) const ZONES: usize = 3;
pub(crate) const TICK_MS: u64 = 50;

pub(crate) struct SimulatedNode {
    pub(crate) engine: Arc<MemoryEngine>,
    pub(crate) core: Option<Core>,
}

pub(crate) struct SimulatedZones {
    pub(crate) nodes: Vec<SimulatedNode>,
    pub(crate) ms: u64,
    starts: u8,
    shards: u16,
    policy: Policy,
    per_zone: usize,
    /// The bugs to inject into nodes that are started from now on.
    pub(crate) injected_bugs: InjectedBugs,
    /// The limits of nodes that are started from now on.
    pub(crate) bounds: ConfigurableLimits,
    /// Whether nodes that are started from now on behave as with `--join`. Such a node knows
    /// nothing about the cluster until it has received the cluster's metadata.
    pub(crate) is_joining: bool,
    operations: u128,
    requests: u64,
    responses: Vec<(RequestId, Result<Response, Error>)>,
    pub(crate) messages: VecDeque<(usize, usize, PeerMessage)>,
    /// For each node, whether all its messages to and from other nodes are dropped.
    pub(crate) isolated: Vec<bool>,
    /// The directed links, as `(from, to)`, on which messages are dropped.
    pub(crate) blocked_links: BTreeSet<(usize, usize)>,
    /// A node whose outgoing replication messages are dropped. Its other messages are delivered.
    pub(crate) stalled_sender: Option<usize>,
    pub(crate) damage_reports: Vec<String>,
    /// The bytes of keys and key states sent between zones, by anti-entropy and to mirrors.
    pub(crate) cross_zone_bytes: usize,
    /// The largest number of bytes that any node has written in one turn (iteration of the event
    /// loop).
    pub(crate) turn_bytes_max: usize,
    /// The number of `Subscribe` messages sent, with which a zone requests and acknowledges another
    /// zone's writes.
    pub(crate) subscriptions: usize,
    /// For each node, how many milliseconds its wall clock is ahead of the simulated time.
    pub(crate) clock_ahead_ms: Vec<u64>,
}

fn state_bytes(message: &PeerMessage) -> usize {
    let bytes = |pairs: &[(Bytes, Bytes)]| pairs.iter().map(|(k, v)| k.len() + v.len()).sum();
    if let PeerMessage::Replication { body, .. } = message
        && let ReplicationMessage::AntiEntropyStates { states, .. } = body
    {
        return bytes(states);
    }
    if let PeerMessage::Replication { body, .. } = message
        && let ReplicationMessage::AntiEntropyDifferences { differences, .. } = body
    {
        return differences.iter().map(|range| bytes(&range.states)).sum();
    }
    if let PeerMessage::ForwardResponse { result, .. } = message
        && let Ok(Response::Internal(inner)) = &**result
        && let InternalResponse::MirrorPage(page) = &**inner
    {
        return page.records.len();
    }
    0
}

fn is_subscription(message: &PeerMessage) -> bool {
    let PeerMessage::Replication { body, .. } = message else {
        return false;
    };
    matches!(body, ReplicationMessage::Subscribe { .. })
}

impl SimulatedZones {
    /// Bootstraps three zones of one node, with a keyspace `default` of `shards` shards.
    pub(crate) fn new(shards: u16) -> Self {
        Self::with_policy(shards, Policy::default())
    }

    /// Like `new`, but with the given policy for the keyspace `default`.
    pub(crate) fn with_policy(shards: u16, policy: Policy) -> Self {
        Self::with_zone_size(1, shards, policy)
    }

    /// Like `with_policy`, but with `per_zone` nodes in each zone. The nodes of a zone have
    /// consecutive indexes.
    pub(crate) fn with_zone_size(per_zone: usize, shards: u16, policy: Policy) -> Self {
        let mut world = Self {
            shards,
            policy,
            per_zone,
            injected_bugs: InjectedBugs::default(),
            bounds: ConfigurableLimits::default(),
            is_joining: false,
            cross_zone_bytes: 0,
            nodes: Vec::new(),
            ms: 1_000,
            starts: 0,
            operations: 0,
            requests: 0,
            responses: Vec::new(),
            messages: VecDeque::new(),
            isolated: vec![false; ZONES * per_zone],
            blocked_links: BTreeSet::new(),
            stalled_sender: None,
            damage_reports: Vec::new(),
            turn_bytes_max: 0,
            subscriptions: 0,
            clock_ahead_ms: vec![0; ZONES * per_zone],
        };
        for node in 0..ZONES * per_zone {
            world.nodes.push(SimulatedNode {
                engine: Arc::new(MemoryEngine::new()),
                core: None,
            });
            world.start(node);
        }
        world.run(20_000);
        world
    }

    /// Announces to every node that all nodes run this release, and raises the cluster's feature
    /// level, which enables the release's new formats and behavior.
    pub(crate) fn finish_upgrade(&mut self) {
        self.announce_release();
        let response = self.request(0, Request::Control(ControlRequest::UpgradeFinish));
        assert!(matches!(response, Some(Ok(_))), "{response:?}");
        self.run(2_000);
    }

    /// Announces to every node that all nodes run this release.
    pub(crate) fn announce_release(&mut self) {
        let count = self.nodes.len();
        for (node, other) in (0..count * count).map(|pair| (pair / count, pair % count)) {
            let announcement = Some(VersionAnnouncement::default());
            let node_id = cores::node_id(other);
            self.input(
                node,
                Input::VersionAnnounced {
                    node: node_id,
                    announcement,
                },
            );
        }
    }

    pub(crate) const fn now(&self) -> Now {
        cores::now(self.ms)
    }

    pub(crate) fn start(&mut self, node: usize) {
        self.starts += 1;
        let config = CoreConfig {
            injected_bugs: self.injected_bugs,
            bounds: self.bounds,
            is_joining: self.is_joining,
            ..cores::config(
                node,
                self.starts,
                3,
                self.per_zone,
                self.shards,
                &self.policy,
            )
        };
        let engine: Arc<dyn Engine> = self.nodes[node].engine.clone();
        self.nodes[node].core = Some(Core::open(config, engine, self.now()).unwrap());
    }

    /// Kills a node and restarts it with `image` as its store. Messages in flight to or from the
    /// node are dropped.
    pub(crate) fn replace_disk(&mut self, node: usize, image: MemoryEngine) {
        self.nodes[node] = SimulatedNode {
            engine: Arc::new(image),
            core: None,
        };
        self.messages
            .retain(|(from, to, _)| *from != node && *to != node);
        self.start(node);
    }

    /// Removes a running node from the cluster and returns it, leaving a stopped node with an empty
    /// store at its index.
    pub(crate) fn take_node(&mut self, node: usize) -> SimulatedNode {
        let stopped = SimulatedNode {
            engine: Arc::new(MemoryEngine::new()),
            core: None,
        };
        std::mem::replace(&mut self.nodes[node], stopped)
    }

    /// Kills a node and restarts it with only its durable data.
    pub(crate) fn restart(&mut self, node: usize) {
        let image = self.nodes[node].engine.durable_copy();
        self.replace_disk(node, image);
    }

    pub(crate) fn input(&mut self, node: usize, input: Input) {
        self.run_turns(node, Some(input));
    }

    /// Passes `input`, if any, to a node, runs its event loop until it is idle, and routes its
    /// messages and responses.
    pub(crate) fn run_turns(&mut self, node: usize, input: Option<Input>) {
        let mut now = self.now();
        now.wall_ms += self.clock_ahead_ms[node];
        let mut out = Outputs::default();
        let SimulatedNode { engine, core } = &mut self.nodes[node];
        if let Some(core) = core {
            if let Some(input) = input {
                core.step(now, input, &mut out);
            }
            while let Some(turn) = core.turn(now, &mut out) {
                self.turn_bytes_max = self.turn_bytes_max.max(turn.batch.size_bytes());
                engine.write(&turn.batch, turn.durability).unwrap();
                core.on_batch_written(now, &mut out);
            }
        }
        for (to, message) in out.messages.drain(..) {
            let to = cores::index(to);
            self.subscriptions += usize::from(is_subscription(&message));
            if to / self.per_zone != node / self.per_zone {
                self.cross_zone_bytes += state_bytes(&message);
            }
            let is_blocked = self.isolated[node]
                || self.isolated[to]
                || self.blocked_links.contains(&(node, to));
            let is_stalled = self.stalled_sender == Some(node)
                && matches!(message, PeerMessage::Replication { .. });
            if to == node || !(is_blocked || is_stalled) {
                self.messages.push_back((node, to, message));
            }
        }
        self.responses.append(&mut out.replies);
        for read in out.reads.drain(..) {
            let id = read.id;
            let result = read.serve(&**engine, self.shards);
            self.responses.push((id, result.map(Response::Read)));
        }
        for notice in &out.notices {
            if let OperatorNotice::Damaged { detail } = notice {
                self.damage_reports.push(detail.clone());
            }
        }
    }

    pub(crate) fn deliver_all(&mut self) {
        while self.deliver_one() {}
    }

    /// Delivers the oldest message. Returns `false` if there is none.
    pub(crate) fn deliver_one(&mut self) -> bool {
        let Some((from, to, message)) = self.messages.pop_front() else {
            return false;
        };
        let from = cores::node_id(from);
        self.input(to, Input::Peer { from, message });
        true
    }

    pub(crate) fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.ms += TICK_MS;
            for node in 0..self.nodes.len() {
                self.input(node, Input::Tick);
            }
            self.deliver_all();
        }
    }

    pub(crate) fn write(&mut self, node: usize, key: &str, text: &str) -> Result<Receipt, Error> {
        self.write_content(
            node,
            key,
            Content::Value(Bytes::copy_from_slice(text.as_bytes())),
        )
    }

    pub(crate) fn delete(&mut self, node: usize, key: &str) -> Result<Receipt, Error> {
        self.write_content(node, key, Content::Tombstone)
    }

    pub(crate) fn write_with_ttl(&mut self, node: usize, key: &str, text: &str, ttl_ms: u64) {
        let content = Content::Value(Bytes::copy_from_slice(text.as_bytes()));
        let write = Write {
            expires_at_ms: Some(self.now().wall_ms + ttl_ms),
            ..self.build_write(node, key, content)
        };
        self.send_write(node, write).unwrap();
    }

    pub(crate) fn increment(&mut self, node: usize, key: &str) -> Result<Receipt, Error> {
        self.write_content(node, key, Content::Add(1))
    }

    /// Sets the current contents of `key` to expire after `ttl_ms`.
    pub(crate) fn set_ttl(
        &mut self,
        node: usize,
        key: &str,
        ttl_ms: u64,
    ) -> Result<Receipt, Error> {
        let write = Write {
            expires_at_ms: Some(self.now().wall_ms + ttl_ms),
            ..self.build_write(node, key, Content::SetExpiry)
        };
        self.send_write(node, write)
    }

    fn write_content(
        &mut self,
        node: usize,
        key: &str,
        content: Content,
    ) -> Result<Receipt, Error> {
        let write = self.build_write(node, key, content);
        self.send_write(node, write)
    }

    fn send_write(&mut self, node: usize, write: Write) -> Result<Receipt, Error> {
        match self.request(node, Request::from(write)) {
            Some(Ok(Response::Written(receipt))) => Ok(receipt),
            Some(Err(error)) => Err(error),
            other => panic!("answered at once, with everything delivered: {other:?}"),
        }
    }

    fn build_write(&mut self, node: usize, key: &str, content: Content) -> Write {
        self.operations += 1;
        Write {
            keyspace: self.keyspace(node),
            key: Bytes::copy_from_slice(key.as_bytes()),
            content,
            intent: WriteIntent::Blind,
            op_id: OpId {
                stamp_ms: self.now().wall_ms,
                id: self.operations,
            },
            expires_at_ms: None,
        }
    }

    /// Makes a replicated write and a client's write arrive at one node together. `remote` and
    /// `local` each give a node and a key.
    ///
    /// The `remote` node writes its key. Its messages then reach the `local` node together with a
    /// write of the `local` key. For each turn (event-loop iteration) of the `local` node, returns
    /// whether the local write had been acknowledged by then, and whether the remote write had been
    /// merged.
    pub(crate) fn write_during_merge(
        &mut self,
        remote: (usize, &str),
        local: (usize, &str),
    ) -> Vec<(bool, bool)> {
        let content = || Content::Value(Bytes::from_static(b"v"));
        let request = Request::from(self.build_write(remote.0, remote.1, content()));
        let input = |id, request| Input::Request {
            id: RequestId(id),
            deadline_ns: u64::MAX,
            request: request.into(),
        };
        self.input(remote.0, input(u64::MAX, request));
        let now = self.now();
        let request = Request::from(self.build_write(local.0, local.1, content()));
        let keyspace = self.keyspace(local.0);
        let mut core = self.nodes[local.0].core.take().unwrap();
        let mut out = Outputs::default();
        for (from, to, message) in std::mem::take(&mut self.messages) {
            if to == local.0 {
                let from = cores::node_id(from);
                core.step(now, Input::Peer { from, message }, &mut out);
            }
        }
        core.step(now, input(u64::MAX - 1, request), &mut out);
        let mut turns = Vec::new();
        while let Some(turn) = core.turn(now, &mut out) {
            let engine = &self.nodes[local.0].engine;
            engine.write(&turn.batch, turn.durability).unwrap();
            core.on_batch_written(now, &mut out);
            let key = Bytes::copy_from_slice(remote.1.as_bytes());
            let stored = serve(&**engine, keyspace, self.shards, &Query::Get { key });
            let merged = matches!(stored.unwrap(), ReadResult::Key(set) if !set.is_empty());
            turns.push((!out.replies.is_empty(), merged));
        }
        self.nodes[local.0].core = Some(core);
        turns
    }

    /// Submits a write to a node and returns the turn (event-loop iteration) that the node starts
    /// for it. The turn's write batch is not written to the engine.
    pub(crate) fn begin_write(&mut self, node: usize, key: &str, text: &str) -> TurnBatch {
        let content = Content::Value(Bytes::copy_from_slice(text.as_bytes()));
        let request = Request::from(self.build_write(node, key, content));
        let (now, mut out) = (self.now(), Outputs::default());
        let core = self.nodes[node].core.as_mut().unwrap();
        let input = Input::Request {
            id: RequestId(u64::MAX),
            deadline_ns: u64::MAX,
            request: request.into(),
        };
        core.step(now, input, &mut out);
        let turn = core.turn(now, &mut out).unwrap();
        assert!(out.replies.is_empty() && out.messages.is_empty());
        turn
    }

    /// Returns the group of shard 0 in a node's zone.
    pub(crate) fn group(&self, node: usize) -> GroupId {
        let core = self.nodes[node].core.as_ref().unwrap();
        let zone = ZoneId(u16::try_from(node).unwrap() + 1);
        let catalog = core.catalog();
        let record = catalog.group_of(self.keyspace(node), ShardId(0), zone);
        record.unwrap().id
    }

    /// Sends a request to a node and delivers all messages, without advancing time. Returns the
    /// response if there is one by then.
    pub(crate) fn request(
        &mut self,
        node: usize,
        request: Request,
    ) -> Option<Result<Response, Error>> {
        self.requests += 1;
        let id = RequestId(self.requests);
        let deadline_ns = self.now().after_ms(1_000);
        self.responses.clear();
        self.input(
            node,
            Input::Request {
                id,
                deadline_ns,
                request: request.into(),
            },
        );
        self.deliver_all();
        let responses = std::mem::take(&mut self.responses);
        let found = responses
            .into_iter()
            .find(|(request_id, _)| *request_id == id);
        found.map(|(_, result)| result)
    }

    /// Sends a request with a long deadline to a node, and returns its id for `take_response`.
    pub(crate) fn submit(&mut self, node: usize, request: Request) -> RequestId {
        self.requests += 1;
        let id = RequestId(self.requests);
        let deadline_ns = self.now().after_ms(60_000);
        let input = Input::Request {
            id,
            deadline_ns,
            request: request.into(),
        };
        self.input(node, input);
        self.deliver_all();
        id
    }

    /// Removes and returns the response to the request `id`, if it has arrived.
    pub(crate) fn take_response(&mut self, id: RequestId) -> Option<Result<Response, Error>> {
        let index = self
            .responses
            .iter()
            .position(|(request_id, _)| *request_id == id)?;
        Some(self.responses.remove(index).1)
    }

    pub(crate) fn write_request(&mut self, node: usize, key: &str, text: &str) -> Request {
        let content = Content::Value(Bytes::copy_from_slice(text.as_bytes()));
        Request::from(self.build_write(node, key, content))
    }

    /// Sends a request to a node, and advances time until the node responds. Panics if it does not
    /// respond within `timeout_ms`.
    pub(crate) fn request_within(
        &mut self,
        node: usize,
        request: Request,
        timeout_ms: u64,
    ) -> Result<Response, Error> {
        self.requests += 1;
        let id = RequestId(self.requests);
        let deadline_ns = self.now().after_ms(timeout_ms);
        self.responses.clear();
        let input = Input::Request {
            id,
            deadline_ns,
            request: request.into(),
        };
        self.input(node, input);
        self.deliver_all();
        for _ in 0..=timeout_ms / TICK_MS {
            let found = self
                .responses
                .iter()
                .position(|(request_id, _)| *request_id == id);
            if let Some(index) = found {
                return self.responses.swap_remove(index).1;
            }
            self.run(TICK_MS);
        }
        panic!("no answer in {timeout_ms} ms")
    }

    /// Reads `key` through a node at the given level, and returns its values.
    pub(crate) fn get(
        &mut self,
        node: usize,
        key: &str,
        level: ReadLevel,
    ) -> Result<Vec<Bytes>, Error> {
        let read = Request::from(Read {
            keyspace: self.keyspace(node),
            level,
            query: Query::Get {
                key: Bytes::copy_from_slice(key.as_bytes()),
            },
            session: None,
        });
        let result = self.request(node, read).unwrap_or(Err(Error::NoQuorum))?;
        let Response::Read(result) = result else {
            panic!("another answer: {result:?}")
        };
        let ReadResult::Key(set) = result.without_mirror_stamp() else {
            panic!("another answer")
        };
        let versions = set.siblings().iter();
        let values = versions.filter_map(|sibling| sibling.content.value());
        Ok(values.cloned().collect())
    }

    /// Returns the id of the keyspace `default` in a node's catalog.
    pub(crate) fn keyspace(&self, node: usize) -> KeyspaceId {
        let core = self.nodes[node].core.as_ref().unwrap();
        let catalog = core.catalog();
        let found = catalog.keyspace_named("default");
        found.map_or(KeyspaceId::DEFAULT, |keyspace| keyspace.id)
    }

    pub(crate) fn siblings(&self, node: usize, key: &str) -> Vec<Sibling> {
        let query = Query::Get {
            key: Bytes::copy_from_slice(key.as_bytes()),
        };
        let result = serve(
            &*self.nodes[node].engine,
            self.keyspace(node),
            self.shards,
            &query,
        )
        .unwrap();
        let ReadResult::Key(set) = result else {
            panic!("another answer")
        };
        set.siblings().to_vec()
    }

    /// Asserts that all zones store the same siblings of `key`, and returns their values in sorted
    /// order.
    pub(crate) fn converged_values(&self, key: &str) -> Vec<String> {
        let first = self.siblings(0, key);
        for node in 1..ZONES {
            assert_eq!(
                self.siblings(node, key),
                first,
                "{key} in zone {}",
                node + 1
            );
        }
        let mut values: Vec<String> = first
            .iter()
            .map(|sibling| {
                let value = sibling.content.value().cloned().unwrap_or_default();
                String::from_utf8(value.to_vec()).unwrap()
            })
            .collect();
        values.sort();
        values
    }

    pub(crate) fn assert_equal_digests(&self) {
        for shard in (0..self.shards).map(ShardId) {
            let query = Query::Digest { shard };
            let digest = |node: usize| {
                let engine = &*self.nodes[node].engine;
                serve(engine, self.keyspace(node), self.shards, &query).unwrap()
            };
            assert!((1..ZONES).all(|node| digest(node) == digest(0)));
        }
    }

    pub(crate) fn incarnation(&self, zone: usize) -> meridian_causal::Incarnation {
        let core = self.nodes[1].core.as_ref().unwrap();
        let zone = ZoneId(u16::try_from(zone).unwrap() + 1);
        let catalog = core.catalog();
        let record = catalog.group_of(KeyspaceId::DEFAULT, ShardId(0), zone);
        record.unwrap().incarnation
    }
}
