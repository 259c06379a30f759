//! Asks every node which revision of the catalog it has, and whether it can reach the leader of the
//! control group.
//!
//! `kv` may reach nodes that are partitioned from the majority, so no single node's catalog can be
//! assumed to be current. A node applies only committed entries, so the highest revision is the
//! closest to the majority's state that any responding node has.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use tokio::time::{Instant, timeout_at};

/// How long to wait for the remaining nodes' status once the responses so far show that the cluster
/// metadata's Raft group has a quorum. A frozen node must not delay every command by the full
/// request timeout.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The part of a node's status that concerns the catalog and the Raft group that stores it.
#[derive(Clone, Debug, Default)]
pub(in crate::commands) struct NodeCatalogState {
    /// The revision of the node's copy of the cluster metadata, or `None` if the node's release
    /// does not report it.
    revision: Option<u64>,
    /// The leader of the control group, according to this node.
    leader: Option<String>,
    is_leader_unreachable: bool,
}

impl NodeCatalogState {
    fn from_status(status: &wire::StatusResponse) -> Self {
        let leader = Some(status.control_leader.clone()).filter(|name| !name.is_empty());
        let mut unreachable = status.peers.iter().filter(|peer| peer.silent_ms > 0);
        Self {
            revision: status.copies.as_ref().map(|copies| copies.revision),
            is_leader_unreachable: unreachable.any(|peer| peer.node == status.control_leader),
            leader,
        }
    }
}

/// The result of asking every known node about its copy of the catalog: each node's name, with its
/// state if it responded. Nodes in the client's zone come first.
#[derive(Clone, Debug, Default)]
pub(in crate::commands) struct CatalogSurvey {
    nodes: Vec<(String, Option<NodeCatalogState>)>,
}

impl CatalogSurvey {
    /// Requests the status of all nodes concurrently.
    pub(in crate::commands) async fn take(admin: &Admin) -> Self {
        let nodes = admin.nodes();
        let names = nodes.iter().map(|node| (node.node.clone(), None));
        let mut survey = Self {
            nodes: names.collect(),
        };
        let requests = nodes.iter().enumerate().map(|(index, node)| async move {
            (index, node, node.status(wire::StatusRequest {}).await)
        });
        let mut pending: FuturesUnordered<_> = requests.collect();
        // The zone that receives a request becomes a keyspace's default home zone. The client's
        // zone must therefore not be skipped just because it responds slowly.
        let home = nodes.first().map(|node| &node.zone);
        let mut home_pending = nodes.iter().filter(|node| Some(&node.zone) == home).count();
        let mut deadline = None;
        loop {
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, pending.next()).await.ok().flatten(),
                None => pending.next().await,
            };
            let Some((index, node, status)) = next else {
                return survey;
            };
            if Some(&node.zone) == home {
                let others = if status.is_ok() { 0 } else { home_pending };
                home_pending = others.saturating_sub(1);
            }
            // A node that fails is listed as unresponsive. If all fail, the caller's own request
            // reports the reason.
            if let Some((_, state)) = survey.nodes.get_mut(index) {
                *state = status.as_ref().ok().map(NodeCatalogState::from_status);
            }
            let is_decided = home_pending == 0 && survey.has_quorum();
            deadline =
                is_decided.then(|| deadline.unwrap_or_else(|| Instant::now() + GRACE_PERIOD));
        }
    }

    fn responses(&self) -> impl Iterator<Item = (&str, &NodeCatalogState)> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|(name, state)| Some((name.as_str(), state.as_ref()?)))
    }

    /// Returns whether a node can reach the leader of the Raft group that stores the cluster
    /// metadata. A Raft learner keeps reporting a leader that has stepped down, so the leader's own
    /// state is checked too.
    fn is_connected(&self, state: &NodeCatalogState) -> bool {
        let Some(leader) = state.leader.as_deref() else {
            return false;
        };
        let leader_state = self.responses().find(|(name, _)| *name == leader);
        !state.is_leader_unreachable
            && leader_state.is_none_or(|(_, leader_state)| leader_state.leader == state.leader)
    }

    /// Returns the nodes that can reach the leader of the control group.
    pub(in crate::commands) fn connected(&self) -> impl Iterator<Item = &str> {
        let connected = self
            .responses()
            .filter(|(_, state)| self.is_connected(state));
        connected.map(|(name, _)| name)
    }

    /// Returns whether the control group has a leader. This indicates a quorum, because a leader
    /// steps down within an election timeout of losing its quorum.
    pub(in crate::commands) fn has_quorum(&self) -> bool {
        self.connected().next().is_some()
    }

    /// Returns the node to which a change to the cluster metadata is sent first: one that can reach
    /// the leader of the metadata's Raft group, if there is one.
    ///
    /// Without a quorum, a node that knows of no leader is preferred. Such a node rejects the
    /// change, whereas forwarding it to an unreachable leader would leave the outcome unknown.
    pub(super) fn first_choice(&self) -> Option<&str> {
        let leaderless = || {
            let best = self
                .responses()
                .min_by_key(|(_, state)| state.leader.is_some());
            best.map(|(name, _)| name)
        };
        self.connected().next().or_else(leaderless)
    }

    /// Returns the responding nodes, those with the newest cluster metadata first.
    pub(super) fn newest_first(&self) -> Vec<&str> {
        let mut nodes: Vec<_> = self.responses().collect();
        nodes.sort_by_key(|(_, state)| {
            std::cmp::Reverse((state.revision, self.is_connected(state)))
        });
        nodes.into_iter().map(|(name, _)| name).collect()
    }

    /// Returns the highest revision of the cluster metadata that any node reports.
    pub(in crate::commands) fn revision(&self) -> Option<u64> {
        let revisions = self.responses().filter_map(|(_, state)| state.revision);
        revisions.max()
    }

    /// Returns the responding nodes whose cluster metadata is older than `revision`.
    pub(in crate::commands) fn behind(&self, revision: u64) -> impl Iterator<Item = &str> {
        let is_behind =
            move |state: &NodeCatalogState| state.revision.is_some_and(|own| own < revision);
        let behind = self.responses().filter(move |(_, state)| is_behind(state));
        behind.map(|(name, _)| name)
    }

    /// Returns the nodes that did not respond.
    pub(in crate::commands) fn unresponsive(&self) -> impl Iterator<Item = &str> {
        let unresponsive = self.nodes.iter().filter(|(_, state)| state.is_none());
        unresponsive.map(|(name, _)| name.as_str())
    }

    /// Returns a message for the operator that the Raft group that stores the cluster metadata has
    /// no quorum, if some nodes responded but none of them can reach its leader.
    pub(in crate::commands) fn missing_quorum(&self) -> Option<String> {
        let responded: Vec<&str> = self.responses().map(|(name, _)| name).collect();
        if responded.is_empty() || self.has_quorum() {
            return None;
        }
        let unresponsive: Vec<&str> = self.unresponsive().collect();
        let unresponsive = if unresponsive.is_empty() {
            String::new()
        } else {
            format!(". These nodes did not respond: {}", unresponsive.join(", "))
        };
        Some(format!(
            "the control group has no quorum. This Raft group stores the cluster metadata, so keyspaces, nodes, zones and users \
             cannot be changed until a majority of its voters is connected again. These nodes cannot reach its leader: {}{unresponsive}",
            responded.join(", ")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the state of a node that has `revision` of the cluster metadata, follows `leader` and
    /// has lost contact with the peers in `unreachable`.
    fn state(revision: u64, leader: &str, unreachable: &[&str]) -> NodeCatalogState {
        let peer = |name: &&str| wire::PeerStatus {
            node: (*name).to_owned(),
            silent_ms: 4_000,
            ..wire::PeerStatus::default()
        };
        NodeCatalogState::from_status(&wire::StatusResponse {
            control_leader: leader.to_owned(),
            peers: unreachable.iter().map(peer).collect(),
            copies: Some(wire::Copies {
                revision,
                ..wire::Copies::default()
            }),
            ..wire::StatusResponse::default()
        })
    }

    /// Builds a survey whose nodes are named `n1`, `n2` and so on.
    fn survey<const N: usize>(states: [Option<NodeCatalogState>; N]) -> CatalogSurvey {
        let names = (1..).map(|number| format!("n{number}"));
        CatalogSurvey {
            nodes: names.zip(states).collect(),
        }
    }

    #[test]
    fn partitioned_first_node_is_not_used_for_reads_or_changes() {
        for partitioned in [state(4, "", &["n2", "n3"]), state(4, "n3", &["n2", "n3"])] {
            let majority = Some(state(9, "n3", &["n1"]));
            let survey = survey([Some(partitioned), majority.clone(), majority]);
            assert_eq!(survey.first_choice(), Some("n2"));
            assert_eq!(survey.newest_first(), ["n2", "n3", "n1"]);
            assert_eq!(survey.revision(), Some(9));
            assert_eq!(survey.behind(9).collect::<Vec<_>>(), ["n1"]);
            assert_eq!(survey.missing_quorum(), None);
        }
    }

    #[test]
    fn learner_following_a_leader_that_stepped_down_is_not_a_quorum() {
        let survey = survey([Some(state(4, "n2", &[])), Some(state(4, "", &[])), None]);
        assert_eq!(survey.first_choice(), Some("n2"));
        let message = survey.missing_quorum().unwrap();
        assert!(
            message.contains("cannot reach its leader: n1, n2. These nodes did not respond: n3"),
            "{message}"
        );
    }

    #[test]
    fn leader_reachable_only_from_other_nodes_counts_as_a_quorum() {
        assert!(survey([Some(state(4, "n2", &[])), None]).has_quorum());
    }

    #[test]
    fn missing_responses_and_revisions_imply_no_lost_quorum_or_lag() {
        let unresponsive = survey([None, None]);
        assert_eq!(
            (unresponsive.first_choice(), unresponsive.missing_quorum()),
            (None, None)
        );
        let old = survey([Some(NodeCatalogState::default()), Some(state(9, "n2", &[]))]);
        assert_eq!(old.behind(9).count(), 0);
    }
}
