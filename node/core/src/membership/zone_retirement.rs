//! Tracks the retirement (permanent removal) of a lost zone on the control group's leader, by
//! collecting each group's report that it has completed the current stage. Also checks requests to
//! retire a zone, and requests to alter a keyspace that involves an unreachable zone.
//!
//! The reports are kept only in memory. Groups repeat them once a second until the catalog has
//! recorded them.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;

use crate::api::request::{AlterAction, KeyspaceAlter};
use crate::catalog::{Catalog, Keyspace, Mode};
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::membership::Membership;
use crate::membership::last_contact::RECENT_MS;
use crate::node_context::NodeContext;
use crate::time::Now;

fn unreachable_zone_error(
    catalog: &Catalog,
    old: &Keyspace,
    lost: ZoneId,
    unreachable_ms: u64,
) -> Error {
    let (zone, name) = (
        catalog.zones.get(&lost).map_or("", String::as_str),
        &old.name,
    );
    let remedy = if old.policy.home == Some(lost) && old.policy.mode == Mode::Snapshot {
        format!(
            "promote one of the keyspace's mirrors, for example: {}",
            catalog.promote_hint(old)
        )
    } else {
        format!("retire the zone: kv zone retire {zone}")
    };
    Error::InvalidArgument {
        message: format!(
            "cannot move keyspace {name}: zone {zone} has been unreachable for {} s. Wait for the zone to return. If it is \
             permanently lost, {remedy}",
            unreachable_ms / 1_000
        ),
    }
}

/// Tracks which groups have completed each stage of retiring a lost zone. A stage is identified by
/// the lost zone and the catalog revision at which the stage started.
#[derive(Debug, Default)]
pub(super) struct ZoneRetirementProgress {
    groups: BTreeMap<(ZoneId, u64), BTreeSet<GroupId>>,
}

impl ZoneRetirementProgress {
    /// Records that `group` has completed a stage of retiring the zone `lost`. Returns `true` once
    /// all groups in its zone that share a keyspace with the lost zone have reported that stage.
    fn record_report(
        &mut self,
        catalog: &Catalog,
        group: GroupId,
        lost: ZoneId,
        since: u64,
    ) -> bool {
        let retiring = &catalog.zone_states.retiring;
        let is_in_progress = |zone, since| {
            let current = retiring.get(&zone);
            current.is_some_and(|retiring| retiring.since == since)
        };
        self.groups
            .retain(|(zone, since), _| is_in_progress(*zone, *since));
        if !is_in_progress(lost, since) {
            return false;
        }
        let reported = self.groups.entry((lost, since)).or_default();
        reported.insert(group);
        let keyspaces = catalog.keyspaces.values();
        let shared = keyspaces.filter(|keyspace| keyspace.has_groups_in(lost));
        let groups = shared.flat_map(|keyspace| &keyspace.groups);
        let mut in_zone = groups.filter(|other| other.id.zone == group.zone);
        in_zone.all(|other| reported.contains(&other.id))
    }
}

/// A change of a keyspace's mode or zones is rejected if it depends on a zone that has been
/// unreachable for this long.
const ZONE_UNREACHABLE_MS: u64 = 10_000;

impl Membership {
    /// Rejects a change of a keyspace's mode, zones or shards that would have to wait for a zone that has
    /// been unreachable for a while. Only that zone has its own latest writes.
    pub(crate) fn check_alter(
        &self,
        node: &NodeContext,
        request: &KeyspaceAlter,
    ) -> Result<(), Error> {
        let (catalog, now) = (&node.catalog, node.now);
        let Some(old) = catalog.keyspace_named(&request.name) else {
            return Ok(());
        };
        let moved_to = match &request.request {
            AlterAction::Change(change) => {
                let new = change
                    .clone()
                    .apply(&old.policy, catalog, request.local_zone);
                new.ok().filter(|new| !new.has_same_placement(&old.policy))
            }
            AlterAction::Split { shards } => (*shards > old.shards).then(|| old.policy.clone()),
            AlterAction::Cancel
            | AlterAction::Promote { .. }
            | AlterAction::AbandonRecovery
            | AlterAction::FreeLeases { .. } => None,
        };
        let Some(new) = moved_to else {
            return Ok(());
        };
        let unreachable_ms = |zone: ZoneId| {
            let is_in_zone = |id| {
                catalog
                    .nodes
                    .get(id)
                    .is_some_and(|record| record.zone == zone)
            };
            if node.routes.relays.keys().any(is_in_zone) {
                return 0;
            }
            let nodes = catalog.nodes.iter().filter(|(_, node)| node.zone == zone);
            // Routing avoids a link for a few seconds after it has recovered.
            if nodes
                .clone()
                .any(|(id, _)| self.has_recent_contact(now, *id))
            {
                return 0;
            }
            let durations = nodes.map(|(id, _)| self.reachability.unreachable_ms(*id, now));
            durations.min().unwrap_or(0)
        };
        let mut needed = old.policy.writable_zones().chain(new.writable_zones());
        let Some(lost) = needed.find(|zone| unreachable_ms(*zone) >= ZONE_UNREACHABLE_MS) else {
            return Ok(());
        };
        Err(unreachable_zone_error(
            catalog,
            old,
            lost,
            unreachable_ms(lost),
        ))
    }

    /// Records that `group` has completed a stage of retiring the zone `lost`. Returns whether all
    /// affected groups in the zone of `group` have completed it.
    pub(crate) fn record_retire_report(
        &mut self,
        catalog: &Catalog,
        group: GroupId,
        lost: ZoneId,
        since: u64,
    ) -> bool {
        self.retire_progress
            .record_report(catalog, group, lost, since)
    }

    /// Rejects the retirement of a zone that is alive: this node, or a node that it reaches,
    /// belongs to the zone or has recently reached it.
    pub(crate) fn check_zone_is_lost(&self, node: &NodeContext, name: &str) -> Result<(), Error> {
        let catalog = &node.catalog;
        let mut members = catalog.nodes.iter().filter(|(_, record)| {
            let zone = catalog.zones.get(&record.zone);
            zone.is_some_and(|zone| zone == name)
        });
        let alive =
            members.find_map(|(id, record)| Some((record, self.node_in_contact_with(node, *id)?)));
        let Some((alive, peer)) = alive else {
            return Ok(());
        };
        let evidence = match catalog.nodes.get(&peer) {
            Some(peer) if peer.name != alive.name => {
                let seconds = RECENT_MS / 1_000;
                format!("was in contact with {} in the last {seconds} s", peer.name)
            }
            Some(_) | None => {
                "is the leader of the Raft group that stores the cluster metadata".to_owned()
            }
        };
        Err(Error::InvalidArgument {
            message: format!(
                "zone {name} is still running: its node {} {evidence}. Retiring the zone would lose its unreplicated writes. If the \
                 zone has just failed, try again in a few seconds. To remove a running zone, alter its keyspaces to use other \
                 zones, then drain and remove its nodes. To accept the loss: kv zone retire {name} --force",
                alive.name
            ),
        })
    }

    /// Returns whether this node has reached `other` in the last few seconds.
    pub(crate) fn has_recent_contact(&self, now: Now, other: NodeId) -> bool {
        // After a pause of this process every timestamp is old, but `reachability` has not missed a
        // response.
        self.reachability.is_reachable(other) || self.contacts.recent_age_ms(now, other).is_some()
    }

    /// Returns a node that has recently reached `target`: this node, or a peer that this node
    /// reaches.
    fn node_in_contact_with(&self, node: &NodeContext, target: NodeId) -> Option<NodeId> {
        let (own, now) = (node.config.node, node.now);
        let reaches = |other: NodeId| self.has_recent_contact(now, other);
        if target == own || reaches(target) {
            return Some(own);
        }
        let mut peers = node.catalog.nodes.keys().copied();
        peers.find(|peer| reaches(*peer) && self.contacts.has_reached(now, *peer, target))
    }
}
