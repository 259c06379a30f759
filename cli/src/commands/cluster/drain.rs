//! `kv node drain` and `kv node settle`: wait until all shard replicas are complete and on their
//! assigned nodes, and report the reason if there is no progress.

use std::time::{Duration, Instant};

use az::SaturatingAs;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::json;

use super::await_replication::NODES_FOR_THREE_REPLICAS;
use super::node::print_node_result;
use crate::app::App;
use crate::args::DrainArgs;
use crate::commands::control::topology::fetch_topology;
use crate::commands::control::{self, ResendPolicy};
use crate::commands::status::replica_health::{self, ReplicaHealth};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Number of consecutive polls that must find no replica left to move or repair before a wait ends.
/// The first poll may have reached a node that has not yet learned of the drain or other membership
/// change.
const SETTLED_POLLS: u32 = 3;

/// Maximum time to wait for leadership transfers. A group whose leadership has not moved by then
/// has no other replica that can lead.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a wait for replicas may make no progress before `kv` prints what it is still waiting
/// for.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// What a drain or `kv node settle` is still waiting for: the number of replicas or nodes that are
/// not ready, and a description of each problem.
type RemainingWork = (u32, Vec<String>);

pub(in crate::commands) async fn request_drain(
    app: &mut App<'_>,
    admin: &Admin,
    name: &str,
    undo: bool,
) -> Result<(), Failure> {
    let request = wire::NodeDrainRequest {
        name: name.to_owned(),
        undo,
    };
    let response = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.node_drain(request).await }
    });
    response.await?;
    control::await_propagation(app, admin).await;
    Ok(())
}

pub(in crate::commands) async fn run(
    app: &mut App<'_>,
    admin: &Admin,
    args: DrainArgs,
) -> CommandResult {
    let name = args.name;
    if args.for_restart {
        return Box::pin(prepare_restart(app, admin, &name, args.wait)).await;
    }
    let topology = fetch_topology(admin).await?;
    let is_down = replica_health::fetch(admin).await?.is_unresponsive(&name);
    let warning = replica_loss_warning(&topology, &name, is_down);
    request_drain(app, admin, &name, false).await?;
    if let Some(warning) = warning {
        app.out.note(&warning);
    }
    if !args.no_wait {
        let remaining = |topology: &wire::TopologyResponse, health: &ReplicaHealth| {
            let node = topology.nodes.iter().find(|node| node.name == name);
            (node.map_or(0, |node| node.replicas), health.problem_lines())
        };
        let drained = wait_for(app, admin, args.wait, remaining).await;
        drained.map_err(|failure| failure.after_change("the drain has started"))?;
    }
    let state = if args.no_wait {
        "is draining. Follow the progress with: kv node list"
    } else {
        "is drained and holds no replicas"
    };
    print_node_result(app, &name, &format!("node {name} {state}"))
}

/// Returns a warning if draining the node `name` reduces its zone from three replicas per shard to
/// one, or to two if the node is down.
fn replica_loss_warning(
    topology: &wire::TopologyResponse,
    name: &str,
    is_down: bool,
) -> Option<String> {
    let node = topology.nodes.iter().find(|node| node.name == name)?;
    let can_host =
        |other: &&wire::Node| other.zone == node.zone && !other.draining && !other.awaited;
    let before = topology.nodes.iter().filter(can_host).count();
    let loses_replicas = can_host(&node) && before == NODES_FOR_THREE_REPLICAS;
    let zone = &node.zone;
    loses_replicas.then(|| {
        if is_down || node.replacement.is_some() {
            return format!(
                "node {name} is down and zone {zone} has no spare node, so its shards keep two replicas instead of three, and become \
                 unavailable if either of those fails. Add a node to the zone to restore the third. To cancel the drain: kv node \
                 resume {name}"
            );
        }
        format!(
            "after node {name} is drained, zone {zone} has only {} nodes left, so it will keep one replica of each shard instead \
             of three. To keep three, add a node first. To cancel the drain: kv node resume {name}",
            before - 1
        )
    })
}

/// Waits until every replica of every shard is complete and any disk can safely be replaced.
pub(in crate::commands) async fn settle(
    app: &mut App<'_>,
    admin: &Admin,
    wait: Duration,
) -> Result<(), Failure> {
    let remaining = |topology: &wire::TopologyResponse, health: &ReplicaHealth| {
        let remaining = topology.moving.saturating_add(health.problem_count());
        let mut reasons = health.problem_lines();
        reasons.extend(health.fragility_warning());
        (remaining.saturating_add(health.fragile_shards()), reasons)
    };
    wait_for(app, admin, wait, remaining).await
}

/// Prepares a node for a restart. Waits until the other replicas of its shards have all their data,
/// then has the node transfer the leadership of every Raft group that another node can lead.
/// Also waits until the replicas that `--ack all` writes need have moved to other nodes of the zone.
pub(in crate::commands) async fn prepare_restart(
    app: &mut App<'_>,
    admin: &Admin,
    name: &str,
    wait: Duration,
) -> CommandResult {
    let node = admin.nodes().into_iter().find(|node| node.node == name);
    let node = node.ok_or_else(|| {
        Failure::usage(format!(
            "node {name:?} does not exist. List the nodes with: kv node list"
        ))
    })?;
    let blockers = |topology: &wire::TopologyResponse, health: &ReplicaHealth| {
        let sync = topology
            .keyspaces
            .iter()
            .filter(|keyspace| keyspace.mode == "sync");
        let sync: Vec<&str> = sync.map(|keyspace| keyspace.name.as_str()).collect();
        let blockers = health.restart_blockers(&node.zone, name, &sync);
        (blockers.len().saturating_as::<u32>(), blockers)
    };
    wait_for(app, admin, wait, blockers).await?;
    let deadline = Instant::now() + wait;
    let mut progress = node.node_rest(wire::NodeRestRequest {}).await?;
    let poll = async || {
        let progress = node.node_rest(wire::NodeRestRequest {}).await;
        progress
            .map_err(|error| error.after_change("the node has begun to give up its leaderships"))
    };
    while progress.required_moving > 0 {
        if Instant::now() >= deadline {
            return Err(Failure::Other(format!(
                "timed out after {wait:?}: node {name} still has {} that writes with --ack all need, and a restart now would \
                 reject those writes. The replicas continue to move to other nodes of its zone. Run the command again to wait for them",
                human_format::pluralize(progress.required_moving, "replica", "replicas")
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        progress = poll().await?;
    }
    if !progress.hold_error.is_empty() {
        app.out.note(&format!(
            "node {name} got no maintenance hold, so its replicas may be replaced if it stays down for long (see kv node dead-after): {}",
            progress.hold_error
        ));
    }
    if progress.required_staying > 0 {
        app.out.note(&format!(
            "keyspaces with --ack all will reject writes while node {name} is down, because zone {} has no other node for its \
             replicas. To avoid that, add a node to the zone, or alter the keyspaces to --on-zone-loss degrade",
            node.zone
        ));
    }
    let deadline = Instant::now() + wait.min(LEADER_TRANSFER_TIMEOUT);
    let mut led = progress.led;
    while led > 0 && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        led = poll().await?.led;
    }
    if app.out.json {
        app.out.object(
            &json!({"node": name, "leads": led, "required_replicas": progress.required_staying}),
        )?;
        return Ok(CommandStatus::Success);
    }
    print_node_result(app, name, &describe_leaderships(name, led))
}

fn describe_leaderships(name: &str, led: u32) -> String {
    match led {
        0 => format!(
            "node {name} has transferred leadership of all its shards and will not lead any until it restarts. Restart it now"
        ),
        _ => format!(
            "node {name} still leads {}, because no other node can take over the leadership",
            human_format::pluralize(led, "shard", "shards")
        ),
    }
}

/// Polls until `check` finds no remaining work, and displays a progress bar. Prints the reasons if
/// there is no progress for `STUCK_AFTER`, and the running catch-ups at that interval.
async fn wait_for(
    app: &mut App<'_>,
    admin: &Admin,
    wait: Duration,
    check: impl Fn(&wire::TopologyResponse, &ReplicaHealth) -> RemainingWork,
) -> Result<(), Failure> {
    let deadline = Instant::now() + wait;
    let bar = progress_bar(app);
    let (mut total, mut settled, mut catch_ups_due) = (0, 0, Instant::now());
    let mut previous: (RemainingWork, Instant, bool) = ((0, Vec::new()), Instant::now(), false);
    loop {
        let copies = replica_health::fetch(admin).await?;
        let topology = fetch_topology(admin).await?;
        let copies = copies.without_replaced_nodes(&topology);
        let current = check(&topology, &copies);
        let left = u64::from(current.0);
        total = left.max(total);
        bar.set_length(total);
        bar.set_position(total - left);
        settled = if left == 0 { settled + 1 } else { 0 };
        if settled >= SETTLED_POLLS || Instant::now() >= deadline {
            bar.finish_and_clear();
            if let Some(note) = copies.unreported_note() {
                app.out.hint(&note);
            }
            return if left == 0 {
                Ok(())
            } else {
                Err(timeout_error(&current, wait))
            };
        }
        if left > 0 && !copies.catch_ups.is_empty() && Instant::now() >= catch_ups_due {
            catch_ups_due = Instant::now() + STUCK_AFTER;
            for catch_up in &copies.catch_ups {
                bar.suspend(|| app.out.hint(&catch_up.line()));
            }
        }
        if current != previous.0 {
            previous = (current, Instant::now(), false);
        } else if left > 0 && !previous.2 && previous.1.elapsed() >= STUCK_AFTER {
            previous.2 = true;
            app.out.hint(&format!(
                "still waiting: {}",
                describe_reasons(&previous.0.1)
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn timeout_error((left, reasons): &RemainingWork, wait: Duration) -> Failure {
    Failure::Other(format!(
        "timed out after {wait:?}: some shard replicas or nodes are not ready yet ({left} in total): {}",
        describe_reasons(reasons)
    ))
}

fn describe_reasons(reasons: &[String]) -> String {
    if reasons.is_empty() {
        return "shard replicas are being moved between nodes (see kv node list)".to_owned();
    }
    reasons.join("; ")
}

fn progress_bar(app: &App<'_>) -> ProgressBar {
    let bar = ProgressBar::new(0);
    if !app.out.progress {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos} of {len} shards  {elapsed}") {
        bar.set_style(style);
    }
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone_with_nodes(nodes: usize) -> wire::TopologyResponse {
        let node = |number| wire::Node {
            name: format!("n{number}"),
            zone: "a".to_owned(),
            ..wire::Node::default()
        };
        wire::TopologyResponse {
            nodes: (1..=nodes).map(node).collect(),
            ..wire::TopologyResponse::default()
        }
    }

    #[test]
    fn drain_from_three_replicas_to_one_prints_a_warning() {
        let warning = replica_loss_warning(&zone_with_nodes(3), "n2", false).unwrap_or_default();
        assert!(
            warning.contains("one replica of each shard instead of three"),
            "{warning}"
        );
        assert!(warning.contains("kv node resume n2"), "{warning}");
    }

    #[test]
    fn drain_of_a_node_that_is_down_warns_of_two_replicas_unless_the_zone_has_a_spare() {
        let warning = replica_loss_warning(&zone_with_nodes(3), "n2", true).unwrap_or_default();
        assert!(
            warning.contains("two replicas instead of three"),
            "{warning}"
        );
        assert_eq!(replica_loss_warning(&zone_with_nodes(4), "n2", true), None);
    }

    #[test]
    fn drain_that_keeps_the_replica_count_prints_no_warning() {
        assert_eq!(replica_loss_warning(&zone_with_nodes(4), "n2", false), None);
        assert_eq!(replica_loss_warning(&zone_with_nodes(2), "n2", false), None);
        let mut drained = zone_with_nodes(3);
        drained.nodes[1].draining = true;
        assert_eq!(replica_loss_warning(&drained, "n2", false), None);
    }
}
