//! Describes the long-running operations that are in progress: alters, replica moves, catch-ups,
//! scrubs, rebuilds and zone retirements.

use meridian_health_summary::CatchUpSummary;
use meridian_proto::admin::v1 as pb;
use serde::Serialize;

/// One running operation.
#[derive(Debug, Serialize)]
pub(super) struct RunningOperation {
    name: String,
    progress: String,
}

impl RunningOperation {
    const fn new(name: String, progress: String) -> Self {
        Self { name, progress }
    }
}

pub(super) fn running(
    topology: &pb::TopologyResponse,
    statuses: &[&pb::StatusResponse],
) -> Vec<RunningOperation> {
    let rebalance = (topology.moving > 0).then(|| {
        RunningOperation::new(
            "Rebalance".to_owned(),
            format!("shards left to move: {}", topology.moving),
        )
    });
    let retirements = topology.zones.iter().filter_map(|zone| {
        let stage = &zone.retiring.as_ref()?.stage;
        Some(RunningOperation::new(
            format!("Retirement of zone {}", zone.name),
            format!("stage: {stage}"),
        ))
    });
    let catch_ups = CatchUpSummary::list(statuses.iter().copied())
        .into_iter()
        .map(|catch_up| {
            RunningOperation::new(
                format!("Catch-up of {}", catch_up.subject()),
                catch_up.progress(),
            )
        });
    let alters = topology.keyspaces.iter().filter_map(alter);
    alters
        .chain(rebalance)
        .chain(topology.nodes.iter().filter_map(evacuation))
        .chain(retirements)
        .chain(catch_ups)
        .chain(statuses.iter().filter_map(|status| scrub(status)))
        .collect()
}

fn alter(keyspace: &pb::Keyspace) -> Option<RunningOperation> {
    let alter = keyspace.altering.as_ref()?;
    let target = if alter.shards > keyspace.shards {
        format!("{} shards", alter.shards)
    } else {
        format!(
            "mode {}",
            alter.to.as_ref().map_or("", |policy| &policy.mode)
        )
    };
    let (stage, done) = if alter.sealing {
        ("switching over", alter.ready)
    } else {
        ("copying", alter.filled)
    };
    Some(RunningOperation::new(
        format!("Alter of keyspace {} to {target}", keyspace.name),
        format!(
            "{stage}: {done} of {} new Raft groups are done",
            alter.successor_groups
        ),
    ))
}

fn evacuation(node: &pb::Node) -> Option<RunningOperation> {
    let kind = if node.replacement.is_some() {
        "Replacement"
    } else {
        "Drain"
    };
    (node.replicas > 0 && (node.draining || node.replacement.is_some())).then(|| {
        RunningOperation::new(
            format!("{kind} of node {}", node.name),
            format!("replicas left: {}", node.replicas),
        )
    })
}

fn scrub(status: &pb::StatusResponse) -> Option<RunningOperation> {
    let (scrub, node) = (status.scrub.as_ref()?, &status.node);
    if scrub.rebuilding {
        let progress = if scrub.rebuild_obstacle.is_empty() {
            "copying from its peers"
        } else {
            &scrub.rebuild_obstacle
        };
        return Some(RunningOperation::new(
            format!("Rebuild of node {node}"),
            progress.to_owned(),
        ));
    }
    (!scrub.stage.is_empty()).then(|| {
        let progress = format!(
            "checking {}: {} MiB read",
            scrub.stage,
            scrub.bytes_read >> 20
        );
        RunningOperation::new(format!("Scrub of node {node}"), progress)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_drain_and_scrub_are_listed_and_an_idle_cluster_has_none() {
        let mut topology = pb::TopologyResponse {
            keyspaces: vec![pb::Keyspace {
                name: "orders".into(),
                shards: 5,
                ..Default::default()
            }],
            nodes: vec![pb::Node {
                name: "n1".into(),
                draining: true,
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut status = pb::StatusResponse {
            node: "n2".into(),
            scrub: Some(pb::ScrubStatus::default()),
            ..Default::default()
        };
        assert!(running(&topology, &[&status]).is_empty());
        topology.keyspaces[0].altering = Some(pb::Altering {
            shards: 15,
            ..Default::default()
        });
        topology.nodes[0].replicas = 2;
        status.scrub.as_mut().unwrap().stage = "checksums".into();
        status.catch_ups.push(pb::CatchUp {
            keyspace: "orders".into(),
            node: "n3".into(),
            ..Default::default()
        });
        let names: Vec<String> = running(&topology, &[&status])
            .into_iter()
            .map(|one| one.name)
            .collect();
        assert_eq!(
            names,
            [
                "Alter of keyspace orders to 15 shards",
                "Drain of node n1",
                "Catch-up of node n3 in keyspace orders",
                "Scrub of node n2"
            ]
        );
    }
}
