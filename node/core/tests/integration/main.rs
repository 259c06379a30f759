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

mod alter;
mod catching_up;
mod clocks;
mod cores;
mod cut_off;
mod disk_loss;
mod ended;
mod expiry;
mod forgotten;
mod full_zone;
mod handover;
mod leases;
mod losers;
mod old_disk;
mod promotion;
mod quarantine;
mod restore;
mod retirement;
mod rhythm;
mod sync;
mod three_zones;
mod transactions;
mod two_cores;
mod unlogged;
