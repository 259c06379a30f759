//! Enforces the replication lag bound of an async keyspace (`--max-lag`), which guarantees a limit
//! on the writes that are lost with a zone.
//!
//! The leader knows the age of the oldest write that each other zone is missing. While any of these
//! ages exceeds the bound (a *breach*), the keyspace's policy applies to new writes:
//!
//! * `reject` fails them with `RATE_LIMITED`.
//! * `throttle` queues them, and admits one for every two that the slowest zone has acknowledged in
//!   the meantime, so that the backlog shrinks. A partitioned zone acknowledges nothing, so no
//!   write is admitted until the zone is back. A queued write that reaches its deadline is rejected
//!   as well.
//!
//! A write that is rejected here has never been proposed.
//!
//! The bound is not exact in two respects. The lag is sampled once per tick, so writes that are
//! proposed between a breach and the next sample are admitted. A transaction is throttled only by
//! the shard that decides its commit, not by its other shards.
//!
//! Invariant: the queue is in arrival order; a request is only ever added behind those that already
//! wait.

use std::collections::VecDeque;

use az::SaturatingAs;

use super::zone_progress::ZoneReplicationProgress;
use crate::api::request::Request;
use crate::api::request_origin::RequestOrigin;
use crate::api::request_wait::RequestWait;
use crate::catalog::replication_policy::OnLagExceeded;
use crate::consensus::Group;
use crate::error::Error;
use crate::limits::THROTTLED_WRITES_MAX;
use crate::node_context::NodeContext;
use crate::time::{MS, Now};
use crate::tracker::{RequestTracker, RoutedRequest};

/// The minimum time that a rejected client should wait before a retry, in milliseconds. It spans
/// two lag samples.
const RETRY_AFTER_MS: u64 = 100;

/// If the slowest zone has acknowledged nothing for this many milliseconds, throttled writes count
/// as blocked.
const STALL_MS: u64 = 1_000;

/// Queues or rejects a group's new writes while replication to other zones lags more than the
/// keyspace allows.
#[derive(Default)]
pub(crate) struct LagThrottle {
    on_breach: OnLagExceeded,
    /// The age of the oldest write that some zone is missing, or `None` while this lag is within
    /// the keyspace's bound.
    pub(crate) breach_ms: Option<u64>,
    /// The sequence number that the slowest zone had acknowledged at the last lag sample. `None`
    /// before the first sample, and after `reset_if_idle` has discarded the samples.
    acked: Option<u64>,
    /// The time at which `acked` last increased.
    last_progress_ns: u64,
    /// The budget for admitting queued writes. Each acknowledged write adds one, and each admitted
    /// write costs two.
    half_credits: u64,
    queue: VecDeque<(RoutedRequest, Request)>,
}

/// One measurement of how far the other zones trail a group, together with the keyspace's lag
/// policy.
struct LagSample {
    lag_ms: u64,
    bound_ms: u64,
    on_breach: OnLagExceeded,
    /// The highest sequence number of this group's writes that every other zone has acknowledged.
    acked: u64,
}

impl LagThrottle {
    fn rate_limit_error(&self) -> Error {
        Error::RateLimited {
            retry_after_ms: RETRY_AFTER_MS,
            lag_ms: self.breach_ms.unwrap_or(0),
        }
    }

    /// Returns whether new writes cannot succeed now: they are rejected, or are queued while the
    /// slowest zone makes no progress.
    pub(crate) fn is_blocking_writes(&self, now: Now) -> bool {
        let stall_ns = STALL_MS.saturating_mul(MS);
        self.breach_ms.is_some()
            && match self.on_breach {
                OnLagExceeded::Reject => true,
                OnLagExceeded::Throttle => {
                    self.last_progress_ns.saturating_add(stall_ns) <= now.mono_ns
                }
            }
    }

    /// Returns the senders of the queued requests.
    pub(super) fn into_origins(self) -> impl Iterator<Item = RequestOrigin> {
        self.queue.into_iter().map(|(routed, _)| routed.origin)
    }

    /// Applies the keyspace's replication lag limit to a request at its group's leader. Returns the
    /// request if it may proceed now, or `None` if it was queued or rejected.
    pub(crate) fn admit(
        &mut self,
        group: &Group,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        routed: RoutedRequest,
        request: Request,
    ) -> Option<(RoutedRequest, Request)> {
        let Some(op_id) = self.breach_ms.and_then(|_| request.write_op_id()) else {
            return Some((routed, request));
        };
        // A retry of an applied write adds nothing to the lag.
        let Err(error) = group.review_rejection(node, op_id, self.rate_limit_error()) else {
            return Some((routed, request));
        };

        let is_full = self.queue.len() >= THROTTLED_WRITES_MAX;
        match self.on_breach {
            OnLagExceeded::Throttle if !is_full && error == self.rate_limit_error() => {
                tracker.report_wait(routed.origin, RequestWait::Throttle);
                self.queue.push_back((routed, request));
            }
            OnLagExceeded::Throttle | OnLagExceeded::Reject => {
                tracker.respond(routed.origin, Err(error));
            }
        }
        None
    }

    /// Stops treating the lag bound as exceeded, because the keyspace no longer has a bound or this
    /// replica is no longer the leader.
    pub(crate) const fn clear_breach(&mut self) {
        self.breach_ms = None;
    }

    /// Records a new lag measurement: updates whether the lag bound is exceeded, and how many
    /// queued writes may be admitted.
    fn record_sample(&mut self, now: Now, sample: &LagSample) {
        let previous = self.acked.unwrap_or_else(|| {
            self.last_progress_ns = now.mono_ns;
            sample.acked
        });
        self.on_breach = sample.on_breach;
        self.breach_ms = (sample.lag_ms > sample.bound_ms).then_some(sample.lag_ms);
        let newly_acked = sample.acked.saturating_sub(previous);
        self.acked = Some(sample.acked);
        if newly_acked > 0 {
            self.last_progress_ns = now.mono_ns;
        }
        // Unused budget is not carried over, because it would admit a burst of writes later.
        self.half_credits = newly_acked.saturating_add(self.half_credits % 2);
        self.reset_if_idle();
    }

    /// Removes and returns the queued requests that may proceed now. Rejects those that are close
    /// to their deadline.
    pub(crate) fn release_queued(
        &mut self,
        now: Now,
        tracker: &mut RequestTracker,
    ) -> VecDeque<(RoutedRequest, Request)> {
        let allowed = match self.breach_ms {
            Some(_) => (self.half_credits / 2).saturating_as::<usize>(),
            None => self.queue.len(),
        };
        self.half_credits %= 2;
        let is_late = |routed: &RoutedRequest| routed.deadline_ns <= now.after_ms(RETRY_AFTER_MS);
        let error = self.rate_limit_error();
        self.queue.retain(|(routed, _)| {
            if is_late(routed) {
                tracker.respond(routed.origin, Err(error.clone()));
            }
            !is_late(routed)
        });
        let rest = self.queue.split_off(allowed.min(self.queue.len()));
        std::mem::replace(&mut self.queue, rest)
    }

    /// Returns whether the lag is within the bound and no write is queued.
    pub(crate) fn is_idle(&self) -> bool {
        self.breach_ms.is_none() && self.queue.is_empty()
    }

    /// Discards the earlier samples if the lag is within the bound and no write is queued.
    pub(crate) fn reset_if_idle(&mut self) {
        if self.is_idle() {
            *self = Self::default();
        }
    }

    /// Samples the lag, if this replica is the leader and its keyspace has a lag bound.
    pub(crate) fn sample_lag(&mut self, progress: &ZoneReplicationProgress<'_>) {
        let (node, group) = (progress.node, progress.group);
        let Some((bound_ms, on_breach)) = lag_bound(group, node) else {
            return;
        };
        let Some(zones) = group
            .shard()
            .and_then(|_| node.ok_or_report(progress.lag()))
        else {
            return;
        };
        let sample = LagSample {
            lag_ms: zones.iter().map(|lag| lag.lag_ms).max().unwrap_or(0),
            bound_ms,
            on_breach,
            acked: progress.min_acked(),
        };
        self.record_sample(node.now, &sample);
    }
}

/// Returns the keyspace's replication lag bound in milliseconds, and what happens to writes when it
/// is exceeded. `None` if the keyspace has no bound or this replica is not the leader.
pub(crate) fn lag_bound(group: &Group, node: &NodeContext) -> Option<(u64, OnLagExceeded)> {
    let policy = &node.catalog.keyspaces.get(&group.id.keyspace)?.policy;
    let bound_ms = policy.max_lag_ms.filter(|_| group.is_leader())?;
    Some((bound_ms, policy.on_breach))
}
