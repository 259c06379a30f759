//! Commands for cluster administration.
//!
//! * `node` adds, lists and removes nodes and zones. It uses `drain` and `await_replication` to
//!   wait until a node or disk can safely be taken away, and `retire_zone` to remove a lost zone.
//! * `upgrade` completes a rolling upgrade.
//! * `network_faults` injects network faults between zones.
//! * `console` prints a login link for the web console.

mod await_replication;
pub(super) mod console;
mod drain;
pub(super) mod network_faults;
pub(super) mod node;
mod node_failures;
pub(super) mod retire_zone;
pub(super) mod scrub;
pub(super) mod upgrade;
mod zone_settings;
