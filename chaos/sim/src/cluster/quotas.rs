//! Gives the keyspace a size quota, which each zone exceeds from time to time.
//!
//! A server adds up the sizes of a zone's shards and reports the sum to its cores. The simulator reports a made-up
//! sum, because real sizes only grow in its workload.

use std::collections::BTreeMap;

use meridian_core::api::request::{ControlRequest, Request};
use meridian_core::catalog::quotas::QuotaChange;

use super::Cluster;
use super::keyspace::KEYSPACE_NAME;
use crate::rng::{MS, RandomDraws, RngStreams};

const QUOTA_BYTES: u64 = 1 << 20;

/// The time for which a zone stays above or below the quota.
const PERIOD_NS: u64 = 700 * MS;

/// The fraction of the periods in which a zone is above it.
const EXCEEDED_SHARE: f64 = 0.25;

impl Cluster {
    /// Reports the keyspace's size to `node`, or requests the quota if there is none yet. Called on each tick.
    pub(crate) fn tick_quota(&mut self, node: usize) {
        let catalog = self
            .nodes
            .catalog_of(node)
            .filter(|_| self.scenario.has_quota);
        let Some(catalog) = catalog.filter(|catalog| catalog.revision > 0) else {
            return;
        };
        let Some(keyspace) = catalog.keyspace_named(KEYSPACE_NAME) else {
            return;
        };

        if catalog.max_bytes(keyspace).is_none() && !self.is_healing && self.rng.chance(0.02) {
            self.request_setting(Request::Control(ControlRequest::SetQuota(
                QuotaChange::KeyspaceSize {
                    name: KEYSPACE_NAME.to_owned(),
                    max_bytes: Some(QUOTA_BYTES),
                },
            )));
        }

        let (zone, period) = (
            self.scenario.topology.zone_of(node),
            self.queue.now() / PERIOD_NS,
        );
        let mut rng =
            RngStreams::new(self.scenario.seed).stream("quota", period << 8 | zone as u64);
        let is_exceeded = !self.is_healing && rng.chance(EXCEEDED_SHARE);
        if let Some(machine) = self.nodes.get_mut(node) {
            let bytes = QUOTA_BYTES * u64::from(is_exceeded);
            machine.set_keyspace_bytes(BTreeMap::from([(keyspace.lineage, bytes)]));
        }
    }
}
