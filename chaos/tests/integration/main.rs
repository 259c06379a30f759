//! Integration tests of the simulator, the checkers and the experiments, and checks of the
//! repository's structure and docs.
//!
//! They share one binary, because each additional binary is compiled and linked separately.
#![expect(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test may panic"
)]

mod alter;
mod architecture;
mod backups;
mod caches;
mod corruption;
mod cut_off;
mod disks;
mod local;
mod members;
mod old_disks;
mod pages;
mod promises;
mod promotion;
mod retires;
mod room;
mod same_seed;
mod snapshot;
mod sync;
