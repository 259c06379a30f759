//! Integration tests of the simulator and the checkers.
//!
//! They share one binary, because each additional binary is compiled and linked separately.
#![expect(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test may panic"
)]

mod alter;
mod backups;
mod caches;
mod catch_up;
mod collections;
mod corruption;
mod determinism;
mod disasters;
mod disk_full;
mod disk_replacement;
mod features;
mod feed;
mod get_rounds;
mod guarantees;
mod idle;
mod lying_disks;
mod membership;
mod node_deaths;
mod partial_partition;
mod promotion;
mod rebuilds;
mod request_kinds;
mod results;
mod retained_copies;
mod scripted_recovery;
mod situations;
mod snapshot;
mod splits;
mod stale_disks;
mod sync;
mod upgrades;
#[cfg(test)]
mod wan;
mod zone_losses;
mod zone_retirement;
