//! The interface between a workload and the simulation.

use super::port::Port;
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome, Signal};
use crate::cluster::request_translation::Target;
use crate::violation::CheckerResult;

/// Clients, an operator or a source of faults, with their own state, random stream and checks.
pub(crate) trait Workload {
    /// Sets the first timers.
    fn start(&mut self, _port: &mut Port<'_>) {}

    fn on_timer(&mut self, _port: &mut Port<'_>, _timer: usize) -> CheckerResult {
        Ok(())
    }

    /// Sees to which keyspace a node routes a request. Returns `false` to withdraw the request.
    fn on_arrival(&mut self, _port: &mut Port<'_>, _id: CallId, _target: &Target) -> bool {
        true
    }

    /// Handles the response to a request, or its timeout. Either may follow the other.
    fn on_outcome(
        &mut self,
        _port: &mut Port<'_>,
        _id: CallId,
        _outcome: Outcome,
    ) -> CheckerResult {
        Ok(())
    }

    fn on_signal(&mut self, _port: &mut Port<'_>, _signal: Signal) -> CheckerResult {
        Ok(())
    }

    /// Describes what the workload still waits for, after the faults have been healed. If that lasts, the run fails.
    fn obstacle(&mut self, _port: &mut Port<'_>) -> Option<String> {
        None
    }

    /// Checks the converged cluster.
    fn finish(&self, _cluster: &Cluster) -> CheckerResult {
        Ok(())
    }
}

/// The workloads of a run.
pub(crate) trait WorkloadList {
    fn workload(&mut self, index: usize) -> Option<&mut dyn Workload>;
}

impl WorkloadList for Vec<Box<dyn Workload>> {
    fn workload(&mut self, index: usize) -> Option<&mut dyn Workload> {
        Some(self.get_mut(index)?.as_mut())
    }
}

impl WorkloadList for () {
    fn workload(&mut self, _: usize) -> Option<&mut dyn Workload> {
        None
    }
}
