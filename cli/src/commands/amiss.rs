//! Formats the problems that nodes report in their status, as JSON and as text for `kv status`.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use meridian_client::proto::admin::v1 as wire;
use meridian_headline::{RETIRE_NEEDS_QUORUM, lacks_quorum, mirror_to_promote};
use serde_json::{Value, json};

use crate::human;

/// Returns, as JSON, the degraded keyspaces, each with the zones that it currently does not wait
/// for before it acknowledges a write.
pub(super) fn degraded(status: &wire::StatusResponse) -> Vec<Value> {
    let degraded = status.keyspaces.iter().filter_map(|keyspace| {
        let zones = &keyspace.degraded_zones;
        let name = &keyspace.keyspace.as_ref()?.name;
        (!zones.is_empty()).then(|| json!({"keyspace": name, "zones": zones}))
    });
    degraded.collect()
}

/// Returns, as JSON, the keyspaces that exceed their lag limit, each with the lag of its slowest
/// zone.
pub(super) fn breaches(status: &wire::StatusResponse) -> Vec<Value> {
    let breaches = status.keyspaces.iter().filter_map(|keyspace| {
        let lag_ms = keyspace.breach_lag_ms;
        let name = &keyspace.keyspace.as_ref()?.name;
        (lag_ms > 0).then(|| json!({"keyspace": name, "lag_ms": lag_ms}))
    });
    breaches.collect()
}

/// Returns, as JSON, the keyspaces whose data a zone has lost with its disks, each with the
/// affected zones.
pub(super) fn disk_lost(status: &wire::StatusResponse) -> Vec<Value> {
    let lost = status.keyspaces.iter().filter_map(|keyspace| {
        let zones = &keyspace.disk_lost_zones;
        let name = &keyspace.keyspace.as_ref()?.name;
        (!zones.is_empty()).then(|| json!({"keyspace": name, "zones": zones}))
    });
    lost.collect()
}

/// Returns, as JSON, the keyspaces that currently grant no locks, each with the time at which it
/// resumes granting them.
pub(super) fn locks_wait(status: &wire::StatusResponse) -> Vec<Value> {
    let waits = status.keyspaces.iter().filter_map(|keyspace| {
        let until_ms = keyspace.locks_from_ms;
        let name = &keyspace.keyspace.as_ref()?.name;
        (until_ms > 0).then(|| json!({"keyspace": name, "until_ms": until_ms}))
    });
    waits.collect()
}

/// Returns, as JSON, the shards that reject client requests, grouped by keyspace and reason.
pub(super) fn refused(status: &wire::StatusResponse) -> Vec<Value> {
    let refused = status.refused.iter().map(|refusal| {
        json!({
            "keyspace": refusal.keyspace,
            "shards": refusal.shards,
            "reads": refusal.reads,
            "reason": refusal.reason,
        })
    });
    refused.collect()
}

/// Returns a line for a full or nearly full disk on the node, and a line for each set of shards
/// that rejects requests.
pub(super) fn refusals(node: &str, status: &wire::StatusResponse) -> Vec<String> {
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
    for refusal in &status.refused {
        let what = if refusal.reads {
            "reads and writes"
        } else {
            "writes"
        };
        let (keyspace, shards) = (&refusal.keyspace, ranges(&refusal.shards));
        let why = in_words(&refusal.reason);
        lines.push(format!(
            "\n{node}: keyspace {keyspace} rejects {what} in shards {shards}: {why}"
        ));
    }
    lines
}

fn in_words(reason: &str) -> String {
    let words = match reason {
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
    format!("{words} ({reason})")
}

/// Formats ascending numbers, collapsing consecutive ones into ranges: `0-3, 7`.
fn ranges(numbers: &[u32]) -> String {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(*number) => *last = *number,
            Some(_) | None => runs.push((*number, *number)),
        }
    }
    let words = runs.into_iter().map(|(first, last)| {
        if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        }
    });
    words.collect::<Vec<_>>().join(", ")
}

/// Returns, as JSON, the nodes whose clocks are skewed according to one node's status.
pub(super) fn clocks_apart(status: &wire::StatusResponse) -> Vec<Value> {
    let apart = status.clocks_apart.iter();
    apart
        .map(|clock| json!({"node": clock.node, "ahead_ms": clock.ahead_ms}))
        .collect()
}

/// Returns one line for each node whose clock is skewed according to any of the statuses.
pub(super) fn wrong_clocks<'a>(all: impl Iterator<Item = &'a wire::StatusResponse>) -> Vec<String> {
    let apart = all.flat_map(|status| &status.clocks_apart);
    let by_node: BTreeMap<&str, i64> = apart
        .map(|clock| (clock.node.as_str(), clock.ahead_ms))
        .collect();
    let line = |(node, ahead_ms): (&str, i64)| {
        let by = human::age(Duration::from_millis(ahead_ms.unsigned_abs()));
        let way = if ahead_ms < 0 { "behind" } else { "ahead of" };
        format!("\n{node}: clock skew: its clock is {by} {way} the other nodes' clocks")
    };
    by_node.into_iter().map(line).collect()
}

pub(super) fn unconnected(status: &wire::StatusResponse) -> Vec<&str> {
    let peers = status.peers.iter().filter(|peer| !peer.connected);
    peers.map(|peer| peer.node.as_str()).collect()
}

/// Returns the advice for a keyspace whose replicas in one zone were lost with their disks.
fn after_disk_loss(
    keyspace: &wire::Keyspace,
    topology: &wire::TopologyResponse,
    answers: &[&wire::StatusResponse],
) -> String {
    let name = &keyspace.name;
    if keyspace.mode == "snapshot" {
        let mirror = mirror_to_promote(topology, answers, name).unwrap_or("ZONE");
        return format!(
            "To accept writes again, promote a zone that has a mirror (read-only copy) of the keyspace: kv promote {name} \
             --zone {mirror} --force"
        );
    }
    let rebuilt = "These replicas are rebuilt automatically from the other zones, once all of those zones are reachable";
    let silent = topology.zones.iter().find(|zone| {
        !zone.witness
            && topology
                .nodes
                .iter()
                .any(|node| node.zone == zone.name && !node.awaited)
            && answers.iter().all(|status| status.zone != zone.name)
    });
    match silent.map(|zone| &zone.name) {
        None => rebuilt.to_owned(),
        Some(_) if lacks_quorum(answers) => format!("{rebuilt}. {RETIRE_NEEDS_QUORUM}"),
        Some(zone) => format!(
            "{rebuilt}. If zone {zone} is permanently down, remove it with: kv zone retire {zone}"
        ),
    }
}

/// Returns one line for each problem that `node`, in `zone`, reports for a keyspace.
pub(super) fn warnings(
    node: &str,
    zone: &str,
    status: &wire::KeyspaceStatus,
    topology: &wire::TopologyResponse,
    answers: &[&wire::StatusResponse],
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
        let lag = human::age(Duration::from_millis(status.breach_lag_ms));
        warnings.push(format!(
            "\n{node}: keyspace {name} exceeds its --max-lag limit: the slowest zone is {lag} behind (see kv lag)"
        ));
    }
    if !status.disk_lost_zones.is_empty() {
        let zones = status.disk_lost_zones.join(", ");
        let way = after_disk_loss(keyspace, topology, answers);
        warnings.push(format!(
            "\n{node}: zone {zones} lost its disks, and with them that zone's replicas of keyspace {name}. {way}"
        ));
    }
    if status.locks_from_ms > 0 {
        let until = UNIX_EPOCH + Duration::from_millis(status.locks_from_ms);
        let until = humantime::format_rfc3339_seconds(until);
        // A lock in a `sync` keyspace applies to all zones, so the suggested command names no zone.
        let of_zone = if keyspace.mode == "sync" {
            String::new()
        } else {
            format!(" --zone {zone}")
        };
        warnings.push(format!(
            "\n{node}: keyspace {name} grants no locks until {until}. After a disk loss in a zone, the keyspace no longer \
             knows which locks are held, so it waits for them to expire. If you are sure that no client holds a lock, end \
             the wait with: kv keyspace unlock {name}{of_zone}"
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_that_refuse_are_named_with_the_reason_in_words() {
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
        let said = refusals("n1", &status).concat();
        assert!(said.contains("n1: the disk is nearly full"), "{said}");
        assert!(
            said.contains("k rejects writes in shards 0-2, 7: "),
            "{said}"
        );
        assert!(said.contains("(DISK_FULL)"), "{said}");
        let (old, well) = (wire::StatusResponse::default(), "ok".to_owned());
        let well = wire::StatusResponse {
            disk: well,
            ..old.clone()
        };
        assert!(refusals("n1", &old).is_empty() && refusals("n1", &well).is_empty());
    }

    #[test]
    fn a_wrong_clock_is_named_once_by_all_nodes_together() {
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
        let lines = wrong_clocks(all.iter());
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
            clocks_apart(&all[0]),
            [json!({"node": "n2", "ahead_ms": 86_400_000})]
        );
    }

    #[test]
    fn a_keyspace_past_its_bound_or_degraded_is_named_and_one_that_is_well_is_not() {
        let well = wire::KeyspaceStatus {
            keyspace: Some(wire::Keyspace {
                name: "k".to_owned(),
                ..wire::Keyspace::default()
            }),
            ..wire::KeyspaceStatus::default()
        };
        let topology = wire::TopologyResponse::default();
        assert!(warnings("n1", "b", &well, &topology, &[]).is_empty());
        let ill = wire::KeyspaceStatus {
            degraded_zones: vec!["a".to_owned()],
            breach_lag_ms: 7_000,
            disk_lost_zones: vec!["b".to_owned()],
            locks_from_ms: 1_800_000_000_000,
            ..well
        };
        let said = warnings("n1", "b", &ill, &topology, &[]).concat();
        assert!(
            said.contains("k is degraded: it acknowledges writes without waiting for a"),
            "{said}"
        );
        assert!(said.contains("k exceeds its --max-lag limit"), "{said}");
        assert!(said.contains("b lost its disks"), "{said}");
        let locks = "k grants no locks until 2027-01-15T08:00:00Z";
        assert!(
            said.contains(locks) && said.contains("kv keyspace unlock k --zone b"),
            "{said}"
        );
        let status = wire::StatusResponse {
            keyspaces: vec![ill],
            ..wire::StatusResponse::default()
        };
        assert_eq!(
            breaches(&status),
            [json!({"keyspace": "k", "lag_ms": 7_000})]
        );
        assert_eq!(
            disk_lost(&status),
            [json!({"keyspace": "k", "zones": ["b"]})]
        );
        assert_eq!(
            locks_wait(&status),
            [json!({"keyspace": "k", "until_ms": 1_800_000_000_000_u64})]
        );
    }
}
