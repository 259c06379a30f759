//! Runs the controller's plan against a model of Kubernetes and the cluster.

use std::collections::BTreeSet;

use meridian_client::proto::admin::v1 as wire;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;

use super::objects::{ControllerState, Pod, PodPhase, ZoneSet};
use super::plan::{Observation, Step};
use super::tls_profile::TlsProfile;

/// A release of two zones whose first pods have just bootstrapped a cluster.
struct Model(Observation);

impl Model {
    fn new() -> Self {
        let set = |zone: &str| ZoneSet {
            name: format!("m-{zone}"),
            zone: zone.into(),
            desired: 3,
            replicas: 1,
            is_observed: true,
            ..ZoneSet::default()
        };
        let zone = |name: &str| wire::Zone {
            name: name.into(),
            ..Default::default()
        };
        let topology = wire::TopologyResponse {
            cluster_id: "id".into(),
            zones: vec![zone("a"), zone("b")],
            nodes: vec![member("m-a-0"), member("m-b-0")],
            ..Default::default()
        };
        Self(Observation {
            sets: vec![set("a"), set("b")],
            claims: BTreeSet::new(),
            state: ControllerState::default(),
            topology: Ok(topology),
        })
    }

    fn settled() -> Self {
        let mut model = Self::new();
        model.run_until_idle();
        model
    }

    fn nodes(&mut self) -> &mut Vec<wire::Node> {
        &mut self.0.topology.as_mut().unwrap().nodes
    }

    fn is_member(&mut self, name: &str) -> bool {
        self.nodes().iter().any(|node| node.name == name)
    }

    fn pods(&mut self) -> impl Iterator<Item = &mut Pod> {
        self.0.sets.iter_mut().flat_map(|set| set.pods.values_mut())
    }

    /// Advances every pod by one phase, as Kubernetes would.
    fn advance_pods(&mut self) {
        for set in &mut self.0.sets {
            set.pods.retain(|_, pod| pod.phase != PodPhase::Terminating);
            for (ordinal, pod) in &mut set.pods {
                pod.phase = match pod.phase {
                    _ if *ordinal >= set.replicas => PodPhase::Terminating,
                    PodPhase::NotStarted => PodPhase::Unready,
                    PodPhase::Unready
                    | PodPhase::Unreachable
                    | PodPhase::Ready
                    | PodPhase::Terminating => PodPhase::Ready,
                };
            }
            for ordinal in 0..set.replicas {
                let name = set.node_name(ordinal);
                self.0.claims.insert(format!("data-{name}"));
                let pod = Pod {
                    name,
                    revision: set.revision.clone(),
                    ..Pod::default()
                };
                set.pods.entry(ordinal).or_insert(pod);
            }
        }
    }

    /// Performs the next step, after checking that it is safe.
    fn step(&mut self) -> Step {
        let step = self.0.next_step();
        match step.clone() {
            Step::Idle => self.0.state.record_complete(&self.0.sets),
            Step::Wait(_) => {}
            Step::RecordBootstrap { cluster_id } => self.0.state.cluster_id = Some(cluster_id),
            Step::Register(request) => {
                assert!(self.0.state.cluster_id.is_some());
                assert!(
                    !self.0.claims.contains(&format!("data-{}", request.name)),
                    "a removed node's volume is reused"
                );
                self.nodes().push(member(&request.name));
            }
            Step::Scale { set, replicas } => {
                let set = self.0.sets.iter_mut().find(|one| one.name == set).unwrap();
                let stopped: Vec<_> = (replicas..set.replicas)
                    .map(|ordinal| set.node_name(ordinal))
                    .collect();
                set.replicas = replicas;
                assert!(
                    stopped.iter().all(|name| !self.is_member(name)),
                    "a member is stopped"
                );
            }
            Step::BeginRemoval(name) => {
                (self.0.state.leaving, self.0.state.is_removed) = (Some(name), false);
            }
            Step::Drain(name) | Step::CancelRemoval(name) => {
                let node = self
                    .nodes()
                    .iter_mut()
                    .find(|node| node.name == name)
                    .unwrap();
                node.draining = matches!(step, Step::Drain(_));
                node.replicas = if node.draining { node.replicas - 1 } else { 2 };
                self.0.state.leaving = node.draining.then_some(name);
            }
            Step::Remove(name) => {
                assert!(
                    self.nodes()
                        .iter()
                        .all(|node| node.name != name || node.replicas == 0)
                );
                self.nodes().retain(|node| node.name != name);
                self.0.state.is_removed = true;
            }
            Step::DeleteClaim(claim) => {
                assert!(
                    !self.is_member(claim.strip_prefix("data-").unwrap()),
                    "a member's volume is deleted"
                );
                self.0.claims.remove(&claim);
            }
            Step::EndRemoval(_) => (self.0.state.leaving, self.0.state.is_removed) = (None, false),
            Step::Replace(pod) | Step::Restart(pod) => {
                let are_all_ready = self.pods().all(|other| other.phase == PodPhase::Ready);
                assert!(
                    pod.phase != PodPhase::Ready || are_all_ready,
                    "two nodes are down"
                );
                self.pods()
                    .find(|other| other.name == pod.name)
                    .unwrap()
                    .phase = PodPhase::Terminating;
            }
        }
        step
    }

    fn set_template(&mut self, revision: &str) {
        self.0
            .sets
            .iter_mut()
            .for_each(|set| set.revision = revision.into());
        self.pods()
            .for_each(|pod| pod.is_outdated = pod.revision != revision);
    }

    /// Advances the pods. Those with a bad template get no further than `symptom`. Returns their number.
    fn advance_with_symptom(&mut self, symptom: PodPhase) -> usize {
        self.advance_pods();
        let mut count = 0;
        for pod in self.pods().filter(|pod| pod.revision.starts_with("bad")) {
            (pod.phase, count) = (symptom, count + 1);
        }
        count
    }

    fn run_until_idle(&mut self) {
        for _ in 0..500 {
            self.advance_pods();
            if self.step() == Step::Idle {
                return;
            }
        }
        panic!("no progress: {:?}", self.0);
    }

    fn assert_converged(&mut self) {
        let sets = self.0.sets.iter();
        let names = sets.flat_map(|set| (0..set.desired).map(|ordinal| set.node_name(ordinal)));
        let names: BTreeSet<String> = names.collect();
        assert_eq!(
            self.0.claims,
            names.iter().map(|name| format!("data-{name}")).collect()
        );
        assert!(self.pods().all(|pod| !pod.is_outdated));
        assert!(self.nodes().iter().all(|node| !node.draining));
        assert_eq!(
            names,
            self.nodes().iter().map(|node| node.name.clone()).collect()
        );
    }
}

fn member(name: &str) -> wire::Node {
    wire::Node {
        name: name.into(),
        replicas: 2,
        ..Default::default()
    }
}

#[test]
fn any_sequence_of_scales_and_upgrades_is_safe_and_converges() {
    for seed in 0..300 {
        let (mut model, mut rng) = (Model::settled(), StdRng::seed_from_u64(seed));
        for _ in 0..80 {
            match rng.random_range(0..12) {
                0 => model.0.sets[rng.random_range(0..2)].desired = rng.random_range(1..6),
                1 if rng.random_bool(0.3) => model.pods().for_each(|pod| pod.is_outdated = true),
                2..6 => model.advance_pods(),
                _ => drop(model.step()),
            }
        }
        model.run_until_idle();
        model.assert_converged();
    }
}

#[test]
fn pod_that_cannot_start_stops_the_upgrade_until_the_template_changes_again() {
    let mut model = Model::settled();
    model.pods().for_each(|pod| pod.is_outdated = true);
    let broken = model.pods().next().unwrap();
    (broken.is_outdated, broken.phase) = (false, PodPhase::NotStarted);
    assert_eq!(model.step(), Step::Wait("pod m-a-0 is not ready".into()));
    model.pods().for_each(|pod| pod.is_outdated = true);
    assert!(matches!(model.step(), Step::Replace(pod) if pod.name == "m-a-0"));
}

#[test]
fn reinstalled_release_starts_the_pods_of_its_volumes_without_a_quorum() {
    let mut model = Model::settled();
    model.0.topology = Err("no quorum".into());
    model.0.sets.iter_mut().for_each(|set| set.replicas = 1);
    while matches!(model.step(), Step::Scale { .. }) {}
    assert!(model.0.sets.iter().all(|set| set.replicas == 3));
}

#[test]
fn nothing_is_changed_in_another_cluster_or_an_unknown_zone() {
    let mut model = Model::settled();
    model.0.sets[1].zone = "c".into();
    assert!(model.step().describe().contains("kv zone add c"));
    model.0.sets[0].desired = 1;
    model.0.state.cluster_id = Some("other".into());
    assert!(
        model
            .step()
            .describe()
            .contains("this release created cluster other")
    );
}

#[test]
fn stateful_set_without_a_valid_node_count_is_rejected() {
    let parse = |nodes: &str| {
        let annotations =
            json!({"meridian/nodes": nodes, "meridian/zone": "a", "meridian/domain": "d"});
        let pods = ["m-a-1", "m-a-1-0", "m-a-01"].map(|name| json!({"metadata": {"name": name}}));
        ZoneSet::parse(
            &json!({"metadata": {"name": "m-a", "annotations": annotations}, "spec": {"replicas": 2}}),
            &pods,
        )
    };
    assert_eq!(parse("3").unwrap().pods.keys().collect::<Vec<_>>(), [&1]);
    assert!(parse("0").is_err() && parse("three").is_err());
}

#[test]
fn bad_templates_reach_one_pod_despite_crashes_and_scaling_and_a_rollback_or_a_fix_completes() {
    for seed in 0..600 {
        let (mut model, mut rng) = (Model::settled(), StdRng::seed_from_u64(seed));
        let symptom = [
            PodPhase::NotStarted,
            PodPhase::Unready,
            PodPhase::Unreachable,
        ][rng.random_range(0..3)];
        model.set_template("bad");
        for round in 0..60 {
            match rng.random_range(0..10) {
                0 => model.0.sets[0].desired = 5,
                1 => model.set_template(&format!("bad{round}")),
                2 => {
                    let ready = model.pods().filter(|pod| pod.phase == PodPhase::Ready);
                    ready
                        .skip(rng.random_range(0..6))
                        .take(1)
                        .for_each(|pod| pod.phase = PodPhase::NotStarted);
                }
                3..6 => assert!(model.advance_with_symptom(symptom) <= 1, "seed {seed}"),
                _ => drop(model.step()),
            }
        }

        model.set_template(if seed % 2 == 0 { "" } else { "fixed" });
        for _ in 0..100 {
            model.advance_with_symptom(symptom);
            model.step();
        }
        model.assert_converged();
    }
}

#[test]
fn tls_changes_only_through_settings_that_reach_the_running_pods() {
    let steps = [
        ("off", "", ""),
        ("both", "a", ""),
        ("required", "a", ""),
        ("required", "a", "ab"),
        ("required", "b", "ab"),
        ("required", "b", ""),
    ];
    let steps = steps.map(|(mode, issuer, bundle)| TlsProfile {
        mode: mode.into(),
        issuer: issuer.into(),
        trust_bundle: bundle.into(),
    });
    let restarts = |from: usize, to: usize| {
        let mut model = Model::settled();
        model.set_template("next");
        model.pods().for_each(|pod| pod.tls = steps[from].clone());
        model
            .0
            .sets
            .iter_mut()
            .for_each(|set| set.tls = steps[to].clone());
        matches!(model.step(), Step::Restart(_))
    };

    assert!((0..5).all(|step| restarts(step, step + 1) && restarts(step + 1, step)));
    for (from, to) in [(0, 2), (2, 4), (2, 5), (3, 5)] {
        assert!(!restarts(from, to) && !restarts(to, from), "{from} {to}");
    }
}
