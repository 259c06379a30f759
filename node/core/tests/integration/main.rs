//! Integration tests that drive complete cores in simulated time.
//!
//! The tests share one binary, because each additional binary is compiled and linked separately.
#![expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test may panic"
)]

mod admission;
mod alter;
mod alter_handover;
mod bulk_copies;
mod cancel_waiters;
mod catch_up;
mod cluster_clock;
mod copy_pauses;
mod cores;
mod delete_convergence;
mod disk_full;
mod disk_loss;
mod expiry;
mod expiry_without_majority;
mod floor;
mod interrupted_copies;
mod lag;
mod leader_transfer;
mod leases;
mod log_retention;
mod lost_op_ids_and_leases;
mod lww_losers;
mod multi_zone_maps;
mod node_down;
mod partial_partition;
mod promotion;
mod promotion_races;
mod quarantine;
mod reads_in_failover;
mod rejected_retries;
mod replication_batching;
mod restore;
mod retirement;
mod retried_results;
mod single_replica;
mod size_quota;
mod slow_copies;
mod stale_disk;
mod stranded_tombstones;
mod switchover_reads;
mod sync;
mod three_zones;
mod transactions;
mod ttl_changes;
mod two_cores;
