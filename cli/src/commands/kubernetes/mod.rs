//! `kv kubernetes control`: the controller that the Helm chart runs.
//!
//! Kubernetes would restart one pod of every zone at once in an upgrade, and would stop a node that still
//! has replicas in a scale-down. The chart therefore leaves both to this controller: its StatefulSets
//! update pods only on deletion, and state the number of nodes in an annotation.
//!
//! Each round observes the release (`objects`, through `api`), chooses one step (`plan`) and performs
//! it. A step that fails is reported, and the next round starts again from what it observes.
#![expect(
    clippy::indexing_slicing,
    reason = "reading a missing field of a JSON value returns null"
)]

mod api;
mod objects;
mod plan;
mod reachability;
mod repair;
#[cfg(test)]
mod tests;
mod tls_profile;

use std::time::Duration;

use meridian_client::Admin;
use reqwest::Method;
use serde_json::{Value, json};

use super::cluster::{drain, node};
use super::control::{self, topology::fetch_topology};
use super::signals::SignalListener;
use crate::app::{App, ClientCache};
use crate::args::DrainArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;
use crate::settings::CertificatePaths;
use api::{KubernetesApi, Resource};
use objects::{ControllerState, Pod, PodPhase, ZoneSet, text};
use plan::{Observation, Step};

/// The pause after a round that had nothing to do, or that failed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after a step, in which Kubernetes reacts to it.
const STEP_INTERVAL: Duration = Duration::from_millis(200);

/// How long one step waits for replicas to move. The next round continues the wait, unless the values
/// have changed in the meantime.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The text between a step and its error in the status.
const RETRY_NOTE: &str = " is not finished: ";

/// The controller of one Helm release.
struct Controller<'a> {
    api: KubernetesApi,
    cluster: &'a str,
    certificates: CertificatePaths,
    /// The stored state, as read at the start of the current round and changed since.
    state: ControllerState,
}

pub(super) async fn run(app: &mut App<'_>, cluster: &str) -> CommandResult {
    let api = KubernetesApi::from_pod_environment()?;
    let signals = SignalListener::listen();
    let mut signals =
        signals.map_err(|error| Failure::other(format!("cannot listen for signals: {error}")))?;
    let mut controller = Controller {
        api,
        cluster,
        certificates: app.settings.tls.clone(),
        state: ControllerState::default(),
    };
    loop {
        tokio::select! {
            _ = signals.next() => return Ok(CommandStatus::Success),
            () = Box::pin(controller.run_round(app)) => {}
        }
    }
}

impl Controller<'_> {
    async fn run_round(&mut self, app: &mut App<'_>) {
        // New connections pick up new members and renewed certificates.
        *app.clients = ClientCache::default();
        let pause = match Box::pin(self.try_round(app)).await {
            Ok(pause) => pause,
            Err(failure) => {
                log(
                    app,
                    &format!("error: {}", human_format::failure_reason(&failure)),
                );
                POLL_INTERVAL
            }
        };
        tokio::time::sleep(pause).await;
    }

    /// Performs one step, and returns how long to pause afterwards.
    async fn try_round(&mut self, app: &mut App<'_>) -> Result<Duration, Failure> {
        // While TLS is being turned on, only plain text reaches all nodes.
        let pods = self.list(Resource::Pods).await?;
        let count = |mode| {
            pods.iter()
                .filter(|pod| tls_profile::TlsProfile::parse(pod).mode == mode)
                .count()
        };
        app.settings.tls = if count("off") > count("required") {
            CertificatePaths::default()
        } else {
            self.certificates.clone()
        };

        let admin = control::connect(app).await;
        let admin = admin.map_err(|failure| {
            format!(
                "cannot reach the cluster: {}",
                human_format::failure_reason(&failure)
            )
        });
        let observation = self.observe(&admin).await?;
        let step = observation.next_step();
        let description = if step == Step::Idle {
            self.state.record_complete(&observation.sets);
            // Helm updates one object at a time, so the release is only as new as its oldest one.
            let revision = observation.sets.iter().map(|set| set.release.0).min();
            format!("revision {} is complete", revision.unwrap_or(0))
        } else {
            self.state.applied = None;
            step.describe()
        };

        // While a step keeps failing, the status keeps its error.
        if self.state.status.split(RETRY_NOTE).next() != Some(&description)
            || self.state != observation.state
        {
            self.set_status(app, description.clone()).await?;
        }
        if matches!(step, Step::Idle | Step::Wait(_)) {
            return Ok(POLL_INTERVAL);
        }
        let Err(failure) = Box::pin(self.perform(app, admin, step)).await else {
            return Ok(STEP_INTERVAL);
        };
        let reason = human_format::failure_reason(&failure);
        self.set_status(app, format!("{description}{RETRY_NOTE}{reason}"))
            .await?;
        Ok(POLL_INTERVAL)
    }

    async fn list(&self, resource: Resource) -> Result<Vec<Value>, Failure> {
        let selector = format!(
            "meridian/cluster={},app.kubernetes.io/component=node",
            self.cluster
        );
        self.api.list(resource, &selector).await
    }

    async fn observe(&mut self, admin: &Result<Admin, String>) -> Result<Observation, Failure> {
        let topology = match admin {
            Ok(admin) => fetch_topology(admin)
                .await
                .map_err(|error| format!("cannot read the topology: {error}")),
            Err(reason) => Err(reason.clone()),
        };
        self.state = self.load_state().await?;
        let unreachable = match admin {
            Ok(admin) => Box::pin(reachability::unreachable_nodes(admin)).await,
            Err(_) => Vec::new(),
        };

        // These are read last, because the calls to the cluster can take seconds.
        let sets = self.list(Resource::StatefulSets).await?;
        let pods = self.list(Resource::Pods).await?;
        let claims = self.list(Resource::VolumeClaims).await?;
        let sets = sets.iter().map(|set| ZoneSet::parse(set, &pods));
        let mut sets: Vec<_> = sets.collect::<Result<_, _>>()?;
        for pod in sets.iter_mut().flat_map(|set| set.pods.values_mut()) {
            if pod.phase == PodPhase::Ready && unreachable.contains(&pod.name) {
                pod.phase = PodPhase::Unreachable;
            }
        }

        Ok(Observation {
            sets,
            claims: claims
                .iter()
                .map(|claim| text(&claim["metadata"]["name"]))
                .collect(),
            state: self.state.clone(),
            topology,
        })
    }

    async fn perform(
        &mut self,
        app: &mut App<'_>,
        admin: Result<Admin, String>,
        step: Step,
    ) -> Result<(), Failure> {
        let admin = admin.map_err(Failure::Other);
        match step {
            Step::Idle | Step::Wait(_) => Ok(()),
            Step::RecordBootstrap { cluster_id } => {
                self.state.cluster_id = Some(cluster_id);
                self.save_state().await
            }
            Step::Register(request) => node::register(app, &admin?, &request).await,
            Step::Scale { set, replicas } => {
                let patch = json!({"spec": {"replicas": replicas}});
                self.send(
                    Method::PATCH,
                    Resource::StatefulSets,
                    &format!("{set}/scale"),
                    patch,
                )
                .await
            }
            Step::BeginRemoval(name) => self.save_removal(Some(name), false).await,
            Step::Drain(name) => {
                let args = DrainArgs {
                    name,
                    for_restart: false,
                    wait: STEP_TIMEOUT,
                    no_wait: false,
                };
                Box::pin(drain::run(app, &admin?, args)).await.map(drop)
            }
            Step::CancelRemoval(name) => {
                drain::request_drain(app, &admin?, &name, true).await?;
                self.save_removal(None, false).await
            }
            Step::Remove(name) => {
                node::remove(app, &admin?, name.clone()).await?;
                self.save_removal(Some(name), true).await
            }
            Step::DeleteClaim(claim) => {
                self.send(Method::DELETE, Resource::VolumeClaims, &claim, json!({}))
                    .await
            }
            Step::EndRemoval(_) => self.save_removal(None, false).await,
            Step::Replace(pod) => {
                self.send(
                    Method::DELETE,
                    Resource::Pods,
                    &pod.name,
                    only_this_pod(&pod),
                )
                .await
            }
            Step::Restart(pod) => Box::pin(self.restart(app, &admin?, &pod)).await,
        }
    }

    /// Restarts a pod by eviction, so that the disruption budget also keeps it from coinciding with the
    /// drain of a Kubernetes node.
    async fn restart(&self, app: &mut App<'_>, admin: &Admin, pod: &Pod) -> Result<(), Failure> {
        drain::settle(app, admin, STEP_TIMEOUT).await?;
        Box::pin(drain::prepare_restart(app, admin, &pod.name, STEP_TIMEOUT)).await?;
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": pod.name},
            "deleteOptions": only_this_pod(pod),
        });
        self.send(
            Method::POST,
            Resource::Pods,
            &format!("{}/eviction", pod.name),
            eviction,
        )
        .await
    }

    /// Sends a change of one object. If the object no longer exists, the next round notices.
    async fn send(
        &self,
        method: Method,
        resource: Resource,
        name: &str,
        body: Value,
    ) -> Result<(), Failure> {
        self.api
            .call(method, resource, &format!("/{name}"), Some(body))
            .await
            .map(drop)
    }

    fn state_name(&self) -> String {
        format!("{}-state", self.cluster)
    }

    async fn load_state(&self) -> Result<ControllerState, Failure> {
        let (name, maps) = (self.state_name(), Resource::ConfigMaps);
        if let Some(found) = self
            .api
            .call(Method::GET, maps, &format!("/{name}"), None)
            .await?
        {
            return Ok(ControllerState::parse(&found));
        }
        let empty =
            json!({"metadata": {"name": name, "labels": {"meridian/cluster": self.cluster}}});
        self.api.call(Method::POST, maps, "", Some(empty)).await?;
        Ok(ControllerState::default())
    }

    async fn save_state(&self) -> Result<(), Failure> {
        let patch = json!({"data": self.state.to_patch()});
        self.send(
            Method::PATCH,
            Resource::ConfigMaps,
            &self.state_name(),
            patch,
        )
        .await
    }

    async fn save_removal(
        &mut self,
        leaving: Option<String>,
        is_removed: bool,
    ) -> Result<(), Failure> {
        (self.state.leaving, self.state.is_removed) = (leaving, is_removed);
        self.save_state().await
    }

    async fn set_status(&mut self, app: &mut App<'_>, status: String) -> Result<(), Failure> {
        log(app, &status);
        self.state.status = status;
        self.save_state().await
    }
}

/// Returns deletion options that spare a newer pod of the same name.
fn only_this_pod(pod: &Pod) -> Value {
    json!({"preconditions": {"uid": pod.uid}})
}

fn log(app: &mut App<'_>, line: &str) {
    let time = humantime::format_rfc3339_seconds(std::time::SystemTime::now());
    app.out.note(&format!("{time} {line}"));
}
