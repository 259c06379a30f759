//! A test cluster with a `sync` keyspace and three zones of one or two nodes each.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::read_levels::AnnotatedRead;
use meridian_core::api::request::{
    GroupStatus, LocalRequest, Query, Read, ReadLevel, ReadResult, Receipt, Request, Response,
    ShardRequest, Write, WriteKind,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Mode, Policy, shard_of};
use meridian_core::ids::{KeyspaceId, RequestId};
use meridian_core::scripted::Envelope;
use meridian_core::{Error, Input};
use meridian_storage::Durability;

use crate::cores::{Cluster, TestScript, node_id, wraps_cluster};

pub(crate) use crate::cores::TICK_MS;

/// The longest time without a leader before an election starts, as set by `TimingConfig::default()`.
pub(crate) const ELECTION_MS: u64 = 500;

const SHARDS: u16 = 1;

/// A simulated cluster of three zones with a `sync` keyspace. Nodes are indexed from 0, zone by
/// zone.
pub(crate) struct SyncCluster {
    cluster: Cluster,
}

wraps_cluster!(SyncCluster);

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
        let script = TestScript::new(3, per_zone, shards, policy);
        Self {
            cluster: script.bootstrap(60_000, 10_000),
        }
    }

    /// Advances time by `ms` without sending a tick, so a core does work only if it has asked to be
    /// woken.
    pub(crate) fn wake_after(&mut self, ms: u64) {
        self.now_ms += ms;
        (0..self.nodes.len()).for_each(|node| self.wake(node));
        self.deliver_all();
    }

    /// Passes the next message and a new put to the message's receiver together, as if both had
    /// arrived during a disk write, and runs one iteration of its event loop.
    ///
    /// Returns whether that iteration's writes were synced or only buffered, and the request id of
    /// the put.
    pub(crate) fn deliver_with_put(&mut self, value: &'static str) -> (Durability, RequestId) {
        let Envelope { from, to, message } = self.messages.pop_front().unwrap();
        let peer = Input::Peer {
            from: node_id(from),
            message,
        };
        let write = Write {
            op_id: OpId {
                stamp_ms: 1,
                id: u128::from(self.requests) + 1,
            },
            ..self.build_write(value)
        };
        let (id, put) = self.next_request(to, write, 60_000);

        let durability = self.drive(to, 0, vec![peer, put], 1);
        (durability.unwrap(), id)
    }

    /// Sets the health of a node, such as being low on disk space, and notifies all nodes of it.
    pub(crate) fn set_condition(&mut self, node: usize, condition: NodeCondition) {
        let id = node_id(node);
        for core in 0..self.nodes.len() {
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
        let connected: Vec<usize> = (0..self.nodes.len())
            .filter(|node| !self.isolated[*node])
            .collect();
        connected
            .into_iter()
            .find(|node| self.groups(*node).iter().any(|group| group.is_leader))
    }

    /// Delivers at most `count` messages.
    pub(crate) fn deliver_some(&mut self, count: usize) {
        for _ in 0..count {
            self.deliver_one();
        }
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

    pub(crate) fn put(&mut self, node: usize, value: &str) -> RequestId {
        let write = self.build_write(value);
        self.send(node, Request::from(write))
    }

    /// Submits a put without delivering any messages, and returns the request id.
    pub(crate) fn submit_put(&mut self, node: usize, value: &str) -> RequestId {
        let write = self.build_write(value);
        self.submit(node, Request::from(write))
    }

    /// Sends a put that must reach the given number of zones, and returns the request id.
    pub(crate) fn put_to_zones(&mut self, node: usize, value: &str, zones: u16) -> RequestId {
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

    pub(crate) fn get(&mut self, node: usize, level: ReadLevel) -> RequestId {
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
