//! What runs on the simulated cluster: clients, an operator, and the faults that have several steps.
//!
//! Each is a [`Workload`] in files of its own, and has one line in [`ordinary`].

mod backups;
mod caches;
mod counters;
mod key_value;
mod locks;
pub(crate) mod port;
mod transactions;
mod users;
mod watchers;
pub(crate) mod workload;

use crate::scenario::Scenario;
use workload::Workload;

/// Returns the workloads of an ordinary run. Each decides from `scenario` whether it does anything.
pub(crate) fn ordinary(scenario: &Scenario) -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(key_value::KeyValueClients::new(scenario)),
        Box::new(transactions::TransactionClients::new(scenario)),
        Box::new(counters::CounterClients::new(scenario)),
        Box::new(locks::LockClients::new(scenario)),
        Box::new(caches::CacheClients::new(scenario)),
        Box::new(watchers::WatchClients::new(scenario)),
        Box::new(backups::Backups::new(scenario)),
    ]
}
