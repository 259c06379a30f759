//! Tracks when this node and its peers last had contact with each node. This is the evidence that a
//! zone is still alive when an operator tries to retire it.
//!
//! `reachability` classifies links for routing, so it treats a link that flaps or has just
//! recovered as down. Here any hello (the periodic heartbeat between nodes) or response to one
//! counts, because a retirement cannot be undone.
//!
//! Memory bound: one timestamp and one report for each node of the cluster.

use std::collections::BTreeMap;

use crate::ids::NodeId;
use crate::time::{MS, Now};

/// How long after the last heartbeat or response from a node that contact still counts as recent,
/// in milliseconds.
pub(super) const RECENT_MS: u64 = 5_000;

/// Minimum age of a peer's last contact with a node when the peer first reports that node as
/// unreachable. By then, two rounds of heartbeats have had no response.
const NEWLY_UNREACHABLE_MS: u64 = 2_000;

/// The nodes that a peer reports as unreachable, each with the monotonic time of the peer's last
/// contact, if that is known.
type UnreachableReport = BTreeMap<NodeId, Option<u64>>;

/// Tracks when this node last received a message from each other node, and which nodes each peer
/// reports as unreachable. Only core 0 (the node's first event loop) fills it.
#[derive(Debug, Default)]
pub(crate) struct ContactTracker {
    /// Monotonic time of the last heartbeat or heartbeat response from each node.
    direct: BTreeMap<NodeId, u64>,
    reports: BTreeMap<NodeId, UnreachableReport>,
}

const fn age_ms(now: Now, contact_ns: u64) -> u64 {
    now.mono_ns.saturating_sub(contact_ns) / MS
}

impl ContactTracker {
    /// Records that a heartbeat or a response to one has just arrived from `node`.
    pub(super) fn record(&mut self, now: Now, node: NodeId) {
        self.direct.insert(node, now.mono_ns);
    }

    /// Records the nodes that `peer` reports as unreachable. `ages_ms` has the age of the peer's
    /// last contact with some of them.
    pub(super) fn record_report(
        &mut self,
        now: Now,
        peer: NodeId,
        unreachable: &[NodeId],
        ages_ms: &BTreeMap<NodeId, u64>,
    ) {
        let ago = |age_ms: u64| now.mono_ns.saturating_sub(age_ms.saturating_mul(MS));
        let previous = self.reports.remove(&peer);
        let last_contact = |node: &NodeId| {
            let inferred = previous.as_ref().and_then(|previous| {
                let known = previous.get(node).copied();
                known.unwrap_or_else(|| Some(ago(NEWLY_UNREACHABLE_MS)))
            });
            (*node, ages_ms.get(node).copied().map(ago).or(inferred))
        };
        let report = unreachable.iter().map(last_contact).collect();
        self.reports.insert(peer, report);
    }

    /// Drops the state of nodes that have left the cluster.
    pub(super) fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.direct.retain(|node, _| is_member(node));
        self.reports.retain(|node, _| is_member(node));
    }

    /// Returns the age of this node's last contact with `node`, if that contact is recent.
    pub(super) fn recent_age_ms(&self, now: Now, node: NodeId) -> Option<u64> {
        let age_ms = age_ms(now, *self.direct.get(&node)?);
        (age_ms < RECENT_MS).then_some(age_ms)
    }

    /// Returns whether `peer`, according to its latest report, reaches `node` or has reached it
    /// recently.
    pub(super) fn has_reached(&self, now: Now, peer: NodeId, node: NodeId) -> bool {
        let is_recent = |contact_ns| age_ms(now, contact_ns) < RECENT_MS;
        self.reports.get(&peer).is_some_and(|report| {
            let unreachable = report.get(&node);
            unreachable.is_none_or(|last| last.is_some_and(is_recent))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);
    const THIRD: NodeId = NodeId(3);

    const fn at(ms: u64) -> Now {
        Now {
            mono_ns: ms * MS,
            wall_ms: 0,
        }
    }

    #[test]
    fn direct_contact_is_recent_for_five_seconds() {
        let mut contacts = ContactTracker::default();
        assert_eq!(contacts.recent_age_ms(at(0), PEER), None);
        contacts.record(at(1_000), PEER);
        assert_eq!(contacts.recent_age_ms(at(5_999), PEER), Some(4_999));
        assert_eq!(contacts.recent_age_ms(at(6_000), PEER), None);
    }

    #[test]
    fn reported_age_counts_although_the_link_is_reported_as_down() {
        let mut contacts = ContactTracker::default();
        contacts.record_report(at(10_000), PEER, &[THIRD], &BTreeMap::new());
        assert!(!contacts.has_reached(at(10_000), PEER, THIRD));
        contacts.record_report(at(11_000), PEER, &[THIRD], &[(THIRD, 500)].into());
        assert!(contacts.has_reached(at(15_499), PEER, THIRD));
        assert!(!contacts.has_reached(at(15_500), PEER, THIRD));
    }

    #[test]
    fn without_ages_the_last_contact_is_inferred_from_the_first_unreachable_report() {
        let mut contacts = ContactTracker::default();
        contacts.record_report(at(10_000), PEER, &[], &BTreeMap::new());
        assert!(contacts.has_reached(at(10_000), PEER, THIRD));
        for ms in [11_000, 12_000, 13_000] {
            contacts.record_report(at(ms), PEER, &[THIRD], &BTreeMap::new());
        }
        assert!(contacts.has_reached(at(13_999), PEER, THIRD));
        assert!(!contacts.has_reached(at(14_000), PEER, THIRD));
    }

    #[test]
    fn huge_age_or_removed_peer_is_not_evidence_of_contact() {
        let mut contacts = ContactTracker::default();
        contacts.record_report(at(10_000), PEER, &[THIRD], &[(THIRD, u64::MAX)].into());
        assert!(!contacts.has_reached(at(10_000), PEER, THIRD));
        contacts.record_report(at(11_000), PEER, &[], &BTreeMap::new());
        contacts.retain(|node| *node != PEER);
        assert!(!contacts.has_reached(at(11_000), PEER, THIRD));
    }
}
