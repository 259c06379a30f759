//! Small helpers that know nothing about the server.

pub(crate) mod cgroup;
pub mod log_limiter;
pub mod task;
