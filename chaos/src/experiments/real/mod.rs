//! Runs an experiment on real nodes: either processes on this machine or the containers of a
//! cluster.
//!
//! Runs are not exactly reproducible. The seed determines the clients' requests, and the machine
//! determines everything else. Only behavior that clients can observe is checked.
//!
//! Invariant: an experiment leaves nothing behind, however it ends. If it is killed, the next
//! experiment finishes the cleanup.
//!
//! * `fault_timeline`: the steps that start and end each fault, in time order;
//! * `fault_injector`: decides when each step is due;
//! * `live_cluster`: applies the steps to the nodes;
//! * `backend`: the interface to the processes or containers;
//! * `load` and `workload_runner`: the clients;
//! * `verdicts`: checks the guarantees.
#![expect(
    clippy::print_stderr,
    reason = "whoever waits for an experiment sees how it goes"
)]

mod backend;
mod containers;
mod fault_injector;
mod fault_timeline;
mod keyspace_changes;
mod keyspace_setup;
mod lag_samples;
mod live_cluster;
mod load;
mod op_classifier;
mod orphaned_nodes;
mod power_loss;
mod processes;
pub(super) mod soak;
mod verdicts;
mod waits;
mod workload_runner;
mod zone_links;

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_client::{ReadLevel, WriteOptions};
use meridian_cluster::shutdown_signals::ShutdownSignals;
use meridian_core::catalog::Mode;

use super::experiment::{Experiment, ExperimentKeyspace};
use super::outcome::KeyspaceRun;
use super::workloads::stage::KEYSPACE;
use super::{time_series, unreplicated_writes};
use crate::processes::acked_writes::WriteLedger;
use crate::processes::convergence_checks::{check_zone, wait_for_convergence};
use backend::ClusterBackend;
pub(super) use containers::adapt_to_containers;
pub(super) use containers::undo::restore_containers;
use fault_injector::{InjectedFaults, inject_faults};
use keyspace_setup::wait_until_serving;
use lag_samples::LagSamples;
use live_cluster::LiveCluster;
use load::{ClientHistory, RunningLoad, zones_by_store};
pub(super) use orphaned_nodes::kill_all;
pub(super) use processes::NodeOptions;
use verdicts::{FinalStateProblems, build_verdicts};
use waits::{POLL_INTERVAL, READY_TIMEOUT, error_text};
use workload_runner::{prepare_stage, run_workload};

/// Timeout of a client operation.
const OPERATION_TIMEOUT: Duration = Duration::from_nanos(time_series::OPERATION_TIMEOUT_NS);
/// Timeout of the calls that verify the final state.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(30);

/// One run of an experiment on real nodes, for one keyspace.
pub(super) struct RealTrial<'a> {
    pub(super) experiment: &'a Experiment,
    pub(super) keyspace: &'a ExperimentKeyspace,
    pub(super) seed: u64,
}

/// Runs a future on a new runtime until it completes or a signal interrupts it.
fn until_interrupted<T>(run: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime.map_err(error_text)?.block_on(async {
        let mut signals = ShutdownSignals::new().map_err(error_text)?;
        tokio::select! {
            run = run => run,
            () = signals.recv() => Err("interrupted".to_owned()),
        }
    })
}

impl RealTrial<'_> {
    fn print_status(&self, message: &str) {
        eprintln!("{}: {message}", self.keyspace.label);
    }

    /// Runs the experiment for this keyspace on the nodes of `cluster`, which must already be
    /// serving requests.
    async fn run_on(
        &self,
        mut cluster: LiveCluster<impl ClusterBackend>,
        dir: &Path,
    ) -> Result<KeyspaceRun, String> {
        let clients = cluster.clients(OPERATION_TIMEOUT).await?;
        let zone_names = cluster.backend.zones();
        Box::pin(keyspace_setup::create(
            self.keyspace,
            zone_names.clone(),
            &clients,
        ))
        .await?;
        cluster.shards = self.keyspace.shards.unwrap_or(keyspace_setup::SHARDS);
        cluster
            .disks
            .iter()
            .for_each(power_loss::PowerLossDisks::on_nodes_ready);

        let load = RunningLoad::start(self.experiment, self.keyspace, self.seed, &clients)?;
        let stage = Box::pin(prepare_stage(self.keyspace, &cluster, &load.session, dir)).await?;
        let lags = tokio::spawn(LagSamples::collect(
            clients,
            self.keyspace.policy.mode,
            self.experiment.length_ms,
            load.session.clone(),
        ));
        let faults = async {
            let injected = inject_faults(self.experiment, &mut cluster, &stage).await;
            let healed = cluster.heal().await;
            stage
                .signals
                .is_abandoned
                .store(injected.error.is_some(), Ordering::Relaxed);
            stage.session.stop();
            healed.map(|()| injected)
        };
        let (findings, injected) =
            tokio::join!(run_workload(self.experiment, &stage), Box::pin(faults));
        let (findings, injected) = (findings?, injected?);
        let history = load.finish().await?;

        let mut state = if self.experiment.workload.is_some() && findings.is_none() {
            FinalStateProblems {
                is_abandoned: true,
                ..FinalStateProblems::default()
            }
        } else {
            self.verify_final_state(&cluster, &history.ledger).await?
        };
        let exited = cluster.backend.exited_nodes()?;
        state.findings = findings;
        state.failures.extend(injected.error.clone());
        state.failures.extend(history.read_errors.iter().cloned());
        state.failures.extend(
            exited
                .iter()
                .map(|name| format!("node {name} exited unexpectedly")),
        );

        let mut run = self.report(&injected, &history, &state);
        let lags = lags.await.map_err(error_text)?;
        for (name, series) in zone_names.iter().zip(&mut run.zones) {
            for (step, lag_ms) in (0..).zip(&mut series.lag_ms) {
                *lag_ms = lags.lag_ms(name, step * run.step_ms);
            }
        }
        Ok(run)
    }

    fn report(
        &self,
        injected: &InjectedFaults,
        history: &ClientHistory,
        state: &FinalStateProblems,
    ) -> KeyspaceRun {
        let (experiment, begin_ns) = (&injected.experiment, injected.begin_ns);
        let zones = time_series::by_zone(
            &experiment.topology.zones,
            &history.operations,
            begin_ns,
            experiment.length_ms,
        );

        // Conflicts are counted only in `async` mode. In the other modes all zones write to one
        // store, so a conflict comes from a stale context and not from a partition between zones.
        let can_diverge =
            self.keyspace.policy.mode == Mode::Async && self.experiment.load.clients > 0;
        let in_conflict = u64::try_from(history.in_conflict.len()).ok();
        let workload = state
            .findings
            .as_ref()
            .map(|findings| findings.summary.clone());
        let planned = super::new_run(experiment, self.keyspace);
        KeyspaceRun {
            load: workload.clone().unwrap_or_else(|| planned.load.clone()),
            workload,
            one_zone_only_ms: Some(unreplicated_writes::longest_period_ms(
                experiment,
                self.keyspace,
                &history.operations,
                begin_ns,
            )),
            keys_in_conflict: in_conflict.filter(|_| can_diverge),
            zones,
            verdicts: build_verdicts(self, history, state, begin_ns, injected.period),
            ..planned
        }
    }

    /// Verifies the cluster after the faults have ended: every zone serves requests, all zones
    /// converge, and they store every acknowledged write.
    async fn verify_final_state(
        &self,
        cluster: &LiveCluster<impl ClusterBackend>,
        ledger: &WriteLedger,
    ) -> Result<FinalStateProblems, String> {
        let mut state = FinalStateProblems::default();
        let clients = cluster.clients(VERIFY_TIMEOUT).await?;
        let stores = zones_by_store(self.keyspace, clients.len());
        for zone in stores.iter().flatten() {
            if let Some(client) = clients.get(*zone) {
                state.failures.extend(
                    wait_until_serving(client, ReadLevel::Linearizable)
                        .await
                        .err(),
                );
                let written = client
                    .put("probe-0", "healed", &WriteOptions::default())
                    .await;
                state.failures.extend(written.err().map(error_text));
            }
        }
        if self.keyspace.policy.mode != Mode::Snapshot {
            let client = clients.first().ok_or("the cluster has no zones")?;
            state.divergence = wait_for_convergence(&client.admin(), KEYSPACE).await.err();
        }
        for zone in stores.iter().flatten() {
            let name = self
                .experiment
                .topology
                .zones
                .get(*zone)
                .cloned()
                .unwrap_or_default();
            if let Some(client) = clients.get(*zone) {
                for problem in check_zone(&name, client, ledger).await? {
                    if problem.contains("is neither readable nor replaced") {
                        state.lost.push(problem);
                    } else {
                        state.mismatched.push(problem);
                    }
                }
            }
        }
        for node in cluster.backend.nodes() {
            let log = cluster.backend.log(&node);
            let panics = log.lines().filter(|line| line.contains("panicked at"));
            state
                .failures
                .extend(panics.map(|line| format!("node {node}: {line}")));
        }
        Ok(state)
    }
}
