//! Formats the problems that nodes report in their status, as JSON and as text for `kv status`.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use meridian_client::proto::admin::v1 as wire;
use meridian_health_summary::{RETIRE_NEEDS_QUORUM, is_quorum_lost, mirror_to_promote};
use serde_json::{Value, json};

use crate::commands::copy_pauses;
use crate::human_format;

/// Returns, as JSON, the degraded keyspaces, each with the zones that it currently does not wait
/// for before it acknowledges a write.
pub(super) fn degraded_json(status: &wire::StatusResponse) -> Vec<Value> {
    let degraded = status.keyspaces.iter().filter_map(|keyspace| {
        let zones = &keyspace.degraded_zones;
        let name = &keyspace.keyspace.as_ref()?.name;
        (!zones.is_empty()).then(|| json!({"keyspace": name, "zones": zones}))
    });
    degraded.collect()
}

/// Returns, as JSON, the keyspaces that exceed their lag limit, each with the lag of its slowest
/// zone.
pub(super) fn breaches_json(status: &wire::StatusResponse) -> Vec<Value> {
    let breaches = status.keyspaces.iter().filter_map(|keyspace| {
        let lag_ms = keyspace.breach_lag_ms;
        let name = &keyspace.keyspace.as_ref()?.name;
        (lag_ms > 0).then(|| json!({"keyspace": name, "lag_ms": lag_ms}))
    });
    breaches.collect()
}

/// Returns, as JSON, the keyspaces whose data a zone has lost with its disks, each with the
/// affected zones.
pub(super) fn disk_loss_json(status: &wire::StatusResponse) -> Vec<Value> {
    let lost = status.keyspaces.iter().filter_map(|keyspace| {
        let zones = &keyspace.disk_lost_zones;
        let name = &keyspace.keyspace.as_ref()?.name;
        (!zones.is_empty()).then(|| json!({"keyspace": name, "zones": zones}))
    });
    lost.collect()
}

/// Returns, as JSON, the keyspaces that grant no locks because a disk loss erased their record of
/// lock holders, each with the time at which it resumes granting them.
pub(super) fn lock_waits_json(status: &wire::StatusResponse) -> Vec<Value> {
    let waits = status.keyspaces.iter().filter_map(|keyspace| {
        let until_ms = keyspace.locks_from_ms;
        let name = &keyspace.keyspace.as_ref()?.name;
        (until_ms > 0).then(|| json!({"keyspace": name, "until_ms": until_ms}))
    });
    waits.collect()
}

/// Returns, as JSON, the mirrors from which the node serves stale data.
pub(super) fn stale_mirrors_json(status: &wire::StatusResponse) -> Vec<Value> {
    let mirrors = status.stale_mirrors.iter().map(|mirror| {
        json!({"keyspace": mirror.keyspace, "age_ms": mirror.age_ms, "interval_ms": mirror.interval_ms})
    });
    mirrors.collect()
}

/// Returns the zones to which a node's link is saturated.
pub(super) fn saturated_links_json(status: &wire::StatusResponse) -> Vec<Value> {
    let links = status.saturated_links.iter();
    links
        .map(|link| json!({"zone": link.zone, "queue_delay_ms": link.queue_delay_ms}))
        .collect()
}

/// Returns one line for each zone to which a node's link is saturated.
pub(super) fn saturated_link_lines(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    let lines = status.saturated_links.iter().map(|link| {
        let (zone, ms) = (&link.zone, link.queue_delay_ms);
        format!("\n{node}: the link to zone {zone} is saturated: messages queue for {ms} ms")
    });
    lines.collect()
}

pub(super) fn distant_zones_json(status: &wire::StatusResponse) -> Vec<Value> {
    let zones = status.distant_zones.iter();
    zones
        .map(|to| json!({"zone": to.zone, "round_trip_ms": to.round_trip_ms}))
        .collect()
}

/// Returns a line for each zone to which the round trip from the node is too long.
pub(super) fn distant_zone_lines(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    let lines = status.distant_zones.iter().map(|to| {
        let (zone, ms, limit_ms) = (&to.zone, to.round_trip_ms, to.limit_ms);
        format!("\n{node}: the round trip to zone {zone} is {ms} ms, above the supported {limit_ms} ms, so requests may time out")
    });
    lines.collect()
}

pub(super) fn redis_rejections_json(status: &wire::StatusResponse) -> Vec<Value> {
    let rejections = status.redis_rejections.iter().map(|rejection| {
        json!({
            "keyspace": rejection.keyspace,
            "reason": rejection.reason,
            "command": rejection.command,
            "count": rejection.count,
            "age_ms": rejection.age_ms,
            "remedy": rejection.remedy,
        })
    });
    rejections.collect()
}

/// Returns a line for each keyspace and reason for which the node has recently rejected Redis commands.
pub(super) fn redis_rejection_lines(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    let lines = status.redis_rejections.iter().map(|rejection| {
        let count = human_format::pluralize(rejection.count, "Redis command", "Redis commands");
        let age = human_format::age(Duration::from_millis(rejection.age_ms));
        format!(
            "\n{node}: keyspace {} could not serve {count} ({}), most recently {} {age} ago. {}",
            rejection.keyspace, rejection.reason, rejection.command, rejection.remedy
        )
    });
    lines.collect()
}

/// Returns a line if the node's disk is much slower than those of its peers.
pub(super) fn slow_disk_lines(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    let ms = status.slow_disk_sync_us.map(|us| us / 1_000);
    Vec::from_iter(ms.map(|ms| {
        format!(
            "\n{node}: the disk is slow: an fsync takes {ms} ms. Other nodes lead where they can"
        )
    }))
}

/// Returns a line for each mirror from which the node serves stale data.
pub(super) fn stale_mirror_lines(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    let lines = status.stale_mirrors.iter().map(|mirror| {
        let (name, age_s) = (&mirror.keyspace, mirror.age_ms / 1000);
        format!("\n{node}: the mirror of keyspace {name} is stale: its data is {age_s} s old. See: kv mirror status {name}")
    });
    lines.collect()
}

/// Returns, as JSON, the shards that reject client requests, grouped by keyspace and reason.
pub(super) fn rejections_json(rejections: &[wire::Refusal]) -> Vec<Value> {
    let rejections = rejections.iter().map(|rejection| {
        json!({
            "keyspace": rejection.keyspace,
            "shards": rejection.shards,
            "reads": rejection.reads,
            "reason": rejection.reason,
        })
    });
    rejections.collect()
}

/// Returns a line for a full or nearly full disk on the node, and a line for each set of shards
/// that rejects requests.
pub(super) fn rejection_lines(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    let mut lines = Vec::new();
    match status.disk.as_str() {
        "low" => lines.push(format!(
            "\n{node}: the disk is nearly full, so the node rejects puts to the shards for which it is the Raft leader. Delete \
             keys or add disk space"
        )),
        "full" => lines.push(format!(
            "\n{node}: the disk is full, so the node serves only reads. Add disk space"
        )),
        _ => {}
    }
    lines.extend(copy_pauses::describe(status).map(|line| format!("\n{node}: {line}")));

    let refused = status.refused.iter().map(|rejection| {
        (
            rejection,
            if rejection.reads {
                "reads and writes"
            } else {
                "writes"
            },
        )
    });
    let default_reads = status.refused_default_reads.iter();
    for (rejection, operations) in
        refused.chain(default_reads.map(|rejection| (rejection, "reads at its default level")))
    {
        let (keyspace, shards) = (&rejection.keyspace, format_ranges(&rejection.shards));
        let reason = describe_reason(&rejection.reason);
        lines.push(format!(
            "\n{node}: keyspace {keyspace} rejects {operations} in shards {shards}: {reason}"
        ));
    }
    lines
}

fn describe_reason(reason: &str) -> String {
    let description = match reason {
        "NO_QUORUM" => "a quorum of replicas is not reachable",
        "DISK_FULL" => {
            "too few replicas have free disk space; deletes are still accepted while some space remains"
        }
        "KEYSPACE_MOVING" => {
            "the keyspace is being moved to new replicas, as requested with `kv keyspace alter`"
        }
        "DISK_LOST" => {
            "this node's zone lost its disks and has not yet recovered the data from another zone"
        }
        "QUARANTINED" => {
            "the shard was started from an outdated copy of its data. Writes resume automatically once the cluster has \
             assigned it new write ids"
        }
        "ZONES_SHORT" => {
            "writes must be acknowledged by all zones, and at least one zone is unreachable"
        }
        "RATE_LIMITED" => {
            "the replication lag to another zone exceeds the keyspace's --max-lag limit"
        }
        _ => return reason.to_owned(),
    };
    format!("{description} ({reason})")
}

/// Formats ascending numbers, collapsing consecutive ones into ranges: `0-3, 7`.
fn format_ranges(numbers: &[u32]) -> String {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(*number) => *last = *number,
            Some(_) | None => runs.push((*number, *number)),
        }
    }
    let parts = runs.into_iter().map(|(first, last)| {
        if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        }
    });
    parts.collect::<Vec<_>>().join(", ")
}

/// Returns, as JSON, the nodes whose clocks are skewed according to one node's status.
pub(super) fn clock_skew_json(status: &wire::StatusResponse) -> Vec<Value> {
    let skewed = status.clocks_apart.iter();
    skewed
        .map(|clock| json!({"node": clock.node, "ahead_ms": clock.ahead_ms}))
        .collect()
}

/// Returns one line for each node whose clock is skewed according to any of the statuses, and for each node
/// that has no cluster time.
pub(super) fn clock_lines<'a>(
    statuses: impl Iterator<Item = &'a wire::StatusResponse> + Clone,
) -> Vec<String> {
    let unconfirmed = statuses.clone().filter(|status| status.lacks_cluster_time);
    let unconfirmed = unconfirmed.map(|status| {
        format!("\n{}: no cluster time: no majority of the clocks has agreed since it started, so keys may expire late", status.node)
    });

    let skewed = statuses.flat_map(|status| &status.clocks_apart);
    let by_node: BTreeMap<&str, i64> = skewed
        .map(|clock| (clock.node.as_str(), clock.ahead_ms))
        .collect();
    let line = |(node, ahead_ms): (&str, i64)| {
        let offset = human_format::age(Duration::from_millis(ahead_ms.unsigned_abs()));
        let direction = if ahead_ms < 0 { "behind" } else { "ahead of" };
        format!("\n{node}: clock skew: its clock is {offset} {direction} the other nodes' clocks")
    };
    by_node.into_iter().map(line).chain(unconfirmed).collect()
}

pub(super) fn unconnected_peers(status: &wire::StatusResponse) -> Vec<&str> {
    let peers = status.peers.iter().filter(|peer| !peer.connected);
    peers.map(|peer| peer.node.as_str()).collect()
}

/// Returns the advice for a keyspace whose replicas in one zone were lost with their disks.
fn disk_loss_advice(
    keyspace: &wire::Keyspace,
    topology: &wire::TopologyResponse,
    statuses: &[&wire::StatusResponse],
) -> String {
    let name = &keyspace.name;
    if keyspace.mode == "snapshot" {
        let mirror = mirror_to_promote(topology, statuses, name).unwrap_or("ZONE");
        return format!(
            "To accept writes again, promote a zone that has a mirror of the keyspace: kv promote {name} \
             --zone {mirror} --force"
        );
    }
    let rebuilt = "These replicas are rebuilt automatically from the other zones, once all of those zones are reachable";
    let unreachable_zone = topology.zones.iter().find(|zone| {
        !zone.witness
            && topology
                .nodes
                .iter()
                .any(|node| node.zone == zone.name && !node.awaited)
            && statuses.iter().all(|status| status.zone != zone.name)
    });
    match unreachable_zone.map(|zone| &zone.name) {
        None => rebuilt.to_owned(),
        Some(_) if is_quorum_lost(statuses) => format!("{rebuilt}. {RETIRE_NEEDS_QUORUM}"),
        Some(zone) => format!(
            "{rebuilt}. If zone {zone} is permanently down, remove it with: kv zone retire {zone}"
        ),
    }
}

/// Returns one line for each problem that `node`, in `zone`, reports for a keyspace.
pub(super) fn keyspace_warnings(
    node: &str,
    zone: &str,
    status: &wire::KeyspaceStatus,
    topology: &wire::TopologyResponse,
    statuses: &[&wire::StatusResponse],
) -> Vec<String> {
    let Some(keyspace) = &status.keyspace else {
        return Vec::new();
    };
    let (name, zones) = (&keyspace.name, status.degraded_zones.join(", "));
    let mut warnings = Vec::new();
    if !zones.is_empty() {
        warnings.push(format!(
            "\n{node}: keyspace {name} is degraded: it acknowledges writes without waiting for {zones}"
        ));
    }
    if status.breach_lag_ms > 0 {
        let lag = human_format::age(Duration::from_millis(status.breach_lag_ms));
        warnings.push(format!(
            "\n{node}: keyspace {name} exceeds its --max-lag limit: the slowest zone is {lag} behind (see kv lag)"
        ));
    }
    if !status.disk_lost_zones.is_empty() {
        let zones = status.disk_lost_zones.join(", ");
        let advice = disk_loss_advice(keyspace, topology, statuses);
        warnings.push(format!(
            "\n{node}: zone {zones} lost its disks, and with them that zone's replicas of keyspace {name}. {advice}"
        ));
    }
    if status.locks_from_ms > 0 {
        let until = UNIX_EPOCH + Duration::from_millis(status.locks_from_ms);
        let until = humantime::format_rfc3339_seconds(until);
        // A lock in a `sync` keyspace applies to all zones, so the suggested command names no zone.
        let zone_flag = if keyspace.mode == "sync" {
            String::new()
        } else {
            format!(" --zone {zone}")
        };
        warnings.push(format!(
            "\n{node}: keyspace {name} grants no locks until {until}. After a disk loss in a zone, the keyspace no longer \
             knows which locks are held, so it waits for them to expire. If you are sure that no client holds a lock, end \
             the wait with: kv keyspace unlock {name}{zone_flag}"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejecting_shards_are_listed_with_a_readable_reason() {
        let status = wire::StatusResponse {
            refused: vec![wire::Refusal {
                keyspace: "k".to_owned(),
                shards: vec![0, 1, 2, 7],
                reads: false,
                reason: "DISK_FULL".to_owned(),
            }],
            disk: "low".to_owned(),
            ..wire::StatusResponse::default()
        };
        let output = rejection_lines("n1", &status).concat();
        assert!(output.contains("n1: the disk is nearly full"), "{output}");
        assert!(
            output.contains("k rejects writes in shards 0-2, 7: "),
            "{output}"
        );
        assert!(output.contains("(DISK_FULL)"), "{output}");
        let (old, healthy) = (wire::StatusResponse::default(), "ok".to_owned());
        let healthy = wire::StatusResponse {
            disk: healthy,
            ..old.clone()
        };
        assert!(
            rejection_lines("n1", &old).is_empty() && rejection_lines("n1", &healthy).is_empty()
        );
    }

    #[test]
    fn skewed_clock_reported_by_several_nodes_is_listed_once() {
        let status = |clocks: &[(&str, i64)]| wire::StatusResponse {
            clocks_apart: clocks
                .iter()
                .map(|(node, ahead_ms)| wire::ClockStatus {
                    node: (*node).to_owned(),
                    ahead_ms: *ahead_ms,
                    ..wire::ClockStatus::default()
                })
                .collect(),
            ..wire::StatusResponse::default()
        };
        let all = [
            status(&[("n2", 86_400_000)]),
            status(&[("n2", 86_400_010), ("n3", -60_000)]),
            status(&[]),
        ];
        let lines = clock_lines(all.iter());
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(
            lines[0].contains("n2: clock skew: its clock is")
                && lines[0].contains("ahead of the other nodes")
        );
        assert!(
            lines[1].contains("n3: clock skew: its clock is")
                && lines[1].contains("behind the other nodes")
        );
        assert_eq!(
            clock_skew_json(&all[0]),
            [json!({"node": "n2", "ahead_ms": 86_400_000})]
        );
    }

    #[test]
    fn only_unhealthy_keyspaces_get_warnings() {
        let healthy = wire::KeyspaceStatus {
            keyspace: Some(wire::Keyspace {
                name: "k".to_owned(),
                ..wire::Keyspace::default()
            }),
            ..wire::KeyspaceStatus::default()
        };
        let topology = wire::TopologyResponse::default();
        assert!(keyspace_warnings("n1", "b", &healthy, &topology, &[]).is_empty());
        let unhealthy = wire::KeyspaceStatus {
            degraded_zones: vec!["a".to_owned()],
            breach_lag_ms: 7_000,
            disk_lost_zones: vec!["b".to_owned()],
            locks_from_ms: 1_800_000_000_000,
            ..healthy
        };
        let output = keyspace_warnings("n1", "b", &unhealthy, &topology, &[]).concat();
        assert!(
            output.contains("k is degraded: it acknowledges writes without waiting for a"),
            "{output}"
        );
        assert!(output.contains("k exceeds its --max-lag limit"), "{output}");
        assert!(output.contains("b lost its disks"), "{output}");
        let locks = "k grants no locks until 2027-01-15T08:00:00Z";
        assert!(
            output.contains(locks) && output.contains("kv keyspace unlock k --zone b"),
            "{output}"
        );
        let status = wire::StatusResponse {
            keyspaces: vec![unhealthy],
            ..wire::StatusResponse::default()
        };
        assert_eq!(
            breaches_json(&status),
            [json!({"keyspace": "k", "lag_ms": 7_000})]
        );
        assert_eq!(
            disk_loss_json(&status),
            [json!({"keyspace": "k", "zones": ["b"]})]
        );
        assert_eq!(
            lock_waits_json(&status),
            [json!({"keyspace": "k", "until_ms": 1_800_000_000_000_u64})]
        );
    }
}
