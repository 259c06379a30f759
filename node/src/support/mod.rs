//! Small helpers that know nothing about the server.

pub(crate) mod log_limiter;
pub(crate) mod task;
