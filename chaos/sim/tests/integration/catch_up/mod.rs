//! Tests that replicas, zones and mirrors catch up, and that cleanup keeps up, while a client writes
//! without a pause.

mod cleanup;
mod mirrors;
mod replicas;
mod scenario;
mod snapshots;
mod zones;

use bytes::Bytes;
use meridian_core::api::inputs_outputs::OperatorNotice;
use meridian_core::api::request::{GroupStatus, LocalRequest, ReadLevel, Request, Response};
use meridian_core::catalog::Mode;
use meridian_core::config::{ConfigurableLimits, InjectedBugs};
use meridian_core::ids::KeyspaceId;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, check, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;

/// The rate at which the client writes new keys.
#[derive(Clone, Copy)]
struct Load {
    per_second: u64,
    value_bytes: usize,
    ttl_ms: Option<u64>,
}

impl Load {
    const fn new(per_second: u64, value_bytes: usize) -> Self {
        Self {
            per_second,
            value_bytes,
            ttl_ms: None,
        }
    }
}

/// Zones of one node each, 140 ms apart, with a keyspace of one shard that one client writes.
struct Fixture {
    cluster: WanCluster,
    keyspace: KeyspaceId,
    writes: u64,
    /// The zone of the client.
    client: usize,
}

fn key(number: u64) -> String {
    format!("k{number:08}")
}

impl Fixture {
    fn new(zones: u16, mode: Mode, bounds: ConfigurableLimits) -> Self {
        Self::with_bugs(zones, mode, bounds, InjectedBugs::default())
    }

    fn with_bugs(zones: u16, mode: Mode, bounds: ConfigurableLimits, bugs: InjectedBugs) -> Self {
        let topology = Topology {
            zones,
            nodes_per_zone: 1,
        };
        let mut cluster = WanCluster::with_bounds(topology, |_, _| 70, bugs, bounds);
        let spec = KeyspaceSpec {
            mode,
            home: (mode != Mode::Async).then_some(0),
            ..KeyspaceSpec::SYNC
        };
        let keyspace = spec.create(&mut cluster, "data").unwrap();
        Self {
            cluster,
            keyspace,
            writes: 0,
            client: 0,
        }
    }

    /// Runs for `seconds` under `load`.
    fn run(&mut self, load: Load, seconds: u64) {
        let (first, value) = (self.writes, Bytes::from(vec![7; load.value_bytes]));
        for ms in 1..=seconds * 1_000 {
            while self.writes < first + ms * load.per_second / 1_000 {
                let mut write = put(
                    &mut self.cluster,
                    self.keyspace,
                    &key(self.writes),
                    value.clone(),
                );
                write.expires_at_ms = load.ttl_ms.map(|ttl_ms| write.op_id.stamp_ms + ttl_ms);
                self.cluster.submit(self.client, Request::from(write));
                self.writes += 1;
            }
            self.cluster.run(1);
        }
        check(&self.cluster).unwrap();
    }

    /// Returns whether `zone` stores the client's write with this number.
    fn has_write(&mut self, zone: usize, number: u64) -> bool {
        let read = get(self.keyspace, &key(number), ReadLevel::Eventual);
        let id = self.cluster.submit(zone, read);
        let response = self.cluster.await_response(id, 20).and_then(Result::ok);
        response.is_some_and(|response| value_of(&response).is_some())
    }

    /// Runs under `load` until `zone` is at most a second behind. Returns whether that happened in time.
    fn catches_up(&mut self, zone: usize, load: Load, seconds_max: u64) -> bool {
        (0..seconds_max).any(|_| {
            let number = self.writes;
            self.run(load, 1);
            self.has_write(zone, number)
        })
    }

    fn limit_links_to(&mut self, zone: usize, bits_per_s: u64) {
        for from in (0..self.cluster.nodes.len()).filter(|from| *from != zone) {
            self.cluster
                .script
                .bandwidth
                .limit(from, zone, bits_per_s, u64::MAX);
        }
    }

    /// Runs for `seconds` under `load` while `zone` is partitioned from the others.
    fn partition(&mut self, zone: usize, load: Load, seconds: u64) {
        self.cluster
            .intercept(move |envelope| (envelope.from == zone) != (envelope.to == zone));
        self.run(load, seconds);
        self.cluster.intercept(|_| false);
        self.cluster.intercepted.clear();
    }

    fn bytes_sent_to(&self, zone: usize) -> usize {
        let links = self.cluster.script.traffic.iter();
        let inbound = links.filter(|((from, to), _)| *to == zone && *from != zone);
        inbound.map(|(_, traffic)| traffic.total_bytes).sum()
    }

    fn count_notices(&self, is_counted: impl Fn(&OperatorNotice) -> bool) -> usize {
        let notices = self.cluster.script.notices.iter();
        notices.filter(|notice| is_counted(notice)).count()
    }

    fn status(&mut self, node: usize) -> GroupStatus {
        let groups = match self
            .cluster
            .call(node, Request::Local(LocalRequest::Groups))
        {
            Ok(Response::Groups(groups)) => groups,
            _ => Vec::new(),
        };
        let mut groups = groups.into_iter();
        groups
            .find(|status| status.group.keyspace == self.keyspace)
            .unwrap()
    }
}
