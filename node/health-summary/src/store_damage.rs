//! Reports damaged stores, replicas that differ, rebuilds in progress and overdue scrubs.

use meridian_proto::admin::v1 as pb;

use crate::finding::Finding;

pub(crate) fn findings(status: &pb::StatusResponse) -> Vec<Finding> {
    let (node, none) = (&status.node, pb::ScrubStatus::default());
    let scrub = status.scrub.as_ref().unwrap_or(&none);
    let mut found = Vec::from_iter(check_damage(status, scrub));
    let mismatch = scrub
        .mismatches
        .iter()
        .max_by_key(|mismatch| mismatch.outvoted);
    found.extend(mismatch.map(|mismatch| mismatch_finding(node, mismatch)));
    if scrub.overdue {
        let advice = "Its data has not been verified for two scrub intervals. If passes take that long, raise scrub.bytes_per_s. To \
            see their progress:";
        found.push(
            Finding::warn(format!("The scrub of node {node} is overdue"), advice)
                .with_command("kv scrub --status"),
        );
    }
    found
}

fn check_damage(status: &pb::StatusResponse, scrub: &pb::ScrubStatus) -> Option<Finding> {
    let node = &status.node;
    let rebuild = match (scrub.rebuild_obstacle.as_str(), &status.scrub) {
        (_, None) => "Replace the node's disk if many are affected.".to_owned(),
        ("", _) => "The node is rebuilt from its peers if the damage persists.".to_owned(),
        (obstacle, _) => format!("The node cannot be rebuilt now: {obstacle}"),
    };
    let finding = if scrub.rebuilding && scrub.rebuild_obstacle.is_empty() {
        let advice =
            "Do not stop another node or replace a disk until it has caught up. To wait for that:";
        Finding::warn(
            format!("Node {node} is being rebuilt from its peers"),
            advice,
        )
        .with_command("kv node settle")
    } else if !scrub.store_damage.is_empty() {
        Finding::warn(
            format!(
                "The store of node {node} is damaged ({})",
                scrub.store_damage
            ),
            &rebuild,
        )
    } else if status.damaged_records > 0 {
        let advice = format!(
            "The node's log lists the affected keys. Overwriting or deleting a key repairs it. {rebuild}"
        );
        Finding::warn(format!("Node {node} has damaged values on disk"), &advice)
    } else if scrub.rebuilding {
        Finding::warn(format!("The rebuild of node {node} is waiting"), &rebuild)
    } else {
        return None;
    };
    Some(finding.with_location(node))
}

fn mismatch_finding(node: &str, mismatch: &pb::ShardMismatch) -> Finding {
    let pb::ShardMismatch {
        keyspace,
        shard,
        other_node,
        outvoted,
    } = mismatch;
    if *outvoted {
        let problem = format!(
            "Node {node} has other data than the other replicas of shard {shard} of keyspace {keyspace}"
        );
        let advice = "Its checksums are intact, so this may be a software bug, and the node may return wrong data. Keep a copy of its \
            data directory for a bug report. Then rebuild it:";
        return Finding::bad(problem, advice).with_command(format!("kv node rebuild {node}"));
    }
    let problem = format!(
        "Nodes {node} and {other_node} have different data in shard {shard} of keyspace {keyspace}"
    );
    Finding::warn(
        problem,
        "To find out which of them differs from the third replica, scrub all nodes:",
    )
    .with_command("kv scrub")
}
