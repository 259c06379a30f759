//! Restores the container cluster to its state before an experiment, using the undo log.
//!
//! Every step is idempotent, so a restore that is killed partway can simply start again.

use std::collections::BTreeSet;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Admin, Error, NodeAdmin, ReadLevel, ReadOptions};

use super::cluster::{Cluster, folder};
use super::engine::{self, Container};
use super::notes::{Link, Notes};
use super::{CALL_TIME_MAX, KEYSPACE, retried, text, until_interrupted};
use crate::lab::real::keyspace::OWNER_KEY;
use crate::lab::real::left;

/// Restores the cluster if there is an undo log, and returns whether there was one. Fails if the
/// log belongs to another process that is still running.
pub(in crate::lab) fn undo_left() -> Result<bool, String> {
    let folder = folder()?;
    let Some(notes) = Notes::read(&folder)? else {
        return Ok(false);
    };
    let owner = notes.owner;
    if owner != std::process::id() && left::runs(&owner.to_string()) {
        return Err(format!(
            "another experiment (process {owner}) is running on these containers; wait until it finishes"
        ));
    }
    let undone = Cluster::find().and_then(|cluster| {
        for command in commands(&notes, &cluster.containers) {
            engine::docker(&command)?;
        }
        until_interrupted(undo(&cluster, &notes))
    });
    undone.map_err(|why| format!("cannot restore the containers after an experiment: {why}"))?;
    Notes::remove(&folder)?;
    Ok(true)
}

/// Returns the Docker commands that restore the modified containers from their current state.
fn commands<'a>(notes: &Notes, containers: &'a [Container]) -> Vec<Vec<&'a str>> {
    let struck = containers
        .iter()
        .filter(|one| notes.struck.contains(&one.node));
    let of_one = |one: &'a Container| {
        let unpause = one.paused.then(|| vec!["unpause", one.name.as_str()]);
        let connect = (!one.is_joined).then(|| one.connect().to_vec());
        let start = (!one.running).then(|| vec!["start", one.name.as_str()]);
        [unpause, connect, start].into_iter().flatten()
    };
    struck.flat_map(of_one).collect()
}

async fn undo(cluster: &Cluster, notes: &Notes) -> Result<(), String> {
    let nodes: Vec<String> = notes.struck.iter().cloned().collect();
    cluster.wait_alive(&nodes).await?;
    retried(|| undo_once(cluster, notes)).await
}

async fn undo_once(cluster: &Cluster, notes: &Notes) -> Result<(), String> {
    let admin = cluster.client(0, CALL_TIME_MAX).await?.admin();
    if let Some(faults) = &notes.faults {
        let links = links(cluster, faults);
        for (node, told) in admin.each_node(|node| tell(node, &links)).await {
            told.map_err(|error| {
                format!(
                    "cannot undo the network faults on node {}: {error}",
                    node.node
                )
            })?;
        }
    }
    let deleted = delete(cluster, &admin, notes.owner).await;
    deleted.map_err(|why| format!("cannot delete keyspace {KEYSPACE}: {why}"))
}

/// Returns the state of every link between zones before the experiment.
fn links(cluster: &Cluster, faults: &[Link]) -> Vec<Link> {
    let names = || cluster.zones.iter().map(|zone| &zone.name);
    let pairs = names().flat_map(|from| names().map(move |to| (from, to)));
    let link = |(from, to): (&String, &String)| {
        let mut known = faults
            .iter()
            .filter(|one| one.from == *from && one.to == *to);
        known.next().cloned().unwrap_or_else(|| Link {
            from: from.clone(),
            to: to.clone(),
            ..Link::default()
        })
    };
    pairs.filter(|(from, to)| from != to).map(link).collect()
}

async fn tell(node: NodeAdmin, links: &[Link]) -> Result<(), Error> {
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
async fn delete(cluster: &Cluster, admin: &Admin, owner: u32) -> Result<(), String> {
    if !has_keyspace(admin).await? || !is_made_by(cluster, owner).await? {
        return Ok(());
    }
    let deleted = admin.any_node(|node| async move {
        let name = KEYSPACE.to_owned();
        node.keyspace_delete(admin::KeyspaceDeleteRequest { name })
            .await
    });
    deleted.await.map(drop).map_err(text)
}

/// Returns whether the cluster has a keyspace with the name that experiments use.
///
/// Fails unless all nodes agree, because a node that was partitioned may still list a keyspace that
/// has been deleted.
pub(super) async fn has_keyspace(admin: &Admin) -> Result<bool, String> {
    let ask = |node: NodeAdmin| async move { node.topology(admin::TopologyRequest {}).await };
    let mut known = BTreeSet::new();
    for (node, topology) in admin.each_node(ask).await {
        let topology = topology.map_err(|error| {
            format!("cannot read the topology from node {}: {error}", node.node)
        })?;
        let mut keyspaces = topology.keyspaces.iter();
        let found = keyspaces.find(|one| one.name == KEYSPACE);
        known.insert(found.map(|one| one.id));
    }
    match known.len() {
        1 => Ok(known.iter().any(Option::is_some)),
        _ => Err(
            "the nodes do not agree yet on whether the experiment's keyspace exists, or on its id"
                .to_owned(),
        ),
    }
}

/// Returns whether the keyspace's owner key contains `owner` in any zone. Every zone is checked
/// because a mirror may not have received the key yet.
async fn is_made_by(cluster: &Cluster, owner: u32) -> Result<bool, String> {
    let owner = owner.to_string();
    let mut unread = None;
    for zone in 0..cluster.zones.len() {
        let client = cluster
            .client(zone, CALL_TIME_MAX)
            .await?
            .keyspace(KEYSPACE);
        let options = ReadOptions::level(ReadLevel::Eventual);
        match client.get(OWNER_KEY, &options).await {
            Ok(read) if read.siblings.iter().any(|one| one.value == owner) => return Ok(true),
            Ok(_of_another) => {}
            Err(error) => unread = Some(text(error)),
        }
    }
    unread.map_or(Ok(false), Err)
}

#[cfg(test)]
mod tests {
    use super::super::cluster::cluster_of;
    use super::*;

    fn container(node: &str) -> Container {
        Container {
            name: format!("m_{node}_1"),
            node: node.to_owned(),
            addr: String::new(),
            network: "m_zones".to_owned(),
            is_joined: true,
            running: true,
            paused: false,
            restarts: 0,
        }
    }

    #[test]
    fn only_what_was_struck_is_brought_back_and_only_from_what_it_is_in() {
        let stopped = |node| Container {
            running: false,
            is_joined: false,
            ..container(node)
        };
        let mut notes = Notes::new(None);
        notes.struck.extend(["n1".to_owned(), "n2".to_owned()]);
        let containers = [stopped("n1"), container("n2"), stopped("n3")];
        let told: Vec<String> = commands(&notes, &containers)
            .iter()
            .map(|one| one.join(" "))
            .collect();
        let expected = ["network connect --alias n1 m_zones m_n1_1", "start m_n1_1"];
        assert_eq!(told, expected);
    }

    #[test]
    fn links_are_told_as_they_were_and_the_others_whole() {
        let known = Link {
            from: "z0".to_owned(),
            to: "z1".to_owned(),
            delay_ms: 40,
            ..Link::default()
        };
        let links = links(&cluster_of(2, 1), std::slice::from_ref(&known));
        assert_eq!(links.len(), 2);
        assert_eq!(links[0], known);
        assert_eq!(links[1].delay_ms, 0);
    }
}
