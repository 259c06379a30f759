//! Chooses the controller's next step from the observed state. It performs no I/O.
//!
//! Invariants:
//! * No node is added before the pods have been forbidden to bootstrap.
//! * A pod is scaled away, and its volume deleted, only after the cluster has removed its node.
//! * A ready node is restarted only while all other pods are ready. `repair` has the rules for other pods.
//! * No pod gets TLS settings with which it cannot reach the ready ones.

use std::collections::BTreeSet;

use meridian_client::proto::admin::v1 as wire;

use super::objects::{ControllerState, Pod, PodPhase, ZoneSet};
use super::repair::pod_to_replace;

/// The observed state of a release.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    pub(super) sets: Vec<ZoneSet>,
    /// The names of the release's volume claims.
    pub(super) claims: BTreeSet<String>,
    pub(super) state: ControllerState,
    /// The cluster's topology, or the reason why it is unavailable.
    pub(super) topology: Result<wire::TopologyResponse, String>,
}

/// One action of the controller. Each can be repeated after a crash.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Nothing is left to do.
    Idle,
    /// Nothing can be done for the given reason.
    Wait(String),
    RecordBootstrap {
        cluster_id: String,
    },
    Register(wire::NodeAddRequest),
    Scale {
        set: String,
        replicas: u32,
    },
    BeginRemoval(String),
    Drain(String),
    CancelRemoval(String),
    Remove(String),
    DeleteClaim(String),
    EndRemoval(String),
    /// Deletes an outdated pod that is not ready or not reachable.
    Replace(Pod),
    /// Waits for full replication, moves the leaders off an outdated pod's node, and evicts the pod.
    Restart(Pod),
}

impl Step {
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Idle => "idle".to_owned(),
            Self::Wait(reason) => format!("waiting: {reason}"),
            Self::RecordBootstrap { .. } => {
                "recording that the cluster has bootstrapped".to_owned()
            }
            Self::Register(request) => format!("adding node {}", request.name),
            Self::Scale { set, replicas } => format!("scaling {set} to {replicas}"),
            Self::BeginRemoval(node) | Self::Drain(node) => format!("draining node {node}"),
            Self::CancelRemoval(node) => format!("cancelling the drain of node {node}"),
            Self::Remove(node) => format!("removing node {node}"),
            Self::DeleteClaim(claim) => format!("deleting volume claim {claim}"),
            Self::EndRemoval(node) => format!("finishing the removal of node {node}"),
            Self::Replace(pod) => format!("replacing pod {}, which is not serving", pod.name),
            Self::Restart(pod) => format!("restarting pod {}", pod.name),
        }
    }
}

impl Observation {
    pub(super) fn next_step(&self) -> Step {
        if self.sets.is_empty() {
            return Step::Wait("the release has no StatefulSets".to_owned());
        }
        if let Some(set) = self.sets.iter().find(|set| !set.is_observed) {
            return Step::Wait(format!(
                "Kubernetes has not processed StatefulSet {}",
                set.name
            ));
        }
        if let Some(step) = self.sets.iter().find_map(check_tls) {
            return step;
        }

        // These two need no running cluster, because they may be what it lacks in order to run.
        if let Some(pod) = pod_to_replace(&self.sets, &self.state.proven) {
            return Step::Replace(pod.clone());
        }
        if let Some(step) = self.sets.iter().find_map(|set| self.restore_pods(set)) {
            return step;
        }
        let topology = match &self.topology {
            Ok(topology) if !topology.cluster_id.is_empty() => topology,
            Ok(_) => return self.without_cluster("the cluster has not bootstrapped"),
            Err(reason) => return self.without_cluster(reason),
        };
        self.check_identity(topology)
            .or_else(|| self.sets.iter().find_map(|set| self.grow(set, topology)))
            .or_else(|| self.continue_removal(topology))
            .or_else(|| {
                self.sets
                    .iter()
                    .find_map(|set| begin_removal(set, topology))
            })
            .or_else(|| self.find_unknown_zone(topology))
            .unwrap_or_else(|| self.roll_out())
    }

    fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.sets.iter().flat_map(|set| set.pods.values().rev())
    }

    fn has_leaving_node(&self, set: &ZoneSet) -> bool {
        let leaving = self.state.leaving.as_ref();
        leaving.is_some_and(|node| set.ordinal_of(node).is_some())
    }

    /// Starts the pods whose volumes exist, after a reinstallation or a manual scale-down. Without them
    /// the cluster may have no quorum.
    fn restore_pods(&self, set: &ZoneSet) -> Option<Step> {
        let next = set.node_name(set.replicas);
        let is_gone = self.state.is_removed && self.state.leaving.as_ref() == Some(&next);
        let is_wanted = set.replicas < set.desired.max(1) && !is_gone;
        (is_wanted && self.claims.contains(&claim_name(&next))).then(|| Step::Scale {
            set: set.name.clone(),
            replicas: set.replicas + 1,
        })
    }

    /// Before the bootstrap there is no data to protect, and a pod may need a corrected configuration.
    fn without_cluster(&self, reason: &str) -> Step {
        let is_replaceable = |pod: &&Pod| {
            pod.is_outdated && matches!(pod.phase, PodPhase::NotStarted | PodPhase::Unready)
        };
        let pod = self
            .pods()
            .find(is_replaceable)
            .filter(|_| self.state.cluster_id.is_none());
        pod.map_or_else(
            || Step::Wait(reason.to_owned()),
            |pod| Step::Replace(pod.clone()),
        )
    }

    fn check_identity(&self, topology: &wire::TopologyResponse) -> Option<Step> {
        let found = &topology.cluster_id;
        let Some(recorded) = &self.state.cluster_id else {
            return Some(Step::RecordBootstrap {
                cluster_id: found.clone(),
            });
        };
        (recorded != found).then(|| {
            Step::Wait(format!(
                "the nodes belong to cluster {found}, but this release created cluster {recorded}. If that is intended, delete the \
                 release's state ConfigMap"
            ))
        })
    }

    fn grow(&self, set: &ZoneSet, topology: &wire::TopologyResponse) -> Option<Step> {
        if self.has_leaving_node(set) || !has_zone(topology, set) {
            return None;
        }

        // New pods would all get the template at once.
        let size = if set.has_untried_template() {
            set.desired.min(set.replicas)
        } else {
            set.desired
        };
        let mut names = (0..size).map(|ordinal| set.node_name(ordinal));
        if let Some(name) = names.find(|name| member(topology, name).is_none()) {
            return Some(Step::Register(wire::NodeAddRequest {
                zone: set.zone.clone(),
                addr: format!("{name}.{}:7400", set.domain),
                peer_addr: format!("{name}.{}:7401", set.domain),
                name,
                id: 0,
            }));
        }
        (set.replicas < size).then(|| Step::Scale {
            set: set.name.clone(),
            replicas: size,
        })
    }

    fn continue_removal(&self, topology: &wire::TopologyResponse) -> Option<Step> {
        let node = self.state.leaving.clone()?;
        let Some((set, ordinal)) = self
            .sets
            .iter()
            .find_map(|set| Some((set, set.ordinal_of(&node)?)))
        else {
            return Some(Step::EndRemoval(node));
        };
        let step = match member(topology, &node) {
            // Without TLS this cannot happen. With it, a pod that lost its volume has added itself again.
            Some(_) if self.state.is_removed => Step::BeginRemoval(node),
            Some(_) if ordinal < set.desired => Step::CancelRemoval(node),
            Some(member) if !member.draining || member.replicas > 0 => Step::Drain(node),
            Some(_) | None if !self.state.is_removed => Step::Remove(node),
            Some(_) | None if set.replicas > ordinal => Step::Scale {
                set: set.name.clone(),
                replicas: ordinal,
            },
            Some(_) | None if set.pods.contains_key(&ordinal) => {
                Step::Wait(format!("pod {node} is stopping"))
            }
            Some(_) | None if self.claims.contains(&claim_name(&node)) => {
                Step::DeleteClaim(claim_name(&node))
            }
            Some(_) | None => Step::EndRemoval(node),
        };
        Some(step)
    }

    fn find_unknown_zone(&self, topology: &wire::TopologyResponse) -> Option<Step> {
        let zone = &self.sets.iter().find(|set| !has_zone(topology, set))?.zone;
        Some(Step::Wait(format!(
            "the cluster has no zone {zone}. Add it with: kv zone add {zone}"
        )))
    }

    fn roll_out(&self) -> Step {
        for set in &self.sets {
            let is_ready = |ordinal: &u32| {
                set.pods
                    .get(ordinal)
                    .is_some_and(|pod| pod.phase == PodPhase::Ready)
            };
            if let Some(ordinal) = (0..set.replicas).find(|ordinal| !is_ready(ordinal)) {
                let is_unreachable = set
                    .pods
                    .get(&ordinal)
                    .is_some_and(|pod| pod.phase == PodPhase::Unreachable);
                let lack = if is_unreachable { "reachable" } else { "ready" };
                return Step::Wait(format!("pod {} is not {lack}", set.node_name(ordinal)));
            }
        }
        let outdated = self.pods().find(|pod| pod.is_outdated);
        outdated.map_or(Step::Idle, |pod| Step::Restart(pod.clone()))
    }
}

fn check_tls(set: &ZoneSet) -> Option<Step> {
    let mut ready = set.pods.values().filter(|pod| pod.phase == PodPhase::Ready);
    let step = ready.find_map(|pod| pod.tls.missing_step(&set.tls))?;
    Some(Step::Wait(format!(
        "the new TLS settings would split the cluster: {step}. See \"Changing TLS\" in docs/operations/kubernetes.md"
    )))
}

/// Starts to remove the node with the highest ordinal, if the zone has too many.
fn begin_removal(set: &ZoneSet, topology: &wire::TopologyResponse) -> Option<Step> {
    let members = topology
        .nodes
        .iter()
        .filter_map(|node| set.ordinal_of(&node.name));
    let highest = members.chain(set.replicas.checked_sub(1)).max()?;
    (highest >= set.desired).then(|| Step::BeginRemoval(set.node_name(highest)))
}

fn member<'a>(topology: &'a wire::TopologyResponse, name: &str) -> Option<&'a wire::Node> {
    topology.nodes.iter().find(|node| node.name == name)
}

fn has_zone(topology: &wire::TopologyResponse, set: &ZoneSet) -> bool {
    topology.zones.iter().any(|zone| zone.name == set.zone)
}

fn claim_name(node: &str) -> String {
    format!("data-{node}")
}
