//! Tests a node that runs two cores over one storage engine: a request from one core to a shard on
//! the other core must get a response.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::lease::{LeaseAcquire, LeaseRef};
use meridian_core::api::request::{Query, ReadResult, Response, ShardRequest, Write, WriteKind};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Policy;
use meridian_core::catalog::Sharding;
use meridian_core::ids::KeyspaceId;
use meridian_core::reads::serve;

use crate::cores::{Cluster, TestScript, wraps_cluster};

const SHARDS: u16 = 4;

struct TwoCoreNode {
    cluster: Cluster,
}

wraps_cluster!(TwoCoreNode);

impl TwoCoreNode {
    fn start() -> Self {
        let mut script = TestScript::new(1, 1, SHARDS, Policy::default());
        script.core_count = 2;
        Self {
            cluster: script.bootstrap(1_000, 5_000),
        }
    }

    /// Returns the response to `request`, which must succeed without advancing the time.
    fn request(&mut self, request: ShardRequest) -> Response {
        let id = self.send(0, request);
        self.take_response(id).unwrap().unwrap()
    }

    fn acquire(&mut self, name: &str) -> LeaseRef {
        let acquire = LeaseAcquire {
            keyspace: KeyspaceId::DEFAULT,
            name: name.to_owned().into(),
            ttl_ms: 1_000,
            op_id: OpId { stamp_ms: 1, id: 1 },
            wait: false,
        };
        let Response::LeaseHeld(grant) = self.request(ShardRequest::LeaseAcquire(acquire)) else {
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
                stamp_ms: self.now().wall_ms,
                id,
            },
            expires_at_ms: None,
        };
        let lease = lease.clone();
        let response = self.request(ShardRequest::Write(write, WriteKind::Leased(lease)));
        assert!(matches!(response, Response::Written(_)), "{response:?}");
    }

    fn is_live(&self, key: &str) -> bool {
        let key = key.to_owned().into();
        let result = serve(
            &*self.nodes[0].engine,
            KeyspaceId::DEFAULT,
            Sharding::by_key(SHARDS),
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
