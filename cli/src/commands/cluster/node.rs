//! `kv node` and `kv zone`: add and remove nodes and zones, and list, readdress and drain nodes.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use super::{await_replication, drain, node_failures, retire_zone};
use crate::app::App;
use crate::args::{NodeCommand, ZoneCommand};
use crate::commands::confirm;
use crate::commands::control::topology::fetch_topology;
use crate::commands::control::{self, ResendPolicy};
use crate::commands::status::replica_health;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;

pub(crate) async fn run(app: &mut App<'_>, command: NodeCommand) -> CommandResult {
    let admin = control::connect(app).await?;
    match command {
        NodeCommand::List => list(app, &admin).await,
        NodeCommand::Add {
            name,
            in_zone,
            addr,
            peer_addr,
        } => {
            let request = wire::NodeAddRequest {
                name,
                zone: in_zone,
                addr,
                peer_addr,
                id: 0,
            };
            add(app, &admin, request).await
        }
        NodeCommand::Address {
            name,
            addr,
            peer_addr,
        } => {
            let request = wire::NodeMoveRequest {
                name,
                addr: addr.unwrap_or_default(),
                peer_addr: peer_addr.unwrap_or_default(),
            };
            change_address(app, &admin, request).await
        }
        NodeCommand::Drain(args) => Box::pin(drain::run(app, &admin, args)).await,
        NodeCommand::Hold { name, duration, .. } => {
            Box::pin(node_failures::hold(app, &admin, name, duration)).await
        }
        NodeCommand::DeadAfter { downtime } => {
            Box::pin(node_failures::dead_after(app, &admin, downtime)).await
        }
        NodeCommand::Rebuild(args) => Box::pin(super::scrub::rebuild(app, &admin, args)).await,
        NodeCommand::Resume { name } => {
            drain::request_drain(app, &admin, &name, true).await?;
            print_node_result(
                app,
                &name,
                &format!(
                    "node {name} is no longer draining or marked as dead, and can hold replicas again"
                ),
            )
        }
        NodeCommand::Remove {
            name,
            confirm: send,
        } => {
            if confirm::should_prompt(app, send) {
                let warning = format!(
                    "This permanently removes node {name} from the cluster. It cannot rejoin with its current data directory"
                );
                confirm::prompt(app, &warning).await?;
            }
            remove(app, &admin, name).await
        }
        NodeCommand::Settle { wait } => {
            Box::pin(drain::settle(app, &admin, wait)).await?;
            Box::pin(await_replication::wait(app, &admin, wait)).await?;
            list(app, &admin).await
        }
    }
}

/// Registers a node, and waits until the other nodes know it.
pub(in crate::commands) async fn register(
    app: &mut App<'_>,
    admin: &Admin,
    request: &wire::NodeAddRequest,
) -> Result<(), Failure> {
    let response = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.node_add(request).await }
    });
    response.await?;
    control::await_propagation(app, admin).await;
    Ok(())
}

async fn add(app: &mut App<'_>, admin: &Admin, request: wire::NodeAddRequest) -> CommandResult {
    register(app, admin, &request).await?;
    let name = &request.name;
    let next = format!(
        "node {name} was added. Start it with: kv-node --join PEER_ADDRESS --node {name} --data DIRECTORY"
    );
    print_node_result(app, name, &next)
}

async fn change_address(
    app: &mut App<'_>,
    admin: &Admin,
    request: wire::NodeMoveRequest,
) -> CommandResult {
    let response = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.node_move(request).await }
    });
    response.await?;
    control::await_propagation(app, admin).await;
    let name = &request.name;
    print_node_result(
        app,
        name,
        &format!("the address of node {name} was updated"),
    )
}

pub(in crate::commands) async fn remove(
    app: &mut App<'_>,
    admin: &Admin,
    name: String,
) -> CommandResult {
    let request = wire::NodeRemoveRequest { name };
    let response = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.node_remove(request).await }
    });
    let id = response.await?.id;
    control::await_propagation(app, admin).await;
    let name = &request.name;

    let line = match id {
        0 => format!("node {name} does not exist or was already removed"),
        _ => format!("node {name} was removed from the cluster. You can now stop its process"),
    };
    print_node_result(app, name, &line)
}

pub(crate) async fn run_zone(app: &mut App<'_>, command: ZoneCommand) -> CommandResult {
    let admin = app.client().await?.admin();
    let (name, line) = match command {
        ZoneCommand::List => return Box::pin(super::zone_settings::list(app, &admin)).await,
        ZoneCommand::Region { region, zones } => {
            return Box::pin(super::zone_settings::set_region(app, &admin, region, zones)).await;
        }
        ZoneCommand::Bandwidth { pair, rate } => {
            return Box::pin(super::zone_settings::set_cap(app, &admin, pair, rate)).await;
        }
        ZoneCommand::Retire(args) => return Box::pin(retire_zone::run(app, &admin, args)).await,
        ZoneCommand::Add { name, witness } => {
            let request = wire::ZoneAddRequest { name: name.clone() };
            let response = control::change(&admin, ResendPolicy::Safe, |node| {
                let request = request.clone();
                async move {
                    if witness {
                        node.witness_add(request).await
                    } else {
                        node.zone_add(request).await
                    }
                }
            });
            response.await?;
            (name, "was added and has no nodes yet")
        }
        ZoneCommand::Remove {
            name,
            confirm: send,
        } => {
            if confirm::should_prompt(app, send) {
                confirm::prompt(app, &format!("This removes zone {name} from the cluster")).await?;
            }
            let request = wire::ZoneRemoveRequest { name: name.clone() };
            let response = control::change(&admin, ResendPolicy::Safe, |node| {
                let request = request.clone();
                async move { node.zone_remove(request).await }
            });
            let line = match response.await?.id {
                0 => "does not exist or was already removed",
                _ => "was removed",
            };
            (name, line)
        }
    };
    control::await_propagation(app, &admin).await;
    if app.out.json {
        app.out.object(&json!({"zone": name}))?;
    } else {
        app.out.line(&format!("zone {name} {line}"))?;
    }
    Ok(CommandStatus::Success)
}

pub(super) fn print_node_result(app: &mut App<'_>, node: &str, line: &str) -> CommandResult {
    if app.out.json {
        app.out.object(&json!({"node": node}))?;
    } else {
        app.out.line(line)?;
    }
    Ok(CommandStatus::Success)
}

fn membership_state(node: &wire::Node) -> &'static str {
    match (node.awaited, node.draining) {
        (true, _) => "awaited",
        (false, true) => "draining",
        (false, false) => "member",
    }
}

/// Returns the state of a node for the table. In JSON, `standing` keeps its three released values.
fn describe_state(node: &wire::Node) -> String {
    let dead = node.replacement.as_ref().map_or("", |_| ", dead");
    let held = if node.held_until_ms > 0 { ", held" } else { "" };
    format!("{}{dead}{held}", membership_state(node))
}

fn replacement_json(progress: &wire::NodeReplacement) -> Value {
    json!({"pending": progress.pending, "without_spare": progress.without_spare, "without_quorum": progress.without_quorum})
}

async fn list(app: &mut App<'_>, admin: &Admin) -> CommandResult {
    let topology = fetch_topology(admin).await?;
    let health = replica_health::fetch(admin).await?;
    let health = health.without_replaced_nodes(&topology);
    if app.out.json {
        for node in &topology.nodes {
            app.out.object(&json!({
                "node": node.name, "id": node.id, "zone": node.zone, "addr": node.addr,
                "peer_addr": node.peer_addr, "replicas": node.replicas, "missing": health.missing_on(&node.name),
                "standing": membership_state(node), "replacement": node.replacement.as_ref().map(replacement_json),
                "held_until_ms": Some(node.held_until_ms).filter(|ms| *ms > 0),
            }))?;
        }
        return Ok(CommandStatus::Success);
    }
    let rows: Vec<_> = topology
        .nodes
        .iter()
        .map(|node| {
            [
                node.zone.clone(),
                node.name.clone(),
                node.addr.clone(),
                describe_state(node),
                format_replicas(node.replicas, health.missing_on(&node.name)),
            ]
        })
        .collect();
    let header = ["zone", "node", "address", "state", "replicas"];
    app.out.line(&human_format::table(header, &rows))?;
    if topology.moving > 0 {
        let moving = topology.moving;
        app.out.hint(&format!("shards left to move: {moving}"));
    }
    for reason in health
        .problem_lines()
        .into_iter()
        .chain(health.unreported_note())
    {
        app.out.hint(&reason);
    }
    Ok(CommandStatus::Success)
}

fn format_replicas(replicas: u32, missing: u32) -> String {
    match missing {
        0 => replicas.to_string(),
        _ => format!("{replicas} ({missing} incomplete)"),
    }
}
