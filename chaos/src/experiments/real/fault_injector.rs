//! Starts and ends the faults of an experiment while its load runs, and records when they occurred.

use std::time::Duration;

use az::SaturatingAs;
use tokio::time::{Instant, sleep_until};

use super::backend::ClusterBackend;
use super::fault_timeline::{TimelineStep, fault_steps, schedule_steps};
use super::keyspace_changes::await_change;
use super::live_cluster::LiveCluster;
use crate::experiments::experiment::Experiment;
use crate::experiments::fault::{Fault, FaultType, Wait};
use crate::experiments::guarantee_coverage::FaultPeriod;
use crate::workloads::WorkloadSession;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The schedule of a run as it took place.
pub(super) struct InjectedFaults {
    /// The experiment, with the actual times of the faults that use `after`, and the resulting length.
    pub(super) experiment: Experiment,
    /// The time at which the load started, on the session's clock.
    pub(super) begin_ns: u64,
    /// Starts when the first fault has taken effect, so that earlier operations do not count as evidence.
    pub(super) period: FaultPeriod,
    /// What has ended the schedule early.
    pub(super) error: Option<String>,
}

struct FaultInjector<'a, S> {
    experiment: Experiment,
    cluster: &'a mut LiveCluster<S>,
    session: &'a WorkloadSession,
    start: Instant,
    next_progress: Instant,
    first_step_ns: Option<u64>,
}

/// Injects the faults of `experiment`, and returns when its load should stop.
pub(super) async fn inject_faults(
    experiment: &Experiment,
    cluster: &mut LiveCluster<impl ClusterBackend>,
    session: &WorkloadSession,
) -> InjectedFaults {
    let begin_ns = session.now_ns();
    let mut injector = FaultInjector {
        experiment: experiment.clone(),
        cluster,
        session,
        start: Instant::now(),
        next_progress: Instant::now() + PROGRESS_INTERVAL,
        first_step_ns: None,
    };
    let error = Box::pin(injector.run()).await.err();

    let mut period = FaultPeriod::new(&injector.experiment, begin_ns);
    period.from_ns = injector.first_step_ns.unwrap_or(period.from_ns);
    InjectedFaults {
        experiment: injector.experiment,
        begin_ns,
        period,
        error,
    }
}

impl<S: ClusterBackend> FaultInjector<'_, S> {
    async fn run(&mut self) -> Result<(), String> {
        if self
            .experiment
            .faults
            .iter()
            .all(|fault| fault.after.is_none())
        {
            self.apply(schedule_steps(&self.experiment.faults)?).await?;
            self.wait_until(self.experiment.length_ms).await;
            return Ok(());
        }

        let result = self.run_in_sequence().await;
        self.experiment.length_ms = self.now_ms().max(1);
        result
    }

    /// Starts each fault after the previous one is over. The load then continues for the rest of the planned length.
    async fn run_in_sequence(&mut self) -> Result<(), String> {
        let rest_ms = self.experiment.length_ms - self.experiment.last_fault_end_ms();
        for (index, planned) in std::mem::take(&mut self.experiment.faults)
            .into_iter()
            .enumerate()
        {
            if let Some(Wait::Time(pause_ms)) = planned.after {
                self.wait_until(self.now_ms() + pause_ms).await;
            }

            let fault = Fault {
                at_ms: self.now_ms(),
                ..planned
            };
            self.experiment.faults.push(fault.clone());
            self.apply(fault_steps(index, &fault)?).await?;
            self.await_effect(&fault.kind).await?;

            let for_ms = self.now_ms() - fault.at_ms;
            self.experiment.faults.pop();
            self.experiment.faults.push(Fault { for_ms, ..fault });
        }

        self.wait_until(self.now_ms() + rest_ms).await;
        Ok(())
    }

    async fn apply(&mut self, steps: Vec<(u64, TimelineStep)>) -> Result<(), String> {
        for (at_ms, step) in steps {
            self.wait_until(at_ms).await;
            Box::pin(self.cluster.apply_step(step)).await?;
            self.first_step_ns.get_or_insert(self.session.now_ns());
        }
        Ok(())
    }

    /// Waits until a change of the keyspace has finished. Any other fault is over with its last step.
    async fn await_effect(&self, kind: &FaultType) -> Result<(), String> {
        let admin = &self.cluster.admin;
        if let FaultType::ChangeMode(mode) = kind {
            await_change(admin, |keyspace| keyspace.mode == mode.name()).await?;
        } else if let FaultType::Split(shards) = kind {
            await_change(admin, |keyspace| keyspace.shards >= *shards).await?;
        }
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis().saturating_as()
    }

    async fn wait_until(&mut self, at_ms: u64) {
        let end = self.start + Duration::from_millis(at_ms);
        while Instant::now() < end {
            sleep_until(end.min(self.next_progress)).await;
            self.print_progress();
        }
    }

    fn print_progress(&mut self) {
        if Instant::now() < self.next_progress {
            return;
        }
        self.next_progress = Instant::now() + PROGRESS_INTERVAL;

        let (now_ms, (completed, failed)) = (self.now_ms(), self.session.completed_and_failed());
        let faults = self.experiment.faults.iter();
        let active =
            faults.filter(|fault| (fault.at_ms..fault.at_ms + fault.for_ms).contains(&now_ms));
        let active = active.map(|fault| fault.describe(&self.experiment.topology));
        eprintln!(
            "{:3} s  {completed} operations, {failed} failed  {}",
            now_ms / 1_000,
            active.collect::<Vec<_>>().join("; ")
        );
    }
}
