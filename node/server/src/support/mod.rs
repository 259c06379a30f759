//! Small helpers that know nothing about the server.

pub mod log_limiter;
pub mod task;
