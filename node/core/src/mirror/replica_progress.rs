//! The coordinator's record of how far the replicas of each mirrored shard have received the cuts.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::mirror::ShardMirrorReport;
use crate::ids::ShardId;

/// One of the two replicas of a mirrored shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReplicaRole {
    /// The replica that fetches cuts from the home zone while it is up to date.
    Primary,
    /// The replica that copies cuts from the primary, and replaces it while it is down.
    Standby,
}

type MirrorReplica = (ShardId, ReplicaRole);

/// The last progress report of each replica, and the state of the requests for new ones.
#[derive(Default)]
pub(super) struct ReplicaProgress {
    reports: BTreeMap<MirrorReplica, ShardMirrorReport>,
    /// The replicas that did not respond to the last request, or whose node is down.
    unresponsive: BTreeSet<MirrorReplica>,
    in_flight: BTreeSet<MirrorReplica>,
}

impl ReplicaProgress {
    /// Records that a request is sent to a replica. Returns `false` if one is already in flight.
    pub(super) fn begin_poll(&mut self, shard: ShardId, role: ReplicaRole) -> bool {
        self.in_flight.insert((shard, role))
    }

    /// Records a replica's report, or with `None` its failure to respond.
    pub(super) fn record(
        &mut self,
        shard: ShardId,
        role: ReplicaRole,
        report: Option<ShardMirrorReport>,
    ) {
        let replica = (shard, role);
        self.in_flight.remove(&replica);
        match report {
            Some(report) => {
                self.unresponsive.remove(&replica);
                self.reports.insert(replica, report);
            }
            None => self.mark_unresponsive(shard, role),
        }
    }

    /// Stops waiting for a replica until its next report.
    pub(super) fn mark_unresponsive(&mut self, shard: ShardId, role: ReplicaRole) {
        self.unresponsive.insert((shard, role));
    }

    /// Returns the shards whose primary is unresponsive.
    pub(super) fn unresponsive_primaries(&self) -> impl Iterator<Item = ShardId> {
        let replicas = self.unresponsive.iter();
        replicas.filter_map(|(shard, role)| (*role == ReplicaRole::Primary).then_some(*shard))
    }

    /// Returns the last report of a replica, unless it is unresponsive.
    pub(super) fn live_report(
        &self,
        shard: ShardId,
        role: ReplicaRole,
    ) -> Option<&ShardMirrorReport> {
        let report = self.reports.get(&(shard, role));
        report.filter(|_| !self.unresponsive.contains(&(shard, role)))
    }

    /// Returns the last reports of a shard's responsive replicas, the primary's first.
    pub(super) fn live_reports(&self, shard: ShardId) -> impl Iterator<Item = &ShardMirrorReport> {
        let roles = [ReplicaRole::Primary, ReplicaRole::Standby].into_iter();
        roles.filter_map(move |role| self.live_report(shard, role))
    }

    /// Returns the last report of every replica, including the unresponsive ones.
    pub(super) fn all_reports(&self) -> impl Iterator<Item = &ShardMirrorReport> {
        self.reports.values()
    }

    /// Returns the bytes and keys that have arrived of the cut `view`, counting each shard once.
    pub(super) fn received(&self, view: u64) -> (u64, u64) {
        let mut by_shard: BTreeMap<ShardId, (u64, u64)> = BTreeMap::new();
        for ((shard, _), report) in &self.reports {
            if report.receiving.unwrap_or(report.durable).1 == view {
                by_shard.entry(*shard).or_insert(report.received);
            }
        }
        let shards = by_shard.into_values();
        shards.fold((0, 0), |sum, shard| (sum.0 + shard.0, sum.1 + shard.1))
    }

    /// Returns whether a responsive replica of `shard` that is up to date still has to receive the
    /// generation `expected`. `current` is the number of the generation that the zone serves.
    ///
    /// A replica that is catching up on an earlier generation does not delay the zone, because it
    /// may have to copy the whole shard.
    pub(super) fn is_awaited(&self, shard: ShardId, expected: (u64, u64), current: u64) -> bool {
        self.live_reports(shard).any(|report| {
            let is_up_to_date = report.durable.0 >= current || report.receiving == Some(expected);
            is_up_to_date && report.durable != expected
        })
    }
}
