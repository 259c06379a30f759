//! Tracks which nodes this node can reach, and which nodes its peers can reach.
//!
//! Every hello (the periodic heartbeat between nodes) gets a response (`bootstrap`,
//! `store_validity`), so a response proves that messages pass in both directions. A link that has
//! failed in one direction counts as failed. Each node includes its results in its next hello.
//!
//! Unreachable does not mean down: a node that no peer can reach may still be serving its clients.
//!
//! Memory bound: one link state, three times and one list of unreachable nodes for each node of the
//! cluster.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::NodeId;
use crate::time::{MS, Now};

/// Interval between reachability checks. It is longer than any round trip.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// Number of consecutive reachability checks without a heartbeat response after which a node counts
/// as unreachable.
const MISSED_CHECKS_MAX: u32 = 2;

/// Time after a node's last response by which all peers have reported it as unreachable. That takes
/// three checks and a heartbeat; the rest is a margin for busy nodes.
pub(super) const REPORT_DELAY_MS_MAX: u64 = 6 * CHECK_INTERVAL_MS;

/// Number of consecutive checks with a response after which an unreachable node is reachable again.
/// A flapping link therefore counts as down.
const RECOVERY_CHECKS_MIN: u32 = 5;

/// Time after a missed check in which a peer's responses do not show that another link is cut. After a
/// partition, the links reconnect at slightly different times.
const UNSTEADY_MS: u64 = 3 * CHECK_INTERVAL_MS;

/// The state of the link from this node to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LinkState {
    /// The peer has never responded.
    #[default]
    Unknown,
    /// The peer is reachable. `missed` counts the checks since its last response.
    Up { missed: u32 },
    /// The peer is unreachable. `responded` counts the consecutive checks that have since found a
    /// response.
    Down { responded: u32 },
}

impl LinkState {
    /// Returns the link's state after one more reachability check, given whether the peer has
    /// responded since the previous check.
    const fn after_check(self, has_responded: bool) -> Self {
        match (self, has_responded) {
            (Self::Unknown, false) => Self::Unknown,
            (Self::Unknown | Self::Up { .. }, true) => Self::Up { missed: 0 },
            (Self::Up { missed }, false) if missed + 1 < MISSED_CHECKS_MAX => {
                Self::Up { missed: missed + 1 }
            }
            (Self::Up { .. } | Self::Down { .. }, false) => Self::Down { responded: 0 },
            (Self::Down { responded }, true) if responded + 1 < RECOVERY_CHECKS_MIN => Self::Down {
                responded: responded + 1,
            },
            (Self::Down { .. }, true) => Self::Up { missed: 0 },
        }
    }
}

/// Tracks which peers this node can reach, and which nodes each peer reports that it cannot reach.
/// Only core 0 (the node's first event loop) fills it.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    links: BTreeMap<NodeId, LinkState>,
    /// The peers that have responded to a heartbeat since the last reachability check.
    responded: BTreeSet<NodeId>,
    /// The nodes that each peer cannot reach, according to its latest heartbeat.
    peer_reports: BTreeMap<NodeId, BTreeSet<NodeId>>,
    check_due_ns: u64,
    /// For each peer that has recently missed a check, the time until which it counts as unsteady.
    unsteady_until_ns: BTreeMap<NodeId, u64>,
    /// The time since which each unreachable peer has been unreachable.
    unreachable_since: BTreeMap<NodeId, Now>,
    /// The time until which each peer counts as up, because a relay has delivered a control group
    /// message from it.
    relayed_until_ns: BTreeMap<NodeId, u64>,
}

impl Reachability {
    /// Records that `node` has responded to a heartbeat from this node.
    pub(super) fn record_response(&mut self, node: NodeId) {
        self.responded.insert(node);
    }

    /// Records that a relay has delivered a control group message from `node`.
    pub(super) fn record_relayed(&mut self, node: NodeId, now: Now) {
        if self.links.contains_key(&node) {
            let until_ns = now.after_ms(u64::from(MISSED_CHECKS_MAX) * CHECK_INTERVAL_MS);
            self.relayed_until_ns.insert(node, until_ns);
        }
    }

    /// Returns whether a relay had recently delivered a control group message from `node`, as of the
    /// last reachability check.
    pub(super) fn has_relayed(&self, node: NodeId) -> bool {
        self.relayed_until_ns.contains_key(&node)
    }

    /// Records the nodes that `node` reports as unreachable. `None` means that its heartbeat had no
    /// such list.
    pub(super) fn record_report(&mut self, node: NodeId, unreachable: Option<Vec<NodeId>>) {
        match unreachable {
            Some(unreachable) => self
                .peer_reports
                .insert(node, unreachable.into_iter().collect()),
            None => self.peer_reports.remove(&node),
        };
    }

    /// Runs a reachability check if one is due, and returns whether it ran. `peers` must contain
    /// all other nodes.
    ///
    /// Call this only immediately before sending a round of heartbeats. A core that was paused has
    /// sent no hellos, and must not count the missing responses against its peers.
    pub(super) fn check_if_due(&mut self, now: Now, peers: &[NodeId]) -> bool {
        if now.mono_ns < self.check_due_ns {
            return false;
        }
        self.check_due_ns = now.after_ms(CHECK_INTERVAL_MS);
        let responded = std::mem::take(&mut self.responded);
        self.unsteady_until_ns
            .retain(|_, until_ns| now.mono_ns < *until_ns);
        for (node, link) in &self.links {
            if *link != LinkState::Unknown && !responded.contains(node) {
                self.unsteady_until_ns
                    .insert(*node, now.after_ms(UNSTEADY_MS));
            }
        }

        let next_state = |node: &NodeId| {
            let before = self.links.get(node).copied().unwrap_or_default();
            (*node, before.after_check(responded.contains(node)))
        };
        self.links = peers.iter().map(next_state).collect();
        self.peer_reports.retain(|node, _| peers.contains(node));
        self.relayed_until_ns
            .retain(|_, until_ns| now.mono_ns < *until_ns);
        let unreachable = peers.iter().filter(|node| !self.is_reachable(**node));
        let since = |node: &NodeId| self.unreachable_since.get(node).copied().unwrap_or(now);
        self.unreachable_since = unreachable.map(|node| (*node, since(node))).collect();
        true
    }

    /// Returns the nodes that are unreachable from this node.
    pub(super) fn unreachable_nodes(&self) -> impl Iterator<Item = NodeId> {
        let unreachable = self.links.keys().filter(|node| !self.is_reachable(**node));
        unreachable.copied()
    }

    /// Returns the unreachable nodes that show no sign of recovery. Unlike `unreachable_nodes`, it
    /// omits a node from its first response on, and a node that has had no time to respond yet.
    pub(super) fn silent_nodes(&self, now: Now) -> impl Iterator<Item = NodeId> {
        let is_silent = move |(node, link): &(&NodeId, &LinkState)| {
            let has_missed_checks = match link {
                LinkState::Unknown => self.unreachable_ms(**node, now) > CHECK_INTERVAL_MS,
                LinkState::Down { responded } => *responded == 0,
                LinkState::Up { .. } => false,
            };
            has_missed_checks && !self.responded.contains(node)
        };
        self.links.iter().filter(is_silent).map(|(node, _)| *node)
    }

    /// Returns whether `node` is reachable from this node.
    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        matches!(self.links.get(&node), Some(LinkState::Up { .. }))
    }

    /// Returns whether the unreachable `node` has missed the last check while `other` has responded
    /// steadily. That distinguishes a cut link from the start or end of this node's partition.
    pub(super) fn has_failed_without(&self, node: NodeId, other: NodeId) -> bool {
        let is_recovering = matches!(
            self.links.get(&node),
            Some(LinkState::Down { responded: 1.. })
        );
        !is_recovering && !self.unsteady_until_ns.contains_key(&other)
    }

    /// Returns how long `node` has been unreachable, in milliseconds, or 0 if it is reachable.
    pub(super) fn unreachable_ms(&self, node: NodeId, now: Now) -> u64 {
        let since = self.unreachable_since.get(&node);
        since.map_or(0, |since| now.mono_ns.saturating_sub(since.mono_ns) / MS)
    }

    /// Returns whether `node` is reachable from this node and reports that it can reach `other`.
    pub(super) fn can_peer_reach(&self, node: NodeId, other: NodeId) -> bool {
        let report = self
            .peer_reports
            .get(&node)
            .filter(|_| self.is_reachable(node));
        node != other && report.is_some_and(|unreachable| !unreachable.contains(&other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: NodeId = NodeId(2);

    /// Runs one check for each element of `responses`, which specifies whether the peer responded.
    /// Returns whether the peer is reachable after each check.
    fn reachable_after_each_check(responses: &[bool]) -> Vec<bool> {
        let mut reachability = Reachability::default();
        let mut check = |second: u64, has_responded: &bool| {
            if *has_responded {
                reachability.record_response(OTHER);
            }
            let now = Now {
                mono_ns: second * CHECK_INTERVAL_MS * MS,
                wall_ms: 0,
            };
            assert!(reachability.check_if_due(now, &[OTHER]));
            reachability.is_reachable(OTHER)
        };
        let checks = (0..).zip(responses);
        checks
            .map(|(second, response)| check(second, response))
            .collect()
    }

    #[test]
    fn node_is_reachable_from_its_first_response_until_it_misses_two_checks() {
        assert_eq!(
            reachable_after_each_check(&[false, true, false, true, false, false]),
            [false, true, true, true, true, false]
        );
    }

    #[test]
    fn flapping_link_counts_as_up_only_once_it_is_stable() {
        let flaps = [true, false, false, true, true, false, true, true, true];
        let mut responses = flaps.to_vec();
        responses.extend([true; 2]);
        let reachable = reachable_after_each_check(&responses);
        assert_eq!(
            reachable.iter().filter(|reachable| **reachable).count(),
            3,
            "{reachable:?}"
        );
        assert!(reachable.ends_with(&[false, true]), "{reachable:?}");
    }

    #[test]
    fn unreachable_time_starts_at_the_check_that_finds_it_and_resets_on_a_response() {
        let mut reachability = Reachability::default();
        let mut check = |second: u64, has_responded: bool| {
            if has_responded {
                reachability.record_response(OTHER);
            }
            let now = Now {
                mono_ns: second * CHECK_INTERVAL_MS * MS,
                wall_ms: 0,
            };
            reachability.check_if_due(now, &[OTHER]);
            reachability.unreachable_ms(OTHER, now)
        };
        let durations = [false, false, true, false, false, false].iter().zip(1..);
        let durations: Vec<u64> = durations
            .map(|(has_responded, second)| check(second, *has_responded))
            .collect();
        assert_eq!(durations, [0, 1_000, 0, 0, 0, 1_000]);
    }

    #[test]
    fn node_is_silent_after_two_missed_checks_and_until_its_next_response() {
        let mut reachability = Reachability::default();
        let at = |second: u64| Now {
            mono_ns: second * CHECK_INTERVAL_MS * MS,
            wall_ms: 0,
        };
        let mut silent = Vec::new();
        for second in 1..=3 {
            reachability.check_if_due(at(second), &[OTHER]);
            silent.push(reachability.silent_nodes(at(second)).count());
        }
        assert_eq!(silent, [0, 0, 1]);
        reachability.record_response(OTHER);
        assert_eq!(reachability.silent_nodes(at(3)).count(), 0);
        assert!(!reachability.is_reachable(OTHER));
    }

    #[test]
    fn peer_report_counts_only_while_the_peer_is_reachable_and_keeps_reporting() {
        let mut reachability = Reachability::default();
        let third = NodeId(3);
        reachability.record_report(OTHER, Some(Vec::new()));
        assert!(
            !reachability.can_peer_reach(OTHER, third),
            "it has not answered"
        );
        reachability.record_response(OTHER);
        reachability.check_if_due(Now::default(), &[OTHER, third]);
        assert!(reachability.can_peer_reach(OTHER, third));
        reachability.record_report(OTHER, Some(vec![third]));
        assert!(!reachability.can_peer_reach(OTHER, third));
        reachability.record_report(OTHER, None);
        assert!(
            !reachability.can_peer_reach(OTHER, third),
            "it says nothing of it"
        );
    }
}
