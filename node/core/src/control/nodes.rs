//! Catalog changes for adding, draining and removing nodes and changing their addresses, and for
//! the group moves that result.
//!
//! Invariants: those of [`crate::catalog::membership`]. In addition, a node is removed only after
//! every group has itself reported that the node is no longer a member.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;

use super::replica_balancing::{GroupMovePlan, replica_count};
use super::validation::{ACK, check_name, invalid_argument};
use super::{
    keyspace_alter, mirror_moves, node_failures, quorum_recovery, replica_placement,
    zone_retirement, zones,
};
use crate::api::node_requests::{NodeAdd, NodeRequest};
use crate::api::request::Response;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, GroupRecord, NodeRecord};
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::limits::NODES_MAX;

/// Maximum number of groups that an error message lists.
const LISTED_GROUPS_MAX: usize = 3;

/// Applies an operator's request to change the nodes or zones.
pub(super) fn apply_request(
    catalog: &mut Catalog,
    request: NodeRequest,
) -> Result<Response, Error> {
    if !catalog.supports_membership_changes() {
        return Err(invalid_argument(
            "cannot add, change or remove nodes during an upgrade. Upgrade every node, then run: kv upgrade finish",
        ));
    }
    match request {
        NodeRequest::Add(node) => add(catalog, node),
        NodeRequest::Address {
            name,
            addr,
            peer_addr,
        } => {
            let node = node_by_name(catalog, &name)?;
            check_addrs_unused(catalog, Some(node), addr.iter().chain(&peer_addr))?;
            if let Some(record) = catalog.nodes.get_mut(&node) {
                record.addr = addr.unwrap_or_else(|| record.addr.clone());
                record.peer_addr = peer_addr.unwrap_or_else(|| record.peer_addr.clone());
            }
            Ok(Response::NodeChanged(node))
        }
        NodeRequest::Drain { name } => drain(catalog, &name),
        NodeRequest::Resume { name } => {
            let node = node_by_name(catalog, &name)?;
            catalog.members.draining.remove(&node);
            catalog.failures.dead.remove(&node);
            update_control_voters(catalog);
            Ok(Response::NodeChanged(node))
        }
        NodeRequest::Remove { name } => remove(catalog, &name),
        NodeRequest::ZoneAdd { name } => zones::add(catalog, name, false),
        NodeRequest::WitnessAdd { name } => zones::add(catalog, name, true),
        NodeRequest::ZoneRetire { name, .. } => zone_retirement::begin(catalog, &name),
        NodeRequest::ZoneRemove { name } => zones::remove(catalog, &name),
        NodeRequest::Hold { name, hold } => {
            let node = node_by_name(catalog, &name)?;
            node_failures::set_hold(catalog, node, hold);
            Ok(Response::NodeChanged(node))
        }
        NodeRequest::DeadAfter { ms } => node_failures::set_dead_after(catalog, ms).map(|()| ACK),
        NodeRequest::Rebuild {
            node,
            revision,
            at_ms,
        } => catalog.grant_rebuild(node, revision, at_ms).map(|()| ACK),
        // Admission needs a random nonce, so it has its own command, `ControlOp::Admit`.
        NodeRequest::Admit { .. } => Err(invalid_argument(
            "clients cannot send this request: only a starting node sends it, to register its data directory",
        )),
    }
}

fn node_by_name(catalog: &Catalog, name: &str) -> Result<NodeId, Error> {
    let mut nodes = catalog.nodes.iter();
    let found = nodes.find(|(_, record)| record.name == name);
    let found = found.map(|(node, _)| *node);
    found.ok_or_else(|| {
        invalid_argument(format!(
            "no node is named {name:?}; to list the nodes: kv node list"
        ))
    })
}

/// Adds a node that is expected to join. The node gets no replicas until it has registered its
/// store. Its store generation, which is part of its replica ids, starts at 1, so it cannot be
/// taken for an initial member.
fn add(catalog: &mut Catalog, node: NodeAdd) -> Result<Response, Error> {
    let NodeAdd {
        id,
        name,
        zone,
        addr,
        peer_addr,
    } = node;
    if let Some((existing, record)) = catalog.nodes.iter().find(|(_, other)| other.name == name) {
        // An identical request is a retry after a lost response, and succeeds.
        let same = (record.zone, &record.addr, &record.peer_addr) == (zone, &addr, &peer_addr);
        if same && id.is_none_or(|id| id == *existing) {
            return Ok(Response::NodeChanged(*existing));
        }
        return Err(invalid_argument(format!(
            "node {name:?} already exists with a different zone, address or id; choose another name"
        )));
    }
    check_name("node", &name)?;
    check_addrs_unused(catalog, None, [&addr, &peer_addr])?;
    if !catalog.zones.contains_key(&zone) {
        return Err(invalid_argument(format!(
            "the cluster has no zone with id {}",
            zone.0
        )));
    }
    if catalog.is_zone_lost(zone) && catalog.level >= FeatureLevel::QUORUM_RECOVERY {
        let zone = catalog.zones.get(&zone).map_or("ZONE", String::as_str);
        return Err(invalid_argument(format!(
            "zone {zone} is lost. Finish its retirement with `kv zone retire {zone}`, and then add it again"
        )));
    }
    if catalog.nodes.len() >= NODES_MAX {
        return Err(invalid_argument(format!(
            "the cluster has reached its limit of {NODES_MAX} nodes"
        )));
    }
    let greatest = catalog.nodes.keys().next_back().copied();
    let last = greatest.unwrap_or_default().max(catalog.members.last_node);
    let id = id.unwrap_or(NodeId(last.0.saturating_add(1)));
    if id <= last || id.0 > u64::from(u32::MAX) {
        return Err(invalid_argument(format!(
            "node ids cannot be reused: choose a 32-bit id greater than {last}"
        )));
    }
    catalog.members.last_node = id;
    let record = NodeRecord {
        name,
        zone,
        addr,
        peer_addr,
        store: None,
        generation: 1,
    };
    catalog.nodes.insert(id, record);
    Ok(Response::NodeChanged(id))
}

/// Rejects any address that belongs to a node other than `except`. Two nodes cannot share an
/// address.
fn check_addrs_unused<'a>(
    catalog: &Catalog,
    except: Option<NodeId>,
    addrs: impl IntoIterator<Item = &'a String>,
) -> Result<(), Error> {
    for addr in addrs {
        let others = catalog.nodes.iter().filter(|(id, _)| Some(**id) != except);
        let mut others = others.map(|(_, record)| record);
        if let Some(other) = others.find(|other| [&other.addr, &other.peer_addr].contains(&addr)) {
            return Err(invalid_argument(format!(
                "address {addr} is already used by node {}",
                other.name
            )));
        }
    }
    Ok(())
}

fn drain(catalog: &mut Catalog, name: &str) -> Result<Response, Error> {
    let node = node_by_name(catalog, name)?;
    let zone = catalog.nodes.get(&node).map(|record| record.zone);
    // A node without replicas may be the only destination for those of the nodes that are draining.
    let mut in_zone = catalog
        .nodes
        .iter()
        .filter(|(_, record)| Some(record.zone) == zone);
    if is_last_eligible_node(catalog, node, zone) && in_zone.any(|(id, _)| has_data(catalog, *id)) {
        let zone = zone.and_then(|zone| catalog.zones.get(&zone));
        let zone = zone.map_or("ZONE", String::as_str);
        return Err(invalid_argument(format!(
            "cannot drain node {name}: no other node in zone {zone} can take over the zone's replicas. Add another node first, or, if the \
             zone is permanently lost: kv zone retire {zone}"
        )));
    }
    if let Some(dead) = dead_successor(catalog, node).filter(|_| has_data(catalog, node)) {
        return Err(invalid_argument(format!(
            "cannot drain node {name}: its replicas would have to move to node {dead}, which is marked as dead. Add a node to the \
             zone first. If {dead} is running again: kv node resume {dead}. If it is permanently lost: kv node drain {dead}"
        )));
    }
    catalog.members.draining.insert(node);
    update_control_voters(catalog);
    Ok(Response::NodeChanged(node))
}

/// Returns the name of a dead node, if the zone has too few live nodes to take over the replicas of
/// the live node `node`.
fn dead_successor(catalog: &Catalog, node: NodeId) -> Option<&str> {
    let zone = catalog.nodes.get(&node)?.zone;
    let others = || catalog.eligible_nodes(zone).filter(|(id, _)| *id != node);
    let live = others().filter(|(id, _)| !catalog.is_dead(*id)).count();
    let is_short = !catalog.is_dead(node) && live < replica_count(others().count(), 0);
    let (_, dead) = others().find(|(id, _)| is_short && catalog.is_dead(*id))?;
    Some(&dead.name)
}

fn has_data(catalog: &Catalog, node: NodeId) -> bool {
    groups_on(catalog, node).next().is_some() || mirror_count(catalog, node) > 0
}

fn is_last_eligible_node(catalog: &Catalog, node: NodeId, zone: Option<ZoneId>) -> bool {
    let mut eligible = zone
        .into_iter()
        .flat_map(|zone| catalog.eligible_nodes(zone));
    !eligible.any(|(other, _)| other != node)
}

/// Returns the groups that have a replica on `node`, including those whose replica is leaving but
/// has not been recorded as removed.
fn groups_on(catalog: &Catalog, node: NodeId) -> impl Iterator<Item = &GroupRecord> {
    let groups = catalog
        .keyspaces
        .values()
        .flat_map(|keyspace| &keyspace.groups);
    groups.filter(move |group| catalog.member_on(group, node, 0).is_some())
}

/// Returns the number of mirrors that have shards on `node` or are moving shards to it.
fn mirror_count(catalog: &Catalog, node: NodeId) -> usize {
    let mirrors = catalog.stored_mirrors();
    let on_node = mirrors.filter(|(_, mirror)| mirror.shards_on(node) > 0);
    on_node.count()
}

/// Returns the name of a keyspace of which `node` holds a retained copy.
fn retained_on(catalog: &Catalog, node: NodeId) -> Option<&str> {
    let held = catalog.open_keyspaces().find(|keyspace| {
        let mut shards = catalog
            .copies
            .retained_of(keyspace.lineage)
            .flat_map(|(_, copy)| &copy.shards);
        shards.any(|shard| shard.is_held_by(node))
    });
    held.map(|keyspace| keyspace.name.as_str())
}

fn remove(catalog: &mut Catalog, name: &str) -> Result<Response, Error> {
    let node = node_by_name(catalog, name)?;
    if !catalog.members.draining.contains(&node) {
        return Err(invalid_argument(format!(
            "node {name} is not drained; move its replicas to other nodes first: kv node drain {name}"
        )));
    }
    let is_leaving = |group: GroupId| {
        catalog
            .leaving_replicas(group)
            .any(|member| member.node() == node)
    };
    let is_voter = catalog.control_voters.iter().any(|id| id.node() == node);
    if is_voter || is_leaving(GroupId::CONTROL) {
        return Err(invalid_argument(format!(
            "node {name} is still a voter in the control group (the Raft group that stores the cluster metadata); retry after \
             another node has replaced it"
        )));
    }
    let mirrors = mirror_count(catalog, node);
    if mirrors > 0 {
        return Err(invalid_argument(format!(
            "node {name} still stores mirrors (read-only copies) of {mirrors} keyspace(s); retry after the mirrors have moved to \
             other nodes"
        )));
    }
    if let Some(keyspace) = retained_on(catalog, node).filter(|_| !catalog.is_dead(node)) {
        return Err(invalid_argument(format!(
            "node {name} still stores the copy of keyspace {keyspace} from before its last alter; retry after the new copies \
             are complete: kv keyspace show {keyspace}"
        )));
    }
    let groups: Vec<&GroupRecord> = groups_on(catalog, node).collect();
    if !groups.is_empty() {
        let listed = groups.iter().take(LISTED_GROUPS_MAX).map(|group| {
            let keyspace = catalog.keyspaces.get(&group.id.keyspace);
            let keyspace = keyspace.map_or("", |record| record.name.as_str());
            format!("{keyspace}/{}", group.id.shard.0)
        });
        return Err(invalid_argument(format!(
            "node {name} still stores replicas of {} shards ({}{}); retry after they have moved to other nodes",
            groups.len(),
            listed.collect::<Vec<_>>().join(", "),
            if groups.len() > LISTED_GROUPS_MAX {
                ", …"
            } else {
                ""
            }
        )));
    }
    let last = catalog.members.last_node.max(node);
    let greatest = catalog.nodes.keys().next_back().copied();
    catalog.members.last_node = greatest.unwrap_or_default().max(last);
    catalog.nodes.remove(&node);
    catalog.members.draining.remove(&node);
    catalog.members.last_placed_generation.remove(&node);
    Ok(Response::NodeChanged(node))
}

/// Starts moving a group to the planned nodes, provided that its voters have not changed since the
/// plan was made.
pub(super) fn start_move(catalog: &mut Catalog, plan: &GroupMovePlan) {
    let keyspace = catalog.keyspaces.get(&plan.group.keyspace);
    let groups = keyspace.filter(|record| record.is_stable());
    let mut groups = groups.into_iter().flat_map(|record| &record.groups);
    let is_unchanged = groups.any(|group| group.id == plan.group && group.voters == plan.expected);
    let leaving: BTreeSet<NodeId> = catalog
        .leaving_replicas(plan.group)
        .map(ReplicaId::node)
        .collect();
    let is_known = |node: &NodeId| catalog.nodes.contains_key(node) && !leaving.contains(node);
    if !is_unchanged || plan.nodes.is_empty() || !plan.nodes.iter().all(is_known) {
        return;
    }
    let stays = |voter: &ReplicaId| plan.nodes.contains(&voter.node());
    let (mut voters, removed): (Vec<ReplicaId>, Vec<ReplicaId>) =
        plan.expected.iter().partition(|id| stays(id));
    for node in &plan.nodes {
        if !voters.iter().any(|voter| voter.node() == *node) {
            voters.extend(catalog.allocate_replica_id(*node));
        }
    }
    let since = catalog.revision.saturating_add(1);
    let moving = catalog
        .members
        .reconfigurations
        .entry(plan.group)
        .or_default();
    moving.leaving.extend(removed);
    moving.since = since;
    let keyspace = catalog.keyspaces.get_mut(&plan.group.keyspace);
    let groups = keyspace.map(|record| &mut record.groups);
    for group in groups.into_iter().flatten() {
        if group.id == plan.group {
            group.voters.clone_from(&voters);
        }
    }
}

/// Applies a moving group's report of its current voters. If they match the voters in the catalog,
/// the move is complete and the leaving replicas are no longer needed.
pub(super) fn finish_move(
    catalog: &mut Catalog,
    group: GroupId,
    voters: &[ReplicaId],
    revision: u64,
) {
    let moving = catalog.members.reconfigurations.get(&group);
    if moving.is_none_or(|moving| revision < moving.since) {
        return;
    }
    let target = if group == GroupId::CONTROL {
        Some(&catalog.control_voters)
    } else {
        let record = catalog.group_of(group.keyspace, group.shard, group.zone);
        record
            .filter(|record| record.id == group)
            .map(|record| &record.voters)
    };
    let set = |voters: &[ReplicaId]| voters.iter().copied().collect::<BTreeSet<_>>();
    if target.is_none_or(|target| set(target) == set(voters)) {
        catalog.members.reconfigurations.remove(&group);
    }
}

/// Reconciles the membership records after any catalog change: drops the moves of deleted groups,
/// and updates the records of mirrors, dead nodes and rebuilds.
pub(super) fn reconcile(catalog: &mut Catalog) {
    if !catalog.members.reconfigurations.is_empty() {
        let groups = catalog
            .keyspaces
            .values()
            .flat_map(|keyspace| &keyspace.groups);
        let groups: BTreeSet<GroupId> = groups.map(|group| group.id).collect();
        let exists = |id: &GroupId| *id == GroupId::CONTROL || groups.contains(id);
        catalog.members.reconfigurations.retain(|id, _| exists(id));
    }
    keyspace_alter::reconcile_copies(catalog);
    quorum_recovery::reconcile(catalog);
    node_failures::reconcile(catalog);
    catalog.reconcile_rebuilds();
    mirror_moves::reconcile(catalog);
}

/// Recomputes the control group's voters for the current nodes, and starts a move if they differ.
pub(super) fn update_control_voters(catalog: &mut Catalog) {
    if !catalog.supports_membership_changes() {
        return;
    }
    let next = replica_placement::target_control_voters(catalog);
    let before: BTreeSet<ReplicaId> = catalog.control_voters.iter().copied().collect();
    let after: BTreeSet<ReplicaId> = next.iter().copied().collect();
    if next.is_empty() || before == after {
        return;
    }
    let removed = before.difference(&after).copied();
    let since = catalog.revision.saturating_add(1);
    let moving = catalog
        .members
        .reconfigurations
        .entry(GroupId::CONTROL)
        .or_default();
    moving.leaving.extend(removed);
    moving.leaving.retain(|replica| !after.contains(replica));
    moving.since = since;
    catalog.control_voters = next;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::keyspace_alter::tests::catalog;

    #[test]
    fn empty_node_cannot_be_drained_while_it_is_the_only_destination_in_its_zone() {
        let mut catalog = catalog();
        let empty = NodeRecord {
            name: "empty".to_owned(),
            ..catalog.nodes[&NodeId(1)].clone()
        };
        catalog.nodes.insert(NodeId(4), empty);
        drain(&mut catalog, "n1").unwrap();
        let error = drain(&mut catalog, "empty").unwrap_err();
        assert!(error.to_string().contains("Add another node"), "{error}");

        catalog.members.draining.clear();
        drain(&mut catalog, "empty").unwrap();
    }
}
