//! A test cluster of three zones, by default with one node each.

use bytes::Bytes;
use meridian_causal::{Content, OpId, Sibling, ZoneId};
use meridian_core::api::request::{
    DriverRequest, Query, Read, ReadLevel, ReadResult, Receipt, Request, Response, Write,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Policy;
use meridian_core::catalog::Sharding;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::reads::serve;
use meridian_core::scripted::Envelope;
use meridian_core::{Error, Input, Outputs, TurnBatch};
use meridian_storage::Engine;

use crate::cores;
use crate::cores::{Cluster, TestScript, wraps_cluster};

pub(crate) use crate::cores::TICK_MS;

pub(crate) const ZONES: usize = 3;

pub(crate) struct SimulatedZones {
    cluster: Cluster,
    operations: u128,
}

wraps_cluster!(SimulatedZones);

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
        let mut script = TestScript::new(3, per_zone, shards, policy);
        script.allows_damage = true;
        Self {
            cluster: script.bootstrap(60_000, 20_000),
            operations: 0,
        }
    }

    /// Tells every node that its links are connected, and lets the groups settle.
    pub(crate) fn connect(&mut self) {
        cores::announce_release(self);
        self.run(2_000);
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

    pub(crate) fn send_write(&mut self, node: usize, write: Write) -> Result<Receipt, Error> {
        match self.request(node, Request::from(write)) {
            Some(Ok(Response::Written(receipt))) => Ok(receipt),
            Some(Err(error)) => Err(error),
            other => panic!("answered at once, with everything delivered: {other:?}"),
        }
    }

    pub(crate) fn build_write(&mut self, node: usize, key: &str, content: Content) -> Write {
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
    /// write of the `local` key. For each turn of the `local` node, returns whether the local write
    /// had been acknowledged by then, and whether the remote write had been merged.
    pub(crate) fn write_during_merge(
        &mut self,
        remote: (usize, &str),
        local: (usize, &str),
    ) -> Vec<(bool, bool)> {
        let content = || Content::Value(Bytes::from_static(b"v"));
        let request = Request::from(self.build_write(remote.0, remote.1, content()));
        self.submit(remote.0, request);
        let now = self.now();
        let request = Request::from(self.build_write(local.0, local.1, content()));
        let (_, write) = self.next_request(local.0, request, 60_000);
        let keyspace = self.keyspace(local.0);
        let mut core = self.nodes[local.0].core.take().unwrap();
        let mut out = Outputs::default();
        for Envelope { from, to, message } in std::mem::take(&mut self.messages) {
            if to == local.0 {
                let from = cores::node_id(from);
                core.step(now, Input::Peer { from, message }, &mut out);
            }
        }
        core.step(now, write, &mut out);
        let mut turns = Vec::new();
        while let Some(turn) = core.turn(now, &mut out) {
            let engine = &self.nodes[local.0].engine;
            engine.write(&turn.batch, turn.durability).unwrap();
            core.on_batch_written(now, &mut out);
            let key = Bytes::copy_from_slice(remote.1.as_bytes());
            let stored = serve(
                &**engine,
                keyspace,
                Sharding::by_key(self.script.shards),
                &Query::Get { key },
            );
            let merged = matches!(stored.unwrap(), ReadResult::Key(set) if !set.is_empty());
            turns.push((!out.replies.is_empty(), merged));
        }
        self.nodes[local.0].core = Some(core);
        turns
    }

    /// Submits a write to a node and returns the turn that the node starts for it. The turn's write
    /// batch is not written to the engine.
    pub(crate) fn begin_write(&mut self, node: usize, key: &str, text: &str) -> TurnBatch {
        let content = Content::Value(Bytes::copy_from_slice(text.as_bytes()));
        let request = Request::from(self.build_write(node, key, content));
        let (now, mut out) = (self.now(), Outputs::default());
        let (_, input) = self.next_request(node, request, 60_000);
        let core = self.nodes[node].core.as_mut().unwrap();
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
        let id = self.send_within(node, request, 1_000);
        self.take_response(id)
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
        request: impl Into<DriverRequest>,
        timeout_ms: u64,
    ) -> Result<Response, Error> {
        let id = self.send_within(node, request, timeout_ms);
        let response = self.await_response(id, timeout_ms);
        response.unwrap_or_else(|| panic!("no answer in {timeout_ms} ms"))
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
            Sharding::by_key(self.script.shards),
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
        for zone in 1..ZONES {
            assert_eq!(
                self.siblings(zone * self.script.per_zone, key),
                first,
                "{key} in zone {}",
                zone + 1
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
        assert!(self.has_equal_digests());
    }

    pub(crate) fn has_equal_digests(&self) -> bool {
        (0..self.script.shards).map(ShardId).all(|shard| {
            let query = Query::Digest { shard };
            let digest = |node: usize| {
                let engine = &*self.nodes[node].engine;
                serve(
                    engine,
                    self.keyspace(node),
                    Sharding::by_key(self.script.shards),
                    &query,
                )
                .unwrap()
            };
            (1..ZONES).all(|zone| digest(zone * self.script.per_zone) == digest(0))
        })
    }

    pub(crate) fn incarnation(&self, zone: usize) -> meridian_causal::Incarnation {
        let core = self.nodes[1].core.as_ref().unwrap();
        let zone = ZoneId(u16::try_from(zone).unwrap() + 1);
        let catalog = core.catalog();
        let record = catalog.group_of(KeyspaceId::DEFAULT, ShardId(0), zone);
        record.unwrap().incarnation
    }
}
