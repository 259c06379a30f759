//! What runs on the simulated cluster: clients, an operator, and the faults that have several steps.
//!
//! Each is a [`Workload`] in files of its own, and has one line in [`ordinary`].

mod locks;
pub(crate) mod port;
pub(crate) mod workload;

use crate::scenario::Scenario;
use workload::Workload;

/// Returns the workloads of an ordinary run. Each decides from `scenario` whether it does anything.
pub(crate) fn ordinary(scenario: &Scenario) -> Vec<Box<dyn Workload>> {
    vec![Box::new(locks::LockClients::new(scenario))]
}
