//! Starts and ends the faults of an experiment while its load runs, and records when they occurred.

use std::sync::atomic::Ordering;
use std::time::Duration;

use az::SaturatingAs;
use tokio::time::{Instant, sleep, sleep_until};

use super::backend::ClusterBackend;
use super::fault_timeline::{TimelineStep, fault_steps, schedule_steps};
use super::keyspace_changes::await_change;
use super::live_cluster::LiveCluster;
use crate::experiments::experiment::Experiment;
use crate::experiments::fault::{Fault, FaultType, Wait};
use crate::experiments::guarantee_coverage::FaultPeriod;
use crate::experiments::workloads::stage::{ModeEvent, POLL_INTERVAL, Stage};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long the load may make no progress while no fault is active.
const STALL_TIMEOUT: Duration = Duration::from_mins(2);

/// The schedule of a run as it took place.
pub(super) struct InjectedFaults {
    /// The experiment, with the actual times of the faults that use `after`, and the resulting length.
    pub(super) experiment: Experiment,
    /// The time at which the load started, on the session's clock.
    pub(super) begin_ns: u64,
    /// Starts when the first fault has taken effect, so that earlier operations do not count as evidence.
    pub(super) period: FaultPeriod,
    /// The error that ended the schedule early.
    pub(super) error: Option<String>,
}

struct FaultInjector<'a, S> {
    experiment: Experiment,
    cluster: &'a mut LiveCluster<S>,
    stage: &'a Stage,
    start: Instant,
    next_progress: Instant,
    first_step_ns: Option<u64>,
}

/// Injects the faults of `experiment`, and returns when its load should stop.
pub(super) async fn inject_faults(
    experiment: &Experiment,
    cluster: &mut LiveCluster<impl ClusterBackend>,
    stage: &Stage,
) -> InjectedFaults {
    let signals = &stage.signals;
    while !signals.has_begun.load(Ordering::Relaxed) && !signals.has_ended.load(Ordering::Relaxed) {
        sleep(POLL_INTERVAL).await;
    }

    let begin_ns = stage.session.now_ns();
    let mut injector = FaultInjector {
        experiment: experiment.clone(),
        cluster,
        stage,
        start: Instant::now(),
        next_progress: Instant::now() + PROGRESS_INTERVAL,
        first_step_ns: None,
    };
    let error = Box::pin(injector.run()).await.err();
    if experiment.local_setting().is_some() {
        injector.experiment.length_ms = injector.now_ms().max(1);
    }

    let mut period = FaultPeriod::new(&injector.experiment, begin_ns);
    period.from_ns = injector.first_step_ns.unwrap_or(period.from_ns);
    if experiment.workload.is_some() {
        period.to_ns = u64::MAX;
    }
    InjectedFaults {
        experiment: injector.experiment,
        begin_ns,
        period,
        error,
    }
}

fn acknowledged_writes(stage: &Stage) -> u64 {
    stage.session.acknowledged_writes()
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
        } else {
            self.run_in_sequence().await?;
        }
        self.wait_for_count(acknowledged_writes, self.experiment.writes_min)
            .await
    }

    /// Starts each fault after the previous one is over. The load then continues for the rest of the planned length.
    async fn run_in_sequence(&mut self) -> Result<(), String> {
        let rest_ms = self.experiment.length_ms - self.experiment.last_fault_end_ms();
        for (index, planned) in std::mem::take(&mut self.experiment.faults)
            .into_iter()
            .enumerate()
        {
            self.wait_for(planned.after).await?;
            if self.has_ended() {
                break;
            }

            let fault = Fault {
                at_ms: self.now_ms(),
                ..planned
            };
            self.experiment.faults.push(fault.clone());
            self.announce(&fault.kind, false);
            self.apply(fault_steps(index, &fault)?).await?;
            self.await_effect(&fault.kind).await?;
            self.announce(&fault.kind, true);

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
            if self.has_ended() {
                break;
            }
            Box::pin(self.cluster.apply_step(step)).await?;
            self.first_step_ns
                .get_or_insert(self.stage.session.now_ns());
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

    /// Notifies the workload of a change of the mode.
    fn announce(&self, kind: &FaultType, is_finished: bool) {
        if let FaultType::ChangeMode(mode) = *kind {
            let at = Instant::now().into_std();
            self.stage.signals.mode_events.lock().push(ModeEvent {
                at,
                mode,
                is_finished,
            });
        }
    }

    /// Returns whether the workload has ended early, after an error or a violation.
    fn has_ended(&self) -> bool {
        self.stage.signals.has_ended.load(Ordering::Relaxed)
    }

    async fn wait_for(&mut self, wait: Option<Wait>) -> Result<(), String> {
        let (count, further): (fn(&Stage) -> u64, _) = match wait {
            None => return Ok(()),
            Some(Wait::Time(pause_ms)) => {
                self.wait_until(self.now_ms() + pause_ms).await;
                return Ok(());
            }
            Some(Wait::Writes(writes)) => (acknowledged_writes, writes),
            Some(Wait::Transfer) => (|stage| stage.signals.transfers.load(Ordering::Relaxed), 1),
        };
        self.wait_for_count(count, count(self.stage) + further)
            .await
    }

    async fn wait_for_count(
        &mut self,
        count: fn(&Stage) -> u64,
        target: u64,
    ) -> Result<(), String> {
        let (mut last, mut changed_at) = (count(self.stage), Instant::now());
        while last < target && !self.has_ended() {
            sleep(POLL_INTERVAL).await;
            self.print_progress();

            let current = count(self.stage);
            if current > last {
                (last, changed_at) = (current, Instant::now());
            } else if changed_at.elapsed() > STALL_TIMEOUT {
                return Err(format!(
                    "the load made no progress for {STALL_TIMEOUT:?}, although no fault was active"
                ));
            }
        }
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis().saturating_as()
    }

    async fn wait_until(&mut self, at_ms: u64) {
        let end = self.start + Duration::from_millis(at_ms);
        while Instant::now() < end && !self.has_ended() {
            sleep_until(end.min(self.next_progress)).await;
            self.print_progress();
        }
    }

    fn print_progress(&mut self) {
        if Instant::now() < self.next_progress {
            return;
        }
        self.next_progress = Instant::now() + PROGRESS_INTERVAL;

        let (now_ms, (completed, failed)) =
            (self.now_ms(), self.stage.session.completed_and_failed());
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
