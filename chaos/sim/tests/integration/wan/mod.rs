//! Tests on simulated wide-area links: latency, saturated links, regions, and the exact schedules
//! that break each rule of the `sync` fast paths.

mod bounds;
mod descending_scans;
mod follower_commit;
mod forwarded_requests;
mod leader_balance;
mod leader_placement;
mod links;
mod partial_failures;
mod quorum_reads;
mod read_leases;
mod reservations;
mod schedule;
mod seeds;
mod settings;
mod strict_zones;
