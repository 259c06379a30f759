//! Detects problems on the nodes that responded, such as full disks, clock skew, expiring
//! certificates and missing replicas.

use std::collections::BTreeSet;

use meridian_proto::admin::v1 as pb;

use crate::finding::Finding;
use crate::remedy::RETIRE_NEEDS_QUORUM;
use crate::survey::Survey;
use crate::words::{DAY_MS, listed, moment};

/// Replication lag above this threshold is reported even if the two zones can reach each other.
const LAG_MS: u64 = 5_000;

/// A certificate that expires within this period is reported.
const CERTIFICATE_MS: u64 = 14 * DAY_MS;

pub(crate) fn findings(survey: &Survey<'_>) -> Vec<Finding> {
    let mut found: Vec<Finding> = survey
        .topology
        .zones
        .iter()
        .filter_map(|zone| retiring(survey, zone))
        .collect();
    for status in survey.statuses() {
        found.extend(
            [
                disk(status),
                damage(status),
                certificate(status, survey.now_ms),
            ]
            .into_iter()
            .flatten(),
        );
        found.extend(status.clocks_apart.iter().map(clock));
        found.extend(
            status
                .only_here
                .iter()
                .map(|only| unreachable(status, only)),
        );
        found.extend(
            status
                .keyspaces
                .iter()
                .filter_map(|one| keyspace(survey, one, &status.zone)),
        );
    }
    found.extend(
        [behind(survey), copies(survey), leaderless(survey)]
            .into_iter()
            .flatten(),
    );
    let mut said = BTreeSet::new();
    found.retain(|one| said.insert(one.what.clone()));
    found
}

/// Reports a node that is rejecting requests, or an unfinished bootstrap. This is the fallback when
/// no more specific cause was found.
pub(crate) fn not_serving(survey: &Survey<'_>) -> Option<Finding> {
    let Some(status) = survey.statuses().find(|status| !status.serving) else {
        let waits = || {
            Finding::bad(
                "The cluster has not finished bootstrapping".to_owned(),
                "Start every node that is listed in the cluster file.",
            )
        };
        return survey.nodes.is_empty().then(waits);
    };
    let what = format!(
        "Node {} is rejecting some or all requests ({})",
        status.node, status.reason
    );
    Some(
        Finding::bad(what, "To see the state of each node and the reason:")
            .by("kv health")
            .at(&status.node),
    )
}

fn retiring(survey: &Survey<'_>, zone: &pb::Zone) -> Option<Finding> {
    let name = zone.retiring.as_ref().map(|_| &zone.name)?;
    let what = format!("Zone {name} is being retired");
    if survey.lacks_quorum() {
        return Some(Finding::warn(what, &format!("{RETIRE_NEEDS_QUORUM}.")));
    }
    let advice =
        "The removal of the zone from the cluster continues automatically. To follow its progress:";
    Some(Finding::warn(what, advice).by(format!("kv zone retire {name}")))
}

fn disk(status: &pb::StatusResponse) -> Option<Finding> {
    let (how, advice) = match &*status.disk {
        "low" => ("nearly full", "Delete keys or add disk space."),
        "full" => (
            "full",
            "Add disk space. Until then the node serves only reads.",
        ),
        _ => return None,
    };
    Some(
        Finding::bad(format!("The disk of node {} is {how}", status.node), advice).at(&status.node),
    )
}

fn damage(status: &pb::StatusResponse) -> Option<Finding> {
    let what = format!("Node {} has damaged values on disk", status.node);
    let advice = "The node's log lists the affected keys. Overwrite or delete those keys, or replace the node's disk.";
    (status.damaged_records > 0).then(|| Finding::warn(what, advice).at(&status.node))
}

fn certificate(status: &pb::StatusResponse, now_ms: u64) -> Option<Finding> {
    let (node, ends_ms) = (&status.node, status.certificate_ends_ms);
    let what = match &*status.certificate_trouble {
        "" if ends_ms == 0 || ends_ms > now_ms + CERTIFICATE_MS => return None,
        "" => format!(
            "The TLS certificate of node {node} expires at {}",
            moment(ends_ms, now_ms)
        ),
        trouble => format!("The TLS certificate file of node {node} is unusable ({trouble})"),
    };
    Some(
        Finding::warn(what, "Issue a new certificate and copy it to the node:")
            .by(format!("kv certs node {node}")),
    )
}

fn clock(clock: &pb::ClockStatus) -> Finding {
    let way = if clock.ahead_ms < 0 {
        "behind"
    } else {
        "ahead of"
    };
    Finding::warn(
        format!(
            "The clock of node {} is {way} the other nodes' clocks",
            clock.node
        ),
        "Check time synchronization (NTP) on that node.",
    )
}

fn unreachable(status: &pb::StatusResponse, only: &pb::OnlyHere) -> Finding {
    let what = format!(
        "The {} of node {} resolves to a loopback address, which other machines cannot reach",
        only.setting, status.node
    );
    Finding::warn(
        what,
        "In the node's configuration, set a listen address that other machines can reach.",
    )
}

fn keyspace(survey: &Survey<'_>, status: &pb::KeyspaceStatus, zone: &str) -> Option<Finding> {
    let pb::Keyspace { name, mode, .. } = status.keyspace.as_ref()?;
    if let Some(lost) = status.disk_lost_zones.first() {
        if mode != "snapshot" {
            return Some(
                Finding::bad(
                    format!("Zone {lost} has lost the data on its disks"),
                    "The data is restored automatically from the other zones, which must all be reachable. To wait for the recovery:",
                )
                .by("kv node settle")
                .at(lost),
            );
        }
        let what = format!(
            "Zone {lost}, the home zone of keyspace {name}, has lost the data on its disks"
        );
        return Some(
            Finding::bad(
                what,
                "To accept writes again, promote a zone that has a mirror (read-only copy) of the keyspace:",
            )
            .by(survey.promotion(name))
            .at(lost),
        );
    }
    if !status.degraded_zones.is_empty() {
        let what = format!(
            "Keyspace {name} is degraded: it acknowledges writes without waiting for {}",
            status.degraded_zones.join(", ")
        );
        return Some(Finding::warn(
            what,
            "When every zone has caught up, the keyspace goes back to waiting for all zones before it acknowledges a write.",
        ));
    }
    if status.breach_lag_ms > 0 {
        return Some(
            Finding::warn(
                format!("The replication lag of keyspace {name} exceeds its --max-lag limit"),
                "Writes are throttled or rejected until the lag falls. To see which zone is behind:",
            )
            .by("kv lag"),
        );
    }
    let until = moment(
        Some(status.locks_from_ms).filter(|ms| *ms > 0)?,
        survey.now_ms,
    );
    let of_zone = if mode == "sync" {
        String::new()
    } else {
        format!(" --zone {zone}")
    };
    let advice = "A client may still hold a lock that was granted before the zone lost its disks. If you are sure that no client \
        holds such a lock, allow locking again with:";
    Some(
        Finding::warn(
            format!("After a disk loss, keyspace {name} grants no locks until {until}"),
            advice,
        )
        .by(format!("kv keyspace unlock {name}{of_zone}")),
    )
}

fn behind(survey: &Survey<'_>) -> Option<Finding> {
    let all = survey.statuses().flat_map(|status| {
        status
            .waiting
            .iter()
            .map(move |waiting| (&status.zone, waiting))
    });
    // A mirror is expected to lag by its snapshot interval.
    let intervals = survey
        .topology
        .keyspaces
        .iter()
        .filter(|one| one.mode == "snapshot")
        .flat_map(|one| &one.policy);
    let usual_ms = LAG_MS
        + intervals
            .map(|policy| policy.interval_ms)
            .max()
            .unwrap_or(0);
    let slow = all.filter(|(from, waiting)| {
        waiting.lag_ms > usual_ms && survey.cut(from, &waiting.zone).is_none()
    });
    let (from, worst) = slow.max_by_key(|(_, waiting)| waiting.lag_ms)?;
    let what = format!(
        "Replication from zone {from} to zone {} is {} s behind",
        worst.zone,
        worst.lag_ms / 1000
    );
    Some(
        Finding::warn(
            what,
            "Either the zone is catching up, or the link is too slow for the write rate. To see whether the lag falls:",
        )
        .by("kv lag"),
    )
}

fn copies(survey: &Survey<'_>) -> Option<Finding> {
    let missing = survey
        .statuses()
        .flat_map(|status| &status.copies)
        .flat_map(|copies| &copies.missing);
    let lacking: BTreeSet<&str> = missing.map(|missing| &*missing.node).collect();
    let places = survey.places(|node| {
        node.is_known() && lacking.contains(node.name) && survey.isolation(node.zone).is_none()
    });
    let what = format!(
        "Some shard replicas on {} are missing or incomplete",
        listed(&places)
    );
    (!places.is_empty()).then(|| {
        Finding::warn(
            what,
            "Do not replace any disk until these replicas have caught up. To wait for them:",
        )
        .by("kv node settle")
    })
}

/// Reports shards that have no leader but are not yet reported as rejecting requests.
fn leaderless(survey: &Survey<'_>) -> Option<Finding> {
    let all = survey
        .statuses()
        .filter(|status| status.serving)
        .flat_map(|status| &status.keyspaces);
    let without = all
        .filter(|one| one.with_leader < one.groups)
        .flat_map(|one| &one.keyspace);
    let names: Vec<&str> = Vec::from_iter(without.map(|one| &*one.name).collect::<BTreeSet<_>>());
    let what = format!("Some shards of {} are electing a leader", listed(&names));
    (!names.is_empty())
        .then(|| Finding::warn(what, "An election normally takes one or two seconds."))
}
