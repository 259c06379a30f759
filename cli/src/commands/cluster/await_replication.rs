//! Waits until the writes of zones with one replica per shard have reached another zone. Until
//! then, replacing a disk in such a zone loses them.
//!
//! Clients keep writing during the wait, so only the writes made before the wait began are checked.
//! It is enough that one other zone has them.

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};

use crate::app::App;
use crate::commands::control::topology::fetch_topology;
use crate::commands::zone_query::{self, POLL_INTERVAL, ZoneQueryResult};
use crate::exit::Failure;

/// A zone with at least this many nodes keeps three replicas of each shard. A smaller zone keeps
/// one.
pub(super) const NODES_FOR_THREE_REPLICAS: usize = 3;

/// A keyspace and a zone that accepts its writes but stores only one replica of each of its shards,
/// so that one lost disk can lose unreplicated writes.
#[derive(Debug, PartialEq, Eq)]
struct SingleReplicaKeyspace {
    zone: String,
    keyspace: String,
    is_mirrored: bool,
}

/// Waits until every write that a single-replica zone accepted before this call has reached another
/// zone. Then prints a note that later writes are not covered.
pub(in crate::commands) async fn wait(
    app: &mut App<'_>,
    admin: &Admin,
    wait: Duration,
) -> Result<(), Failure> {
    let started = Instant::now();
    let keyspaces = single_replica_keyspaces(&fetch_topology(admin).await?);
    let cuts: Vec<_> = keyspaces.iter().filter(|item| item.is_mirrored).collect();
    // Request an immediate cut of each mirrored keyspace. The response arrives only once all
    // mirrors have the cut, but one mirror is enough, so the wait does not depend on the responses.
    let cuts = futures::future::join_all(
        cuts.into_iter()
            .map(|item| fetch_mirrors(admin, item, true)),
    );
    tokio::select! {
        () = async { drop(cuts.await); std::future::pending().await } => {}
        pending = poll_until_replicated(admin, &keyspaces, started, wait) => {
            let pending = pending?;
            if !pending.is_empty() {
                return Err(timeout_error(&pending, wait));
            }
        }
    }
    if let Some(note) = new_writes_note(&keyspaces) {
        app.out.hint(&format!("note: {note}"));
    }
    Ok(())
}

/// Polls until the writes of all `keyspaces` have reached another zone or the wait times out.
/// Returns the keyspaces that are still not replicated.
async fn poll_until_replicated<'a>(
    admin: &Admin,
    keyspaces: &'a [SingleReplicaKeyspace],
    started: Instant,
    wait: Duration,
) -> Result<Vec<&'a SingleReplicaKeyspace>, Error> {
    let mut pending: Vec<&SingleReplicaKeyspace> = keyspaces.iter().collect();
    while !pending.is_empty() {
        let mut still_pending = Vec::new();
        for item in pending {
            if !is_replicated(admin, item, started).await? {
                still_pending.push(item);
            }
        }
        pending = still_pending;
        if pending.is_empty() || started.elapsed() >= wait {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(pending)
}

async fn is_replicated(
    admin: &Admin,
    item: &SingleReplicaKeyspace,
    started: Instant,
) -> Result<bool, Error> {
    // Taken before the query, because an age may be measured long before the last zone responds.
    let since_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(0);
    if item.is_mirrored {
        let mirrors = fetch_mirrors(admin, item, false).await?;
        let mut zones = mirrors.zones.iter().filter(|zone| zone.generation > 0);
        return Ok(zones.any(|zone| zone.age_ms < since_ms));
    }
    let call = |node: NodeAdmin, keyspace: String| async move {
        let response = node.lag(wire::LagRequest { keyspace }).await?;
        Ok(response.rows)
    };
    let response = zone_query::query_zones(admin, &item.keyspace, call).await;
    Ok(has_reached_any_zone(&response, &item.zone, since_ms))
}

/// Returns whether at least one zone has received every write that zone `from` accepted more than
/// `since_ms` ago.
fn has_reached_any_zone(
    reports: &[ZoneQueryResult<wire::LagRow>],
    from: &str,
    since_ms: u64,
) -> bool {
    let rows = reports.iter().flat_map(|reports| &reports.rows).flatten();
    let mut rows = rows.filter(|row| row.from == from && row.untold_shards == 0);
    rows.any(|row| row.entries == 0 || row.lag_ms < since_ms)
}

async fn fetch_mirrors(
    admin: &Admin,
    item: &SingleReplicaKeyspace,
    now: bool,
) -> Result<wire::MirrorResponse, Error> {
    let request = wire::MirrorRequest {
        keyspace: item.keyspace.clone(),
        now,
    };
    let response = admin.any_node(|node| {
        let request = request.clone();
        async move { node.mirror(request).await }
    });
    response.await
}

/// Returns the keyspaces that have one replica per shard in a zone that accepts their writes, and
/// that are also replicated to another zone.
fn single_replica_keyspaces(topology: &wire::TopologyResponse) -> Vec<SingleReplicaKeyspace> {
    let has_one_replica = |zone: &str| {
        let nodes = topology.nodes.iter();
        let active = nodes.filter(|node| node.zone == zone && !node.draining);
        active.count() < NODES_FOR_THREE_REPLICAS
    };
    let mut found = Vec::new();
    for keyspace in topology.keyspaces.iter().filter(|item| item.mode != "sync") {
        let policy = keyspace.policy.clone().unwrap_or_default();
        let is_mirrored = keyspace.mode == "snapshot";
        let accepts_writes = |zone: &&String| !is_mirrored || **zone == policy.home;
        let all_zones = topology.zones.iter().map(|zone| &zone.name);
        let zones = policy
            .zones
            .iter()
            .chain(all_zones.filter(|_| policy.zones.is_empty()));
        let zones = zones.filter(accepts_writes);
        let zones = zones.filter(|zone| policy.zones.len() > 1 && has_one_replica(zone));
        found.extend(zones.map(|zone| SingleReplicaKeyspace {
            zone: zone.clone(),
            keyspace: keyspace.name.clone(),
            is_mirrored,
        }));
    }
    found
}

fn describe_keyspaces(keyspaces: &[&SingleReplicaKeyspace]) -> String {
    let names = keyspaces
        .iter()
        .map(|item| format!("keyspace {} in zone {}", item.keyspace, item.zone));
    names.collect::<Vec<_>>().join(", ")
}

fn timeout_error(pending: &[&SingleReplicaKeyspace], wait: Duration) -> Failure {
    Failure::Other(format!(
        "timed out after {wait:?}: recent writes have not reached another zone and are still stored on a single disk. This \
         affects {}. Check replication with `kv lag`, or with `kv mirror status KEYSPACE` if the keyspace uses --mode \
         snapshot",
        describe_keyspaces(pending)
    ))
}

/// Returns a note that replacing a disk can still lose new writes in the zones that keep one
/// replica per shard, or `None` if there are no such zones.
fn new_writes_note(keyspaces: &[SingleReplicaKeyspace]) -> Option<String> {
    let mut zones: Vec<&str> = keyspaces.iter().map(|item| item.zone.as_str()).collect();
    zones.sort_unstable();
    zones.dedup();
    (!zones.is_empty()).then(|| {
        format!(
            "each shard has only one replica in {}, so replacing a disk there loses the writes that have not yet reached \
             another zone. To avoid that, first stop new writes to the zone by moving its clients to another zone. Then run \
             `kv node settle` again, which waits until the last writes are replicated",
            zones.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(nodes: &[(&str, usize)], mode: &str, home: &str) -> wire::TopologyResponse {
        let nodes = nodes.iter().flat_map(|(zone, count)| {
            let node = wire::Node {
                zone: (*zone).to_owned(),
                ..wire::Node::default()
            };
            std::iter::repeat_n(node, *count)
        });
        wire::TopologyResponse {
            nodes: nodes.collect(),
            keyspaces: vec![wire::Keyspace {
                name: "k".to_owned(),
                mode: mode.to_owned(),
                policy: Some(wire::Policy {
                    zones: vec!["a".to_owned(), "b".to_owned()],
                    home: home.to_owned(),
                    ..wire::Policy::default()
                }),
                ..wire::Keyspace::default()
            }],
            ..wire::TopologyResponse::default()
        }
    }

    fn zones(topology: &wire::TopologyResponse) -> Vec<String> {
        single_replica_keyspaces(topology)
            .into_iter()
            .map(|item| item.zone)
            .collect()
    }

    #[test]
    fn only_writable_zones_with_one_replica_are_checked() {
        let nodes = [("a", 1), ("b", 3)];
        assert_eq!(zones(&topology(&nodes, "async", "")), ["a"]);
        assert_eq!(zones(&topology(&nodes, "snapshot", "a")), ["a"]);
        assert!(zones(&topology(&nodes, "snapshot", "b")).is_empty());
        assert!(zones(&topology(&nodes, "sync", "")).is_empty());
    }

    #[test]
    fn one_caught_up_zone_suffices_but_unreported_progress_does_not() {
        let row = |to: &str, entries, lag_ms, untold_shards| wire::LagRow {
            from: "a".to_owned(),
            to: to.to_owned(),
            entries,
            lag_ms,
            untold_shards,
            ..wire::LagRow::default()
        };
        let sent = |rows: Vec<wire::LagRow>| {
            has_reached_any_zone(&[ZoneQueryResult::for_test("a", "k", Some(rows))], "a", 500)
        };
        assert!(sent(vec![row("b", 9, 70_000, 0), row("c", 4, 20, 0)]));
        assert!(sent(vec![row("b", 0, 0, 0)]));
        assert!(!sent(vec![row("b", 9, 70_000, 0)]));
        assert!(!sent(vec![row("b", 0, 0, 1)]) && !sent(Vec::new()));
    }

    #[test]
    fn note_about_new_writes_needs_a_single_replica_zone() {
        let keyspaces = single_replica_keyspaces(&topology(&[("a", 1), ("b", 1)], "async", ""));
        assert!(new_writes_note(&keyspaces).is_some_and(|note| note.contains("in a, b, so")));
        assert_eq!(new_writes_note(&[]), None);
    }
}
