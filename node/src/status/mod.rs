//! This node's own condition.

pub(crate) mod disk_latency;
pub(crate) mod health;
pub(crate) mod rebuild;
pub(crate) mod rebuild_files;
pub(crate) mod scrub;
