//! The state of a release, read from its Kubernetes objects.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::exit::Failure;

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
    /// The pods by ordinal.
    pub(super) pods: BTreeMap<u32, Pod>,
}

/// The pod of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) phase: PodPhase,
    /// Whether the pod was created from an earlier template.
    pub(super) is_outdated: bool,
}

/// The stage of a pod's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodPhase {
    /// The node does not listen on its ports: it is unscheduled, has crashed, or waits to join.
    NotStarted,
    Unready,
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
}

impl ControllerState {
    pub(super) fn parse(config_map: &Value) -> Self {
        let data = &config_map["data"];
        Self {
            cluster_id: data["clusterId"].as_str().map(str::to_owned),
            leaving: data["leaving"].as_str().map(str::to_owned),
            is_removed: data["removed"] == "true",
            status: text(&data["status"]),
        }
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
        })
    }
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
