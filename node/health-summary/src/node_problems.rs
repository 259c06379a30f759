//! Detects problems in the status reports of reachable nodes, such as full disks, clock skew,
//! expiring certificates and missing replicas.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::admin::v1 as pb;

use crate::cluster_view::ClusterView;
use crate::finding::Finding;
use crate::format::{DAY_MS, format_time, join_names};
use crate::recovery_commands::RETIRE_NEEDS_QUORUM;

/// Replication lag above this threshold is reported even if the two zones can reach each other.
const LAG_WARNING_MS: u64 = 5_000;

/// A certificate that expires within this period is reported.
const CERT_EXPIRY_WARNING_MS: u64 = 14 * DAY_MS;

pub(crate) fn findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let mut found: Vec<Finding> = view
        .topology
        .zones
        .iter()
        .filter_map(|zone| check_retirement(view, zone))
        .collect();
    for status in view.statuses() {
        found.extend(
            [
                check_disk(status),
                check_disk_speed(status),
                check_cluster_time(status),
                check_certificate(status, view.now_ms),
            ]
            .into_iter()
            .flatten(),
        );
        found.extend(crate::store_damage::findings(status));
        found.extend(status.clocks_apart.iter().map(clock_skew_finding));
        found.extend(
            status
                .only_here
                .iter()
                .map(|loopback| loopback_finding(status, loopback)),
        );
        found.extend(
            status
                .keyspaces
                .iter()
                .filter_map(|item| check_keyspace(view, item, &status.zone)),
        );
    }
    found.extend(stale_mirror_findings(view).chain(check_saturation(view)));
    found.extend(
        [
            check_distance(view),
            check_lag(view),
            check_replicas(view),
            check_leaders(view),
        ]
        .into_iter()
        .flatten(),
    );
    let mut seen = BTreeSet::new();
    found.retain(|item| seen.insert(item.what.clone()));
    found
}

/// Reports a node that is rejecting requests, or a new cluster that has not finished bootstrapping.
/// This is the fallback when no other check has found a severe problem.
pub(crate) fn check_serving(view: &ClusterView<'_>) -> Option<Finding> {
    let Some(status) = view.statuses().find(|status| !status.serving) else {
        let bootstrapping = || {
            Finding::bad(
                "The cluster has not finished bootstrapping".to_owned(),
                "Start every node that is listed in the cluster file.",
            )
        };
        return view.nodes.is_empty().then(bootstrapping);
    };
    let problem = format!(
        "Node {} is rejecting some or all requests ({})",
        status.node, status.reason
    );
    Some(
        Finding::bad(problem, "To see the state of each node and the reason:")
            .with_command("kv health")
            .with_location(&status.node),
    )
}

/// Reports an upgrade that has skipped a release.
pub(crate) fn check_upgrade(view: &ClusterView<'_>) -> Option<Finding> {
    let (node, upgrade) = view
        .statuses()
        .find_map(|status| Some((&status.node, status.upgrade_problem.as_ref()?)))?;
    let what = format!("Node {node} has a new release, but {}", upgrade.problem);
    Some(Finding::bad(what, &format!("{}.", upgrade.advice)).with_location(node))
}

fn check_retirement(view: &ClusterView<'_>, zone: &pb::Zone) -> Option<Finding> {
    let name = zone.retiring.as_ref().map(|_| &zone.name)?;
    let problem = format!("Zone {name} is being retired");
    if view.is_quorum_lost() {
        return Some(Finding::warn(problem, &format!("{RETIRE_NEEDS_QUORUM}.")));
    }
    let advice =
        "The removal of the zone from the cluster continues automatically. To follow its progress:";
    Some(Finding::warn(problem, advice).with_command(format!("kv zone retire {name}")))
}

fn with_largest_keyspaces(advice: &str, status: &pb::StatusResponse) -> String {
    format!("{advice} {}", status.largest_keyspaces)
        .trim_end()
        .to_owned()
}

fn check_disk(status: &pb::StatusResponse) -> Option<Finding> {
    let (fullness, advice) = match &*status.disk {
        "low" => ("nearly full", "Delete keys or add disk space."),
        "full" => (
            "full",
            "Add disk space. Until then the node serves only reads.",
        ),
        _ => return check_copy_pause(status),
    };
    Some(
        Finding::bad(
            format!("The disk of node {} is {fullness}", status.node),
            &with_largest_keyspaces(advice, status),
        )
        .with_location(&status.node),
    )
}

fn check_disk_speed(status: &pb::StatusResponse) -> Option<Finding> {
    let (node, ms) = (&status.node, status.slow_disk_sync_us? / 1_000);
    let problem = format!("The disk of node {node} is slow: an fsync takes {ms} ms");
    let advice =
        "Other nodes lead its shards where they can. Check the disk, and what else uses it.";
    let finding = if status.serving {
        Finding::warn(problem, advice)
    } else {
        Finding::bad(problem, advice)
    };
    Some(finding.with_location(node))
}

fn check_copy_pause(status: &pb::StatusResponse) -> Option<Finding> {
    (status.disk_free_bytes < status.disk_kept_free_bytes).then(|| {
        let problem = format!("Node {} is short of disk space", status.node);
        let advice = "Splits, alters, restores and replica moves copy no data to it. Delete keys or add disk space.";
        Finding::warn(problem, &with_largest_keyspaces(advice, status)).with_location(&status.node)
    })
}

fn check_certificate(status: &pb::StatusResponse, now_ms: u64) -> Option<Finding> {
    let (node, expiry_ms) = (&status.node, status.certificate_ends_ms);
    let problem = match &*status.certificate_trouble {
        "" if expiry_ms == 0 || expiry_ms > now_ms + CERT_EXPIRY_WARNING_MS => return None,
        "" => format!(
            "The TLS certificate of node {node} expires at {}",
            format_time(expiry_ms, now_ms)
        ),
        error => format!("The TLS certificate file of node {node} is unusable ({error})"),
    };
    Some(
        Finding::warn(problem, "Issue a new certificate and copy it to the node:")
            .with_command(format!("kv certs node {node}")),
    )
}

fn check_cluster_time(status: &pb::StatusResponse) -> Option<Finding> {
    status.lacks_cluster_time.then(|| {
        Finding::warn(
            format!(
                "Node {} has no cluster time, so keys may expire late",
                status.node
            ),
            "A majority of the nodes must be reachable, with clocks that agree.",
        )
    })
}

fn clock_skew_finding(clock: &pb::ClockStatus) -> Finding {
    let direction = if clock.ahead_ms < 0 {
        "behind"
    } else {
        "ahead of"
    };
    Finding::warn(
        format!(
            "The clock of node {} is {direction} the other nodes' clocks",
            clock.node
        ),
        "Check time synchronization (NTP) on that node.",
    )
}

fn loopback_finding(status: &pb::StatusResponse, loopback: &pb::OnlyHere) -> Finding {
    let problem = format!(
        "The {} of node {} resolves to a loopback address, which other machines cannot reach",
        loopback.setting, status.node
    );
    Finding::warn(
        problem,
        "In the node's configuration, set a listen address that other machines can reach.",
    )
}

fn check_keyspace(
    view: &ClusterView<'_>,
    status: &pb::KeyspaceStatus,
    zone: &str,
) -> Option<Finding> {
    let pb::Keyspace { name, mode, .. } = status.keyspace.as_ref()?;
    if let Some(lost) = status.disk_lost_zones.first() {
        if mode != "snapshot" {
            return Some(
                Finding::bad(
                    format!("Zone {lost} has lost the data on its disks"),
                    "The data is restored automatically from the other zones, which must all be reachable. To wait for the recovery:",
                )
                .with_command("kv node settle")
                .with_location(lost),
            );
        }
        let problem = format!(
            "Zone {lost}, the home zone of keyspace {name}, has lost the data on its disks"
        );
        return Some(
            Finding::bad(
                problem,
                "To accept writes again, promote a zone that has a mirror (read-only copy) of the keyspace:",
            )
            .with_command(view.promote_command(name))
            .with_runbook("To accept writes again, promote a mirror (read-only copy) of the keyspace as the runbook describes.", "promote-a-mirror")
            .with_location(lost),
        );
    }
    if !status.degraded_zones.is_empty() {
        let problem = format!(
            "Keyspace {name} is degraded: it acknowledges writes without waiting for {}",
            status.degraded_zones.join(", ")
        );
        return Some(Finding::warn(
            problem,
            "When every zone has caught up, the keyspace goes back to waiting for all zones before it acknowledges a write.",
        ));
    }
    if status.breach_lag_ms > 0 {
        return Some(
            Finding::warn(
                format!("The replication lag of keyspace {name} exceeds its --max-lag limit"),
                "Writes are throttled or rejected until the lag falls. To see which zone is behind:",
            )
            .with_command("kv lag"),
        );
    }
    let until = format_time(
        Some(status.locks_from_ms).filter(|ms| *ms > 0)?,
        view.now_ms,
    );
    let zone_flag = if mode == "sync" {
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
        .with_command(format!("kv keyspace unlock {name}{zone_flag}")),
    )
}

/// Reports each stale mirror once per zone, with the age at its most outdated node.
fn stale_mirror_findings(view: &ClusterView<'_>) -> impl Iterator<Item = Finding> {
    let mut ages_ms: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for status in view.statuses() {
        for mirror in &status.stale_mirrors {
            let age_ms = ages_ms.entry((&mirror.keyspace, &status.zone)).or_default();
            *age_ms = mirror.age_ms.max(*age_ms);
        }
    }
    ages_ms.into_iter().map(|((keyspace, zone), age_ms)| {
        let problem = format!(
            "The mirror of keyspace {keyspace} in zone {zone} is stale: its data is {} s old",
            age_ms / 1000
        );
        let advice = "A mirror advances while it reaches the home zone and one replica of each of its shards is up. To see whether \
            a transfer is in progress:";
        Finding::warn(problem, advice).with_command(format!("kv mirror status {keyspace}"))
    })
}

/// Returns a warning if any node has more to send to another zone than the link allows.
fn check_saturation(view: &ClusterView<'_>) -> Option<Finding> {
    let mut links: Vec<String> = Vec::new();
    for status in view.statuses() {
        links.extend(
            status
                .saturated_links
                .iter()
                .map(|link| format!("from {} to {}", status.zone, link.zone)),
        );
    }
    links.sort();
    links.dedup();
    let advice = "Replication and large values are queueing, while small sync requests use a connection of their own. If this persists, \
                  add bandwidth or raise the cap. To list the caps:";
    let problem = format!("The link is saturated {}", links.join(", and "));
    (!links.is_empty())
        .then(|| Finding::warn(problem, advice).with_command("kv zone list".to_owned()))
}

/// Reports the longest round trip between two zones, if it exceeds the supported limit.
fn check_distance(view: &ClusterView<'_>) -> Option<Finding> {
    let links = view.statuses().flat_map(|status| {
        status
            .distant_zones
            .iter()
            .map(move |to| (&status.zone, to))
    });
    let (from, to) = links.max_by_key(|(_, to)| to.round_trip_ms)?;

    let problem = format!(
        "The round trip from zone {from} to zone {} is {} ms, above the supported {} ms",
        to.zone, to.round_trip_ms, to.limit_ms
    );
    let advice = "Requests that wait for both zones may time out. Check the route between them.";
    Some(Finding::warn(problem, advice))
}

fn check_lag(view: &ClusterView<'_>) -> Option<Finding> {
    let backlogs = view.statuses().flat_map(|status| {
        status
            .waiting
            .iter()
            .map(move |waiting| (&status.zone, waiting))
    });
    // A mirror is expected to lag by its snapshot interval.
    let intervals = view
        .topology
        .keyspaces
        .iter()
        .filter(|keyspace| keyspace.mode == "snapshot")
        .flat_map(|keyspace| &keyspace.policy);
    let threshold_ms = LAG_WARNING_MS
        + intervals
            .map(|policy| policy.interval_ms)
            .max()
            .unwrap_or(0);
    let slow = backlogs.filter(|(from, waiting)| {
        waiting.lag_ms > threshold_ms && !view.is_cut_off(from, &waiting.zone)
    });
    let (from, worst) = slow.max_by_key(|(_, waiting)| waiting.lag_ms)?;
    let problem = format!(
        "Replication from zone {from} to zone {} is {} s behind",
        worst.zone,
        worst.lag_ms / 1000
    );
    Some(
        Finding::warn(
            problem,
            "Either the zone is catching up, or the link is too slow for the write rate. To see whether the lag falls:",
        )
        .with_command("kv lag"),
    )
}

fn check_replicas(view: &ClusterView<'_>) -> Option<Finding> {
    let missing = view
        .statuses()
        .flat_map(|status| &status.copies)
        .flat_map(|copies| &copies.missing);
    let incomplete: BTreeSet<&str> = missing.map(|missing| &*missing.node).collect();
    let names = view.names_matching(|node| {
        node.has_known_state()
            && incomplete.contains(node.name)
            && view.isolation_ms(node.zone).is_none()
    });
    let problem = format!(
        "Some shard replicas on {} are missing or incomplete",
        join_names(&names)
    );
    (!names.is_empty()).then(|| {
        Finding::warn(
            problem,
            "Do not replace any disk until these replicas have caught up. To wait for them:",
        )
        .with_command("kv node settle")
    })
}

/// Reports shards that have no leader, on nodes that do not report rejected requests yet. This
/// usually means that an election is in progress.
fn check_leaders(view: &ClusterView<'_>) -> Option<Finding> {
    let keyspaces = view
        .statuses()
        .filter(|status| status.serving)
        .flat_map(|status| &status.keyspaces);
    let leaderless = keyspaces
        .filter(|keyspace| keyspace.with_leader < keyspace.groups)
        .flat_map(|keyspace| &keyspace.keyspace);
    let names: Vec<&str> = Vec::from_iter(
        leaderless
            .map(|keyspace| &*keyspace.name)
            .collect::<BTreeSet<_>>(),
    );
    let problem = format!(
        "Some shards of {} are electing a leader",
        join_names(&names)
    );
    (!names.is_empty())
        .then(|| Finding::warn(problem, "An election normally takes one or two seconds."))
}
