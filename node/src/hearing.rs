//! When this node last heard each other one.
//!
//! Every node says about once a second what its clock reads, whatever else there is to say. Those of the first release do not, and count as
//! heard for as long as their links stand.
//!
//! Bound: one time for each node of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use meridian_core::catalog::level::Level;
use meridian_core::ids::NodeId;

/// A node of which nothing was heard for so long is cut off or down: several messages of it are missing.
const SILENT: Duration = Duration::from_secs(5);

/// After so long one of its messages is missing.
const OVERDUE: Duration = Duration::from_millis(1_700);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Hearing(Mutex<BTreeMap<NodeId, Contact>>);

/// The last message of a node.
#[derive(Clone, Copy, Debug)]
struct Contact {
    /// Until there is one, when this node learned of the other.
    at: Instant,
    is_heard: bool,
}

impl Hearing {
    /// The cluster has these nodes.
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

    /// A message of a node has arrived.
    pub(crate) fn hear(&self, node: NodeId) {
        if let Some(contact) = self.contacts().get_mut(&node) {
            *contact = Contact {
                at: Instant::now(),
                is_heard: true,
            };
        }
    }

    /// For how long a node has not been heard, if it is not. `level`: what it has announced on a link that stands.
    pub(crate) fn silence(&self, node: NodeId, level: Option<Level>) -> Option<Duration> {
        let contact = self.contacts().get(&node).copied()?;
        contact.silence(Instant::now(), level)
    }

    /// Whether a node that was heard has missed its turn, and is not silent yet.
    pub(crate) fn is_overdue(&self, node: NodeId) -> bool {
        let contact = self.contacts().get(&node).copied();
        contact.is_some_and(|contact| {
            contact.is_heard && (OVERDUE..SILENT).contains(&contact.at.elapsed())
        })
    }

    /// How long ago each node was heard that ever was.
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
        // A link that swallows everything may stand, from the first message on.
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
