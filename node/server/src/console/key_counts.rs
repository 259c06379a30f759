//! Key counts per keyspace, summed from the reports of the shard leaders.
//!
//! A zone has a count only if the leaders of all its shards have reported. If no zone has one, the
//! console displays the previous count with its age, or no count if there is none. Zones can differ
//! while writes are being replicated, so the largest count is displayed.
//!
//! Memory bound: one cached count per existing keyspace.

use std::collections::BTreeMap;
use std::time::Instant;

use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::status_cache::{NodeStatusReport, ReportsByNode};

/// The numbers of keys, conflicts and writes, summed over some or all shards of one keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeyspaceTotals {
    shards: u32,
    keys: u64,
    conflicts: u64,
    written: u64,
}

/// Each keyspace's most recent key count that covered all of its shards, and the time when it was
/// computed, by keyspace id.
#[derive(Debug, Default)]
pub(super) struct KeyCountCache(Mutex<BTreeMap<u64, (Instant, KeyspaceTotals)>>);

impl KeyCountCache {
    /// Updates the cached key count of `keyspace` from the nodes' status reports, and returns the
    /// JSON fields that the console displays.
    pub(super) fn update(
        &self,
        keyspace: &pb::Keyspace,
        topology: &pb::TopologyResponse,
        reports: &ReportsByNode<'_>,
    ) -> Value {
        let by_zone = totals_by_zone(keyspace, topology, reports);
        let (complete, incomplete): (Vec<_>, Vec<_>) = by_zone
            .iter()
            .partition(|(_, count)| count.shards >= keyspace.shards);
        let max_of = |field: fn(&KeyspaceTotals) -> u64| {
            complete.iter().map(|(_, count)| field(count)).max()
        };
        let current = KeyspaceTotals {
            shards: keyspace.shards,
            keys: max_of(|count| count.keys).unwrap_or(0),
            conflicts: max_of(|count| count.conflicts).unwrap_or(0),
            written: complete.iter().map(|(_, count)| count.written).sum(),
        };
        let current = (!complete.is_empty()).then_some((Instant::now(), current));
        let mut cache = self.0.lock();
        if cache.len() > topology.keyspaces.len() {
            cache.retain(|id, _| topology.keyspaces.iter().any(|one| one.id == *id));
        }
        if let Some(current) = current {
            cache.insert(keyspace.id, current);
        }
        let latest = current.or_else(|| cache.get(&keyspace.id).copied());
        let age = latest
            .filter(|_| current.is_none())
            .map(|(at, _)| at.elapsed());
        let count = latest.map(|(_, count)| count);
        json!({
            "keys": count.map(|count| count.keys),
            "conflicts": count.map(|count| count.conflicts),
            "written": count.filter(|_| incomplete.is_empty()).map(|count| count.written),
            "counted_ago_ms": age.map(|age| age.as_millis()),
            "uncounted": incomplete.iter().map(|(zone_name, _)| **zone_name).filter(|zone| !zone.is_empty()).collect::<Vec<_>>(),
        })
    }
}

/// Sums the key counts that the nodes reported, for each zone that has its own Raft groups for the
/// keyspace. The groups of a `sync` keyspace span all zones, so it has a single entry with an empty
/// name.
fn totals_by_zone<'a>(
    keyspace: &'a pb::Keyspace,
    topology: &'a pb::TopologyResponse,
    reported: &ReportsByNode<'_>,
) -> BTreeMap<&'a str, KeyspaceTotals> {
    let policy = keyspace.policy.as_ref();
    let zones = policy.map_or(&[][..], |policy| &policy.zones);
    let zone_names: Vec<&str> = match &*keyspace.mode {
        "sync" => vec![""],
        "snapshot" => policy.iter().map(|policy| &*policy.home).collect(),
        _ if zones.is_empty() => topology.zones.iter().map(|zone| &*zone.name).collect(),
        _ => zones.iter().map(String::as_str).collect(),
    };
    let mut counts: BTreeMap<&str, KeyspaceTotals> = zone_names
        .into_iter()
        .map(|zone_name| (zone_name, KeyspaceTotals::default()))
        .collect();
    for node in &topology.nodes {
        let zone_name = if keyspace.mode == "sync" {
            ""
        } else {
            &*node.zone
        };
        let reported = reported.get(&NodeId(node.id));
        if let Some((count, reported)) = counts.get_mut(zone_name).zip(reported) {
            add_report(count, keyspace, reported);
        }
    }
    counts
}

fn add_report(count: &mut KeyspaceTotals, keyspace: &pb::Keyspace, report: &NodeStatusReport<'_>) {
    for stats in &report.sample.response.held {
        if stats.keyspace != keyspace.id {
            continue;
        }
        count.keys += stats.keys;
        count.conflicts += stats.conflicts;
        count.written += stats.written;
        count.shards += match stats.shards {
            0 => shards_led(keyspace, &report.status),
            shards => shards,
        };
    }
}

/// Returns the number of shards of `keyspace` that a node leads, taken from its status. Nodes of
/// earlier releases do not include this number with their key counts.
fn shards_led(keyspace: &pb::Keyspace, status: &pb::StatusResponse) -> u32 {
    let mut statuses = status.keyspaces.iter();
    let found = statuses.find(|one| one.keyspace.as_ref().is_some_and(|of| of.id == keyspace.id));
    found.map_or(0, |found| found.led)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use meridian_proto::peer::v1::{Held, LookResponse};

    use super::*;
    use crate::links::PeerStatusSample;

    fn keyspace(mode: &str) -> pb::Keyspace {
        pb::Keyspace {
            id: 7,
            mode: mode.to_owned(),
            shards: 4,
            ..pb::Keyspace::default()
        }
    }

    /// Returns the key counts that the console would display for a cluster of two zones with one
    /// node each. Each element of `reports` is `(node id, shards, keys, conflicts)`.
    fn count_with(counts: &KeyCountCache, mode: &str, reports: &[(u64, u32, u64, u64)]) -> Value {
        let zone = |name: &str| pb::Zone {
            name: name.to_owned(),
            ..pb::Zone::default()
        };
        let node = |(id, zone): (u64, &str)| pb::Node {
            id,
            zone: zone.to_owned(),
            ..pb::Node::default()
        };
        let topology = pb::TopologyResponse {
            zones: vec![zone("a"), zone("b")],
            nodes: [(1, "a"), (2, "b")].map(node).to_vec(),
            keyspaces: vec![keyspace(mode)],
            ..pb::TopologyResponse::default()
        };
        let samples = reports.iter().map(|(node, shards, keys, conflicts)| {
            let stats = Held {
                keyspace: 7,
                keys: *keys,
                conflicts: *conflicts,
                written: *keys,
                shards: *shards,
            };
            let reported = LookResponse {
                held: vec![stats],
                ..LookResponse::default()
            };
            let round_trip = Duration::ZERO;
            (
                NodeId(*node),
                PeerStatusSample {
                    response: reported,
                    round_trip,
                },
            )
        });
        let samples: Vec<_> = samples.collect();
        let reported = samples.iter().map(|(node, sample)| {
            let status = pb::StatusResponse::default();
            (*node, NodeStatusReport { sample, status })
        });
        counts.update(&keyspace(mode), &topology, &reported.collect())
    }

    #[test]
    fn count_is_unknown_not_zero_unless_all_leaders_report() {
        let counts = KeyCountCache::default();
        let none = count_with(&counts, "async", &[]);
        assert!(none["keys"].is_null() && none["conflicts"].is_null());
        let some = count_with(&counts, "async", &[(1, 3, 2000, 0)]);
        assert!(some["keys"].is_null(), "a shard has no leader: {some}");
    }

    #[test]
    fn previous_count_is_returned_with_its_age() {
        let counts = KeyCountCache::default();
        let now = count_with(&counts, "sync", &[(1, 2, 1000, 1), (2, 2, 1662, 2)]);
        assert_eq!((&now["keys"], &now["conflicts"]), (&json!(2662), &json!(3)));
        assert!(now["counted_ago_ms"].is_null() && now["written"] == 2662);
        let later = count_with(&counts, "sync", &[(1, 2, 1000, 1)]);
        assert_eq!(later["keys"], 2662);
        assert!(later["counted_ago_ms"].is_number() && later["written"].is_null());
    }

    #[test]
    fn zone_without_reports_is_listed_as_uncounted() {
        let counts = KeyCountCache::default();
        let one = count_with(&counts, "async", &[(1, 4, 10, 0)]);
        assert_eq!(one["keys"], 10);
        assert_eq!(one["uncounted"], json!(["b"]));
        let both = count_with(&counts, "async", &[(1, 4, 10, 0), (2, 4, 11, 5)]);
        assert_eq!((&both["keys"], &both["conflicts"]), (&json!(11), &json!(5)));
        assert_eq!(both["uncounted"], json!([]));
    }
}
