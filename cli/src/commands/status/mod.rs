//! `kv status` and `kv health`: query every node and report the state of the cluster.
//!
//! The submodules produce the parts of the report: `summary` the first lines, `network_partitions`
//! lost contact and replication backlogs, `replica_health` missing replicas, `node_problems` the
//! faults of disks, shards and clocks, `split_advice` the keyspaces with too few shards, and
//! `tls_warnings` and `loopback_warnings` the configuration warnings.

mod loopback_warnings;
mod network_partitions;
mod node_problems;
pub(super) mod replica_health;
mod split_advice;
mod summary;
mod tls_warnings;

use std::time::{SystemTime, UNIX_EPOCH};

use az::SaturatingAs;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Error, Health, NodeAdmin};
use meridian_health_summary::{CatchUpSummary, HealthSummary, access_mismatches};
use serde_json::{Value, json};

use super::cluster::{retire_zone, upgrade};
use super::control;
use crate::app::App;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};
use network_partitions::NodeConnectivity;
use node_problems::{
    breaches_json, clock_lines, clock_skew_json, degraded_json, disk_loss_json, distant_zone_lines,
    distant_zones_json, keyspace_warnings, lock_waits_json, redis_rejection_lines,
    redis_rejections_json, rejection_lines, rejections_json, saturated_link_lines,
    saturated_links_json, slow_disk_lines, stale_mirror_lines, stale_mirrors_json,
    unconnected_peers,
};
use replica_health::ReplicaHealth;

pub(super) type NodeStatusResult = (NodeAdmin, Result<wire::StatusResponse, Error>);

pub(crate) async fn run(app: &mut App<'_>) -> CommandResult {
    let status = |node: NodeAdmin| async move { node.status(wire::StatusRequest {}).await };
    let topology = |node: NodeAdmin| async move { node.topology(wire::TopologyRequest {}).await };
    let mut admin = app.client().await?.admin();
    let mut nodes = admin.each_node(status).await;
    let topology = if revisions_differ(nodes.iter().flat_map(|(_, status)| status)) {
        admin = control::connect(app).await?;
        nodes = admin.each_node(status).await;
        control::read(&admin, topology).await?
    } else {
        admin.any_node(topology).await?
    };
    if app.out.json {
        app.out.object(&status_json(&topology, &nodes))?;
    } else {
        app.out.line(&status_text(&topology, &nodes))?;
    }
    Ok(CommandStatus::Success)
}

/// Returns whether some nodes have older cluster metadata than others. In that case the node list
/// that `kv` obtained from its first endpoint may be stale.
fn revisions_differ<'a>(statuses: impl Iterator<Item = &'a wire::StatusResponse>) -> bool {
    let mut revisions = statuses.filter_map(|status| Some(status.copies.as_ref()?.revision));
    let first = revisions.next();
    revisions.any(|revision| Some(revision) != first)
}

pub(super) fn status_json(topology: &wire::TopologyResponse, nodes: &[NodeStatusResult]) -> Value {
    let replicas = check_replicas(nodes);
    let zones: Vec<_> = topology
        .zones
        .iter()
        .map(|zone| {
            let zone_nodes = nodes.iter().filter(|(node, _)| node.zone == zone.name);
            let listed: Vec<_> = zone_nodes.map(|node| node_json(node, &replicas)).collect();
            let retiring = zone.retiring.as_ref();
            let retiring = retiring.map(|one| json!({"stage": one.stage, "waits_for": one.waits_for}));
            json!({"zone": zone.name, "nodes": listed, "witness": zone.witness, "lost": zone.lost, "retiring": retiring})
        })
        .collect();
    let keyspaces: Vec<_> = topology.keyspaces.iter().map(json::keyspace).collect();
    let statuses: Vec<_> = nodes.iter().flat_map(|(_, response)| response).collect();
    json!({
        "cluster": topology.cluster,
        "cluster_id": topology.cluster_id,
        "headline": health_summary(topology, nodes),
        "level": feature_level(nodes),
        "zones": zones,
        "keyspaces": keyspaces,
        "catch_ups": CatchUpSummary::list(statuses.iter().copied()),
        "split_advice": split_advice::advise(topology, &statuses),
    })
}

fn health_summary(topology: &wire::TopologyResponse, nodes: &[NodeStatusResult]) -> HealthSummary {
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let responses = nodes.iter().flat_map(|(_, response)| response);
    HealthSummary::new(
        topology,
        responses,
        u64::try_from(now_ms).unwrap_or_default(),
    )
}

fn check_replicas(nodes: &[NodeStatusResult]) -> ReplicaHealth {
    let responses = nodes.iter();
    ReplicaHealth::from_responses(
        responses.map(|(node, response)| (node.node.as_str(), response.as_ref().ok())),
    )
}

/// Returns the cluster's feature level, which is the highest level that any node reports.
fn feature_level(nodes: &[NodeStatusResult]) -> Option<u32> {
    let responses = nodes.iter().flat_map(|(_, response)| response);
    responses.map(|status| status.level).max()
}

fn node_json((node, response): &NodeStatusResult, replicas: &ReplicaHealth) -> Value {
    let missing = replicas.missing_on(&node.node);
    let mut object =
        json!({"node": node.node, "addr": node.addr, "up": response.is_ok(), "missing": missing});
    let rest = match response {
        Ok(status) => json!({
            "serving": status.serving,
            "reason": status.reason,
            "version": status.version,
            "level_known": status.level_known,
            "uptime_ms": status.uptime_ms,
            "control_leader": status.control_leader,
            "store_bytes": status.store_bytes,
            "groups": group_counts(status).0,
            "groups_led": group_counts(status).1,
            "groups_without_leader": group_counts(status).2,
            "cores_silent": status.cores_silent,
            "degraded": degraded_json(status),
            "breach": breaches_json(status),
            "disk_lost": disk_loss_json(status),
            "locks_wait": lock_waits_json(status),
            "unconnected_peers": unconnected_peers(status),
            "unheard": network_partitions::unreachable_json(status),
            "waiting": network_partitions::backlog_json(status),
            "differences": status.differences,
            "refused": rejections_json(&status.refused),
            "refused_default_reads": rejections_json(&status.refused_default_reads),
            "redis_rejections": redis_rejections_json(status),
            "disk": status.disk,
            "slow_disk_sync_us": status.slow_disk_sync_us,
            "copying_paused": super::copy_pauses::is_paused(status),
            "stale_mirrors": stale_mirrors_json(status),
            "saturated_links": saturated_links_json(status),
            "distant_zones": distant_zones_json(status),
            "damaged_records": status.damaged_records,
            "clocks_apart": clock_skew_json(status),
            "lacks_cluster_time": status.lacks_cluster_time,
            "only_here": loopback_warnings::to_json(status),
            "tls": status.tls,
            "grants": status.grants,
            "certificate_ends_ms": status.certificate_ends_ms,
            "certificate_trouble": status.certificate_trouble,
        }),
        Err(error) => json!({"serving": false, "reason": error.message()}),
    };
    if let (Value::Object(object), Value::Object(rest)) = (&mut object, rest) {
        object.extend(rest);
    }
    object
}

/// Counts a node's Raft groups. Returns the total, the number that the node leads, and the number
/// without a known leader.
fn group_counts(status: &wire::StatusResponse) -> (u32, u32, u32) {
    let mut sums = (0, 0, 0);
    for keyspace in &status.keyspaces {
        sums.0 += keyspace.groups;
        sums.1 += keyspace.led;
        sums.2 += keyspace.groups.saturating_sub(keyspace.with_leader);
    }
    sums
}

fn keyspace_line(keyspace: &wire::Keyspace) -> String {
    let (name, mode, shards) = (&keyspace.name, &keyspace.mode, keyspace.shards);
    let policy = keyspace.policy.clone().unwrap_or_default();
    let read_level = match human_format::read_level(&policy) {
        level if level == "linearizable" => String::new(),
        level => format!(", read level {level}"),
    };
    let shards = human_format::pluralize(shards, "shard", "shards");
    let witness = match policy.witness.as_str() {
        "" => String::new(),
        witness => format!(", witness {witness}"),
    };
    format!("  {name} ({mode}, {shards}{read_level}{witness})")
}

pub(super) fn status_text(topology: &wire::TopologyResponse, nodes: &[NodeStatusResult]) -> String {
    let contacts = connectivity(nodes);
    let rows: Vec<_> = nodes
        .iter()
        .map(|node| node_row(node, topology, &contacts))
        .collect();
    let header = [
        "zone",
        "node",
        "address",
        "state",
        "leader of",
        "data size",
        "uptime",
    ];
    let keyspaces: Vec<_> = topology.keyspaces.iter().map(keyspace_line).collect();
    let level =
        feature_level(nodes).map_or_else(String::new, |level| format!(", feature level {level}"));
    let mut text = format!(
        "{}\n\ncluster {}{level}\n{}\nkeyspaces\n{}",
        summary::format_summary(&health_summary(topology, nodes)),
        topology.cluster,
        human_format::table(header, &rows),
        keyspaces.join("\n"),
    );
    let responses = nodes
        .iter()
        .map(|(node, response)| (node.node.as_str(), response.as_ref().ok()));
    let progress = upgrade::progress_line(responses);
    text.extend(progress.iter().flat_map(|progress| ["\n", progress]));
    let retiring = topology.zones.iter().filter_map(retire_zone::progress_line);
    text.extend(retiring.flat_map(|line| ["\n".to_owned(), line]));
    text.extend(network_partitions::report_lines(&contacts));
    let statuses: Vec<_> = contacts.iter().filter_map(|node| node.status).collect();
    for (node, response) in nodes {
        if let Ok(status) = response {
            text.extend(rejection_lines(&node.node, status));
            text.extend(redis_rejection_lines(&node.node, status));
            text.extend(stale_mirror_lines(&node.node, status));
            text.extend(saturated_link_lines(&node.node, status));
            text.extend(distant_zone_lines(&node.node, status));
            text.extend(slow_disk_lines(&node.node, status));
            text.extend(loopback_warnings::warnings(&node.node, status));
        }
        text.extend(
            response
                .iter()
                .flat_map(|status| tls_warnings::warnings(&node.node, status, SystemTime::now())),
        );
        for keyspace in response.iter().flat_map(|status| &status.keyspaces) {
            text.extend(keyspace_warnings(
                &node.node, &node.zone, keyspace, topology, &statuses,
            ));
        }
        for difference in response.iter().flat_map(|status| &status.differences) {
            text.extend(["\n", &node.node, ": ", difference]);
        }
    }
    text.extend(clock_lines(nodes.iter().flat_map(|(_, response)| response)));
    let replicas = check_replicas(nodes);
    let catch_ups = replicas.catch_ups.iter().map(CatchUpSummary::line);
    let advice = split_advice::advise(topology, &statuses);
    let lines = replicas.missing_lines().into_iter().chain(catch_ups);
    for line in lines.chain(advice.iter().map(split_advice::SplitAdvice::line)) {
        text.extend(["\n", &line]);
    }
    text
}

fn connectivity(nodes: &[NodeStatusResult]) -> Vec<NodeConnectivity<'_>> {
    let contacts = nodes.iter().map(|(node, response)| NodeConnectivity {
        zone: &node.zone,
        node: &node.node,
        status: response.as_ref().ok(),
    });
    contacts.collect()
}

/// Table cell for a value that the node did not report.
const UNKNOWN: &str = "unknown";

fn node_row(
    (node, response): &NodeStatusResult,
    topology: &wire::TopologyResponse,
    contacts: &[NodeConnectivity<'_>],
) -> [String; 7] {
    let identity = [node.zone.clone(), node.node.clone(), node.addr.clone()];
    let rest = match response {
        Ok(status) => {
            let (all, led, leaderless) = group_counts(status);
            let state = match (status.serving, leaderless) {
                (false, _) => format!("not serving: {}", status.reason),
                (true, 0) if network_partitions::is_partitioned(status) => {
                    "serving, partitioned from all other zones".to_owned()
                }
                (true, 0) => "serving".to_owned(),
                (true, leaderless) => format!("Raft groups without a leader: {leaderless}"),
            };
            let uptime = std::time::Duration::from_millis(status.uptime_ms);
            let store = match status.store_bytes {
                0 => UNKNOWN.to_owned(),
                bytes => format!("{:.1} MiB", bytes_as_f64(bytes) / 1_048_576.0),
            };
            let leads = if status.cores_silent {
                UNKNOWN.to_owned()
            } else {
                format!("{led} of {all}")
            };
            [state, leads, store, human_format::age(uptime)]
        }
        Err(error)
            if error
                .metadata()
                .get("tls")
                .is_some_and(|cause| cause == "expired") =>
        {
            [
                "TLS certificate expired or not valid yet".to_owned(),
                String::new(),
                String::new(),
                String::new(),
            ]
        }
        Err(_error) => {
            let reached_by = network_partitions::node_in_contact_with(contacts, &node.node);
            let state = reached_by.map_or_else(
                || "unreachable (down or partitioned)".to_owned(),
                |other| format!("unreachable from this client, but node {other} can reach it"),
            );
            [state, String::new(), String::new(), String::new()]
        }
    };
    let [zone, name, addr] = identity;
    let [state, leads, store, uptime] = rest;
    let is_witness = topology
        .zones
        .iter()
        .any(|zone| zone.witness && zone.name == node.zone);
    let state = if is_witness {
        format!("witness, {state}")
    } else {
        state
    };
    [zone, name, addr, state, leads, store, uptime]
}

/// Converts a byte count for display. The result is rounded down to whole KiB, so that sizes of 4
/// GiB and more convert without a visible loss of precision.
fn bytes_as_f64(bytes: u64) -> f64 {
    let kib = (bytes / 1024).saturating_as::<u32>();
    f64::from(kib) * 1024.0
}

/// Checks that the node process at the first endpoint is alive, regardless of the state of the
/// cluster.
pub(crate) async fn liveness(app: &mut App<'_>) -> CommandResult {
    let settings = &app.settings;
    let endpoint = settings.endpoints.first().map_or("", String::as_str);
    let addr = endpoint.split_once('=').map_or(endpoint, |(_, addr)| addr);
    if !settings.builder().is_alive().await? {
        return Err(Failure::incomplete());
    }
    if app.out.json {
        app.out.object(&json!({"addr": addr, "alive": true}))?;
    } else {
        app.out.line(&format!("{addr} is alive"))?;
    }
    Ok(CommandStatus::Success)
}

/// Checks that every node serves its clients. A partitioned zone may still serve them; the
/// partition is then reported in an additional note.
pub(crate) async fn health(app: &mut App<'_>) -> CommandResult {
    let check = |node: NodeAdmin| async move {
        let health = node.health().await?;
        Ok((health, node.status(wire::StatusRequest {}).await.ok()))
    };
    let mut admin = app.client().await?.admin();
    let mut results = admin.each_node(check).await;
    let responses = results.iter().flat_map(|(_, response)| response);
    if revisions_differ(responses.flat_map(|(_, status)| status)) {
        admin = control::connect(app).await?;
        results = admin.each_node(check).await;
    }
    let replicas = replica_health::fetch_with_retries(&admin).await?;
    let mut all_serving = replicas.is_complete();
    for (node, response) in &results {
        let (health, reason) = classify_health(response.as_ref().ok());
        all_serving &= health == SERVING;
        if app.out.json {
            let status = status_of(response);
            app.out.object(&json!({
                "zone": node.zone,
                "node": node.node,
                "addr": node.addr,
                "health": health.replace(' ', "_"),
                "reason": reason,
                "missing": replicas.missing_on(&node.node),
                "unheard": status.map(network_partitions::unreachable_json),
                "only_here": status.map(loopback_warnings::to_json),
                "stale_mirrors": status.map(stale_mirrors_json),
                "saturated_links": status.map(saturated_links_json),
                "distant_zones": status.map(distant_zones_json),
            }))?;
        } else {
            let (zone, name, addr) = (&node.zone, &node.node, &node.addr);
            let colon = if reason.is_empty() { "" } else { ": " };
            app.out
                .line(&format!("{zone} {name} {addr} {health}{colon}{reason}"))?;
        }
    }
    for line in replicas
        .missing_lines()
        .into_iter()
        .chain(replicas.unreported_note())
    {
        app.out.hint(&line);
    }
    let contacts = results.iter().map(|(node, response)| NodeConnectivity {
        zone: &node.zone,
        node: &node.node,
        status: status_of(response),
    });
    for line in network_partitions::report_lines(&contacts.collect::<Vec<_>>()) {
        app.out.hint(line.trim_start());
    }
    for (node, response) in &results {
        for line in status_of(response)
            .into_iter()
            .flat_map(|status| health_warnings(&node.node, status))
        {
            app.out.hint(line.trim_start());
        }
    }
    let statuses = results.iter().filter_map(|(_, result)| status_of(result));

    let is_access_uniform = report_access_mismatches(app, statuses);
    if all_serving && is_access_uniform {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::incomplete())
    }
}

/// Prints the security settings that are open or on which the nodes disagree, and returns whether they agree on all.
fn report_access_mismatches<'a>(
    app: &mut App<'_>,
    statuses: impl Iterator<Item = &'a wire::StatusResponse> + Clone,
) -> bool {
    if let Some(warning) = statuses.clone().find_map(tls_warnings::open_cluster) {
        app.out.hint(warning);
    }

    let mismatches = access_mismatches(statuses);
    for mismatch in &mismatches {
        app.out
            .note(&format!("{}. {}", mismatch.what, mismatch.advice));
    }
    mismatches.is_empty()
}

/// Returns the problems of a node that `kv health` prints although the node serves its clients.
fn health_warnings(node: &str, status: &wire::StatusResponse) -> Vec<String> {
    [
        loopback_warnings::warnings(node, status),
        stale_mirror_lines(node, status),
        saturated_link_lines(node, status),
        distant_zone_lines(node, status),
        slow_disk_lines(node, status),
    ]
    .concat()
}

/// Returns the status in a node's response to `kv health`, if the node returned one.
fn status_of<H, E>(
    response: &Result<(H, Option<wire::StatusResponse>), E>,
) -> Option<&wire::StatusResponse> {
    response.as_ref().ok()?.1.as_ref()
}

const SERVING: &str = "serving";

/// The explanation that `kv health` prints for a node that is serving although its store is
/// damaged. The exit code stays 0, because operators check it before a restart, and a repair may
/// require a restart.
const DAMAGED_STORE_REASON: &str =
    "the node has damaged values on disk, and its log lists the affected keys";

/// Returns a node's health and, if the node is not serving, the reason.
///
/// A node that rejects some client requests counts as not serving, even if its health service
/// reports it as serving to load balancers.
fn classify_health(
    response: Option<&(Health, Option<wire::StatusResponse>)>,
) -> (&'static str, &str) {
    let Some((health, status)) = response else {
        return ("unreachable", "");
    };
    let is_rejecting = status.as_ref().is_some_and(|status| {
        !status.refused.is_empty() || !status.refused_default_reads.is_empty()
    });
    if *health == Health::Serving && !is_rejecting {
        let is_damaged = status
            .as_ref()
            .is_some_and(|status| status.damaged_records > 0);
        let scrub = status.as_ref().and_then(|status| status.scrub.as_ref());
        if scrub.is_some_and(|scrub| !scrub.store_damage.is_empty() || !scrub.mismatches.is_empty())
        {
            return (
                SERVING,
                "the node's data is damaged or differs from another replica; see kv scrub --status",
            );
        }
        return (SERVING, if is_damaged { DAMAGED_STORE_REASON } else { "" });
    }
    let reason = status.as_ref().map_or("", |status| &status.reason);
    ("not serving", reason)
}
