//! The state of a release, read from its Kubernetes objects.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::tls_profile::TlsProfile;
use crate::exit::Failure;

/// The number of proven templates that are remembered. It covers the ten revisions that Helm keeps, for many zones.
const PROVEN_MAX: usize = 256;

/// The StatefulSet of one zone.
#[derive(Clone, Debug, Default)]
pub(super) struct ZoneSet {
    pub(super) name: String,
    pub(super) zone: String,
    /// The DNS domain of the pods.
    pub(super) domain: String,
    /// The number of nodes that the chart's values specify.
    pub(super) desired: u32,
    pub(super) replicas: u32,
    /// Whether Kubernetes has processed the latest change, so that outdated pods are recognizable.
    pub(super) is_observed: bool,
    /// The name that Kubernetes has given the current pod template.
    pub(super) revision: String,
    pub(super) tls: TlsProfile,
    /// The Helm revision, and the hash of the values, from which the StatefulSet was rendered.
    pub(super) release: (u64, String),
    /// The pods by ordinal.
    pub(super) pods: BTreeMap<u32, Pod>,
}

/// The pod of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) phase: PodPhase,
    /// Whether the pod was created from an earlier template.
    pub(super) is_outdated: bool,
    pub(super) revision: String,
    /// The creation time, in a format that sorts.
    pub(super) created: String,
    pub(super) tls: TlsProfile,
}

/// The stage of a pod's life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum PodPhase {
    /// The node does not listen on its ports: it is unscheduled, has crashed, or waits to join.
    #[default]
    NotStarted,
    Unready,
    /// The readiness probe succeeds, but the controller or most nodes cannot reach the node.
    Unreachable,
    Ready,
    Terminating,
}

impl ZoneSet {
    /// Parses a StatefulSet, and finds its pods among `pods`.
    pub(super) fn parse(object: &Value, pods: &[Value]) -> Result<Self, Failure> {
        let (metadata, status) = (&object["metadata"], &object["status"]);
        let name = text(&metadata["name"]);
        let invalid = |field: &str| {
            Failure::other(format!(
                "StatefulSet {name} has no valid {field}: run helm upgrade to restore it"
            ))
        };
        let annotation = |key: &str| {
            metadata["annotations"][key]
                .as_str()
                .ok_or_else(|| invalid(key))
        };
        let desired = annotation("meridian/nodes")?
            .parse()
            .ok()
            .filter(|nodes| *nodes > 0);
        let replicas = object["spec"]["replicas"]
            .as_u64()
            .and_then(|count| count.try_into().ok());
        let mut set = Self {
            name: name.clone(),
            zone: annotation("meridian/zone")?.to_owned(),
            domain: annotation("meridian/domain")?.to_owned(),
            desired: desired.ok_or_else(|| invalid("meridian/nodes"))?,
            replicas: replicas.ok_or_else(|| invalid("replicas"))?,
            is_observed: status["observedGeneration"] == metadata["generation"],
            revision: text(&status["updateRevision"]),
            tls: TlsProfile::parse(&object["spec"]["template"]),
            release: (
                text(&metadata["annotations"]["meridian/revision"])
                    .parse()
                    .unwrap_or(0),
                text(&metadata["annotations"]["meridian/release-hash"]),
            ),
            pods: BTreeMap::new(),
        };
        for pod in pods
            .iter()
            .map(|pod| Pod::parse(pod, &status["updateRevision"]))
        {
            if let Some(ordinal) = set.ordinal_of(&pod.name) {
                set.pods.insert(ordinal, pod);
            }
        }
        Ok(set)
    }

    /// Returns whether the template has changed, and no pod is ready with the new one yet.
    pub(super) fn has_untried_template(&self) -> bool {
        let mut pods = self.pods.values();
        pods.clone().any(|pod| pod.is_outdated)
            && !pods.any(|pod| !pod.is_outdated && pod.phase == PodPhase::Ready)
    }

    /// Returns the name of the pod with this ordinal, which is also the name of its node.
    pub(super) fn node_name(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.name)
    }

    /// Returns the ordinal of the node or pod `name`, if it belongs to this StatefulSet.
    pub(super) fn ordinal_of(&self, name: &str) -> Option<u32> {
        let ordinal = name.rsplit_once('-')?.1.parse().ok()?;
        (self.node_name(ordinal) == name).then_some(ordinal)
    }
}

impl Pod {
    fn parse(object: &Value, current_revision: &Value) -> Self {
        let (metadata, status) = (&object["metadata"], &object["status"]);
        let items = |list: &'_ Value| list.as_array().cloned().unwrap_or_default();
        let is_ready =
            |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
        let is_started =
            |container: &Value| container["name"] == "node" && container["started"] == true;
        let phase = if !metadata["deletionTimestamp"].is_null() {
            PodPhase::Terminating
        } else if items(&status["conditions"]).iter().any(is_ready) {
            PodPhase::Ready
        } else if items(&status["containerStatuses"]).iter().any(is_started) {
            PodPhase::Unready
        } else {
            PodPhase::NotStarted
        };
        Self {
            name: text(&metadata["name"]),
            uid: text(&metadata["uid"]),
            phase,
            is_outdated: metadata["labels"]["controller-revision-hash"] != *current_revision,
            revision: text(&metadata["labels"]["controller-revision-hash"]),
            created: text(&metadata["creationTimestamp"]),
            tls: TlsProfile::parse(object),
        }
    }
}

/// The persistent state of the controller. It is stored in a ConfigMap that Helm does not
/// manage, so that neither an upgrade nor a rollback resets it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ControllerState {
    /// The id of the cluster, once it has bootstrapped. From then on, no pod may bootstrap one.
    pub(super) cluster_id: Option<String>,
    /// The node that is being scaled away.
    pub(super) leaving: Option<String>,
    /// Whether the cluster has confirmed that `leaving` is no member, so that its volume may be deleted.
    pub(super) is_removed: bool,
    /// The current activity, for operators.
    pub(super) status: String,
    /// The pod templates with which a whole zone has been ready, the latest first.
    pub(super) proven: Vec<String>,
    /// The hash of the values while they are completely applied.
    pub(super) applied: Option<String>,
}

impl ControllerState {
    pub(super) fn parse(config_map: &Value) -> Self {
        let data = &config_map["data"];
        Self {
            cluster_id: data["clusterId"].as_str().map(str::to_owned),
            leaving: data["leaving"].as_str().map(str::to_owned),
            is_removed: data["removed"] == "true",
            status: text(&data["status"]),
            proven: text(&data["proven"]).lines().map(str::to_owned).collect(),
            applied: data["applied"].as_str().map(str::to_owned),
        }
    }

    /// Records that all pods of `sets` are ready with their current templates.
    pub(super) fn record_complete(&mut self, sets: &[ZoneSet]) {
        self.proven
            .retain(|known| sets.iter().all(|set| set.revision != *known));
        self.proven
            .splice(..0, sets.iter().map(|set| set.revision.clone()));
        self.proven.truncate(PROVEN_MAX);

        let hash = sets.first().map(|set| &set.release.1);
        self.applied = hash
            .filter(|hash| sets.iter().all(|set| set.release.1 == **hash))
            .cloned();
    }

    /// Returns the ConfigMap's data as a merge patch, in which `null` deletes a key. Pods read
    /// `bootstrapped` as `KV_NODE_NO_BOOTSTRAP`.
    pub(super) fn to_patch(&self) -> Value {
        json!({
            "clusterId": self.cluster_id,
            "bootstrapped": self.cluster_id.is_some().then_some("true"),
            "leaving": self.leaving,
            "removed": self.is_removed.then_some("true"),
            "status": self.status,
            "proven": self.proven.join("\n"),
            "applied": self.applied,
        })
    }
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
