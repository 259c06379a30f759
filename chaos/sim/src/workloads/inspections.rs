//! The requests with which servers and tools inspect a keyspace. They are sent throughout the faults, and each kind must succeed
//! afterwards.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_core::api::key_count::CountKind;
use meridian_core::api::mirror::MirrorRequest;
use meridian_core::api::request::{
    ControlRequest, LocalRequest, Query, Read, ReadLevel, Request, ShardRequest,
};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::{Keyspace, Mode, shard_of};
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;

const NAME: &str = "inspections";
const STEP_NS: u64 = 150 * MS;

/// The name of a lock of `workloads::locks`.
const LOCK: Bytes = Bytes::from_static(b"l/0");

pub(super) struct Inspections {
    rng: SmallRng,
    /// The indexes of the requests that have not succeeded since the faults ended.
    unfinished: BTreeSet<usize>,
    last_error: Option<String>,
}

impl Inspections {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let count = KINDS * usize::from(scenario.has_feature(NAME));
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            unfinished: (0..count).collect(),
            last_error: None,
        }
    }
}

const KINDS: usize = 10;

/// Returns the request of each kind that applies to the mode of `keyspace`.
fn requests(keyspace: &Keyspace, since_ms: u64) -> [Option<Request>; KINDS] {
    let (policy, shard, keyspace) = (
        &keyspace.policy,
        shard_of(&LOCK, keyspace.shards),
        keyspace.id,
    );
    let read = |query| {
        Some(
            Read {
                keyspace,
                level: ReadLevel::Linearizable,
                query,
                session: None,
            }
            .into(),
        )
    };
    let has_peers = policy.mode == Mode::Async && policy.zones.len() > 1;
    [
        read(Query::Leases {
            shard,
            names: vec![LOCK],
        }),
        read(Query::LeasePage {
            shard,
            from: Bytes::new(),
        }),
        read(Query::DigestPage {
            shard,
            from: Bytes::new(),
        }),
        read(Query::RecoveredWrites {
            shard,
            from: Bytes::new(),
        }),
        read(Query::Count {
            shard,
            kind: CountKind::Keys(ConflictPolicy::Siblings),
        }),
        Some(ShardRequest::WriteCheck { keyspace, shard }.into()),
        (policy.mode == Mode::Snapshot && policy.zones.len() > 1).then(|| {
            ShardRequest::Mirrors {
                keyspace,
                request: MirrorRequest::Status,
            }
            .into()
        }),
        has_peers.then_some(Request::Local(LocalRequest::AwaitZones {
            keyspace,
            zones: 2,
            since_ms,
        })),
        Some(Request::Local(LocalRequest::ReplicaHealth)),
        Some(ControlRequest::UpgradeFinish.into()),
    ]
}

impl Workload for Inspections {
    fn start(&mut self, port: &mut Port<'_>) {
        port.wake_after(SEC, 0);
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        let Some(&kind) = self
            .unfinished
            .iter()
            .nth(self.rng.index(self.unfinished.len()))
        else {
            return Ok(());
        };
        port.wake_after(STEP_NS, 0);

        let zone = port.pick_zone(&mut self.rng);
        let node = port.pick_node(zone, &mut self.rng);
        let catalog = port.cluster.nodes.catalog_of(node).unwrap_or_default();
        let Some(keyspace) = catalog.keyspace_named(KEYSPACE_NAME) else {
            return Ok(());
        };

        match requests(keyspace, port.stamp_ms(zone))
            .into_iter()
            .nth(kind)
            .flatten()
        {
            Some(request) => {
                port.send(Call::new(kind, node, request, 2 * SEC));
            }
            None if port.cluster.is_healing => {
                self.unfinished.remove(&kind);
            }
            None => {}
        }
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        match outcome {
            Some(Ok(_)) => {
                port.count(NAME);
                self.unfinished
                    .retain(|kind| !port.cluster.is_healing || *kind != id.client());
            }
            Some(Err(error)) => self.last_error = Some(error.to_string()),
            None => {}
        }
        Ok(())
    }

    fn obstacle(&mut self, _: &mut Port<'_>) -> Option<String> {
        let kind = self.unfinished.first()?;
        Some(format!(
            "inspection {kind} does not succeed; the last error is {:?}",
            self.last_error
        ))
    }
}
