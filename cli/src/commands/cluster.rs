//! `kv status` and `kv health`: query every node and report the state of the cluster.
//!
//! The submodules produce the parts of the report: `summary` the first lines, `partitions` lost
//! contact and replication backlogs, `replica_health` missing replicas, `problems` the faults of
//! disks, shards and clocks, and `tls` and `loopback_names` the configuration warnings.

use std::time::{SystemTime, UNIX_EPOCH};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Error, Health, NodeAdmin};
use meridian_headline::Headline;
use serde_json::{Value, json};

use super::amiss::{
    breaches, clocks_apart, degraded, disk_lost, locks_wait, refusals, refused, unconnected,
    warnings, wrong_clocks,
};
use super::copies::{self, Copies};
use super::cut_off::{self, Seen};
use super::{control, headline, only_here, retire, tls, upgrade};
use crate::app::App;
use crate::exit::{Done, Failure, Outcome};
use crate::{human, json as shapes};

type Answered = (NodeAdmin, Result<wire::StatusResponse, Error>);

pub(crate) async fn status(app: &mut App<'_>) -> Outcome {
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
        app.out.object(&as_json(&topology, &nodes))?;
    } else {
        app.out.line(&as_text(&topology, &nodes))?;
    }
    Ok(Done::AsAsked)
}

/// Returns whether some nodes have an older catalog than others. In that case the first endpoint's
/// node list may be stale.
fn revisions_differ<'a>(statuses: impl Iterator<Item = &'a wire::StatusResponse>) -> bool {
    let mut revisions = statuses.filter_map(|status| Some(status.copies.as_ref()?.revision));
    let first = revisions.next();
    revisions.any(|revision| Some(revision) != first)
}

fn as_json(topology: &wire::TopologyResponse, nodes: &[Answered]) -> Value {
    let copies = copies_of(nodes);
    let zones: Vec<_> = topology
        .zones
        .iter()
        .map(|zone| {
            let of_zone = nodes.iter().filter(|(node, _)| node.zone == zone.name);
            let listed: Vec<_> = of_zone.map(|node| node_json(node, &copies)).collect();
            let retiring = zone.retiring.as_ref();
            let retiring = retiring.map(|one| json!({"stage": one.stage, "waits_for": one.waits_for}));
            json!({"zone": zone.name, "nodes": listed, "witness": zone.witness, "retiring": retiring})
        })
        .collect();
    let keyspaces: Vec<_> = topology.keyspaces.iter().map(shapes::keyspace).collect();
    json!({
        "cluster": topology.cluster,
        "cluster_id": topology.cluster_id,
        "headline": headline_of(topology, nodes),
        "level": level(nodes),
        "zones": zones,
        "keyspaces": keyspaces,
    })
}

fn headline_of(topology: &wire::TopologyResponse, nodes: &[Answered]) -> Headline {
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let answers = nodes.iter().flat_map(|(_, answer)| answer);
    Headline::of(topology, answers, u64::try_from(now_ms).unwrap_or_default())
}

fn copies_of(nodes: &[Answered]) -> Copies {
    let answers = nodes.iter();
    Copies::of(answers.map(|(node, answer)| (node.node.as_str(), answer.as_ref().ok())))
}

/// Returns the cluster's feature level, which is the highest level that any node reports.
fn level(nodes: &[Answered]) -> Option<u32> {
    let answers = nodes.iter().flat_map(|(_, answer)| answer);
    answers.map(|status| status.level).max()
}

fn node_json((node, answer): &Answered, copies: &Copies) -> Value {
    let missing = copies.missing_on(&node.node);
    let mut object =
        json!({"node": node.node, "addr": node.addr, "up": answer.is_ok(), "missing": missing});
    let rest = match answer {
        Ok(status) => json!({
            "serving": status.serving,
            "reason": status.reason,
            "version": status.version,
            "level_known": status.level_known,
            "uptime_ms": status.uptime_ms,
            "control_leader": status.control_leader,
            "store_bytes": status.store_bytes,
            "groups": groups(status).0,
            "groups_led": groups(status).1,
            "groups_without_leader": groups(status).2,
            "cores_silent": status.cores_silent,
            "degraded": degraded(status),
            "breach": breaches(status),
            "disk_lost": disk_lost(status),
            "locks_wait": locks_wait(status),
            "unconnected_peers": unconnected(status),
            "unheard": cut_off::unheard(status),
            "waiting": cut_off::waits(status),
            "differences": status.differences,
            "refused": refused(status),
            "disk": status.disk,
            "damaged_records": status.damaged_records,
            "clocks_apart": clocks_apart(status),
            "only_here": only_here::objects(status),
            "tls": status.tls,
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
fn groups(status: &wire::StatusResponse) -> (u32, u32, u32) {
    let mut sums = (0, 0, 0);
    for keyspace in &status.keyspaces {
        sums.0 += keyspace.groups;
        sums.1 += keyspace.led;
        sums.2 += keyspace.groups.saturating_sub(keyspace.with_leader);
    }
    sums
}

fn as_text(topology: &wire::TopologyResponse, nodes: &[Answered]) -> String {
    let seen = seen(nodes);
    let rows: Vec<_> = nodes.iter().map(|node| row(node, &seen)).collect();
    let head = [
        "zone",
        "node",
        "address",
        "state",
        "leader of",
        "data size",
        "uptime",
    ];
    let keyspaces: Vec<_> = topology
        .keyspaces
        .iter()
        .map(|keyspace| {
            let (name, mode, shards) = (&keyspace.name, &keyspace.mode, keyspace.shards);
            let policy = keyspace.policy.clone().unwrap_or_default();
            let read_level = match human::read_level(&policy) {
                level if level == "linearizable" => String::new(),
                level => format!(", read level {level}"),
            };
            let shards = human::counted(shards, "shard", "shards");
            format!("  {name} ({mode}, {shards}{read_level})")
        })
        .collect();
    let level = level(nodes).map_or_else(String::new, |level| format!(", feature level {level}"));
    let mut text = format!(
        "{}\n\ncluster {}{level}\n{}\nkeyspaces\n{}",
        headline::text(&headline_of(topology, nodes)),
        topology.cluster,
        human::table(head, &rows),
        keyspaces.join("\n"),
    );
    let answers = nodes
        .iter()
        .map(|(node, answer)| (node.node.as_str(), answer.as_ref().ok()));
    let progress = upgrade::progress(answers);
    text.extend(progress.iter().flat_map(|progress| ["\n", progress]));
    let retiring = topology.zones.iter().filter_map(retire::progress);
    text.extend(retiring.flat_map(|line| ["\n".to_owned(), line]));
    text.extend(cut_off::lines(&seen));
    let statuses: Vec<_> = seen.iter().filter_map(|node| node.status).collect();
    for (node, answer) in nodes {
        if let Ok(status) = answer {
            text.extend(refusals(&node.node, status));
            text.extend(only_here::lines(&node.node, status));
        }
        text.extend(
            answer
                .iter()
                .flat_map(|status| tls::warnings(&node.node, status, SystemTime::now())),
        );
        for keyspace in answer.iter().flat_map(|status| &status.keyspaces) {
            text.extend(warnings(
                &node.node, &node.zone, keyspace, topology, &statuses,
            ));
        }
        for difference in answer.iter().flat_map(|status| &status.differences) {
            text.extend(["\n", &node.node, ": ", difference]);
        }
    }
    text.extend(wrong_clocks(nodes.iter().flat_map(|(_, answer)| answer)));
    let lacking = copies_of(nodes).lacking();
    text.extend(lacking.iter().flat_map(|line| ["\n", line]));
    text
}

fn seen(nodes: &[Answered]) -> Vec<Seen<'_>> {
    let seen = nodes.iter().map(|(node, answer)| Seen {
        zone: &node.zone,
        node: &node.node,
        status: answer.as_ref().ok(),
    });
    seen.collect()
}

/// Table cell for a value that the node did not report.
const UNKNOWN: &str = "unknown";

fn row((node, answer): &Answered, seen: &[Seen<'_>]) -> [String; 7] {
    let place = [node.zone.clone(), node.node.clone(), node.addr.clone()];
    let rest = match answer {
        Ok(status) => {
            let (all, led, without) = groups(status);
            let state = match (status.serving, without) {
                (false, _) => format!("not serving: {}", status.reason),
                (true, 0) if cut_off::is_cut_off(status) => {
                    "serving, partitioned from all other zones".to_owned()
                }
                (true, 0) => "serving".to_owned(),
                (true, without) => format!("Raft groups without a leader: {without}"),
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
            [state, leads, store, human::age(uptime)]
        }
        Err(_error) => {
            let heard_by = cut_off::heard_by(seen, &node.node);
            let state = heard_by.map_or_else(
                || "unreachable (down or partitioned)".to_owned(),
                |other| format!("unreachable from this client, but node {other} can reach it"),
            );
            [state, String::new(), String::new(), String::new()]
        }
    };
    let [zone, name, addr] = place;
    let [state, leads, store, uptime] = rest;
    [zone, name, addr, state, leads, store, uptime]
}

/// Converts a byte count for display. The result is rounded down to whole KiB, so that sizes of 4
/// GiB and more convert without a visible loss of precision.
fn bytes_as_f64(bytes: u64) -> f64 {
    let kib = u32::try_from(bytes / 1024).unwrap_or(u32::MAX);
    f64::from(kib) * 1024.0
}

/// Checks that the node process at the first endpoint is alive, regardless of the state of the
/// cluster.
pub(crate) async fn liveness(app: &mut App<'_>) -> Outcome {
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
    Ok(Done::AsAsked)
}

/// Checks that every node serves its clients. A partitioned zone may still serve them; the
/// partition is then reported in an additional note.
pub(crate) async fn health(app: &mut App<'_>) -> Outcome {
    let check = |node: NodeAdmin| async move {
        let health = node.health().await?;
        Ok((health, node.status(wire::StatusRequest {}).await.ok()))
    };
    let mut admin = app.client().await?.admin();
    let mut answers = admin.each_node(check).await;
    let responses = answers.iter().flat_map(|(_, answer)| answer);
    if revisions_differ(responses.flat_map(|(_, status)| status)) {
        admin = control::connect(app).await?;
        answers = admin.each_node(check).await;
    }
    let copies = copies::look(&admin).await?;
    let mut all_serve = copies.are_there();
    for (node, answer) in &answers {
        let (health, reason) = judged(answer.as_ref().ok());
        all_serve &= health == SERVING;
        if app.out.json {
            let status = answer.as_ref().ok().and_then(|(_, status)| status.as_ref());
            app.out.object(&json!({
                "zone": node.zone,
                "node": node.node,
                "addr": node.addr,
                "health": health.replace(' ', "_"),
                "reason": reason,
                "missing": copies.missing_on(&node.node),
                "unheard": status.map(cut_off::unheard),
                "only_here": status.map(only_here::objects),
            }))?;
        } else {
            let (zone, name, addr) = (&node.zone, &node.node, &node.addr);
            let colon = if reason.is_empty() { "" } else { ": " };
            app.out
                .line(&format!("{zone} {name} {addr} {health}{colon}{reason}"))?;
        }
    }
    for line in copies.lacking().into_iter().chain(copies.untold()) {
        app.out.hint(&line);
    }
    let seen = answers.iter().map(|(node, answer)| Seen {
        zone: &node.zone,
        node: &node.node,
        status: answer.as_ref().ok().and_then(|(_, status)| status.as_ref()),
    });
    for line in cut_off::lines(&seen.collect::<Vec<_>>()) {
        app.out.hint(line.trim_start());
    }
    for (node, answer) in &answers {
        let status = answer.as_ref().ok().and_then(|(_, status)| status.as_ref());
        for line in status
            .iter()
            .flat_map(|status| only_here::lines(&node.node, status))
        {
            app.out.hint(line.trim_start());
        }
    }
    if all_serve {
        Ok(Done::AsAsked)
    } else {
        Err(Failure::incomplete())
    }
}

const SERVING: &str = "serving";

/// The reason printed for a node that is serving although its store is damaged. The exit code stays
/// 0, because it gates restarts and a repair may require a restart.
const DAMAGED: &str = "the node has damaged values on disk, and its log lists the affected keys";

/// Returns a node's health and, if the node is not serving, the reason.
///
/// A node that rejects some client requests counts as not serving, even if its health service
/// reports it as serving to load balancers.
fn judged(answer: Option<&(Health, Option<wire::StatusResponse>)>) -> (&'static str, &str) {
    let Some((health, status)) = answer else {
        return ("unreachable", "");
    };
    let refuses = status
        .as_ref()
        .is_some_and(|status| !status.refused.is_empty());
    if *health == Health::Serving && !refuses {
        let is_damaged = status
            .as_ref()
            .is_some_and(|status| status.damaged_records > 0);
        return (SERVING, if is_damaged { DAMAGED } else { "" });
    }
    let reason = status.as_ref().map_or("", |status| &status.reason);
    ("not serving", reason)
}
