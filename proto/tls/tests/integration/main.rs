//! Integration tests of certificates and TLS handshakes.
//!
//! They share one binary, because each additional binary is compiled and linked separately.
#![expect(clippy::panic, clippy::unwrap_used, reason = "a test may panic")]

mod broken;
mod handshakes;
mod renewal;
mod secrets;
mod self_check;
