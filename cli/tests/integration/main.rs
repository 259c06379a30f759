//! Integration tests that run `kv` against a mock node.
//!
//! They share one binary, because each additional binary is compiled and linked separately.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod backups;
#[path = "../../../proto/tls/tests/integration/broken/mod.rs"]
mod broken;
mod commands;
mod import_export;
mod locks;
mod private_key_leaks;
mod scripts;
mod support;
