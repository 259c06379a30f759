//! `kv scrub` and `kv node rebuild`: verify the nodes' stored data, and rebuild a node from its peers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, NodeAdmin};
use serde_json::{Value, json};

use super::node::print_node_result;
use crate::app::App;
use crate::args::{RebuildArgs, ScrubArgs};
use crate::commands::{confirm, control};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A node's scrub status, or the reason why it is unknown.
type NodeResult = Result<wire::ScrubStatus, String>;

fn find_node(admin: &Admin, name: &str) -> Result<NodeAdmin, Failure> {
    let node = admin.nodes().into_iter().find(|node| node.node == name);
    node.ok_or_else(|| {
        Failure::usage(format!(
            "node {name:?} does not exist. List the nodes with: kv node list"
        ))
    })
}

async fn query(nodes: &[NodeAdmin], start: bool) -> BTreeMap<String, NodeResult> {
    let calls = nodes.iter().map(|node| async move {
        let status = node.node_scrub(wire::ScrubRequest { start }).await;
        (
            node.node.clone(),
            status.map_err(|error| human_format::error(&error)),
        )
    });
    futures::future::join_all(calls).await.into_iter().collect()
}

fn is_running(result: &NodeResult) -> bool {
    result
        .as_ref()
        .is_ok_and(|status| !status.stage.is_empty() && status.read_error.is_empty())
}

pub(in crate::commands) async fn run(app: &mut App<'_>, args: ScrubArgs) -> CommandResult {
    let admin = control::connect(app).await?;
    let named = args.node.iter().map(|name| find_node(&admin, name));
    let nodes = if args.node.is_empty() {
        admin.nodes()
    } else {
        named.collect::<Result<_, _>>()?
    };
    let mut results = query(&nodes, !args.status).await;
    let mut reported = Instant::now();
    while !args.status && !args.no_wait && results.values().any(is_running) {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut running = nodes.clone();
        running.retain(|node| results.get(&node.node).is_some_and(is_running));
        results.extend(query(&running, false).await);
        if reported.elapsed() >= PROGRESS_INTERVAL {
            reported = Instant::now();
            let running = results.iter().filter(|(_, result)| is_running(result));
            let lines: Vec<String> = running
                .map(|(node, result)| format!("{node}: {}", describe_progress(result)))
                .collect();
            app.out.hint(&lines.join("; "));
        }
    }
    let has_waited = !args.status && !args.no_wait;
    print(app, &results, has_waited)?;
    if results
        .values()
        .any(|result| !problems(result, has_waited).is_empty())
    {
        return Err(Failure::incomplete());
    }
    Ok(CommandStatus::Success)
}

fn print(
    app: &mut App<'_>,
    results: &BTreeMap<String, NodeResult>,
    has_waited: bool,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for (node, result) in results {
        let problems = problems(result, has_waited);
        if app.out.json {
            app.out.object(&to_json(node, result, &problems))?;
        }
        let found = if problems.is_empty() {
            "none".to_owned()
        } else {
            problems.join("; ")
        };
        rows.push([node.clone(), describe_progress(result), found]);
    }
    if !app.out.json {
        app.out
            .line(&human_format::table(["node", "scrub", "problems"], &rows))?;
    }
    Ok(())
}

fn to_json(node: &str, result: &NodeResult, problems: &[String]) -> Value {
    let Ok(status) = result else {
        return json!({"node": node, "up": false, "problems": problems});
    };
    let mismatches = status.mismatches.iter().map(|found| {
        json!({"keyspace": found.keyspace, "shard": found.shard, "other_node": found.other_node, "outvoted": found.outvoted})
    });
    json!({
        "node": node, "up": true, "problems": problems, "stage": status.stage, "bytes_read": status.bytes_read,
        "completed_ms": Some(status.completed_ms).filter(|ms| *ms > 0), "overdue": status.overdue,
        "damaged_values": status.damaged_values, "store_damage": status.store_damage, "shards_skipped": status.shards_skipped,
        "mismatches": mismatches.collect::<Vec<_>>(), "rebuilding": status.rebuilding, "rebuild_obstacle": status.rebuild_obstacle,
    })
}

fn describe_progress(result: &NodeResult) -> String {
    let Ok(status) = result else {
        return "unknown".to_owned();
    };
    let read = human_format::bytes(status.bytes_read);
    match (status.stage.as_str(), status.completed_ms) {
        ("", 0) => "never run".to_owned(),
        ("", ms) => {
            let age = (UNIX_EPOCH + Duration::from_millis(ms))
                .elapsed()
                .unwrap_or_default();
            format!("finished {} ago, {read} read", human_format::age(age))
        }
        ("checksums", _) => format!("verifying checksums, {read} read"),
        (_, _) => format!("comparing replicas, {read} read"),
    }
}

/// Lists what the scrub has found or could not check. With `has_waited`, a pass must have ended.
fn problems(result: &NodeResult, has_waited: bool) -> Vec<String> {
    let status = match result {
        Ok(status) => status,
        Err(error) => return vec![format!("not checked: {error}")],
    };
    let count = |number: u64, what: &str| (number > 0).then(|| format!("{what}: {number}"));
    let text = |detail: &str, what: &str| (!detail.is_empty()).then(|| format!("{what}: {detail}"));
    let mismatches = status.mismatches.iter().map(|found| {
        let other = if found.outvoted {
            "both other replicas"
        } else {
            &found.other_node
        };
        format!(
            "shard {} of {} differs from {other}",
            found.shard, found.keyspace
        )
    });
    let found = [
        count(status.damaged_values, "records with damaged values"),
        text(&status.store_damage, "the store is damaged"),
        text(&status.read_error, "the store cannot be read"),
        count(
            status.shards_skipped.into(),
            "shards not compared, because no other replica was available",
        ),
        status
            .rebuilding
            .then(|| "the node is being rebuilt".to_owned()),
        text(&status.rebuild_obstacle, "the node cannot be rebuilt now"),
        status.overdue.then(|| "the scrub is overdue".to_owned()),
        (has_waited && status.completed_ms == 0).then(|| "the scrub did not finish".to_owned()),
    ];
    found.into_iter().flatten().chain(mismatches).collect()
}

/// Requests the rebuild of a node, and waits until all its replicas are complete again.
pub(super) async fn rebuild(app: &mut App<'_>, admin: &Admin, args: RebuildArgs) -> CommandResult {
    let (name, wait) = (&args.name, args.wait);
    let node = find_node(admin, name)?;
    if confirm::should_prompt(app, args.confirm) {
        let warning = format!(
            "This discards the data of node {name} and copies it from the other nodes. If the node has its zone's only replicas, \
             they are unavailable until then, and grant no locks for an hour"
        );
        confirm::prompt(app, &warning).await?;
    }
    let before = node.node_scrub(wire::ScrubRequest { start: false }).await?;
    node.node_rebuild(wire::NodeRebuildRequest {}).await?;
    let deadline = Instant::now() + wait;
    // The node restarts, so it is unreachable for a while.
    loop {
        let state = match node.node_scrub(wire::ScrubRequest { start: false }).await {
            Ok(status)
                if !status.rebuilding
                    && (before.rebuilding || status.rebuilt_ms != before.rebuilt_ms) =>
            {
                break;
            }
            Ok(status) if !status.rebuilding => {
                return Err(Failure::other(format!(
                    "node {name} restarted before its rebuild began. Retry with: kv node rebuild {name}"
                )));
            }
            Ok(status) if status.rebuild_obstacle.is_empty() => {
                "its replicas are not complete yet".to_owned()
            }
            Ok(status) => status.rebuild_obstacle,
            Err(error) => human_format::error(&error),
        };
        if Instant::now() >= deadline {
            return Err(Failure::other(format!(
                "timed out after {wait:?}: the rebuild of node {name} is not finished, and continues in the background: {state}"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    print_node_result(
        app,
        name,
        &format!("node {name} was rebuilt from its peers"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_pass_that_checked_everything_has_no_problem() {
        let finished = wire::ScrubStatus {
            completed_ms: 1,
            ..wire::ScrubStatus::default()
        };
        assert!(problems(&Ok(finished.clone()), true).is_empty());
        for result in [
            Err("unreachable".to_owned()),
            Ok(wire::ScrubStatus::default()),
            Ok(wire::ScrubStatus {
                shards_skipped: 1,
                ..finished.clone()
            }),
            Ok(wire::ScrubStatus {
                damaged_values: 1,
                ..finished.clone()
            }),
            Ok(wire::ScrubStatus {
                mismatches: vec![wire::ShardMismatch::default()],
                ..finished
            }),
        ] {
            assert_eq!(problems(&result, true).len(), 1, "{result:?}");
        }
    }
}
