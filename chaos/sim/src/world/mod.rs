//! An ordinary run: all workloads on one cluster, under the faults of the nemesis.
//!
//! * In the *safety* phase, clients generate load and the nemesis injects faults, for the requested duration.
//! * In the *liveness* phase, all faults are healed, all machines are started, and there is no new load. The cluster
//!   must converge within a time limit, and every zone must serve requests. The final state is then checked against the
//!   history, and the latest backup is restored.
//!
//! Invariant: a run depends only on its scenario.

mod final_state;
mod liveness;
mod restore;

use crate::cluster::Cluster;
use crate::cluster::client_events::{ClientEvent, Signal};
use crate::cluster::event::Event;
use crate::run_result::RunResult;
use crate::scenario::Scenario;
use crate::simulation::OrdinarySimulation;
use crate::trace::TraceWriter;

use crate::violation::CheckerResult;
use crate::workloads;

/// An ordinary run that has not started yet.
pub struct World(OrdinarySimulation);

impl World {
    /// Creates the cluster and the workloads of `scenario`.
    pub fn new(scenario: Scenario, trace: TraceWriter) -> Self {
        let workloads = workloads::ordinary(&scenario);
        Self(OrdinarySimulation::new(
            Cluster::new(scenario, trace),
            workloads,
        ))
    }

    /// Runs the simulation to its end, or until the first violation of a guarantee.
    pub fn run(mut self) -> RunResult {
        let violation = self.run_phases().err();
        self.0.cluster.into_result(violation)
    }

    fn run_phases(&mut self) -> CheckerResult {
        let sim = &mut self.0;
        sim.start()?;
        let cluster = &mut sim.cluster;
        cluster
            .queue
            .at(cluster.nemesis.first_fault_at(), Event::Nemesis);
        cluster.queue.at(
            cluster.scenario.duration_ns,
            Event::Client(ClientEvent::Signal(Signal::Heal)),
        );
        sim.run_until_resumed()?;

        liveness::await_convergence(sim)?;

        final_state::check(&sim.cluster)?;

        sim.finish_workloads()?;

        restore::restore_latest_backup(sim)
    }
}
