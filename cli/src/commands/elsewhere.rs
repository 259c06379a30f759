//! Waits until the writes of zones with one replica per shard have reached another zone. Until
//! then, replacing a disk in such a zone loses them.
//!
//! Clients keep writing during the wait, so only the writes made before the wait began are checked.
//! It is enough that one other zone has them.

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};

use super::measure::{self, POLL_INTERVAL, Told};
use super::topology::topology;
use crate::app::App;
use crate::exit::Failure;

/// A zone with at least this many nodes keeps three replicas of each shard. A smaller zone keeps
/// one.
pub(super) const NODES_FOR_THREE: usize = 3;

/// A keyspace in a zone that accepts its writes and stores only one replica of each shard.
#[derive(Debug, PartialEq, Eq)]
struct Alone {
    zone: String,
    keyspace: String,
    is_mirrored: bool,
}

/// Waits until every write that a single-replica zone accepted before this call has reached another
/// zone. Then prints a note that later writes are not covered.
pub(super) async fn wait(app: &mut App<'_>, admin: &Admin, wait: Duration) -> Result<(), Failure> {
    let began = Instant::now();
    let all = alone(&topology(admin).await?);
    let cuts: Vec<_> = all.iter().filter(|one| one.is_mirrored).collect();
    // Request an immediate cut of each mirrored keyspace. The response arrives only once all
    // mirrors have the cut, but one mirror is enough, so the wait does not depend on the responses.
    let cuts = futures::future::join_all(cuts.into_iter().map(|one| mirrors(admin, one, true)));
    tokio::select! {
        () = async { drop(cuts.await); std::future::pending().await } => {}
        left = are_elsewhere(admin, &all, began, wait) => {
            let left = left?;
            if !left.is_empty() {
                return Err(unfinished(&left, wait));
            }
        }
    }
    if let Some(note) = note(&all) {
        app.out.hint(&note);
    }
    Ok(())
}

/// Polls until the writes of all `keyspaces` have reached another zone or the wait times out.
/// Returns the keyspaces that are still not replicated.
async fn are_elsewhere<'a>(
    admin: &Admin,
    all: &'a [Alone],
    began: Instant,
    wait: Duration,
) -> Result<Vec<&'a Alone>, Error> {
    let mut left: Vec<&Alone> = all.iter().collect();
    while !left.is_empty() {
        let mut open = Vec::new();
        for one in left {
            if !is_elsewhere(admin, one, began).await? {
                open.push(one);
            }
        }
        left = open;
        if left.is_empty() || began.elapsed() >= wait {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(left)
}

async fn is_elsewhere(admin: &Admin, one: &Alone, began: Instant) -> Result<bool, Error> {
    let elapsed_ms = |began: Instant| u64::try_from(began.elapsed().as_millis()).unwrap_or(0);
    if one.is_mirrored {
        let mirrors = mirrors(admin, one, false).await?;
        let since_ms = elapsed_ms(began);
        let mut zones = mirrors.zones.iter().filter(|zone| zone.generation > 0);
        return Ok(zones.any(|zone| zone.age_ms < since_ms));
    }
    let call = |node: NodeAdmin, keyspace: String| async move {
        let told = node.lag(wire::LagRequest { keyspace }).await?;
        Ok(told.rows)
    };
    let told = measure::each(admin, &one.keyspace, call).await;
    Ok(is_sent(&told, &one.zone, elapsed_ms(began)))
}

/// Returns whether at least one zone has received every write that zone `from` accepted more than
/// `since_ms` ago.
fn is_sent(told: &[Told<wire::LagRow>], from: &str, since_ms: u64) -> bool {
    let rows = told.iter().flat_map(|told| &told.rows).flatten();
    let mut rows = rows.filter(|row| row.from == from && row.untold_shards == 0);
    rows.any(|row| row.entries == 0 || row.lag_ms < since_ms)
}

async fn mirrors(admin: &Admin, one: &Alone, now: bool) -> Result<wire::MirrorResponse, Error> {
    let request = wire::MirrorRequest {
        keyspace: one.keyspace.clone(),
        now,
    };
    let asked = admin.any_node(|node| {
        let request = request.clone();
        async move { node.mirror(request).await }
    });
    asked.await
}

/// Returns the keyspaces that have one replica per shard in a zone that accepts their writes, and
/// that are also replicated to another zone.
fn alone(topology: &wire::TopologyResponse) -> Vec<Alone> {
    let keeps_one = |zone: &str| {
        let nodes = topology.nodes.iter();
        let there = nodes.filter(|node| node.zone == zone && !node.draining);
        there.count() < NODES_FOR_THREE
    };
    let mut alone = Vec::new();
    for keyspace in topology.keyspaces.iter().filter(|one| one.mode != "sync") {
        let policy = keyspace.policy.clone().unwrap_or_default();
        let is_mirrored = keyspace.mode == "snapshot";
        let writes = |zone: &&String| !is_mirrored || **zone == policy.home;
        let of_all = topology.zones.iter().map(|zone| &zone.name);
        let zones = policy
            .zones
            .iter()
            .chain(of_all.filter(|_| policy.zones.is_empty()));
        let zones = zones.filter(writes);
        let zones = zones.filter(|zone| policy.zones.len() > 1 && keeps_one(zone));
        alone.extend(zones.map(|zone| Alone {
            zone: zone.clone(),
            keyspace: keyspace.name.clone(),
            is_mirrored,
        }));
    }
    alone
}

fn names(of: &[&Alone]) -> String {
    let names = of
        .iter()
        .map(|one| format!("keyspace {} in zone {}", one.keyspace, one.zone));
    names.collect::<Vec<_>>().join(", ")
}

fn unfinished(left: &[&Alone], wait: Duration) -> Failure {
    Failure::Other(format!(
        "timed out after {wait:?}: recent writes have not reached another zone and are still stored on a single disk. This \
         affects {}. Check replication with `kv lag`, or with `kv mirror status KEYSPACE` if the keyspace uses --mode \
         snapshot",
        names(left)
    ))
}

/// Returns a note that new writes in the single-replica zones are still at risk, or `None` if there
/// are no such zones.
fn note(all: &[Alone]) -> Option<String> {
    let mut zones: Vec<&str> = all.iter().map(|one| one.zone.as_str()).collect();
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
        alone(topology).into_iter().map(|one| one.zone).collect()
    }

    #[test]
    fn zones_that_write_with_one_copy_are_looked_at() {
        let nodes = [("a", 1), ("b", 3)];
        assert_eq!(zones(&topology(&nodes, "async", "")), ["a"]);
        assert_eq!(zones(&topology(&nodes, "snapshot", "a")), ["a"]);
        assert!(zones(&topology(&nodes, "snapshot", "b")).is_empty());
        assert!(zones(&topology(&nodes, "sync", "")).is_empty());
    }

    #[test]
    fn one_zone_that_has_what_was_there_is_enough_and_one_that_tells_nothing_is_none() {
        let row = |to: &str, entries, lag_ms, untold_shards| wire::LagRow {
            from: "a".to_owned(),
            to: to.to_owned(),
            entries,
            lag_ms,
            untold_shards,
            ..wire::LagRow::default()
        };
        let sent = |rows: Vec<wire::LagRow>| is_sent(&[Told::of("a", "k", Some(rows))], "a", 500);
        assert!(sent(vec![row("b", 9, 70_000, 0), row("c", 4, 20, 0)]));
        assert!(sent(vec![row("b", 0, 0, 0)]));
        assert!(!sent(vec![row("b", 9, 70_000, 0)]));
        assert!(!sent(vec![row("b", 0, 0, 1)]) && !sent(Vec::new()));
    }

    #[test]
    fn what_this_does_not_cover_is_told_only_where_there_is_such_a_zone() {
        let few = alone(&topology(&[("a", 1), ("b", 1)], "async", ""));
        assert!(note(&few).is_some_and(|note| note.contains("in a, b, so")));
        assert_eq!(note(&[]), None);
    }
}
