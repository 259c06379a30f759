//! Integration tests of the client against mock nodes.
//!
//! They share one binary, because each additional binary is compiled and linked separately.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod api_usage;
mod retries;
mod support;
mod transactions;
