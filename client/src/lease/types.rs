//! Options and results of lease operations.

use std::time::{Duration, Instant};

use crate::values::lease_ref::LeaseRef;
use crate::values::tokens_and_op_ids::OpId;

/// Options for acquiring a lease.
#[derive(Clone, Debug)]
pub struct LeaseOptions {
    /// The time after which the lease expires unless it is renewed. The default is 10 seconds.
    pub ttl: Duration,
    /// The maximum time to wait while another client holds the lease. With zero, the default, the
    /// call fails with `LEASE_HELD` immediately.
    pub wait: Duration,
    /// The op id of an earlier attempt to acquire the lease, which this call retries. If `None`,
    /// the client generates one.
    pub op_id: Option<OpId>,
}

impl Default for LeaseOptions {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(10),
            wait: Duration::ZERO,
            op_id: None,
        }
    }
}

/// The current state of a held lease, returned by
/// [`Client::lease_show`](crate::Client::lease_show).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseShown {
    /// The name of the lease and the fencing token of its holder.
    pub lease: LeaseRef,
    /// The time after which the lease expires unless it is renewed.
    pub ttl: Duration,
    /// The time at which the lease was acquired, by the cluster's clock, in milliseconds since the
    /// Unix epoch.
    pub acquired_at_ms: u64,
}

/// The result of acquiring or renewing a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseHeld {
    /// The name of the lease and its fencing token.
    pub lease: LeaseRef,
    /// The time after which the lease expires unless it is renewed.
    pub ttl: Duration,
    /// The local time just before the acquire or renew request was sent. The client measures the
    /// TTL from this time.
    pub asked_at: Instant,
}

impl LeaseHeld {
    /// Returns the time from which the holder must treat the lease as lost unless it has renewed
    /// it: 90% of the TTL after `asked_at`.
    pub fn good_until(&self) -> Instant {
        self.asked_at + crate::retries::retry::bounded_timeout(self.ttl).mul_f64(0.9)
    }
}
