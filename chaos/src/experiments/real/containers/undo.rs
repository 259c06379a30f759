//! Restores the container cluster to its state before an experiment, using the undo log.
//!
//! Every step is idempotent, so a restore that is killed partway can simply start again.

use std::collections::BTreeSet;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Admin, Error, NodeAdmin, ReadLevel, ReadOptions};

use super::cluster::{ContainerCluster, cluster_dir};
use super::docker_cli::{self, Container};
use super::undo_log::{SavedLinkFaults, UndoLog};
use super::{ADMIN_TIMEOUT, KEYSPACE, error_text, retry, until_interrupted};
use crate::experiments::real::orphaned_nodes;
use crate::experiments::workloads::stage::OWNER_KEY;

/// Undoes the changes that an experiment made to the container cluster, if it left an undo log, and
/// returns whether there was one. Fails if the log belongs to another process that is still
/// running.
pub(in crate::experiments) fn restore_containers() -> Result<bool, String> {
    let dir = cluster_dir()?;
    let Some(undo_log) = UndoLog::read(&dir)? else {
        return Ok(false);
    };
    let owner = undo_log.owner;
    if owner != std::process::id() && orphaned_nodes::is_owner_running(&owner.to_string()) {
        return Err(format!(
            "another experiment (process {owner}) is running on these containers; wait until it finishes"
        ));
    }
    let result = ContainerCluster::find().and_then(|cluster| {
        for command in restore_commands(&undo_log, &cluster.containers) {
            docker_cli::docker(&command)?;
        }
        until_interrupted(restore_cluster(&cluster, &undo_log))
    });
    result
        .map_err(|cause| format!("cannot restore the containers after an experiment: {cause}"))?;
    UndoLog::remove(&dir)?;
    Ok(true)
}

/// Returns the Docker commands that restore the modified containers from their current state.
fn restore_commands<'a>(undo_log: &UndoLog, containers: &'a [Container]) -> Vec<Vec<&'a str>> {
    let modified = containers
        .iter()
        .filter(|container| undo_log.struck.contains(&container.node));
    let commands_for = |container: &'a Container| {
        let unpause = container
            .paused
            .then(|| vec!["unpause", container.name.as_str()]);
        let connect = (!container.is_connected).then(|| container.connect_args().to_vec());
        let start = (!container.running).then(|| vec!["start", container.name.as_str()]);
        [unpause, connect, start].into_iter().flatten()
    };
    modified.flat_map(commands_for).collect()
}

async fn restore_cluster(cluster: &ContainerCluster, undo_log: &UndoLog) -> Result<(), String> {
    let nodes: Vec<String> = undo_log.struck.iter().cloned().collect();
    cluster.wait_alive(&nodes).await?;
    retry(|| try_restore_cluster(cluster, undo_log)).await
}

async fn try_restore_cluster(cluster: &ContainerCluster, undo_log: &UndoLog) -> Result<(), String> {
    let admin = cluster.client(0, ADMIN_TIMEOUT).await?.admin();
    if let Some(faults) = &undo_log.faults {
        let links = original_links(cluster, faults);
        for (node, result) in admin.each_node(|node| restore_links(node, &links)).await {
            result.map_err(|error| {
                format!(
                    "cannot undo the network faults on node {}: {error}",
                    node.node
                )
            })?;
        }
    }
    let deleted = delete_keyspace(cluster, &admin, undo_log.owner).await;
    deleted.map_err(|cause| format!("cannot delete keyspace {KEYSPACE}: {cause}"))
}

/// Returns the state of every link between zones before the experiment.
fn original_links(cluster: &ContainerCluster, faults: &[SavedLinkFaults]) -> Vec<SavedLinkFaults> {
    let names = || cluster.zones.iter().map(|zone| &zone.name);
    let pairs = names().flat_map(|from| names().map(move |to| (from, to)));
    let link = |(from, to): (&String, &String)| {
        let mut matching = faults
            .iter()
            .filter(|recorded| recorded.from == *from && recorded.to == *to);
        matching.next().cloned().unwrap_or_else(|| SavedLinkFaults {
            from: from.clone(),
            to: to.clone(),
            ..SavedLinkFaults::default()
        })
    };
    pairs.filter(|(from, to)| from != to).map(link).collect()
}

async fn restore_links(node: NodeAdmin, links: &[SavedLinkFaults]) -> Result<(), Error> {
    for link in links {
        let (from, to) = (link.from.clone(), link.to.clone());
        let delay = admin::FaultDelayRequest {
            from: from.clone(),
            to: to.clone(),
            delay_ms: link.delay_ms,
            one_way: true,
        };
        node.fault_delay(delay).await?;
        let loss = admin::FaultLossRequest {
            from: from.clone(),
            to: to.clone(),
            probability: link.loss,
            one_way: true,
        };
        node.fault_loss(loss).await?;
        if link.blocked {
            let block = admin::FaultBlockRequest {
                from,
                to,
                one_way: true,
            };
            node.fault_block(block).await?;
        }
    }
    Ok(())
}

/// Deletes the experiment's keyspace if the process `owner` created it. Any other keyspace of the
/// same name is kept.
async fn delete_keyspace(
    cluster: &ContainerCluster,
    admin: &Admin,
    owner: u32,
) -> Result<(), String> {
    if !has_keyspace(admin).await? || !is_created_by(cluster, owner).await? {
        return Ok(());
    }
    let deleted = admin.any_node(|node| async move {
        let name = KEYSPACE.to_owned();
        node.keyspace_delete(admin::KeyspaceDeleteRequest { name })
            .await
    });
    deleted.await.map(drop).map_err(error_text)
}

/// Returns whether the cluster has a keyspace with the name that experiments use.
///
/// Fails unless all nodes agree, because a node that was partitioned may still list a keyspace that
/// has been deleted.
pub(super) async fn has_keyspace(admin: &Admin) -> Result<bool, String> {
    let get_topology =
        |node: NodeAdmin| async move { node.topology(admin::TopologyRequest {}).await };
    let mut ids = BTreeSet::new();
    for (node, topology) in admin.each_node(get_topology).await {
        let topology = topology.map_err(|error| {
            format!("cannot read the topology from node {}: {error}", node.node)
        })?;
        let mut keyspaces = topology.keyspaces.iter();
        let found = keyspaces.find(|keyspace| keyspace.name == KEYSPACE);
        ids.insert(found.map(|keyspace| keyspace.id));
    }
    match ids.len() {
        1 => Ok(ids.iter().any(Option::is_some)),
        _ => Err(
            "the nodes do not agree yet on whether the experiment's keyspace exists, or on its id"
                .to_owned(),
        ),
    }
}

/// Returns whether the process with the id `owner` created the experiment's keyspace, according to
/// the id stored under `OWNER_KEY`. Every zone is checked because a mirror may not have received
/// that key yet.
async fn is_created_by(cluster: &ContainerCluster, owner: u32) -> Result<bool, String> {
    let owner = owner.to_string();
    let mut read_error = None;
    for zone in 0..cluster.zones.len() {
        let client = cluster
            .client(zone, ADMIN_TIMEOUT)
            .await?
            .keyspace(KEYSPACE);
        let options = ReadOptions::level(ReadLevel::Eventual);
        match client.get(OWNER_KEY, &options).await {
            Ok(read) if read.siblings.iter().any(|sibling| sibling.value == owner) => {
                return Ok(true);
            }
            Ok(_other_owner) => {}
            Err(error) => read_error = Some(error_text(error)),
        }
    }
    read_error.map_or(Ok(false), Err)
}

#[cfg(test)]
mod tests {
    use super::super::cluster::fake_cluster;
    use super::*;

    fn container(node: &str) -> Container {
        Container {
            name: format!("m_{node}_1"),
            node: node.to_owned(),
            addr: String::new(),
            network: "m_zones".to_owned(),
            is_connected: true,
            running: true,
            paused: false,
            restarts: 0,
        }
    }

    #[test]
    fn only_modified_containers_are_restored_with_only_the_needed_commands() {
        let stopped = |node| Container {
            running: false,
            is_connected: false,
            ..container(node)
        };
        let mut undo_log = UndoLog::new(None);
        undo_log.struck.extend(["n1".to_owned(), "n2".to_owned()]);
        let containers = [stopped("n1"), container("n2"), stopped("n3")];
        let lines: Vec<String> = restore_commands(&undo_log, &containers)
            .iter()
            .map(|args| args.join(" "))
            .collect();
        let expected = ["network connect --alias n1 m_zones m_n1_1", "start m_n1_1"];
        assert_eq!(lines, expected);
    }

    #[test]
    fn recorded_links_are_restored_and_other_links_are_cleared() {
        let known = SavedLinkFaults {
            from: "z0".to_owned(),
            to: "z1".to_owned(),
            delay_ms: 40,
            ..SavedLinkFaults::default()
        };
        let links = original_links(&fake_cluster(2, 1), std::slice::from_ref(&known));
        assert_eq!(links.len(), 2);
        assert_eq!(links[0], known);
        assert_eq!(links[1].delay_ms, 0);
    }
}
