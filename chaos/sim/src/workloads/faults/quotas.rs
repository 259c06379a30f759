//! Gives the keyspace a size quota, which each zone exceeds from time to time.
//!
//! A server adds up the sizes of a zone's shards and reports the sum to its cores. The simulator reports a made-up
//! sum, because real sizes only grow in its workload.

use std::collections::BTreeMap;

use meridian_core::api::request::{ControlRequest, Request};
use meridian_core::catalog::quotas::QuotaChange;

use crate::cluster::client_events::Signal;
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::rng::{MS, RandomDraws, RngStreams};
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

const QUOTA_BYTES: u64 = 1 << 20;

/// The time for which a zone stays above or below the quota.
const PERIOD_NS: u64 = 700 * MS;

/// The fraction of the periods in which a zone is above it.
const EXCEEDED_SHARE: f64 = 0.25;

pub(in crate::workloads) struct Quota;

impl Workload for Quota {
    fn on_signal(&mut self, port: &mut Port<'_>, signal: Signal) -> CheckerResult {
        if let Signal::Tick(node) = signal {
            tick_quota(port, node);
        }
        Ok(())
    }
}

/// Reports the keyspace's size to `node`, or requests the quota if there is none yet. Called on each tick.
fn tick_quota(port: &mut Port<'_>, node: usize) {
    let catalog = port
        .cluster
        .nodes
        .catalog_of(node)
        .filter(|_| port.cluster.scenario.has_quota);
    let Some(catalog) = catalog.filter(|catalog| catalog.revision > 0) else {
        return;
    };
    let Some(keyspace) = catalog.keyspace_named(KEYSPACE_NAME) else {
        return;
    };

    if catalog.max_bytes(keyspace).is_none()
        && !port.cluster.is_healing
        && port.cluster.rng.chance(0.02)
    {
        port.request_setting(Request::Control(ControlRequest::SetQuota(
            QuotaChange::KeyspaceSize {
                name: KEYSPACE_NAME.to_owned(),
                max_bytes: Some(QUOTA_BYTES),
            },
        )));
    }

    let (zone, period) = (
        port.cluster.scenario.topology.zone_of(node),
        port.now() / PERIOD_NS,
    );
    let mut rng =
        RngStreams::new(port.cluster.scenario.seed).stream("quota", period << 8 | zone as u64);
    let is_exceeded = !port.cluster.is_healing && rng.chance(EXCEEDED_SHARE);
    if let Some(machine) = port.cluster.nodes.get_mut(node) {
        let bytes = QUOTA_BYTES * u64::from(is_exceeded);
        machine.set_keyspace_bytes(BTreeMap::from([(keyspace.lineage, bytes)]));
    }
}
