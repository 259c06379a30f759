//! Measures and limits how clients use this node.
//!
//! | module | responsibility |
//! |---|---|
//! | `source` | the client and the trace on whose behalf a task runs |
//! | `phases` | divides the duration of a request |
//! | `request_kind` | names the kinds of requests |
//! | `sampler`, `top` | samples requests in fixed memory, and ranks the samples |
//! | `timed_request`, `slow_log` | keeps the latest slow requests |
//! | `viewer` | decides which requests and keys a caller may see |
//! | `monitored_sizes` | keeps the latest sizes of the keyspaces that have a quota |
//! | `rate_limits` | limits the request rate of each user |
//!
//! Invariant: a key leaves this module for a client only through a [`Viewer`], and never in a metric or a log line.

mod monitored_sizes;
mod phases;
mod rate_limits;
mod request_kind;
mod sampler;
mod slow_log;
mod source;
mod timed_request;
pub(crate) mod top;
mod viewer;

use std::time::Duration;

use meridian_core::catalog::Keyspace;
use meridian_proto::admin::v1::ReportedKey;
use tokio::sync::watch;

pub(crate) use monitored_sizes::MonitoredSizes;
pub use phases::Phase;
pub(crate) use phases::PhaseTimer;
pub use rate_limits::RateLimit;
pub(crate) use request_kind::RequestKind;
pub use sampler::{Load, Sample};
pub use source::RequestSource;
pub use timed_request::{TimedRequest, log_if_slow};
pub use viewer::{Viewer, redact_for_zone, reported_key};

/// The usage records of one node.
#[derive(Debug)]
pub struct NodeUsage {
    /// The samples from which `kv top` ranks keys and clients.
    pub sampler: sampler::Sampler,
    /// The latest slow requests.
    pub slow_log: slow_log::SlowLog,
    /// The request rate of each user that has a limit.
    pub rate_limits: rate_limits::RateLimits,
    pub(crate) sizes: watch::Sender<MonitoredSizes>,
}

impl NodeUsage {
    /// Creates empty records. A request is slow if it takes `slow_threshold` or longer.
    pub fn new(slow_threshold: Duration) -> Self {
        Self {
            sampler: sampler::Sampler::default(),
            slow_log: slow_log::SlowLog::new(slow_threshold),
            rate_limits: rate_limits::RateLimits::default(),
            sizes: watch::Sender::default(),
        }
    }

    /// Forgets the requests on the keys of `keyspace` that begin with `prefix`.
    pub(crate) fn forget_keys(&self, keyspace: &Keyspace, prefix: &[u8]) {
        let is_erased = |key: &ReportedKey| {
            key.name.starts_with(prefix) || (key.truncated && prefix.starts_with(&key.name))
        };
        self.sampler.forget_keys(is_erased);
        self.slow_log.forget_keys(&keyspace.name, is_erased);
    }
}
