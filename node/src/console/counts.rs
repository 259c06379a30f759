//! Key counts per keyspace, summed from the reports of the shard leaders.
//!
//! A zone has a count only if the leaders of all its shards have reported. If no zone has one, the
//! console displays the previous count with its age, or no count if there is none. Zones can differ
//! while writes are being replicated, so the largest count is displayed.
//!
//! Memory bound: one cached count per existing keyspace.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use serde_json::{Value, json};

use super::others::{ByNode, Told};

/// Totals over some or all shards of one keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    shards: u32,
    keys: u64,
    conflicts: u64,
    written: u64,
}

/// The most recent complete count of each keyspace and the time when it was computed, by keyspace
/// id.
#[derive(Debug, Default)]
pub(super) struct Counts(Mutex<BTreeMap<u64, (Instant, Count)>>);

impl Counts {
    /// Updates the cached count of `keyspace` from the nodes' reports, and returns the JSON fields
    /// that the page displays.
    pub(super) fn of(
        &self,
        keyspace: &pb::Keyspace,
        topology: &pb::TopologyResponse,
        told: &ByNode<'_>,
    ) -> Value {
        let by_place = by_place(keyspace, topology, told);
        let (whole, untold): (Vec<_>, Vec<_>) = by_place
            .iter()
            .partition(|(_, count)| count.shards >= keyspace.shards);
        let most = |of: fn(&Count) -> u64| whole.iter().map(|(_, count)| of(count)).max();
        let now = Count {
            shards: keyspace.shards,
            keys: most(|count| count.keys).unwrap_or(0),
            conflicts: most(|count| count.conflicts).unwrap_or(0),
            written: whole.iter().map(|(_, count)| count.written).sum(),
        };
        let now = (!whole.is_empty()).then_some((Instant::now(), now));
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() > topology.keyspaces.len() {
            kept.retain(|id, _| topology.keyspaces.iter().any(|one| one.id == *id));
        }
        if let Some(now) = now {
            kept.insert(keyspace.id, now);
        }
        let known = now.or_else(|| kept.get(&keyspace.id).copied());
        let age = known.filter(|_| now.is_none()).map(|(at, _)| at.elapsed());
        let count = known.map(|(_, count)| count);
        json!({
            "keys": count.map(|count| count.keys),
            "conflicts": count.map(|count| count.conflicts),
            "written": count.filter(|_| untold.is_empty()).map(|count| count.written),
            "counted_ago_ms": age.map(|age| age.as_millis()),
            "uncounted": untold.iter().map(|(place, _)| **place).filter(|zone| !zone.is_empty()).collect::<Vec<_>>(),
        })
    }
}

/// Sums the reports for each zone that has its own Raft groups for the keyspace. The groups of a
/// `sync` keyspace span all zones, so it has a single entry with an empty name.
fn by_place<'a>(
    keyspace: &'a pb::Keyspace,
    topology: &'a pb::TopologyResponse,
    told: &ByNode<'_>,
) -> BTreeMap<&'a str, Count> {
    let policy = keyspace.policy.as_ref();
    let zones = policy.map_or(&[][..], |policy| &policy.zones);
    let places: Vec<&str> = match &*keyspace.mode {
        "sync" => vec![""],
        "snapshot" => policy.iter().map(|policy| &*policy.home).collect(),
        _ if zones.is_empty() => topology.zones.iter().map(|zone| &*zone.name).collect(),
        _ => zones.iter().map(String::as_str).collect(),
    };
    let mut counts: BTreeMap<&str, Count> = places
        .into_iter()
        .map(|place| (place, Count::default()))
        .collect();
    for node in &topology.nodes {
        let place = if keyspace.mode == "sync" {
            ""
        } else {
            &*node.zone
        };
        let told = told.get(&NodeId(node.id));
        if let Some((count, told)) = counts.get_mut(place).zip(told) {
            add(count, keyspace, told);
        }
    }
    counts
}

fn add(count: &mut Count, keyspace: &pb::Keyspace, told: &Told<'_>) {
    for held in &told.look.told.held {
        if held.keyspace != keyspace.id {
            continue;
        }
        count.keys += held.keys;
        count.conflicts += held.conflicts;
        count.written += held.written;
        count.shards += match held.shards {
            0 => led(keyspace, &told.status),
            shards => shards,
        };
    }
}

/// Returns the number of shards of `keyspace` that a node leads, taken from its status. Nodes of
/// earlier releases do not include this number with their key counts.
fn led(keyspace: &pb::Keyspace, status: &pb::StatusResponse) -> u32 {
    let mut all = status.keyspaces.iter();
    let own = all.find(|one| one.keyspace.as_ref().is_some_and(|of| of.id == keyspace.id));
    own.map_or(0, |own| own.led)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use meridian_proto::peer::v1::{Held, LookResponse};

    use super::*;
    use crate::links::Look;

    fn keyspace(mode: &str) -> pb::Keyspace {
        pb::Keyspace {
            id: 7,
            mode: mode.to_owned(),
            shards: 4,
            ..pb::Keyspace::default()
        }
    }

    /// Returns the counts for a cluster of two zones with one node each. Each element of `reports`
    /// is `(node id, shards, keys, conflicts)`.
    fn shown(counts: &Counts, mode: &str, tell: &[(u64, u32, u64, u64)]) -> Value {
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
        let looks = tell.iter().map(|(node, shards, keys, conflicts)| {
            let held = Held {
                keyspace: 7,
                keys: *keys,
                conflicts: *conflicts,
                written: *keys,
                shards: *shards,
            };
            let told = LookResponse {
                held: vec![held],
                ..LookResponse::default()
            };
            let round_trip = Duration::ZERO;
            (NodeId(*node), Look { told, round_trip })
        });
        let looks: Vec<_> = looks.collect();
        let told = looks.iter().map(|(node, look)| {
            let status = pb::StatusResponse::default();
            (*node, Told { look, status })
        });
        counts.of(&keyspace(mode), &topology, &told.collect())
    }

    #[test]
    fn where_no_leader_tells_nothing_is_known_rather_than_none() {
        let counts = Counts::default();
        let none = shown(&counts, "async", &[]);
        assert!(none["keys"].is_null() && none["conflicts"].is_null());
        let some = shown(&counts, "async", &[(1, 3, 2000, 0)]);
        assert!(some["keys"].is_null(), "a shard has no leader: {some}");
    }

    #[test]
    fn the_last_count_stands_with_its_age() {
        let counts = Counts::default();
        let now = shown(&counts, "sync", &[(1, 2, 1000, 1), (2, 2, 1662, 2)]);
        assert_eq!((&now["keys"], &now["conflicts"]), (&json!(2662), &json!(3)));
        assert!(now["counted_ago_ms"].is_null() && now["written"] == 2662);
        let later = shown(&counts, "sync", &[(1, 2, 1000, 1)]);
        assert_eq!(later["keys"], 2662);
        assert!(later["counted_ago_ms"].is_number() && later["written"].is_null());
    }

    #[test]
    fn a_zone_that_does_not_tell_is_named_beside_the_count_of_the_others() {
        let counts = Counts::default();
        let one = shown(&counts, "async", &[(1, 4, 10, 0)]);
        assert_eq!(one["keys"], 10);
        assert_eq!(one["uncounted"], json!(["b"]));
        let both = shown(&counts, "async", &[(1, 4, 10, 0), (2, 4, 11, 5)]);
        assert_eq!((&both["keys"], &both["conflicts"]), (&json!(11), &json!(5)));
        assert_eq!(both["uncounted"], json!([]));
    }
}
