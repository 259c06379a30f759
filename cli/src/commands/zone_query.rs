//! Queries each zone about each keyspace that it stores, and records the queries that failed.
//!
//! The list of keyspaces is fetched from every zone, because a partitioned zone may not have the
//! latest cluster metadata. Keyspaces may also be created or deleted during the query. In that case
//! the query is repeated until the zones agree or a short timeout expires.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use meridian_client::proto::{admin::v1 as wire, kv::v1 as kv};
use meridian_client::{Admin, Effect, Error, Failed, NodeAdmin, reason};

use crate::app::App;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

/// Interval between repetitions of a query.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the zones may disagree about which keyspaces exist. A change to the cluster metadata
/// reaches every zone within this time.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

/// The `NOT_FOUND` status code of `google.rpc.Code`.
const NOT_FOUND: i32 = 5;

/// Maximum number of concurrent queries.
const IN_FLIGHT_MAX: usize = 16;

/// The result of querying one zone about one keyspace.
#[derive(Clone, Debug)]
pub(super) struct ZoneQueryResult<T> {
    pub(super) zone: String,
    pub(super) keyspace: String,
    /// Whether the keyspace's Raft groups span zones, as they do in `sync` mode.
    pub(super) spans_zones: bool,
    /// Whether the keyspace is in `snapshot` mode and has several zones.
    pub(super) has_mirrors: bool,
    /// Whether the zone responded at all, even if the query for this keyspace failed.
    is_reachable: bool,
    pub(super) rows: Result<Vec<T>, Failed>,
}

/// A failed query. `keyspace` is `None` if the entire zone was unreachable.
#[derive(Clone, Copy, Debug)]
pub(super) struct ZoneQueryError<'a> {
    keyspace: Option<&'a str>,
    failed: &'a Failed,
}

impl<T> ZoneQueryResult<T> {
    pub(super) fn error(&self) -> Option<ZoneQueryError<'_>> {
        let failed = self.rows.as_ref().err()?;
        let keyspace = self.is_reachable.then_some(self.keyspace.as_str());
        Some(ZoneQueryError { keyspace, failed })
    }
}

/// A zone with the list of keyspaces that it knows of, or with the error from fetching that list.
struct ZoneKeyspaces {
    name: String,
    /// The zone's nodes. The node that returned the list of keyspaces comes first.
    nodes: Vec<NodeAdmin>,
    keyspaces: Result<Vec<wire::Keyspace>, Failed>,
}

/// A zone and a keyspace to query it about.
struct QueryTarget<'a> {
    zone: &'a ZoneKeyspaces,
    keyspace: String,
    spans_zones: bool,
    has_mirrors: bool,
}

/// Runs `call` in every zone that stores the keyspace `name`. If `name` is empty, does so for every
/// keyspace.
pub(super) async fn query_zones<T, F>(
    admin: &Admin,
    name: &str,
    call: impl Fn(NodeAdmin, String) -> F,
) -> Vec<ZoneQueryResult<T>>
where
    F: Future<Output = Result<Vec<T>, Error>>,
{
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    loop {
        let zones = fetch_zones(admin).await;
        let queries: Vec<_> = query_targets(&zones, name)
            .into_iter()
            .map(|target| query_zone(target, &call))
            .collect();
        let reports: Vec<ZoneQueryResult<T>> = stream::iter(queries)
            .buffered(IN_FLIGHT_MAX)
            .collect()
            .await;
        if !zones_disagree(&reports) || Instant::now() >= deadline {
            return reports;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether some, but not all, of the queries failed because the zone did not have the
/// keyspace.
fn zones_disagree<T>(reports: &[ZoneQueryResult<T>]) -> bool {
    let is_not_found = |reports: &&ZoneQueryResult<T>| {
        let failed = reports.rows.as_ref().err();
        failed.is_some_and(|failed| failed.error.reason() == reason::KEYSPACE_NOT_FOUND)
    };
    let unknown = reports.iter().filter(is_not_found).count();
    unknown > 0 && unknown < reports.len()
}

/// Returns the error for a zone that does not have `keyspace`.
pub(super) fn keyspace_not_found(keyspace: &str) -> Error {
    Error::from(kv::Error {
        code: NOT_FOUND,
        reason: reason::KEYSPACE_NOT_FOUND.to_owned(),
        message: format!("keyspace {keyspace} does not exist in this zone"),
        effect: kv::Effect::None.into(),
        ..kv::Error::default()
    })
}

async fn fetch_zones(admin: &Admin) -> Vec<ZoneKeyspaces> {
    let names: BTreeSet<String> = admin.nodes().into_iter().map(|node| node.zone).collect();
    join_all(names.into_iter().map(|name| zone(admin, name))).await
}

async fn zone(admin: &Admin, name: String) -> ZoneKeyspaces {
    let mut nodes = admin.nodes();
    nodes.retain(|node| node.zone == name);
    let topology = |node: NodeAdmin| async move {
        let topology = node.topology(wire::TopologyRequest {}).await?;
        Ok((node.node, topology.keyspaces))
    };
    let keyspaces = first_response(&nodes, topology).await;
    if let Ok((first, _)) = &keyspaces {
        nodes.sort_by_key(|node| node.node != *first);
    }
    ZoneKeyspaces {
        name,
        nodes,
        keyspaces: keyspaces.map(|(_, keyspaces)| keyspaces),
    }
}

/// Returns the pairs of zone and keyspace to query, ordered by zone and then by keyspace. A
/// keyspace that no zone knows of is queried in every zone.
fn query_targets<'a>(zones: &'a [ZoneKeyspaces], name: &str) -> Vec<QueryTarget<'a>> {
    let mut known: Vec<(&str, &str, BTreeSet<&str>)> = Vec::new();
    for keyspace in zones.iter().flat_map(|zone| &zone.keyspaces).flatten() {
        let stored_in = keyspace.policy.iter().flat_map(|policy| &policy.zones);
        let stored_in = stored_in.map(String::as_str);
        match known.iter_mut().find(|(known, ..)| *known == keyspace.name) {
            Some((_, _, all)) => all.extend(stored_in),
            None => known.push((&keyspace.name, &keyspace.mode, stored_in.collect())),
        }
    }
    known.retain(|(known, ..)| name.is_empty() || *known == name);
    if known.is_empty() && !name.is_empty() {
        let all = zones.iter().map(|zone| zone.name.as_str());
        known.push((name, "", all.collect()));
    }
    let zone_targets = |zone: &'a ZoneKeyspaces| {
        let known = known
            .iter()
            .filter(|(.., stored_in)| stored_in.contains(&*zone.name));
        let targets = known.map(|(keyspace, mode, stored_in)| QueryTarget {
            zone,
            keyspace: (*keyspace).to_owned(),
            spans_zones: *mode == "sync",
            has_mirrors: *mode == "snapshot" && stored_in.len() > 1,
        });
        targets.collect::<Vec<_>>()
    };
    zones.iter().flat_map(zone_targets).collect()
}

async fn query_zone<T, F>(
    target: QueryTarget<'_>,
    call: &impl Fn(NodeAdmin, String) -> F,
) -> ZoneQueryResult<T>
where
    F: Future<Output = Result<Vec<T>, Error>>,
{
    let QueryTarget {
        zone,
        keyspace,
        spans_zones,
        has_mirrors,
    } = target;
    let rows = match &zone.keyspaces {
        Ok(_) => first_response(&zone.nodes, |node| call(node, keyspace.clone())).await,
        Err(failed) => Err(failed.clone()),
    };
    ZoneQueryResult {
        zone: zone.name.clone(),
        keyspace,
        spans_zones,
        has_mirrors,
        is_reachable: zone.keyspaces.is_ok(),
        rows,
    }
}

/// Calls the nodes of a zone one after another, until one succeeds or returns an error that
/// retrying on another node would not change.
async fn first_response<T, F>(
    nodes: &[NodeAdmin],
    call: impl Fn(NodeAdmin) -> F,
) -> Result<T, Failed>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut last = None;
    for node in nodes {
        let error = match call(node.clone()).await {
            Ok(response) => return Ok(response),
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

/// Prints the failed queries, each distinct error once per zone, and returns the command's outcome.
/// It is a success only if no query failed and `goal_met` is true, which means that the command's
/// own check, such as a wait for replication, succeeded.
pub(super) fn finish(
    app: &mut App<'_>,
    errors: &[ZoneQueryError<'_>],
    goal_met: bool,
) -> CommandResult {
    let mut grouped: Vec<(&str, String, Vec<&str>)> = Vec::new();
    for ZoneQueryError { keyspace, failed } in errors {
        let error = if app.out.json {
            json::error(&failed.error).to_string()
        } else {
            human_format::error(&failed.error)
        };
        let same = |(zone, known, _): &&mut (&str, String, Vec<&str>)| {
            *zone == failed.zone && *known == error
        };
        match grouped.iter_mut().find(same) {
            Some((.., keyspaces)) => keyspaces.extend(keyspace),
            None => grouped.push((&failed.zone, error, keyspace.iter().copied().collect())),
        }
    }
    for (zone, error, keyspaces) in &grouped {
        let scope = if keyspaces.is_empty() {
            String::new()
        } else {
            format!(", keyspace {}", keyspaces.join(", "))
        };
        let line = format!("zone {zone}{scope}: {error}");
        app.out.note(if app.out.json { error } else { &line });
    }
    if errors.is_empty() && goal_met {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::incomplete())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl<T> ZoneQueryResult<T> {
        /// Builds the report of a reachable zone. If `rows` is `None`, the query for the keyspace
        /// failed.
        pub(in crate::commands) fn for_test(
            zone: &str,
            keyspace: &str,
            rows: Option<Vec<T>>,
        ) -> Self {
            let failed = || Failed {
                zone: zone.to_owned(),
                node: String::new(),
                error: keyspace_not_found(keyspace),
            };
            Self {
                zone: zone.to_owned(),
                keyspace: keyspace.to_owned(),
                spans_zones: false,
                has_mirrors: false,
                is_reachable: true,
                rows: rows.ok_or_else(failed),
            }
        }
    }

    fn zone(name: &str, keyspaces: &[(&str, &[&str])]) -> ZoneKeyspaces {
        let keyspace = |(name, zones): &(&str, &[&str])| wire::Keyspace {
            name: (*name).to_owned(),
            policy: Some(wire::Policy {
                zones: zones.iter().map(|zone| (*zone).to_owned()).collect(),
                ..wire::Policy::default()
            }),
            ..wire::Keyspace::default()
        };
        ZoneKeyspaces {
            name: name.to_owned(),
            nodes: Vec::new(),
            keyspaces: Ok(keyspaces.iter().map(keyspace).collect()),
        }
    }

    fn queried(zones: &[ZoneKeyspaces], name: &str) -> Vec<String> {
        let target = query_targets(zones, name).into_iter();
        target
            .map(|target| format!("{}/{}", target.zone.name, target.keyspace))
            .collect()
    }

    #[test]
    fn zone_is_queried_about_the_keyspaces_that_it_stores() {
        let known: [(&str, &[&str]); 3] = [("all", &["a", "b"]), ("own", &["b"]), ("late", &["a"])];
        // The first zone has not received the latest catalog change.
        let zones = [zone("a", &known[..2]), zone("b", &known)];
        assert_eq!(queried(&zones, ""), ["a/all", "a/late", "b/all", "b/own"]);
        assert_eq!(queried(&zones, "own"), ["b/own"]);
        assert_eq!(queried(&zones, "nobody's"), ["a/nobody's", "b/nobody's"]);
    }

    #[test]
    fn keyspace_known_to_only_some_zones_is_queried_again() {
        let (known, unknown) = (Some(vec![1]), None);
        let check = |rows: &[&Option<Vec<i32>>]| {
            let check = rows
                .iter()
                .map(|rows| ZoneQueryResult::for_test("a", "k", (*rows).clone()));
            zones_disagree(&check.collect::<Vec<_>>())
        };
        assert!(check(&[&known, &unknown]));
        assert!(!check(&[&known, &known]) && !check(&[&unknown, &unknown]));
    }
}
