//! Tests of `kv-chaos` on real processes, and checks of the repository's structure and docs.
//!
//! They share one binary, because each additional binary is compiled and linked separately.
#![expect(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test may panic"
)]

mod architecture;
mod ci_report;
mod command_line;
mod doc_links;
mod local;
