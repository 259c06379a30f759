//! Tracks when this node last received a message from each peer.
//!
//! Every node sends a clock report about once per second, in addition to its other traffic, so the
//! reports serve as heartbeats. Nodes of the first release send no reports, and count as reachable
//! while their links are connected.
//!
//! Memory is bounded by one timestamp per node of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use meridian_causal::ZoneId;
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;
use parking_lot::{Mutex, MutexGuard};

/// A peer that sends nothing for this long has missed several heartbeats, and is considered
/// partitioned or down.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

/// A peer that sends nothing for this long has missed one heartbeat.
const OVERDUE_AFTER: Duration = Duration::from_millis(1_700);

/// The time of the last contact with each node of the cluster.
#[derive(Debug, Default)]
pub struct Reachability(Mutex<BTreeMap<NodeId, PeerContact>>);

/// The last contact with one peer.
#[derive(Clone, Copy, Debug)]
struct PeerContact {
    /// When the last message arrived. Before the first message, this is when this node learned of
    /// the peer.
    at: Instant,
    has_message: bool,
    /// Whether another node relays the cores' messages to the peer.
    is_relayed: bool,
}

impl Reachability {
    /// Updates the set of nodes that belong to the cluster.
    pub(crate) fn set_members(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        let mut contacts = self.contacts();
        contacts.retain(|node, _| nodes.contains(node));
        let initial = PeerContact {
            at: Instant::now(),
            has_message: false,
            is_relayed: false,
        };
        for node in nodes {
            contacts.entry(node).or_insert(initial);
        }
    }

    /// Records that a message from `node` has arrived.
    pub(crate) fn record_message(&self, node: NodeId) {
        if let Some(contact) = self.contacts().get_mut(&node) {
            (contact.at, contact.has_message) = (Instant::now(), true);
        }
    }

    /// Records for which nodes the cores use a relay.
    pub(crate) fn set_relayed(&self, is_relayed: impl Fn(NodeId) -> bool) {
        for (node, contact) in self.contacts().iter_mut() {
            contact.is_relayed = is_relayed(*node);
        }
    }

    /// Returns whether `node` is running, but can be reached only through a relay.
    pub(crate) fn is_relayed(&self, node: NodeId) -> bool {
        self.contacts()
            .get(&node)
            .is_some_and(|contact| contact.is_relayed)
    }

    /// Returns the time since the last contact with `node` if it is unreachable, and `None` otherwise.
    pub(crate) fn unreachable_for(&self, node: NodeId) -> Option<Duration> {
        self.contacts().get(&node)?.unreachable_for(Instant::now())
    }

    /// Returns whether `node` is unreachable, or has sent nothing since this node learned of it.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        let contact = self.contacts().get(&node).copied();
        contact.is_some_and(|contact| {
            !contact.has_message || contact.at.elapsed() >= UNREACHABLE_AFTER
        })
    }

    /// Returns whether `node` has sent messages before and has now missed a heartbeat, but does not
    /// count as unreachable yet.
    pub fn is_overdue(&self, node: NodeId) -> bool {
        let contact = self.contacts().get(&node).copied();
        contact.is_some_and(|contact| {
            contact.has_message
                && (OVERDUE_AFTER..UNREACHABLE_AFTER).contains(&contact.at.elapsed())
        })
    }

    /// Returns whether this node, which is in the zone `own`, has had a heartbeat from a majority of
    /// `zones` without missing one since.
    pub(crate) fn reaches_majority(
        &self,
        catalog: &Catalog,
        own: ZoneId,
        zones: &[ZoneId],
    ) -> bool {
        let recent = self
            .last_contact_ages()
            .into_iter()
            .filter(|(_, age)| *age < OVERDUE_AFTER);
        let reached = recent.filter_map(|(node, _)| Some(catalog.nodes.get(&node)?.zone));
        let reached: BTreeSet<ZoneId> = reached.chain([own]).collect();
        2 * zones.iter().filter(|zone| reached.contains(zone)).count() > zones.len()
    }

    /// Returns the time since the last message of each node that has ever sent one.
    pub(crate) fn last_contact_ages(&self) -> Vec<(NodeId, Duration)> {
        let (now, contacts) = (Instant::now(), self.contacts());
        let contacted = contacts.iter().filter(|(_, contact)| contact.has_message);
        let age = |contact: &PeerContact| now.saturating_duration_since(contact.at);
        contacted
            .map(|(node, contact)| (*node, age(contact)))
            .collect()
    }

    fn contacts(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerContact>> {
        self.0.lock()
    }
}

impl PeerContact {
    fn unreachable_for(self, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(self.at)).filter(|elapsed| *elapsed >= UNREACHABLE_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable_for(has_message: bool, after: Duration) -> Option<Duration> {
        let at = Instant::now();
        PeerContact {
            at,
            has_message,
            is_relayed: false,
        }
        .unreachable_for(at + after)
    }

    #[test]
    fn node_without_heartbeats_is_unreachable_since_its_last_message() {
        let (short, long) = (UNREACHABLE_AFTER / 2, UNREACHABLE_AFTER * 2);
        assert_eq!(unreachable_for(true, short), None);
        assert_eq!(unreachable_for(true, long), Some(long));
        // A link can stay connected while it drops all messages, even the first one.
        assert_eq!(unreachable_for(false, long), Some(long));
    }

    #[test]
    fn nodes_that_left_the_cluster_are_forgotten() {
        let (reachability, node) = (Reachability::default(), NodeId(2));
        reachability.record_message(node);
        assert!(
            reachability.contacts().is_empty(),
            "it is not of the cluster yet"
        );
        reachability.set_members([NodeId(1), node]);
        reachability.set_members([NodeId(1)]);
        assert_eq!(reachability.contacts().len(), 1);
    }
}
