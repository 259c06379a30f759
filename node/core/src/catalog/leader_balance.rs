//! Assigns each group the replica that should lead it, so that the leaders of a keyspace are spread
//! evenly, unless they are gathered (`leader_gathering`).
//!
//! The assignment depends only on the catalog, so all nodes agree on it without a message. It equals the
//! initial leaders of a new keyspace, and other keyspaces never change it.

use std::collections::BTreeMap;

use super::Catalog;
use crate::ids::{GroupId, ReplicaId};

impl Catalog {
    /// Returns the replica that should lead `id`, or `None` if the choice is left to others: to the home
    /// zone of a `sync` keyspace, or to an alter or a replica move that is in progress.
    pub(crate) fn balanced_leader(&self, id: GroupId) -> Option<ReplicaId> {
        let keyspace = self.keyspaces.get(&id.keyspace)?;
        let spans_zones = id.zone == meridian_causal::ZoneId::GLOBAL;
        if !keyspace.is_open()
            || keyspace.alter.is_some()
            || spans_zones && keyspace.policy.home.is_some()
            || self.members.reconfigurations.contains_key(&id)
        {
            return None;
        }

        let record = keyspace.groups.iter().find(|group| group.id == id)?;
        if let Some(leader) = self.gathered_leader(record) {
            return Some(leader);
        }

        // The unit that leads: a zone if the group spans zones, and otherwise a node.
        let unit = |voter: ReplicaId| {
            let zone = self.nodes.get(&voter.node())?.zone;
            let node = (!spans_zones).then_some(voter.node());
            (keyspace.policy.witness != Some(zone)).then_some((zone, node))
        };
        let mut led = BTreeMap::new();
        for group in keyspace
            .groups
            .iter()
            .filter(|group| group.id.zone == id.zone)
        {
            let voters = group
                .voters
                .iter()
                .filter_map(|voter| Some((*voter, unit(*voter)?)));
            let (leader, unit) =
                voters.min_by_key(|(_, unit)| led.get(unit).copied().unwrap_or(0))?;
            if group.id == id {
                return Some(leader);
            }
            *led.entry(unit).or_insert(0_usize) += 1;
        }
        None
    }
}
