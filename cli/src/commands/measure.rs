//! Queries each zone about each keyspace that it stores, and records the queries that failed.
//!
//! The list of keyspaces is fetched from every zone, because a partitioned zone may not have the
//! latest catalog change. Keyspaces may also be created or deleted during the query. In that case
//! the query is repeated until the zones agree or a short timeout expires.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use meridian_client::proto::{admin::v1 as wire, kv::v1 as kv};
use meridian_client::{Admin, Effect, Error, Failed, NodeAdmin, reason};

use crate::app::App;
use crate::exit::{Done, Failure, Outcome};
use crate::{human, json};

/// Interval between repetitions of a query.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the zones may disagree about which keyspaces exist. A catalog change reaches every zone
/// within this time.
const CHANGE_SPREADS: Duration = Duration::from_secs(2);

/// The `NOT_FOUND` status code of `google.rpc.Code`.
const NOT_FOUND: i32 = 5;

/// Maximum number of concurrent queries.
const AT_ONCE: usize = 16;

/// The result of querying one zone about one keyspace.
#[derive(Clone, Debug)]
pub(super) struct Told<T> {
    pub(super) zone: String,
    pub(super) keyspace: String,
    /// Whether the keyspace's Raft groups span zones, as they do in `sync` mode.
    pub(super) spans: bool,
    /// Whether the zone responded at all, even if the query for this keyspace failed.
    is_reached: bool,
    pub(super) rows: Result<Vec<T>, Failed>,
}

/// A failed query. `keyspace` is `None` if the entire zone was unreachable.
#[derive(Clone, Copy, Debug)]
pub(super) struct Untold<'a> {
    keyspace: Option<&'a str>,
    failed: &'a Failed,
}

impl<T> Told<T> {
    pub(super) fn untold(&self) -> Option<Untold<'_>> {
        let failed = self.rows.as_ref().err()?;
        let keyspace = self.is_reached.then_some(self.keyspace.as_str());
        Some(Untold { keyspace, failed })
    }
}

/// A zone with the keyspaces in its catalog, or with the error that fetching them returned.
struct Zone {
    name: String,
    /// The zone's nodes. The node that responded to the topology request comes first.
    nodes: Vec<NodeAdmin>,
    keyspaces: Result<Vec<wire::Keyspace>, Failed>,
}

/// A zone and a keyspace to query it about.
struct Wanted<'a> {
    zone: &'a Zone,
    keyspace: String,
    spans: bool,
}

/// Runs `call` in every zone that stores the keyspace `name`. If `name` is empty, does so for every
/// keyspace.
pub(super) async fn each<T, F>(
    admin: &Admin,
    name: &str,
    call: impl Fn(NodeAdmin, String) -> F,
) -> Vec<Told<T>>
where
    F: Future<Output = Result<Vec<T>, Error>>,
{
    let until = Instant::now() + CHANGE_SPREADS;
    loop {
        let zones = zones(admin).await;
        let asked: Vec<_> = wanted(&zones, name)
            .into_iter()
            .map(|wanted| ask(wanted, &call))
            .collect();
        let told: Vec<Told<T>> = stream::iter(asked).buffered(AT_ONCE).collect().await;
        if !is_torn(&told) || Instant::now() >= until {
            return told;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether some, but not all, of the queries failed because the zone did not have the
/// keyspace.
fn is_torn<T>(told: &[Told<T>]) -> bool {
    let knows_not = |told: &&Told<T>| {
        let failed = told.rows.as_ref().err();
        failed.is_some_and(|failed| failed.error.reason() == reason::KEYSPACE_NOT_FOUND)
    };
    let unknown = told.iter().filter(knows_not).count();
    unknown > 0 && unknown < told.len()
}

/// Returns the error for a zone that does not have `keyspace`.
pub(super) fn unknown(keyspace: &str) -> Error {
    Error::from(kv::Error {
        code: NOT_FOUND,
        reason: reason::KEYSPACE_NOT_FOUND.to_owned(),
        message: format!("keyspace {keyspace} does not exist in this zone"),
        effect: kv::Effect::None.into(),
        ..kv::Error::default()
    })
}

async fn zones(admin: &Admin) -> Vec<Zone> {
    let names: BTreeSet<String> = admin.nodes().into_iter().map(|node| node.zone).collect();
    join_all(names.into_iter().map(|name| zone(admin, name))).await
}

async fn zone(admin: &Admin, name: String) -> Zone {
    let mut nodes = admin.nodes();
    nodes.retain(|node| node.zone == name);
    let topology = |node: NodeAdmin| async move {
        let topology = node.topology(wire::TopologyRequest {}).await?;
        Ok((node.node, topology.keyspaces))
    };
    let keyspaces = first_answer(&nodes, topology).await;
    if let Ok((first, _)) = &keyspaces {
        nodes.sort_by_key(|node| node.node != *first);
    }
    Zone {
        name,
        nodes,
        keyspaces: keyspaces.map(|(_, keyspaces)| keyspaces),
    }
}

/// Returns the pairs of zone and keyspace to query, ordered by zone and then by keyspace. A
/// keyspace that is in no zone's catalog is queried in every zone.
fn wanted<'a>(zones: &'a [Zone], name: &str) -> Vec<Wanted<'a>> {
    let mut known: Vec<(&str, bool, BTreeSet<&str>)> = Vec::new();
    for keyspace in zones.iter().flat_map(|zone| &zone.keyspaces).flatten() {
        let places = keyspace.policy.iter().flat_map(|policy| &policy.zones);
        let places = places.map(String::as_str);
        match known.iter_mut().find(|(known, ..)| *known == keyspace.name) {
            Some((_, _, all)) => all.extend(places),
            None => known.push((&keyspace.name, keyspace.mode == "sync", places.collect())),
        }
    }
    known.retain(|(known, ..)| name.is_empty() || *known == name);
    if known.is_empty() && !name.is_empty() {
        let all = zones.iter().map(|zone| zone.name.as_str());
        known.push((name, false, all.collect()));
    }
    let of_zone = |zone: &'a Zone| {
        let known = known
            .iter()
            .filter(|(.., places)| places.contains(&*zone.name));
        let wanted = known.map(|(keyspace, spans, _)| Wanted {
            zone,
            keyspace: (*keyspace).to_owned(),
            spans: *spans,
        });
        wanted.collect::<Vec<_>>()
    };
    zones.iter().flat_map(of_zone).collect()
}

async fn ask<T, F>(wanted: Wanted<'_>, call: &impl Fn(NodeAdmin, String) -> F) -> Told<T>
where
    F: Future<Output = Result<Vec<T>, Error>>,
{
    let Wanted {
        zone,
        keyspace,
        spans,
    } = wanted;
    let rows = match &zone.keyspaces {
        Ok(_) => first_answer(&zone.nodes, |node| call(node, keyspace.clone())).await,
        Err(failed) => Err(failed.clone()),
    };
    Told {
        zone: zone.name.clone(),
        keyspace,
        spans,
        is_reached: zone.keyspaces.is_ok(),
        rows,
    }
}

/// Calls the nodes of a zone one after another, until one succeeds or returns an error that
/// retrying on another node would not change.
async fn first_answer<T, F>(nodes: &[NodeAdmin], call: impl Fn(NodeAdmin) -> F) -> Result<T, Failed>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut last = None;
    for node in nodes {
        let error = match call(node.clone()).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let is_final = !error.is_retryable() || error.effect() != Effect::None;
        last = Some(Failed {
            zone: node.zone.clone(),
            node: node.node.clone(),
            error,
        });
        if is_final {
            break;
        }
    }
    // The list of zones is derived from the list of nodes, so `nodes` is never empty.
    Err(last.unwrap_or_else(|| unreachable!("every listed zone has at least one node")))
}

/// Prints the failed queries, each distinct error once per zone. Returns success only if no query
/// failed and `goal_met` is true.
pub(super) fn finish(app: &mut App<'_>, untold: &[Untold<'_>], reached: bool) -> Outcome {
    let mut said: Vec<(&str, String, Vec<&str>)> = Vec::new();
    for Untold { keyspace, failed } in untold {
        let error = if app.out.json {
            json::error(&failed.error).to_string()
        } else {
            human::error(&failed.error)
        };
        let same = |(zone, known, _): &&mut (&str, String, Vec<&str>)| {
            *zone == failed.zone && *known == error
        };
        match said.iter_mut().find(same) {
            Some((.., keyspaces)) => keyspaces.extend(keyspace),
            None => said.push((&failed.zone, error, keyspace.iter().copied().collect())),
        }
    }
    for (zone, error, keyspaces) in &said {
        let of = if keyspaces.is_empty() {
            String::new()
        } else {
            format!(", keyspace {}", keyspaces.join(", "))
        };
        let line = format!("zone {zone}{of}: {error}");
        app.out.note(if app.out.json { error } else { &line });
    }
    if untold.is_empty() && reached {
        Ok(Done::AsAsked)
    } else {
        Err(Failure::incomplete())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl<T> Told<T> {
        /// Builds the report of a reachable zone. If `rows` is `None`, the query for the keyspace
        /// failed.
        pub(in crate::commands) fn of(zone: &str, keyspace: &str, rows: Option<Vec<T>>) -> Self {
            let failed = || Failed {
                zone: zone.to_owned(),
                node: String::new(),
                error: unknown(keyspace),
            };
            Self {
                zone: zone.to_owned(),
                keyspace: keyspace.to_owned(),
                spans: false,
                is_reached: true,
                rows: rows.ok_or_else(failed),
            }
        }
    }

    fn zone(name: &str, keyspaces: &[(&str, &[&str])]) -> Zone {
        let keyspace = |(name, zones): &(&str, &[&str])| wire::Keyspace {
            name: (*name).to_owned(),
            policy: Some(wire::Policy {
                zones: zones.iter().map(|zone| (*zone).to_owned()).collect(),
                ..wire::Policy::default()
            }),
            ..wire::Keyspace::default()
        };
        Zone {
            name: name.to_owned(),
            nodes: Vec::new(),
            keyspaces: Ok(keyspaces.iter().map(keyspace).collect()),
        }
    }

    fn asked(zones: &[Zone], name: &str) -> Vec<String> {
        let wanted = wanted(zones, name).into_iter();
        wanted
            .map(|wanted| format!("{}/{}", wanted.zone.name, wanted.keyspace))
            .collect()
    }

    #[test]
    fn a_zone_is_asked_about_the_keyspaces_that_it_has_a_part_in() {
        let known: [(&str, &[&str]); 3] = [("all", &["a", "b"]), ("own", &["b"]), ("late", &["a"])];
        // The first zone has not received the latest catalog change.
        let zones = [zone("a", &known[..2]), zone("b", &known)];
        assert_eq!(asked(&zones, ""), ["a/all", "a/late", "b/all", "b/own"]);
        assert_eq!(asked(&zones, "own"), ["b/own"]);
        assert_eq!(asked(&zones, "nobody's"), ["a/nobody's", "b/nobody's"]);
    }

    #[test]
    fn a_keyspace_that_only_some_zones_know_is_asked_about_again() {
        let (known, unknown) = (Some(vec![1]), None);
        let told = |rows: &[&Option<Vec<i32>>]| {
            let told = rows.iter().map(|rows| Told::of("a", "k", (*rows).clone()));
            is_torn(&told.collect::<Vec<_>>())
        };
        assert!(told(&[&known, &unknown]));
        assert!(!told(&[&known, &known]) && !told(&[&unknown, &unknown]));
    }
}
