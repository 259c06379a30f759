//! When an operation is tried again, and which error it ends with.

pub(crate) mod failed_attempts;
pub(crate) mod rate_limit_wait;
pub(crate) mod retry;
