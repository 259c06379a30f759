//! Tests a node that runs two cores (state machines that each own some of its shards) over one
//! storage engine: a request from one core to a shard on the other core must get a response.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::core_routing;
use meridian_core::api::lease::{LeaseAcquire, LeaseRef};
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{
    Query, ReadResult, Request, Response, ShardRequest, Write, WriteKind,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Policy, shard_of};
use meridian_core::config::CoreConfig;
use meridian_core::ids::{KeyspaceId, RequestId};
use meridian_core::reads::serve;
use meridian_core::{Core, Input, Outputs};
use meridian_storage::{Engine, MemoryEngine};

use crate::cores;

const CORES: usize = 2;
const SHARDS: u16 = 4;
const TICK_MS: u64 = 50;

struct TwoCoreNode {
    engine: Arc<MemoryEngine>,
    cores: Vec<Core>,
    ms: u64,
    messages: VecDeque<PeerMessage>,
    responses: Vec<Response>,
}

impl TwoCoreNode {
    fn start() -> Self {
        let engine = Arc::new(MemoryEngine::new());
        let open = |index: usize| {
            let config = CoreConfig {
                is_joining: false,
                core_index: u32::try_from(index).unwrap(),
                core_count: u32::try_from(CORES).unwrap(),
                ..cores::config(0, 1, 1, 1, SHARDS, &Policy::default())
            };
            Core::open(config, engine.clone(), cores::now(1_000)).unwrap()
        };
        let mut node = Self {
            cores: (0..CORES).map(open).collect(),
            engine,
            ms: 1_000,
            messages: VecDeque::new(),
            responses: Vec::new(),
        };
        node.run(5_000);
        node
    }

    fn input(&mut self, index: usize, input: Input) {
        let now = cores::now(self.ms);
        let mut out = Outputs::default();
        let core = &mut self.cores[index];
        core.step(now, input, &mut out);
        while let Some(turn) = core.turn(now, &mut out) {
            self.engine.write(&turn.batch, turn.durability).unwrap();
            core.on_batch_written(now, &mut out);
        }
        let from = u64::try_from(index).unwrap();
        for (to, message) in out.messages {
            assert_eq!(cores::index(to), 0, "no other node");
            self.messages
                .push_back(core_routing::outgoing(message, from));
        }
        let replies = out.replies.into_iter();
        self.responses
            .extend(replies.map(|(_, result)| result.unwrap()));
        if let Some(catalog) = out.catalog {
            (1..CORES).for_each(|other| self.input(other, Input::Catalog(Arc::clone(&catalog))));
        }
    }

    fn deliver_all(&mut self) {
        while let Some(message) = self.messages.pop_front() {
            let (index, message) = core_routing::incoming(message, &self.cores[0].catalog(), CORES);
            let from = cores::node_id(0);
            self.input(index, Input::Peer { from, message });
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.ms += TICK_MS;
            (0..CORES).for_each(|index| self.input(index, Input::Tick));
            self.deliver_all();
        }
    }

    /// Sends `request` to the core that owns the shard of `name`, and returns the response.
    fn request(&mut self, name: &str, request: Request) -> Response {
        let index = usize::from(shard_of(name.as_bytes(), SHARDS).0) % CORES;
        let input = Input::Request {
            id: RequestId(1),
            deadline_ns: cores::now(self.ms).after_ms(1_000),
            request: request.into(),
        };
        self.input(index, input);
        self.deliver_all();
        self.responses.pop().unwrap()
    }

    fn acquire(&mut self, name: &str) -> LeaseRef {
        let acquire = LeaseAcquire {
            keyspace: KeyspaceId::DEFAULT,
            name: name.to_owned().into(),
            ttl_ms: 1_000,
            op_id: OpId { stamp_ms: 1, id: 1 },
            wait: false,
        };
        let Response::LeaseHeld(grant) =
            self.request(name, Request::Shard(ShardRequest::LeaseAcquire(acquire)))
        else {
            panic!("{name} is not granted")
        };
        grant.lease
    }

    fn put(&mut self, lease: &LeaseRef, key: &str, id: u128) {
        let write = Write {
            keyspace: KeyspaceId::DEFAULT,
            key: key.to_owned().into(),
            content: Content::Value(Bytes::from_static(b"v")),
            intent: WriteIntent::Blind,
            op_id: OpId {
                stamp_ms: cores::now(self.ms).wall_ms,
                id,
            },
            expires_at_ms: None,
        };
        let lease = lease.clone();
        let response = self.request(
            key,
            Request::Shard(ShardRequest::Write(write, WriteKind::Leased(lease))),
        );
        assert!(matches!(response, Response::Written(_)), "{response:?}");
    }

    fn is_live(&self, key: &str) -> bool {
        let key = key.to_owned().into();
        let result = serve(
            &*self.engine,
            KeyspaceId::DEFAULT,
            SHARDS,
            &Query::Get { key },
        );
        let ReadResult::Key(set) = result.unwrap() else {
            panic!("another answer")
        };
        set.has_live()
    }
}

#[test]
fn attached_keys_are_deleted_when_a_lease_on_the_other_core_expires() {
    let mut node = TwoCoreNode::start();
    let lease = node.acquire("a");
    let keys: Vec<String> = (0..16).map(|n| format!("k{n}")).collect();
    for (key, id) in keys.iter().zip(2..) {
        node.put(&lease, key, id);
    }
    assert!(keys.iter().all(|key| node.is_live(key)));
    node.run(4_000);
    let remaining: Vec<_> = keys.iter().filter(|key| node.is_live(key)).collect();
    assert!(remaining.is_empty(), "{remaining:?}");
}
