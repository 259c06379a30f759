//! Integration tests of the storage engines: conformance, crashes and disk faults.
//!
//! They share one binary, because each additional binary is compiled and linked separately.
#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test may panic"
)]

mod background_reads;
mod conformance;
mod damaged_directories;
mod journal_crashes;
mod journal_faults;
mod journal_fixture;
mod loads;
mod memory_faults;
#[cfg(feature = "rocks")]
mod purges;
mod rocks_crashes;
mod rocks_recovery;
mod value_file_faults;
mod value_log_crashes;
mod value_log_fixture;
