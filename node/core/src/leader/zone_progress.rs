//! Reports how far the other zones have replicated a group's writes.
//!
//! A group that spans zones takes this from Raft. Any other group takes it from the version vectors
//! that replication has received.

use meridian_causal::{VersionVector, ZoneId};

use crate::api::request::{Response, ZoneLag};
use crate::catalog::replication_peers;
use crate::consensus::Group;
use crate::error::Error;
use crate::node_context::NodeContext;
use crate::replication::Replicator;
use crate::shard::Shard;
use crate::shard::replication::outbox;
use crate::tracker::wait_reason::ZoneAckWait;

/// Read-only access to the zones that hold a group's writes, and to the lag of the other zones.
pub(crate) struct ZoneReplicationProgress<'a> {
    pub(super) node: &'a NodeContext,
    pub(super) group: &'a Group,
    replication: &'a Replicator,
}

impl<'a> ZoneReplicationProgress<'a> {
    /// Creates a `ZoneReplicationProgress` that borrows the components of one replica.
    pub(crate) const fn new(
        node: &'a NodeContext,
        group: &'a Group,
        replication: &'a Replicator,
    ) -> Self {
        Self {
            node,
            group,
            replication,
        }
    }

    /// Returns the zones that hold a write, or `None` if they are too few. The flag is set if the
    /// group is degraded, that is, accepts a majority because other zones are missing.
    pub(super) fn holders_if_enough(&self, wait: &ZoneAckWait) -> Option<(Vec<ZoneId>, bool)> {
        if self.group.is_ack_all_enforced()
            && !(self.group.is_leader() && self.group.is_durable_in_all_zones(wait.index))
        {
            return None;
        }
        let mut zones = self.zones_holding(wait);
        if wait.zones > 1 && zones.len() < usize::from(wait.zones) {
            return None;
        }
        if zones.len() == 1 && self.group.id.spans_zones() {
            self.group
                .add_second_holder(wait.index, &wait.dots(), &mut zones);
        }
        Some((zones, !self.group.degraded_zones().is_empty()))
    }

    /// Returns the zones that are known to hold a write durably.
    fn zones_holding(&self, wait: &ZoneAckWait) -> Vec<ZoneId> {
        if self.group.id.spans_zones() {
            let holders = self
                .group
                .is_leader()
                .then(|| self.group.zones_with_entry(wait.index));
            return holders.unwrap_or_default();
        }
        let mut zones = vec![self.group.id.zone];
        if let Response::Written(receipt) = &wait.response
            && wait.zones > 1
        {
            let others = replication_peers::other_zone_groups(&self.node.catalog, self.group.id)
                .filter(|other| {
                    let known = self.replication.known_vector(other.incarnation);
                    known.is_some_and(|known| known.covers(receipt.dot))
                });
            zones.extend(others.map(|other| other.id.zone));
            zones.sort();
            zones.dedup();
        }
        zones
    }

    /// Returns the error for a waiting write whose deadline has passed, or whose group this replica
    /// no longer leads.
    pub(crate) fn not_reached_error(&self, wait: &ZoneAckWait) -> Error {
        let all_zones = self
            .group
            .is_ack_all_enforced()
            .then(|| self.group.keyspace_zone_count());
        let need = all_zones.unwrap_or_default().max(wait.zones);
        wait.not_reached_error(self.zones_holding(wait), need)
    }

    /// Returns the replication lag of each other zone.
    pub(crate) fn lag(&self) -> Result<Vec<ZoneLag>, Error> {
        let now = self.node.now;
        let Some(meta) = self.group.shard().map(Shard::meta) else {
            return Err(Error::NotLeader { leader: None });
        };
        if let Some(lags) = self.group.zone_lags(now) {
            return Ok(lags);
        }
        let empty = VersionVector::default();
        let others = replication_peers::other_zone_groups(&self.node.catalog, self.group.id);
        others
            .map(|other| {
                let reported = self.replication.known_vector(other.incarnation);
                let acked = reported.unwrap_or(&empty).get(meta.incarnation);
                let (entries, bytes, oldest) = outbox::backlog(
                    &*self.node.engine,
                    meta,
                    self.group.id,
                    meta.incarnation,
                    acked,
                )?;
                let lag_ms =
                    oldest.map_or(0, |oldest| now.wall_ms.saturating_sub(oldest.wall_ms()));
                let lag = ZoneLag {
                    to: other.id.zone,
                    lag_ms,
                    entries,
                    bytes,
                };
                Ok(if reported.is_some() {
                    lag
                } else {
                    lag.into_unreported()
                })
            })
            .collect()
    }

    /// Returns the highest sequence number of this group's writes that every other zone has
    /// acknowledged.
    pub(super) fn min_acked(&self) -> u64 {
        let Some(own) = self.group.shard().map(|shard| shard.meta().incarnation) else {
            return 0;
        };
        let acked =
            replication_peers::other_zone_groups(&self.node.catalog, self.group.id).map(|other| {
                let known = self.replication.known_vector(other.incarnation);
                known.map_or(0, |known| known.get(own))
            });
        acked.min().unwrap_or(0)
    }
}
