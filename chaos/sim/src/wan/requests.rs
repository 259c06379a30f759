//! Builds and sends the requests of the WAN experiments.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::request::{
    KeyspaceChange, KeyspaceCreate, Query, Read, ReadLevel, ReadResult, Request, Response, Write,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::ids::KeyspaceId;

use crate::node::zone_id;
use crate::wan_cluster::WanCluster;

/// Time in which a new keyspace elects its leaders and moves them to its home zone.
const SETTLE_MS: u64 = 6_000;

/// Returns the one-way delays of the benchmarks: 30 ms between the first two zones, 50 ms between
/// the second and third, and 70 ms otherwise.
pub fn benchmark_delay_ms(from: usize, to: usize) -> u64 {
    match (from.min(to), from.max(to)) {
        (0, 1) => 30,
        (1, 2) => 50,
        _ => 70,
    }
}

/// The settings of a keyspace to create.
#[derive(Clone, Copy, Debug)]
pub struct KeyspaceSpec {
    /// The mode.
    pub mode: Mode,
    /// The index of the home zone.
    pub home: Option<usize>,
    /// The number of shards.
    pub shards: u16,
    /// The read leases.
    pub leases: ReadLeases,
}

impl KeyspaceSpec {
    /// One `sync` shard that the first zone leads, without read leases.
    pub const SYNC: Self = Self {
        mode: Mode::Sync,
        home: Some(0),
        shards: 1,
        leases: ReadLeases::Off,
    };

    /// Creates the keyspace, and runs the cluster until its leaders have settled.
    pub fn create(self, cluster: &mut WanCluster, name: &str) -> Result<KeyspaceId, String> {
        let create = KeyspaceCreate {
            name: name.to_owned(),
            shards: Some(self.shards),
            policy: Policy {
                mode: self.mode,
                home: self.home.map(zone_id),
                ..Policy::default()
            },
            local_zone: zone_id(0),
        };
        let settings = KeyspaceSettings {
            read_leases: Some(self.leases),
            ..KeyspaceSettings::default()
        };
        let response = cluster.call(0, KeyspaceChange::create(create).with_settings(settings));
        cluster.run(SETTLE_MS);
        match response {
            Ok(Response::KeyspaceCreated(id)) => Ok(id),
            other => Err(format!("cannot create keyspace {name}: {other:?}")),
        }
    }
}

/// Returns an unconditional put with a new op id.
pub fn put(
    cluster: &mut WanCluster,
    keyspace: KeyspaceId,
    key: &str,
    value: impl Into<Bytes>,
) -> Write {
    Write {
        keyspace,
        key: key.to_owned().into(),
        content: Content::Value(value.into()),
        intent: WriteIntent::Overwrite,
        op_id: OpId {
            stamp_ms: cluster.clock(0).wall_ms,
            id: cluster.next_id().into(),
        },
        expires_at_ms: None,
    }
}

/// Returns a read of one key.
pub fn get(keyspace: KeyspaceId, key: &str, level: ReadLevel) -> Request {
    let query = Query::Get {
        key: key.to_owned().into(),
    };
    Request::from(Read {
        keyspace,
        level,
        query,
        session: None,
    })
}

/// Returns the value in the response to [`get`], if the key exists.
pub fn value_of(response: &Response) -> Option<Bytes> {
    let Response::Read(result) = response else {
        return None;
    };
    let result = if let ReadResult::Mirrored(inner, _) = result {
        inner
    } else {
        result
    };
    let ReadResult::Key(set) = result else {
        return None;
    };
    set.siblings()
        .iter()
        .find_map(|sibling| sibling.content.value().cloned())
}

/// Returns an error if a checker has found a violation.
pub fn check(cluster: &WanCluster) -> Result<(), String> {
    cluster
        .script
        .violation
        .as_ref()
        .map_or(Ok(()), |violation| Err(format!("{violation:?}")))
}
