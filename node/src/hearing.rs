//! Tracks when this node last received a message from each peer.
//!
//! Every node sends a clock report about once per second, in addition to its other traffic, so the
//! reports serve as heartbeats. Nodes of the first release send no reports, and count as reachable
//! while their links are connected.
//!
//! Memory is bounded by one timestamp per node of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use meridian_core::catalog::level::Level;
use meridian_core::ids::NodeId;

/// A peer that sends nothing for this long has missed several heartbeats, and is considered
/// partitioned or down.
const SILENT: Duration = Duration::from_secs(5);

/// A peer that sends nothing for this long has missed one heartbeat.
const OVERDUE: Duration = Duration::from_millis(1_700);

/// The time of the last contact with each node of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Hearing(Mutex<BTreeMap<NodeId, Contact>>);

/// The last contact with one peer.
#[derive(Clone, Copy, Debug)]
struct Contact {
    /// When the last message arrived. Before the first message, this is when this node learned of
    /// the peer.
    at: Instant,
    is_heard: bool,
}

impl Hearing {
    /// Updates the set of nodes that belong to the cluster.
    pub(crate) fn follow(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        let mut contacts = self.contacts();
        contacts.retain(|node, _| nodes.contains(node));
        let unheard = Contact {
            at: Instant::now(),
            is_heard: false,
        };
        for node in nodes {
            contacts.entry(node).or_insert(unheard);
        }
    }

    /// Records that a message from `node` has arrived.
    pub(crate) fn hear(&self, node: NodeId) {
        if let Some(contact) = self.contacts().get_mut(&node) {
            *contact = Contact {
                at: Instant::now(),
                is_heard: true,
            };
        }
    }

    /// Returns the time since the last contact with `node` if it is unreachable, and `None`
    /// otherwise. `level` is the feature level that the node announced on its link, if that link is
    /// connected.
    pub(crate) fn silence(&self, node: NodeId, level: Option<Level>) -> Option<Duration> {
        let contact = self.contacts().get(&node).copied()?;
        contact.silence(Instant::now(), level)
    }

    /// Returns whether `node` has sent messages before and has now missed a heartbeat, but does not
    /// count as unreachable yet.
    pub(crate) fn is_overdue(&self, node: NodeId) -> bool {
        let contact = self.contacts().get(&node).copied();
        contact.is_some_and(|contact| {
            contact.is_heard && (OVERDUE..SILENT).contains(&contact.at.elapsed())
        })
    }

    /// Returns the time since the last message of each node that has ever sent one.
    pub(crate) fn heard(&self) -> Vec<(NodeId, Duration)> {
        let (now, contacts) = (Instant::now(), self.contacts());
        let heard = contacts.iter().filter(|(_, contact)| contact.is_heard);
        let ago = |contact: &Contact| now.saturating_duration_since(contact.at);
        heard.map(|(node, contact)| (*node, ago(contact))).collect()
    }

    fn contacts(&self) -> MutexGuard<'_, BTreeMap<NodeId, Contact>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Contact {
    fn silence(self, now: Instant, level: Option<Level>) -> Option<Duration> {
        let since = now.saturating_duration_since(self.at);
        let is_mute = level == Some(Level::FIRST) && !self.is_heard;
        (since >= SILENT && !is_mute).then_some(since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINKED: Option<Level> = Some(Level::NEWEST);

    fn silence(is_heard: bool, after: Duration, level: Option<Level>) -> Option<Duration> {
        let at = Instant::now();
        Contact { at, is_heard }.silence(at + after, level)
    }

    #[test]
    fn a_node_that_says_nothing_for_a_while_is_silent_since_its_last_message() {
        let (short, long) = (SILENT / 2, SILENT * 2);
        assert_eq!(silence(true, short, LINKED), None);
        // A link can stay connected while it drops all messages, even the first one.
        assert_eq!(silence(true, long, LINKED), Some(long));
        assert_eq!(silence(false, long, LINKED), Some(long));
        assert_eq!(silence(true, long, None), Some(long));
    }

    #[test]
    fn a_node_of_the_first_release_is_silent_once_its_link_is_gone() {
        let long = SILENT * 2;
        assert_eq!(silence(false, long, None), Some(long));
        assert_eq!(silence(false, long, Some(Level::FIRST)), None);
    }

    #[test]
    fn nodes_that_left_the_cluster_are_forgotten() {
        let (hearing, node) = (Hearing::default(), NodeId(2));
        hearing.hear(node);
        assert!(
            hearing.contacts().is_empty(),
            "it is not of the cluster yet"
        );
        hearing.follow([NodeId(1), node]);
        hearing.follow([NodeId(1)]);
        assert_eq!(hearing.contacts().len(), 1);
    }
}
