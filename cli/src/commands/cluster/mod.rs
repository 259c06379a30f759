//! Commands for cluster administration.
//!
//! * `node` adds, lists and removes nodes and zones. It uses `drain` and `await_replication` to
//!   wait until a node or disk can safely be taken away, and `retire_zone` to remove a lost zone.
//! * `recover` and `recovery_report` recover from the loss of a quorum.
//! * `torn_transactions` lists the transactions that a loss has left incomplete.
//! * `upgrade` completes a rolling upgrade.
//! * `network_faults` injects network faults between zones.
//! * `console` prints a login link for the web console.

mod await_replication;
pub(super) mod console;
pub(super) mod drain;
pub(super) mod network_faults;
pub(super) mod node;
mod node_failures;
pub(super) mod recover;
mod recovery_report;
pub(super) mod retire_zone;
pub(super) mod scrub;
pub(super) mod torn_transactions;
pub(super) mod upgrade;
mod zone_settings;
