//! What runs on the simulated cluster: clients, an operator, and the faults that have several steps.
//!
//! Each is a [`Workload`] in files of its own, and has one line in [`ordinary`].

mod backups;
mod bounds;
mod caches;
mod consumers;
mod counters;
mod erasures;
mod faults;
pub(crate) mod indexes;
mod inspections;
mod key_value;
mod leased_keys;
mod locks;
mod operator;
pub(crate) mod port;
mod reservations;
pub(crate) mod retries;
mod strict_zones;
mod transactions;
mod users;
pub(crate) mod workload;

use crate::scenario::Scenario;
use workload::Workload;

/// Returns the workloads of an ordinary run. Each decides from `scenario` whether it does anything. They are asked
/// for obstacles in this order.
pub(crate) fn ordinary(scenario: &Scenario) -> Vec<Box<dyn Workload>> {
    vec![
        Box::new(faults::wan::WanFaults::new(scenario)),
        Box::new(faults::node_deaths::DeathFaults::new(scenario)),
        Box::new(key_value::KeyValueClients::new(scenario)),
        Box::new(transactions::TransactionClients::new(scenario)),
        Box::new(counters::CounterClients::new(scenario)),
        Box::new(locks::LockClients::new(scenario)),
        Box::new(caches::CacheClients::new(scenario)),
        Box::new(faults::script::ScriptedFaults),
        Box::new(operator::Operator::new(scenario)),
        Box::new(faults::disk_replacement::DiskReplacement),
        Box::new(faults::upgrades::Upgrades),
        Box::new(faults::sole_disk_loss::SoleDiskLoss::default()),
        Box::new(faults::lost_tail::LostTail::default()),
        Box::new(faults::zone_retirement::ZoneRetirement),
        Box::new(faults::scrubs::Scrubs::new(scenario)),
        Box::new(faults::corruption::CorruptionFault::default()),
        Box::new(faults::quotas::Quota),
        Box::new(faults::node_loads::NodeLoads),
        Box::new(backups::Backups::new(scenario)),
        Box::new(strict_zones::StrictZones::new(scenario)),
        Box::new(bounds::Bounds::new(scenario)),
        Box::new(reservations::Reservations::new(scenario)),
        Box::new(retries::Retries::new(scenario)),
        Box::new(inspections::Inspections::new(scenario)),
        Box::new(leased_keys::LeasedKeys::new(scenario)),
        Box::new(consumers::Consumers::new(scenario)),
        Box::new(erasures::Erasures::new(scenario)),
        Box::new(indexes::Indexes::new(scenario)),
    ]
}
