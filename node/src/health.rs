//! Determines whether this node is rejecting client requests. The result is reported by
//! `grpc.health.v1`, `kv status` and the metrics.
//!
//! The check runs twice per second. A shard counts as unavailable only after it has rejected
//! requests continuously for several seconds, so that an election is not reported as an outage.
//! `availability` finds the shards that reject requests, including those without a replica on this
//! node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::GroupStatus;
use meridian_core::catalog::Catalog;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};

use crate::availability::{NodeLiveness, UnavailableShard};

/// The interval between health checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a health check waits for the core threads to report the status of their replicas.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a problem must last before it is reported. Several elections could complete in this
/// time.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The error reason with which a keyspace rejects writes when its replication lag to other zones
/// exceeds the configured `--max-lag`.
const LAG_LIMIT_REASON: &str = "RATE_LIMITED";

/// The shards of one keyspace that reject writes for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectingShards {
    pub(crate) keyspace: KeyspaceId,
    /// The error reason that clients receive.
    pub(crate) reason: &'static str,
    /// Whether the shards also reject linearizable reads.
    pub(crate) includes_reads: bool,
    /// Whether only this zone's mirror of the shards is unavailable.
    is_mirror: bool,
    pub(crate) shards: Vec<ShardId>,
}

/// The result of a health check: the client requests that this node is rejecting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeHealth {
    pub(crate) rejections: Vec<RejectingShards>,
    /// Whether the disk is full, or a core thread has been unresponsive for at least
    /// `GRACE_PERIOD`.
    is_stuck: bool,
}

impl NodeHealth {
    /// Returns whether the node is rejecting any client requests.
    pub(crate) fn is_rejecting(&self) -> bool {
        self.is_stuck || !self.rejections.is_empty()
    }

    /// Returns whether a load balancer should take this node out of service.
    ///
    /// This is the case if the node rejects requests, with two exceptions. Rejections due to a
    /// keyspace's replication lag limit are ignored, because no other node would accept those
    /// writes either, and removing the node would deprive its clients of the other keyspaces.
    /// Unavailable mirrors are also ignored, because one stopped node would otherwise take its
    /// entire zone out of service.
    pub(crate) fn is_out_of_service(&self) -> bool {
        let mut rejections = self.rejections.iter();
        self.is_stuck
            || rejections
                .any(|rejection| rejection.reason != LAG_LIMIT_REASON && !rejection.is_mirror)
    }

    /// Returns whether the node is rejecting any linearizable reads. Unavailable mirrors do not
    /// count.
    pub(crate) fn is_rejecting_reads(&self) -> bool {
        let mut rejections = self.rejections.iter();
        rejections.any(|rejection| rejection.includes_reads && !rejection.is_mirror)
    }

    /// Describes why requests to `keyspace` are rejected, or returns `None` if they are served.
    pub(crate) fn keyspace_problem(&self, keyspace: KeyspaceId) -> Option<String> {
        if self.is_stuck {
            return Some("the disk is full, or a core thread is not responding".to_owned());
        }
        let mut rejections = self.rejections.iter();
        let rejection = rejections.find(|rejection| rejection.keyspace == keyspace)?;
        let (count, reason) = (rejection.shards.len(), rejection.reason);
        Some(format!("unavailable shards: {count} ({reason})"))
    }

    /// Describes the first problem for an operator. Returns an empty string if the node is healthy.
    pub(crate) fn reason(&self, catalog: &Catalog) -> String {
        let Some(rejection) = self.rejections.first() else {
            let stuck = if self.is_stuck {
                "one of the node's worker threads is not responding"
            } else {
                ""
            };
            return stuck.to_owned();
        };
        let keyspace = catalog.keyspaces.get(&rejection.keyspace);
        let name = keyspace.map_or("(unknown)", |keyspace| &keyspace.name);
        let operations = if rejection.includes_reads {
            "requests"
        } else {
            "writes"
        };
        let (count, reason) = (rejection.shards.len(), rejection.reason);
        format!("keyspace {name} rejects {operations} in {count} shards: {reason}")
    }
}

/// Remembers between health checks when each shard began to reject requests and when the core
/// threads stopped responding, so that only lasting problems are reported.
#[derive(Debug, Default)]
pub(crate) struct ProblemDurations {
    rejecting_since: BTreeMap<GroupId, Instant>,
    unresponsive_since: Option<Instant>,
}

impl ProblemDurations {
    /// Runs one health check on the status of this node's Raft groups. `groups` is `None` if a core
    /// thread did not respond to the status query.
    pub(crate) fn check(
        &mut self,
        catalog: &Catalog,
        groups: Option<Vec<GroupStatus>>,
        liveness: &NodeLiveness,
        disk: NodeCondition,
    ) -> NodeHealth {
        let unavailable = groups.map(|groups| liveness.unavailable_shards(catalog, &groups));
        let mut health = self.apply_grace_period(Instant::now(), unavailable);
        health.is_stuck |= disk == NodeCondition::DiskFull;
        health
    }

    fn apply_grace_period(
        &mut self,
        now: Instant,
        unavailable: Option<Vec<UnavailableShard>>,
    ) -> NodeHealth {
        let has_persisted =
            |since: &mut Instant| now.saturating_duration_since(*since) >= GRACE_PERIOD;
        let Some(mut unavailable) = unavailable else {
            return NodeHealth {
                rejections: Vec::new(),
                is_stuck: has_persisted(self.unresponsive_since.get_or_insert(now)),
            };
        };
        self.unresponsive_since = None;
        self.rejecting_since
            .retain(|id, _| unavailable.iter().any(|group| group.group == *id));
        unavailable
            .retain(|group| has_persisted(self.rejecting_since.entry(group.group).or_insert(now)));
        NodeHealth {
            rejections: group_by_reason(&unavailable),
            is_stuck: false,
        }
    }
}

fn group_by_reason(unavailable: &[UnavailableShard]) -> Vec<RejectingShards> {
    let mut shards: BTreeMap<_, Vec<ShardId>> = BTreeMap::new();
    for group in unavailable {
        let rejected = group.rejected;
        let Some(reason) = rejected.writes else {
            continue;
        };
        let reads = rejected.reads.is_some();
        let key = (group.group.keyspace, reason, reads, group.is_mirror);
        shards.entry(key).or_default().push(group.group.shard);
    }
    let rejections = shards.into_iter();
    rejections
        .map(|((keyspace, reason, reads, is_mirror), mut shards)| {
            shards.sort_unstable();
            RejectingShards {
                keyspace,
                reason,
                includes_reads: reads,
                is_mirror,
                shards,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use meridian_causal::{Incarnation, ZoneId};
    use meridian_core::api::request::RejectReasons;
    use meridian_core::catalog::{GroupRecord, Keyspace, Policy};

    use super::*;
    use crate::availability::tests::follower;

    const ZONE: ZoneId = ZoneId(1);

    fn group_id(shard: u16) -> GroupId {
        GroupId {
            keyspace: KeyspaceId::DEFAULT,
            shard: ShardId(shard),
            zone: ZONE,
            epoch: 0,
        }
    }

    fn catalog() -> Catalog {
        let mut keyspace = Keyspace::new(KeyspaceId::DEFAULT, "default", 4, Policy::default());
        keyspace.groups = (0..4).map(group_record).collect();
        Catalog {
            keyspaces: BTreeMap::from([(keyspace.id, keyspace)]),
            ..Catalog::default()
        }
    }

    fn group_record(shard: u16) -> GroupRecord {
        GroupRecord {
            id: group_id(shard),
            incarnation: Incarnation::new(ZONE, 1),
            initial_voters: Vec::new(),
            voters: Vec::new(),
            disk_lost: false,
        }
    }

    fn groups(writes: Option<&'static str>, reads: Option<&'static str>) -> Vec<GroupStatus> {
        let group = |shard| GroupStatus {
            rejections: RejectReasons { writes, reads },
            ..follower(group_id(shard))
        };
        (0..4).rev().map(group).collect()
    }

    fn unavailable_shards(
        catalog: &Catalog,
        groups: Option<Vec<GroupStatus>>,
    ) -> Option<Vec<UnavailableShard>> {
        let liveness = NodeLiveness {
            zone: ZONE,
            ..NodeLiveness::default()
        };
        groups.map(|groups| liveness.unavailable_shards(catalog, &groups))
    }

    #[test]
    fn unavailable_mirror_is_reported_but_keeps_the_node_in_the_load_balancer() {
        let mirror = UnavailableShard {
            group: group_id(0),
            rejected: RejectReasons::both(&meridian_core::Error::NoQuorum),
            is_mirror: true,
        };
        let (mut history, start) = (ProblemDurations::default(), Instant::now());
        history.apply_grace_period(start, Some(vec![mirror]));
        let health = history.apply_grace_period(start + GRACE_PERIOD, Some(vec![mirror]));
        assert!(
            health.is_rejecting() && !health.is_out_of_service() && !health.is_rejecting_reads()
        );
    }

    /// Returns the node's health after its Raft groups have continuously had the statuses `groups`
    /// for `time`.
    fn health_after(time: Duration, groups: Option<Vec<GroupStatus>>) -> NodeHealth {
        let (mut history, start) = (ProblemDurations::default(), Instant::now());
        history.apply_grace_period(start, unavailable_shards(&catalog(), groups.clone()));
        history.apply_grace_period(start + time, unavailable_shards(&catalog(), groups))
    }

    #[test]
    fn persistently_rejecting_shards_are_reported_with_their_reason() {
        let health = health_after(GRACE_PERIOD, Some(groups(Some("DISK_FULL"), None)));
        assert!(health.is_rejecting() && !health.is_rejecting_reads());
        assert_eq!(health.rejections.len(), 1);
        assert_eq!(health.rejections[0].shards, [0, 1, 2, 3].map(ShardId));
        let reason = health.reason(&catalog());
        assert_eq!(
            reason,
            "keyspace default rejects writes in 4 shards: DISK_FULL"
        );
        let no_quorum = Some("NO_QUORUM");
        assert!(
            health_after(GRACE_PERIOD, Some(groups(no_quorum, no_quorum))).is_rejecting_reads()
        );
        assert!(health_after(GRACE_PERIOD, Some(groups(no_quorum, no_quorum))).is_out_of_service());
        let lagging = health_after(GRACE_PERIOD, Some(groups(Some(LAG_LIMIT_REASON), None)));
        assert!(lagging.is_rejecting() && !lagging.is_out_of_service());
    }

    #[test]
    fn election_or_briefly_unresponsive_core_is_not_an_outage() {
        let short = GRACE_PERIOD / 2;
        let no_quorum = Some("NO_QUORUM");
        assert!(!health_after(short, Some(groups(no_quorum, no_quorum))).is_rejecting());
        assert!(!health_after(short, None).is_rejecting());
        assert!(health_after(GRACE_PERIOD, None).is_rejecting());
        assert!(!health_after(GRACE_PERIOD, Some(groups(None, None))).is_rejecting());
    }

    #[test]
    fn grace_period_restarts_after_a_shard_recovers() {
        let (mut history, start) = (ProblemDurations::default(), Instant::now());
        let rejected = || Some(groups(Some("NO_QUORUM"), None));
        history.apply_grace_period(start, unavailable_shards(&catalog(), rejected()));
        history.apply_grace_period(
            start + GRACE_PERIOD / 2,
            unavailable_shards(&catalog(), Some(groups(None, None))),
        );
        assert!(
            !history
                .apply_grace_period(
                    start + GRACE_PERIOD,
                    unavailable_shards(&catalog(), rejected())
                )
                .is_rejecting()
        );
    }

    #[test]
    fn deleted_keyspace_reports_no_rejections() {
        let (mut history, start) = (ProblemDurations::default(), Instant::now());
        let rejected = || Some(groups(Some("KEYSPACE_MOVING"), None));
        history.apply_grace_period(start, unavailable_shards(&Catalog::default(), rejected()));
        let health = history.apply_grace_period(
            start + GRACE_PERIOD,
            unavailable_shards(&Catalog::default(), rejected()),
        );
        assert_eq!(health, NodeHealth::default());
    }
}
