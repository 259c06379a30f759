//! Reports how far the other zones have replicated a group's writes.
//!
//! A group that spans zones takes this from Raft. Any other group takes it from the version vectors
//! that replication has received.

use meridian_causal::{VersionVector, ZoneId};

use crate::api::catch_up::{CatchUp, CatchUpMethod, CatchUpTarget};
use crate::api::request::{Response, ZoneLag};
use crate::catalog::replication_peers;
use crate::consensus::Group;
use crate::error::Error;
use crate::limits::CATCH_UP_LAG_MS_MIN;
use crate::node_context::NodeContext;
use crate::replication::Replicator;
use crate::shard::Shard;
use crate::shard::replication::ALL_WRITES;
use crate::shard::replication::backlog::{Backlog, BacklogAccuracy, BacklogReader};
use crate::tracker::wait_reason::{ShardWrites, ZoneAckWait};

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
            let witness = &self.group.witness;
            witness.add_second_holder(self.group.view(), wait.index, &wait.dots(), &mut zones);
        }
        Some((zones, !self.group.degraded_zones().is_empty()))
    }

    /// Determines the writes that `wait` is for, once the prepared parts that it lists are resolved.
    pub(super) fn note_resolved_parts(&self, wait: &mut ZoneAckWait) {
        let Some((shard, (_, writes))) = self.group.shard().zip(wait.shard_writes.as_mut()) else {
            return;
        };
        let is_prepared = |id| shard.locks().prepared().contains_key(id);
        if !matches!(&*writes, ShardWrites::Prepared(ids) if !ids.iter().any(is_prepared)) {
            return;
        }

        // After an alter or a rollback, this zone's writes have other incarnations than its current one.
        let is_remote = |zone| {
            let mut others =
                replication_peers::other_zone_groups(&self.node.catalog, self.group.id);
            others.any(|other| other.id.zone == zone)
        };
        let received = shard.meta().received.iter();
        let own =
            received.filter(|(writer, counter)| !is_remote(writer.zone()) && *counter < ALL_WRITES);
        *writes = ShardWrites::Applied(own.collect());
        wait.index = shard.meta().applied;
    }

    /// Returns the zones that are known to hold a write durably.
    fn zones_holding(&self, wait: &ZoneAckWait) -> Vec<ZoneId> {
        if let Some((_, ShardWrites::Prepared(_))) = wait.shard_writes {
            return Vec::new();
        }
        if self.group.id.spans_zones() {
            let holders = self
                .group
                .is_leader()
                .then(|| self.group.zones_with_entry(wait.index));
            return holders.unwrap_or_default();
        }
        let mut zones = vec![self.group.id.zone];
        let has_writes = |known: &VersionVector| {
            if let Some((_, ShardWrites::Applied(writes))) = &wait.shard_writes {
                return known.includes(writes);
            }
            matches!(&wait.response, Response::Written(receipt) if known.covers(receipt.dot))
        };
        if wait.zones > 1 || wait.shard_writes.is_some() {
            let others = replication_peers::other_zone_groups(&self.node.catalog, self.group.id)
                .filter(|other| {
                    self.replication
                        .known_vector(other.incarnation)
                        .is_some_and(has_writes)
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

        let reader = BacklogReader::load(&*self.node.engine, meta, self.group.id.into())?;
        replication_peers::other_zone_groups(&self.node.catalog, self.group.id)
            .map(|other| {
                let position = self
                    .replication
                    .peer_position(other.incarnation, meta.incarnation);
                Ok(self.to_lag(other.id.zone, reader.backlog(position)?))
            })
            .collect()
    }

    /// Returns the catch-ups of the zones that are connected and behind.
    pub(crate) fn catch_ups(&self) -> Result<Vec<CatchUp>, Error> {
        let mut lagging = self.replication.lagging_zones(self.group, self.node.now);
        if lagging.is_empty() {
            return Ok(Vec::new());
        }

        let catch_ups = self.lag()?.into_iter().filter_map(|lag| {
            let round = lagging.remove(&lag.to)?;
            let method = match round {
                Some(_) => CatchUpMethod::AntiEntropy,
                None if lag.lag_ms >= CATCH_UP_LAG_MS_MIN => CatchUpMethod::Backlog,
                None => return None,
            };
            Some(CatchUp {
                target: CatchUpTarget::Zone(lag.to),
                method,
                queued_bytes: lag.bytes,
                copy: round.unwrap_or_default(),
            })
        });
        Ok(catch_ups.collect())
    }

    fn to_lag(&self, to: ZoneId, backlog: Backlog) -> ZoneLag {
        let now_ms = self.node.now.wall_ms;
        let lag = ZoneLag {
            to,
            lag_ms: now_ms.saturating_sub(backlog.oldest_ms.unwrap_or(now_ms)),
            entries: backlog.entries,
            bytes: backlog.bytes,
        };

        match backlog.accuracy {
            BacklogAccuracy::Reported => lag,
            BacklogAccuracy::UpperBound => lag.into_unreported(),
            // The lag bound is a guarantee, so a write of unknown age counts as exceeding it.
            BacklogAccuracy::AgeUnknown => {
                let keyspace = self.node.catalog.keyspaces.get(&self.group.id.keyspace);
                let bound_ms = keyspace.and_then(|keyspace| keyspace.policy.max_lag_ms);
                let lag_ms = bound_ms
                    .map_or(0, |ms| ms.saturating_add(1))
                    .max(lag.lag_ms);
                ZoneLag { lag_ms, ..lag }.into_unreported()
            }
        }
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
