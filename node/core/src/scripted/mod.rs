//! A cluster of real cores on in-memory stores, which its caller drives step by step. Only tests and
//! the simulator compile this module.
//!
//! It has no random faults and no clients of its own, and disk writes take no time. A [`Script`]
//! supplies the configuration, the network and the checks. Nodes are indexed from 0.
#![expect(
    clippy::indexing_slicing,
    reason = "an unknown node index is a mistake in the caller's script"
)]

mod event_loop;
mod node;
mod script;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use meridian_storage::MemoryEngine;

use crate::api::request::{DriverRequest, Response};
use crate::catalog::Catalog;
use crate::ids::{KeyspaceId, RequestId, ShardId};
use crate::marks::Mark;
use crate::{Core, Error, Input, Now};

pub use node::{ScriptedNode, node_id, node_index};
pub use script::{Envelope, Pace, Route, Script};

/// The interval between a core's ticks, as in the default configuration.
pub const TICK_MS: u64 = 50;

/// The nodes, the messages between them, and the faults that a caller has set.
pub struct ScriptedCluster<S> {
    /// The configuration, the network and the checks.
    pub script: S,
    /// The nodes.
    pub nodes: Vec<ScriptedNode>,
    /// The current time. A caller may advance it without a tick.
    pub now_ms: u64,
    /// The timeout of requests.
    pub timeout_ms: u64,
    /// The number of requests so far, which is also the id of the last one.
    pub requests: u64,
    /// The number of starts of nodes so far.
    pub starts: u8,
    /// The messages that have arrived and are not yet delivered, oldest first.
    pub messages: VecDeque<Envelope>,
    /// The messages that the script has intercepted, oldest first.
    pub intercepted: Vec<Envelope>,
    /// For each node, whether all its messages to and from other nodes are lost.
    pub isolated: Vec<bool>,
    /// The directed links, as `(from, to)`, on which messages are lost.
    pub blocked_links: BTreeSet<(usize, usize)>,
    /// The next node that reaches this stage crashes, and loses its unsent outputs and unsynced
    /// writes. It needs `CoreConfig::observe`.
    pub crash_at: Option<Mark>,
    /// The node that has crashed at `crash_at`.
    pub crashed: Option<usize>,
    /// The largest number of bytes that any node has written in one turn.
    pub turn_bytes_max: usize,
    /// The delayed messages, by time of arrival, each list in the order of sending.
    in_flight: BTreeMap<u64, Vec<Envelope>>,
    responses: BTreeMap<RequestId, Result<Response, Error>>,
}

impl<S: Script> ScriptedCluster<S> {
    /// Returns a cluster without nodes, at the time `now_ms`.
    pub const fn new(script: S, now_ms: u64, timeout_ms: u64) -> Self {
        Self {
            script,
            nodes: Vec::new(),
            now_ms,
            timeout_ms,
            requests: 0,
            starts: 0,
            messages: VecDeque::new(),
            intercepted: Vec::new(),
            isolated: Vec::new(),
            blocked_links: BTreeSet::new(),
            crash_at: None,
            crashed: None,
            turn_bytes_max: 0,
            in_flight: BTreeMap::new(),
            responses: BTreeMap::new(),
        }
    }

    /// Adds nodes with empty stores, and starts them.
    pub fn add_nodes(&mut self, count: usize) {
        let first = self.nodes.len();
        self.nodes.resize_with(first + count, ScriptedNode::default);
        self.isolated.resize(first + count, false);

        for node in first..first + count {
            self.start(node);
        }
    }

    /// Starts a new process on a node's store, in place of the running one. No write is lost.
    pub fn start(&mut self, node: usize) {
        self.starts = self.starts.wrapping_add(1);
        let config = self.script.config(node, self.starts);
        let now = self.clock(node);
        if let Err(error) = self.nodes[node].open(&config, now) {
            self.script.on_failure(self.now_ms, node, &error);
        }

        for input in self.script.first_inputs(node) {
            self.input(node, input);
        }
    }

    /// Stops a node until it is started again.
    pub fn stop(&mut self, node: usize) {
        self.nodes[node].core = None;
    }

    /// Starts a node with `image` as its store. Arrived messages to or from the node are lost.
    pub fn replace_disk(&mut self, node: usize, image: MemoryEngine) {
        self.nodes[node].engine = Arc::new(image);
        self.drop_messages_of(node);
        self.start(node);
    }

    /// Starts a node with only its synced writes, as after a loss of power.
    pub fn restart(&mut self, node: usize) {
        let image = self.nodes[node].engine.durable_copy();
        self.replace_disk(node, image);
    }

    /// Starts a node with an empty store.
    pub fn wipe(&mut self, node: usize) {
        self.replace_disk(node, MemoryEngine::new());
    }

    /// Cuts a node off from the others. Arrived messages to or from the node are lost.
    pub fn isolate(&mut self, node: usize) {
        self.isolated[node] = true;
        self.drop_messages_of(node);
    }

    fn drop_messages_of(&mut self, node: usize) {
        self.messages
            .retain(|envelope| envelope.from != node && envelope.to != node);
    }

    /// Returns the true time.
    pub const fn now(&self) -> Now {
        Now {
            mono_ns: self.now_ms * crate::time::MS,
            wall_ms: S::EPOCH_MS + self.now_ms,
        }
    }

    /// Returns a node's clock readings.
    pub fn clock(&self, node: usize) -> Now {
        self.nodes[node].clock(S::EPOCH_MS, self.now_ms)
    }

    /// Returns the catalog of the first running node.
    pub fn catalog(&self) -> Arc<Catalog> {
        let running = self.nodes.iter().find_map(|node| node.core.as_ref());
        running.map(Core::catalog).unwrap_or_default()
    }

    /// Returns the leader of a shard according to `node`.
    pub fn leader(&self, node: usize, keyspace: KeyspaceId, shard: ShardId) -> Option<usize> {
        let core = self.nodes.get(node)?.core.as_ref()?;
        core.shard_leader(keyspace, shard).map(node_index)
    }

    /// Returns the id and the input for the next request to `node`.
    pub fn next_request(
        &mut self,
        node: usize,
        request: impl Into<DriverRequest>,
        timeout_ms: u64,
    ) -> (RequestId, Input) {
        self.requests += 1;
        let id = RequestId(self.requests);
        let deadline_ns = self.clock(node).after_ms(timeout_ms);
        (
            id,
            Input::Request {
                id,
                deadline_ns,
                request: request.into(),
            },
        )
    }

    /// Passes a request to a node, without delivering any message.
    pub fn submit(&mut self, node: usize, request: impl Into<DriverRequest>) -> RequestId {
        let (id, input) = self.next_request(node, request, self.timeout_ms);
        self.input(node, input);
        id
    }

    /// Passes a request to a node, and delivers all messages that need no time.
    pub fn send(&mut self, node: usize, request: impl Into<DriverRequest>) -> RequestId {
        self.send_within(node, request, self.timeout_ms)
    }

    /// Like [`Self::send`], with another timeout.
    pub fn send_within(
        &mut self,
        node: usize,
        request: impl Into<DriverRequest>,
        timeout_ms: u64,
    ) -> RequestId {
        let (id, input) = self.next_request(node, request, timeout_ms);
        self.input(node, input);
        self.deliver_all();
        id
    }

    /// Removes and returns the response to a request, if it has arrived.
    pub fn take_response(&mut self, id: RequestId) -> Option<Result<Response, Error>> {
        self.responses.remove(&id)
    }

    /// Runs until the response to a request arrives, for at most `ms`.
    pub fn await_response(&mut self, id: RequestId, ms: u64) -> Option<Result<Response, Error>> {
        let deadline_ms = self.now_ms + ms;
        while self.now_ms < deadline_ms && !self.responses.contains_key(&id) {
            self.step();
        }
        self.take_response(id)
    }

    /// Submits a request and runs until its response arrives. A node that is down returns `NO_QUORUM`.
    pub fn call(
        &mut self,
        node: usize,
        request: impl Into<DriverRequest>,
    ) -> Result<Response, Error> {
        let id = self.submit(node, request);
        self.await_response(id, 2 * self.timeout_ms)
            .unwrap_or(Err(Error::NoQuorum))
    }
}
