//! Determines whether this node is rejecting client requests. The result is reported by
//! `grpc.health.v1`, `kv status` and the metrics.
//!
//! The check runs twice per second. A shard counts as unavailable only after it has rejected
//! requests continuously for several seconds, so that an election is not reported as an outage.
//! `availability` finds the shards that reject requests, including those without a replica on this
//! node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_core::api::fitness::Fitness;
use meridian_core::api::request::GroupStatus;
use meridian_core::catalog::Catalog;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};

use crate::availability::{Liveness, UnavailableShard};

/// The interval between health checks.
pub(crate) const EVERY: Duration = Duration::from_millis(500);

/// The timeout for querying the cores during a health check.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a problem must last before it is reported. Several elections could complete in this
/// time.
const GRACE: Duration = Duration::from_secs(3);

/// The error reason with which a keyspace rejects writes when replication to other zones exceeds
/// its lag limit.
const BOUND: &str = "RATE_LIMITED";

/// The shards of one keyspace that reject writes for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) keyspace: KeyspaceId,
    /// The error reason that clients receive.
    pub(crate) reason: &'static str,
    /// Whether the shards also reject linearizable reads.
    pub(crate) reads: bool,
    /// Whether only this zone's mirror of the shards is unavailable.
    is_mirror: bool,
    pub(crate) shards: Vec<ShardId>,
}

/// The result of a health check: the client requests that this node is rejecting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) refusals: Vec<Refusal>,
    /// Whether the disk is full or a core has been unresponsive for the grace period.
    is_stuck: bool,
}

impl Health {
    /// Returns whether the node is rejecting any client requests.
    pub(crate) fn refuses(&self) -> bool {
        self.is_stuck || !self.refusals.is_empty()
    }

    /// Returns whether a load balancer should take this node out of service.
    ///
    /// This is `is_rejecting` with two exceptions. Rejections due to a keyspace's lag limit are
    /// ignored, because no other node would accept those writes either, and removing the node would
    /// deprive its clients of the other keyspaces. Unavailable mirrors are also ignored, because
    /// one stopped node would otherwise take its entire zone out of service.
    pub(crate) fn refuses_here(&self) -> bool {
        let mut refusals = self.refusals.iter();
        self.is_stuck || refusals.any(|refusal| refusal.reason != BOUND && !refusal.is_mirror)
    }

    /// Returns whether the node is rejecting any linearizable reads.
    pub(crate) fn refuses_reads(&self) -> bool {
        let mut refusals = self.refusals.iter();
        refusals.any(|refusal| refusal.reads && !refusal.is_mirror)
    }

    /// Describes the first problem for an operator. Returns an empty string if the node is healthy.
    pub(crate) fn reason(&self, catalog: &Catalog) -> String {
        let Some(refusal) = self.refusals.first() else {
            let stuck = if self.is_stuck {
                "one of the node's worker threads is not responding"
            } else {
                ""
            };
            return stuck.to_owned();
        };
        let keyspace = catalog.keyspaces.get(&refusal.keyspace);
        let name = keyspace.map_or("(unknown)", |keyspace| &keyspace.name);
        let what = if refusal.reads { "requests" } else { "writes" };
        let (count, reason) = (refusal.shards.len(), refusal.reason);
        format!("keyspace {name} rejects {what} in {count} shards: {reason}")
    }
}

/// Tracks across health checks since when each group has been rejecting requests, and since when
/// the cores have been unresponsive.
#[derive(Debug, Default)]
pub(crate) struct Looks {
    refused_since: BTreeMap<GroupId, Instant>,
    silent_since: Option<Instant>,
}

impl Looks {
    /// Runs one health check on the group statuses that the cores reported. `groups` is `None` if a
    /// core did not respond.
    pub(crate) fn look(
        &mut self,
        catalog: &Catalog,
        groups: Option<Vec<GroupStatus>>,
        liveness: &Liveness,
        disk: Fitness,
    ) -> Health {
        let refusing = groups.map(|groups| liveness.unavailable_shards(catalog, &groups));
        let mut health = self.judge(Instant::now(), refusing);
        health.is_stuck |= disk == Fitness::Full;
        health
    }

    fn judge(&mut self, now: Instant, refusing: Option<Vec<UnavailableShard>>) -> Health {
        let lasts = |since: &mut Instant| now.saturating_duration_since(*since) >= GRACE;
        let Some(mut refusing) = refusing else {
            return Health {
                refusals: Vec::new(),
                is_stuck: lasts(self.silent_since.get_or_insert(now)),
            };
        };
        self.silent_since = None;
        self.refused_since
            .retain(|id, _| refusing.iter().any(|group| group.group == *id));
        refusing.retain(|group| lasts(self.refused_since.entry(group.group).or_insert(now)));
        Health {
            refusals: by_reason(&refusing),
            is_stuck: false,
        }
    }
}

fn by_reason(refusing: &[UnavailableShard]) -> Vec<Refusal> {
    let mut shards: BTreeMap<_, Vec<ShardId>> = BTreeMap::new();
    for group in refusing {
        let refused = group.refused;
        let Some(reason) = refused.writes else {
            continue;
        };
        let reads = refused.reads.is_some();
        let of = (group.group.keyspace, reason, reads, group.is_mirror);
        shards.entry(of).or_default().push(group.group.shard);
    }
    let refusals = shards.into_iter();
    refusals
        .map(|((keyspace, reason, reads, is_mirror), mut shards)| {
            shards.sort_unstable();
            Refusal {
                keyspace,
                reason,
                reads,
                is_mirror,
                shards,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use meridian_causal::{Incarnation, ZoneId};
    use meridian_core::api::request::Refused;
    use meridian_core::catalog::{GroupRecord, Keyspace, Policy};

    use super::*;
    use crate::availability::tests::follower;

    const ZONE: ZoneId = ZoneId(1);

    fn id(shard: u16) -> GroupId {
        GroupId {
            keyspace: KeyspaceId::DEFAULT,
            shard: ShardId(shard),
            zone: ZONE,
            epoch: 0,
        }
    }

    fn catalog() -> Catalog {
        let mut keyspace = Keyspace::new(KeyspaceId::DEFAULT, "default", 4, Policy::default());
        keyspace.groups = (0..4).map(record).collect();
        Catalog {
            keyspaces: BTreeMap::from([(keyspace.id, keyspace)]),
            ..Catalog::default()
        }
    }

    fn record(shard: u16) -> GroupRecord {
        GroupRecord {
            id: id(shard),
            incarnation: Incarnation::new(ZONE, 1),
            founders: Vec::new(),
            voters: Vec::new(),
            disk_lost: false,
        }
    }

    fn groups(writes: Option<&'static str>, reads: Option<&'static str>) -> Vec<GroupStatus> {
        let group = |shard| GroupStatus {
            refused: Refused { writes, reads },
            ..follower(id(shard))
        };
        (0..4).rev().map(group).collect()
    }

    fn refusing(
        catalog: &Catalog,
        groups: Option<Vec<GroupStatus>>,
    ) -> Option<Vec<UnavailableShard>> {
        let liveness = Liveness {
            zone: ZONE,
            ..Liveness::default()
        };
        groups.map(|groups| liveness.unavailable_shards(catalog, &groups))
    }

    #[test]
    fn an_unavailable_mirror_is_reported_but_keeps_the_node_in_the_load_balancer() {
        let mirror = UnavailableShard {
            group: id(0),
            refused: Refused::both(&meridian_core::Error::NoQuorum),
            is_mirror: true,
        };
        let (mut looks, begun) = (Looks::default(), Instant::now());
        looks.judge(begun, Some(vec![mirror]));
        let health = looks.judge(begun + GRACE, Some(vec![mirror]));
        assert!(health.refuses() && !health.refuses_here() && !health.refuses_reads());
    }

    /// Returns the health after the cores have reported `groups` continuously for `time`.
    fn after(time: Duration, groups: Option<Vec<GroupStatus>>) -> Health {
        let (mut looks, begun) = (Looks::default(), Instant::now());
        looks.judge(begun, refusing(&catalog(), groups.clone()));
        looks.judge(begun + time, refusing(&catalog(), groups))
    }

    #[test]
    fn shards_that_refuse_for_long_are_named_with_their_reason() {
        let health = after(GRACE, Some(groups(Some("DISK_FULL"), None)));
        assert!(health.refuses() && !health.refuses_reads());
        assert_eq!(health.refusals.len(), 1);
        assert_eq!(health.refusals[0].shards, [0, 1, 2, 3].map(ShardId));
        let reason = health.reason(&catalog());
        assert_eq!(
            reason,
            "keyspace default rejects writes in 4 shards: DISK_FULL"
        );
        let lost = Some("NO_QUORUM");
        assert!(after(GRACE, Some(groups(lost, lost))).refuses_reads());
        assert!(after(GRACE, Some(groups(lost, lost))).refuses_here());
        let bound = after(GRACE, Some(groups(Some(BOUND), None)));
        assert!(bound.refuses() && !bound.refuses_here());
    }

    #[test]
    fn an_election_and_a_core_that_is_late_once_are_no_outage() {
        let short = GRACE / 2;
        let lost = Some("NO_QUORUM");
        assert!(!after(short, Some(groups(lost, lost))).refuses());
        assert!(!after(short, None).refuses());
        assert!(after(GRACE, None).refuses());
        assert!(!after(GRACE, Some(groups(None, None))).refuses());
    }

    #[test]
    fn what_is_taken_again_in_between_begins_anew() {
        let (mut looks, begun) = (Looks::default(), Instant::now());
        let refused = || Some(groups(Some("NO_QUORUM"), None));
        looks.judge(begun, refusing(&catalog(), refused()));
        looks.judge(
            begun + GRACE / 2,
            refusing(&catalog(), Some(groups(None, None))),
        );
        assert!(
            !looks
                .judge(begun + GRACE, refusing(&catalog(), refused()))
                .refuses()
        );
    }

    #[test]
    fn a_keyspace_that_is_gone_refuses_nobody() {
        let (mut looks, begun) = (Looks::default(), Instant::now());
        let refused = || Some(groups(Some("KEYSPACE_MOVING"), None));
        looks.judge(begun, refusing(&Catalog::default(), refused()));
        let health = looks.judge(begun + GRACE, refusing(&Catalog::default(), refused()));
        assert_eq!(health, Health::default());
    }
}
