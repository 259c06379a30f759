//! `kv node drain` and `kv node settle`: wait until all shard replicas are complete and on their
//! assigned nodes, and report the reason if there is no progress.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::json;

use super::control::{self, Resend};
use super::copies::{self, Copies};
use super::elsewhere::NODES_FOR_THREE;
use super::node::told;
use super::topology::topology;
use crate::app::App;
use crate::args::DrainArgs;
use crate::exit::{Done, Failure, Outcome};
use crate::human;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Number of consecutive polls that must find no remaining work. The first poll may have reached a
/// node that has not received the change yet.
const SETTLED_POLLS: u32 = 3;

/// Maximum time to wait for leadership transfers. A group whose leadership has not moved by then
/// has no other replica that can lead.
const REST_MAX: Duration = Duration::from_secs(15);

/// How long a wait may make no progress before the reasons are printed.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// The result of one poll: the number of replicas or nodes that are not ready, and the reasons.
type Look = (u32, Vec<String>);

pub(super) async fn ask(
    app: &mut App<'_>,
    admin: &Admin,
    name: &str,
    undo: bool,
) -> Result<(), Failure> {
    let request = wire::NodeDrainRequest {
        name: name.to_owned(),
        undo,
    };
    let done = control::change(admin, Resend::Safe, |node| {
        let request = request.clone();
        async move { node.node_drain(request).await }
    });
    done.await?;
    control::await_propagation(app, admin).await;
    Ok(())
}

pub(super) async fn run(app: &mut App<'_>, admin: &Admin, args: DrainArgs) -> Outcome {
    let name = args.name;
    if args.for_restart {
        return Box::pin(rest(app, admin, &name, args.wait)).await;
    }
    let shrinks = fewer_copies(&topology(admin).await?, &name);
    ask(app, admin, &name, false).await?;
    if let Some(shrinks) = shrinks {
        app.out.note(&shrinks);
    }
    if !args.no_wait {
        let held = |topology: &wire::TopologyResponse, copies: &Copies| {
            let node = topology.nodes.iter().find(|node| node.name == name);
            (node.map_or(0, |node| node.replicas), copies.reasons())
        };
        wait_for(app, admin, args.wait, held).await?;
    }
    let done = if args.no_wait {
        "is draining. Follow the progress with: kv node list"
    } else {
        "is drained and holds no replicas"
    };
    told(app, &name, &format!("node {name} {done}"))
}

/// Returns a warning if draining the node `name` reduces its zone from three replicas per shard to
/// one.
fn fewer_copies(topology: &wire::TopologyResponse, name: &str) -> Option<String> {
    let node = topology.nodes.iter().find(|node| node.name == name)?;
    let takes = |other: &&wire::Node| other.zone == node.zone && !other.draining && !other.awaited;
    let before = topology.nodes.iter().filter(takes).count();
    let goes = takes(&node) && before == NODES_FOR_THREE;
    let zone = &node.zone;
    goes.then(|| {
        format!(
            "after node {name} is drained, zone {zone} has only {} nodes left, so it will keep one replica of each shard instead \
             of three. To keep three, add a node first. To cancel the drain: kv node resume {name}",
            before - 1
        )
    })
}

/// Waits until every replica of every shard is complete and any disk can safely be replaced.
pub(super) async fn settle(
    app: &mut App<'_>,
    admin: &Admin,
    wait: Duration,
) -> Result<(), Failure> {
    let left = |topology: &wire::TopologyResponse, copies: &Copies| {
        let left = topology.moving.saturating_add(copies.left());
        let mut reasons = copies.reasons();
        reasons.extend(copies.fragility());
        (left.saturating_add(copies.fragile()), reasons)
    };
    wait_for(app, admin, wait, left).await
}

/// Prepares a node for a restart. Waits until the other replicas of its shards are complete, then
/// has the node transfer the leadership of every group that another node can lead.
async fn rest(app: &mut App<'_>, admin: &Admin, name: &str, wait: Duration) -> Outcome {
    let node = admin.nodes().into_iter().find(|node| node.node == name);
    let node = node.ok_or_else(|| {
        Failure::usage(format!(
            "node {name:?} does not exist. List the nodes with: kv node list"
        ))
    })?;
    let needed = |topology: &wire::TopologyResponse, copies: &Copies| {
        let sync = topology
            .keyspaces
            .iter()
            .filter(|found| found.mode == "sync");
        let sync: Vec<&str> = sync.map(|found| found.name.as_str()).collect();
        let needed = copies.needed_beside(&node.zone, name, &sync);
        (u32::try_from(needed.len()).unwrap_or(u32::MAX), needed)
    };
    wait_for(app, admin, wait, needed).await?;
    let until = Instant::now() + wait.min(REST_MAX);
    let mut led = node.node_rest(wire::NodeRestRequest {}).await?.led;
    while led > 0 && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
        led = node.node_rest(wire::NodeRestRequest {}).await?.led;
    }
    let line = match led {
        0 => format!(
            "node {name} has transferred leadership of all its shards and will not lead any until it restarts. Restart it now"
        ),
        _ => format!(
            "node {name} still leads {}, because no other node can take over the leadership",
            human::counted(led, "shard", "shards")
        ),
    };
    if app.out.json {
        app.out.object(&json!({"node": name, "leads": led}))?;
        return Ok(Done::AsAsked);
    }
    told(app, name, &line)
}

/// Polls until `check` finds no remaining work, and displays a progress bar. Prints the reasons if
/// there is no progress for `STUCK_AFTER`.
async fn wait_for(
    app: &mut App<'_>,
    admin: &Admin,
    wait: Duration,
    look: impl Fn(&wire::TopologyResponse, &Copies) -> Look,
) -> Result<(), Failure> {
    let until = Instant::now() + wait;
    let bar = progress_bar(app);
    let (mut most, mut settled) = (0, 0);
    let mut seen: (Look, Instant, bool) = ((0, Vec::new()), Instant::now(), false);
    loop {
        let copies = copies::ask(admin).await?;
        let now = look(&topology(admin).await?, &copies);
        let left = u64::from(now.0);
        most = left.max(most);
        bar.set_length(most);
        bar.set_position(most - left);
        settled = if left == 0 { settled + 1 } else { 0 };
        if settled >= SETTLED_POLLS || Instant::now() >= until {
            bar.finish_and_clear();
            if let Some(untold) = copies.untold() {
                app.out.hint(&untold);
            }
            return if left == 0 {
                Ok(())
            } else {
                Err(unfinished(&now, wait))
            };
        }
        if now != seen.0 {
            seen = (now, Instant::now(), false);
        } else if left > 0 && !seen.2 && seen.1.elapsed() >= STUCK_AFTER {
            seen.2 = true;
            app.out
                .hint(&format!("still waiting: {}", waits_for(&seen.0.1)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn unfinished((left, reasons): &Look, wait: Duration) -> Failure {
    Failure::Other(format!(
        "timed out after {wait:?}: some shard replicas or nodes are not ready yet ({left} in total): {}",
        waits_for(reasons)
    ))
}

fn waits_for(reasons: &[String]) -> String {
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

    fn zone_of(nodes: usize) -> wire::TopologyResponse {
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
    fn it_is_told_when_a_drain_leaves_one_copy_of_three() {
        let told = fewer_copies(&zone_of(3), "n2").unwrap_or_default();
        assert!(
            told.contains("one replica of each shard instead of three"),
            "{told}"
        );
        assert!(told.contains("kv node resume n2"), "{told}");
    }

    #[test]
    fn nothing_is_told_where_as_many_copies_stay() {
        assert_eq!(fewer_copies(&zone_of(4), "n2"), None);
        assert_eq!(fewer_copies(&zone_of(2), "n2"), None);
        let mut drained = zone_of(3);
        drained.nodes[1].draining = true;
        assert_eq!(fewer_copies(&drained, "n2"), None);
    }
}
