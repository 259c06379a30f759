//! Describes a node that is down: whether its replicas will be replaced, the progress of the
//! replacement, and any obstacle to it.

use std::time::Duration;

use meridian_proto::admin::v1 as pb;

use crate::cluster_view::ClusterView;
use crate::finding::Finding;
use crate::format::{format_time, pluralize};

/// Returns the finding for the node `name`, given the `problem` that describes its outage.
pub(crate) fn down_node_finding(view: &ClusterView<'_>, name: &str, problem: String) -> Finding {
    let node = view.topology.nodes.iter().find(|node| node.name == name);
    if let Some(node) = node.filter(|node| node.held_until_ms > 0) {
        let until = format_time(node.held_until_ms, view.now_ms);
        let advice = format!(
            "The node is under maintenance, so its replicas are not replaced before {until}. To end the hold:"
        );
        return Finding::bad(problem, &advice).with_command(format!("kv node hold {name} --end"));
    }
    if let Some((node, progress)) = node.and_then(|node| Some((node, node.replacement.as_ref()?))) {
        return dead_node_finding(node, progress, &problem);
    }
    let replacement = match view.topology.dead_after_ms {
        0 => String::new(),
        ms => format!(
            "A node that stays down for {} is marked as dead, and its replicas move to spare nodes of its zone. ",
            humantime::format_duration(Duration::from_millis(ms))
        ),
    };
    let advice = format!(
        "{replacement}Start the node. If its disk is lost, use an empty data directory. Then wait until its replicas have caught up:"
    );
    Finding::bad(problem, &advice).with_command("kv node settle")
}

fn dead_node_finding(node: &pb::Node, progress: &pb::NodeReplacement, problem: &str) -> Finding {
    let (name, zone) = (&node.name, &node.zone);
    let replicas = |count: u32| pluralize(count, "replica", "replicas");
    let mut clauses = vec![format!("{problem}, and is marked as dead")];
    if progress.pending > 0 {
        let pending = replicas(progress.pending);
        clauses.push(format!(
            "Its replacement is in progress, with {pending} left to move"
        ));
    }
    if progress.without_spare > 0 {
        let blocked = replicas(progress.without_spare);
        clauses.push(format!("Zone {zone} has no spare node for {blocked}"));
    }
    if progress.without_quorum > 0 {
        let blocked = replicas(progress.without_quorum);
        clauses.push(format!("{blocked} cannot be replaced for lack of a quorum"));
    }
    if clauses.len() == 1 {
        let problem = format!("{}. All its replicas have been replaced", clauses.concat());
        let advice = "Start the node again, or remove it from the cluster:";
        let command = format!("kv node drain {name} && kv node remove {name}");
        return Finding::warn(problem, advice).with_command(command);
    }
    let advice = if progress.without_quorum > 0 {
        "Start the node. If its disk is lost, use an empty data directory. Then wait until its replicas have caught up:".to_owned()
    } else if progress.without_spare > 0 {
        format!(
            "Start the node, or add a node to zone {zone}. Then wait until all replicas are complete:"
        )
    } else {
        "Do not stop another node until the replacement is complete. To wait for it:".to_owned()
    };
    Finding::bad(clauses.join(". "), &advice).with_command("kv node settle")
}

/// Reports the nodes that are running again but are still marked as dead.
pub(crate) fn returned_node_findings(view: &ClusterView<'_>) -> impl Iterator<Item = Finding> {
    let is_running = |name: &str| {
        let mut nodes = view.nodes.iter();
        nodes.any(|node| {
            node.name == name && view.unreachable_ms(node).is_none() && node.status.is_some()
        })
    };
    let nodes = view.topology.nodes.iter();
    let returned = nodes.filter(move |node| node.replacement.is_some() && is_running(&node.name));
    returned.map(|node| {
        let name = &node.name;
        let problem = format!("Node {name} is running again, but is still marked as dead");
        let advice = "It gets replicas again once it has stayed up for as long as the timeout for dead nodes, at most 10 minutes. To \
            use it now:";
        Finding::warn(problem, advice).with_command(format!("kv node resume {name}"))
    })
}
