//! The core's types for lease requests, log operations and records.
//!
//! A lease is a name that has at most one holder at a time within a zone. It is stored in the shard
//! that its name hashes to. Each acquisition gets a fencing token that is greater than all earlier
//! ones, so a protected resource can reject requests that carry an older token. A lease that is not
//! renewed within its TTL expires, according to the clock of the group's leader.
//!
//! `shard::leases` applies the log entries, `leader::leases` tracks deadlines and waiters, and
//! `requests::route` routes the requests. See `docs/internals/leases.md`.

use bytes::Bytes;
use meridian_causal::{Hlc, OpId};
use serde::{Deserialize, Serialize};

use crate::api::write::ProposalWaiter;
use crate::ids::KeyspaceId;

/// The number of low bits of a fencing token that hold the acquisition counter. The bits above hold
/// the Raft group's epoch, which increases when the group is recreated.
const COUNTER_BITS: u32 = 48;

/// Identifies one acquisition of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseRef {
    /// The lease's name.
    pub name: Bytes,
    /// The fencing token of the acquisition.
    pub token: u64,
}

impl LeaseRef {
    /// Returns the approximate encoded size in the log, in bytes.
    pub(crate) fn encoded_bytes(&self) -> usize {
        self.name.len().saturating_add(24)
    }
}

/// A request to acquire a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseAcquire {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The lease's name.
    pub name: Bytes,
    /// The time after which the lease expires unless it is renewed.
    pub ttl_ms: u64,
    /// The op id of the acquisition. All retries get the fencing token of the first attempt that
    /// was granted. The op id's timestamp field holds the attempt number.
    pub op_id: OpId,
    /// Whether to wait while another client holds the lease.
    pub wait: bool,
}

impl LeaseAcquire {
    /// Converts this request into a cancellation, which reports that no client waits for this
    /// attempt any longer.
    ///
    /// A cancellation is encoded as a TTL of 0, which nodes of older releases reject.
    #[must_use]
    pub fn into_cancellation(self) -> Self {
        Self {
            ttl_ms: 0,
            wait: false,
            ..self
        }
    }

    pub(crate) const fn is_cancellation(&self) -> bool {
        self.ttl_ms == 0
    }
}

/// A lease that has been granted to a holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// The lease.
    pub lease: LeaseRef,
    /// The time after which the lease expires unless it is renewed.
    pub ttl_ms: u64,
}

/// The log operation that acquires a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcquireLeaseOp {
    /// The lease's name.
    pub name: Bytes,
    /// The time after which the lease expires unless it is renewed.
    pub ttl_ms: u64,
    /// The prospective owner, identified by the `id` field of the request's op id.
    pub owner: u128,
    /// The request that waits for the outcome.
    pub waiter: ProposalWaiter,
}

/// The outcome of a lease operation, which is decided when its entry is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseOutcome {
    /// The owner holds the lease, through this attempt or an earlier one.
    Granted(LeaseGrant),
    /// Another owner holds the lease.
    HeldByOther,
    /// The lease has ended.
    Ended,
    /// The lease could not be ended because it was not held.
    NotHeld,
    /// The shard accepts no more writes, because an alter is replacing its keyspace. Leases must be
    /// acquired in the successor keyspace.
    Moving,
}

/// The change that a log entry made to a lease. The leader updates its lease timers from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease is held.
    Granted(LeaseGrant),
    /// The lease has ended.
    Ended(LeaseRef),
}

/// Returns the fencing token of a group's `counter`-th acquisition.
///
/// Successive groups of one shard and zone have increasing epochs, so tokens increase across groups
/// too.
pub(crate) const fn fencing_token(epoch: u32, counter: u64) -> u64 {
    let (epoch, limit) = (epoch as u64, 1 << COUNTER_BITS);
    (epoch << COUNTER_BITS) | (counter & (limit - 1))
}

/// The stored record of a lease that is held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRecord {
    /// The fencing token of the acquisition.
    pub token: u64,
    /// The time after which the lease expires unless it is renewed.
    pub ttl_ms: u64,
    /// The holder, identified by the `id` field of the op id with which it acquired the lease.
    pub owner: u128,
    /// The time of the acquisition, by the group's clock. Used only for display.
    pub acquired: Hlc,
}

#[cfg(test)]
mod tests {
    use super::fencing_token;

    #[test]
    fn tokens_of_later_epoch_exceed_all_tokens_of_earlier_epoch() {
        assert!(fencing_token(0, 1) < fencing_token(0, 2));
        assert!(fencing_token(0, (1 << 48) - 1) < fencing_token(1, 1));
    }
}
