//! Tracks which nodes this node can reach, and which nodes its peers can reach.
//!
//! Every hello gets a response (`bootstrap`, `store_validity`), so a response proves that messages
//! pass in both directions. A link that has failed in one direction counts as failed. Each node
//! includes its results in its next hello.
//!
//! Unreachable does not mean down: a node that no peer can reach may still be serving its clients.
//!
//! Memory bound: one link state and one list of unreachable nodes for each node of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;
use crate::time::{MS, Now};

/// Interval between reachability checks. It is longer than any round trip.
const LOOK_MS: u64 = 1_000;

/// Number of consecutive checks without a response after which a node is unreachable.
const MISSED_MAX: u32 = 2;

/// Number of consecutive checks with a response after which an unreachable node is reachable again.
/// A flapping link therefore counts as down.
const STEADY_MIN: u32 = 5;

/// The state of the link from this node to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Contact {
    /// The peer has never responded.
    #[default]
    Unknown,
    /// The peer is reachable. `missed` counts the checks since its last response.
    Heard { missed: u32 },
    /// The peer is unreachable. `responded` counts the consecutive checks that have since found a
    /// response.
    Lost { answered: u32 },
}

impl Contact {
    /// Returns the state after one more check.
    const fn after(self, has_answered: bool) -> Self {
        match (self, has_answered) {
            (Self::Unknown, false) => Self::Unknown,
            (Self::Unknown | Self::Heard { .. }, true) => Self::Heard { missed: 0 },
            (Self::Heard { missed }, false) if missed + 1 < MISSED_MAX => {
                Self::Heard { missed: missed + 1 }
            }
            (Self::Heard { .. } | Self::Lost { .. }, false) => Self::Lost { answered: 0 },
            (Self::Lost { answered }, true) if answered + 1 < STEADY_MIN => Self::Lost {
                answered: answered + 1,
            },
            (Self::Lost { .. }, true) => Self::Heard { missed: 0 },
        }
    }
}

/// The reachability of each peer from this node, and the peers' own reports. Tracked only on
/// core 0.
#[derive(Debug, Default)]
pub(crate) struct Hearing {
    contacts: BTreeMap<NodeId, Contact>,
    /// The peers that have responded since the last check.
    answered: BTreeSet<NodeId>,
    /// The nodes that each peer cannot reach, according to its latest hello.
    said: BTreeMap<NodeId, BTreeSet<NodeId>>,
    look_due_ns: u64,
    /// The time since which each unreachable peer has been unreachable.
    silent_since: BTreeMap<NodeId, Now>,
}

impl Hearing {
    /// Records that `node` has responded to a hello.
    pub(super) fn answers(&mut self, node: NodeId) {
        self.answered.insert(node);
    }

    /// Records the nodes that `node` reports as unreachable. `None` means that its hello had no
    /// such list.
    pub(super) fn told(&mut self, node: NodeId, unheard: Option<Vec<NodeId>>) {
        match unheard {
            Some(unheard) => self.said.insert(node, unheard.into_iter().collect()),
            None => self.said.remove(&node),
        };
    }

    /// Runs a reachability check if one is due, and returns whether it ran. `peers` must contain
    /// all other nodes.
    ///
    /// Call this only immediately before sending a round of hellos. A core that was paused has sent
    /// no hellos, and must not count the missing responses against its peers.
    pub(super) fn look(&mut self, now: Now, others: &[NodeId]) -> bool {
        if now.mono_ns < self.look_due_ns {
            return false;
        }
        self.look_due_ns = now.after_ms(LOOK_MS);
        let answered = std::mem::take(&mut self.answered);
        let contact = |node: &NodeId| {
            let before = self.contacts.get(node).copied().unwrap_or_default();
            (*node, before.after(answered.contains(node)))
        };
        self.contacts = others.iter().map(contact).collect();
        self.said.retain(|node, _| others.contains(node));
        let silent = others.iter().filter(|node| !self.hears(**node));
        let since = |node: &NodeId| self.silent_since.get(node).copied().unwrap_or(now);
        self.silent_since = silent.map(|node| (*node, since(node))).collect();
        true
    }

    /// Returns the nodes that are unreachable from this node.
    pub(super) fn unheard(&self) -> impl Iterator<Item = NodeId> {
        let unheard = self.contacts.keys().filter(|node| !self.hears(**node));
        unheard.copied()
    }

    /// Returns whether `node` is reachable from this node.
    pub(super) fn hears(&self, node: NodeId) -> bool {
        matches!(self.contacts.get(&node), Some(Contact::Heard { .. }))
    }

    /// Returns how long `node` has been unreachable, in milliseconds, or 0 if it is reachable.
    pub(super) fn silent_ms(&self, node: NodeId, now: Now) -> u64 {
        let since = self.silent_since.get(&node);
        since.map_or(0, |since| now.mono_ns.saturating_sub(since.mono_ns) / MS)
    }

    /// Returns whether `node` is reachable from this node and reports that it can reach `other`.
    pub(super) fn is_heard_by(&self, node: NodeId, other: NodeId) -> bool {
        let said = self.said.get(&node).filter(|_| self.hears(node));
        node != other && said.is_some_and(|unheard| !unheard.contains(&other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: NodeId = NodeId(2);

    /// Runs one check for each element of `responses`, which specifies whether the peer responded.
    /// Returns whether the peer is reachable after each check.
    fn heard(answers: &[bool]) -> Vec<bool> {
        let mut hearing = Hearing::default();
        let mut look = |second: u64, has_answered: &bool| {
            if *has_answered {
                hearing.answers(OTHER);
            }
            let now = Now {
                mono_ns: second * LOOK_MS * MS,
                wall_ms: 0,
            };
            assert!(hearing.look(now, &[OTHER]));
            hearing.hears(OTHER)
        };
        let looks = (0..).zip(answers);
        looks.map(|(second, answer)| look(second, answer)).collect()
    }

    #[test]
    fn a_node_is_heard_from_its_first_answer_until_it_misses_two_looks() {
        assert_eq!(
            heard(&[false, true, false, true, false, false]),
            [false, true, true, true, true, false]
        );
    }

    #[test]
    fn a_link_that_comes_and_goes_is_relied_on_once_it_stays() {
        let flaps = [true, false, false, true, true, false, true, true, true];
        let mut answers = flaps.to_vec();
        answers.extend([true; 2]);
        let heard = heard(&answers);
        assert_eq!(heard.iter().filter(|heard| **heard).count(), 3, "{heard:?}");
        assert!(heard.ends_with(&[false, true]), "{heard:?}");
    }

    #[test]
    fn silence_counts_from_the_first_look_that_misses_a_node_and_ends_with_an_answer() {
        let mut hearing = Hearing::default();
        let mut look = |second: u64, answers: bool| {
            if answers {
                hearing.answers(OTHER);
            }
            let now = Now {
                mono_ns: second * LOOK_MS * MS,
                wall_ms: 0,
            };
            hearing.look(now, &[OTHER]);
            hearing.silent_ms(OTHER, now)
        };
        let silent = [false, false, true, false, false, false].iter().zip(1..);
        let silent: Vec<u64> = silent
            .map(|(answers, second)| look(second, *answers))
            .collect();
        assert_eq!(silent, [0, 1_000, 0, 0, 0, 1_000]);
    }

    #[test]
    fn what_a_silent_node_said_last_counts_no_longer() {
        let mut hearing = Hearing::default();
        let third = NodeId(3);
        hearing.told(OTHER, Some(Vec::new()));
        assert!(!hearing.is_heard_by(OTHER, third), "it has not answered");
        hearing.answers(OTHER);
        hearing.look(Now::default(), &[OTHER, third]);
        assert!(hearing.is_heard_by(OTHER, third));
        hearing.told(OTHER, Some(vec![third]));
        assert!(!hearing.is_heard_by(OTHER, third));
        hearing.told(OTHER, None);
        assert!(!hearing.is_heard_by(OTHER, third), "it says nothing of it");
    }
}
