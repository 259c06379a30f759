//! A bound on lag (`--max-lag` of async keyspaces): how much is lost when a zone is lost is a promise, not a graph.
//!
//! A leader knows the age of the oldest effect that each other zone lacks. While one is older than the bound, new writes
//! are refused with `RATE_LIMITED` (`reject`), or kept in a queue that lets half as many through as the slowest zone has
//! taken in meanwhile (`throttle`): so the backlog shrinks. A zone that is cut off takes nothing in, hence nothing gets
//! through until it is back; what waits past its deadline is refused as well. Nothing refused here was proposed.
//!
//! What it is not exact about: lag is looked at once per tick, so what is proposed between the breach and the next look
//! goes through. A transaction is held back by the shard that decides it, not by its other shards.
//!
//! Invariant: a queue is in order; a request enters it only behind what waits already.

use std::collections::VecDeque;

use super::zone_progress::ZoneProgress;
use crate::api::origin::Origin;
use crate::api::request::Request;
use crate::catalog::policy::OnBreach;
use crate::consensus::Group;
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::limits::THROTTLED_MAX;
use crate::node::Node;
use crate::time::{MS, Now};

/// When a refused writer may try again, at least, in milliseconds: two looks at the lag.
const RETRY_AFTER_MS: u64 = 100;

/// A zone that has taken nothing in for so long lets nothing through, in milliseconds.
const STUCK_MS: u64 = 1_000;

/// Of a group whose keyspace has a bound.
#[derive(Default)]
pub(crate) struct Backpressure {
    on_breach: OnBreach,
    /// Age of the oldest effect that some zone lacks; `None` while within the bound.
    pub(crate) breach_ms: Option<u64>,
    /// What the slowest zone had acknowledged when that was looked at; `None`: it was not since the last breach.
    taken_in: Option<u64>,
    /// When that was last more than before.
    moved_ns: u64,
    /// Half writes that may go through.
    halves: u64,
    queue: VecDeque<(Routed, Request)>,
}

/// How far the other zones are behind a group, of which the keyspace bounds that.
struct Behind {
    lag_ms: u64,
    bound_ms: u64,
    on_breach: OnBreach,
    /// What every other zone has acknowledged of this group's writes.
    taken_in: u64,
}

impl Backpressure {
    fn refusal(&self) -> Error {
        Error::RateLimited {
            retry_after_ms: RETRY_AFTER_MS,
            lag_ms: self.breach_ms.unwrap_or(0),
        }
    }

    /// Whether new writes are refused, or wait in vain.
    pub(crate) fn lets_nothing_through(&self, now: Now) -> bool {
        let stuck_ns = STUCK_MS.saturating_mul(MS);
        self.breach_ms.is_some()
            && match self.on_breach {
                OnBreach::Reject => true,
                OnBreach::Throttle => self.moved_ns.saturating_add(stuck_ns) <= now.mono_ns,
            }
    }

    /// Who waits.
    pub(super) fn into_origins(self) -> impl Iterator<Item = Origin> {
        self.queue.into_iter().map(|(routed, _)| routed.origin)
    }

    /// Takes a request that must not go on now, at the leader of its group; hands back one that may.
    pub(crate) fn hold_back(
        &mut self,
        desk: &mut Desk,
        routed: Routed,
        request: Request,
    ) -> Option<(Routed, Request)> {
        if self.breach_ms.is_none() || !is_new_write(&request) {
            return Some((routed, request));
        }
        let full = self.queue.len() >= THROTTLED_MAX;
        match self.on_breach {
            OnBreach::Throttle if !full => self.queue.push_back((routed, request)),
            OnBreach::Throttle | OnBreach::Reject => {
                desk.answer(routed.origin, Err(self.refusal()));
            }
        }
        None
    }

    /// The group has no bound any more, or is led elsewhere.
    pub(crate) const fn end(&mut self) {
        self.breach_ms = None;
    }

    /// Notes how far the other zones are.
    fn look_at(&mut self, now: Now, behind: &Behind) {
        let before = self.taken_in.unwrap_or_else(|| {
            self.moved_ns = now.mono_ns;
            behind.taken_in
        });
        self.on_breach = behind.on_breach;
        self.breach_ms = (behind.lag_ms > behind.bound_ms).then_some(behind.lag_ms);
        let more = behind.taken_in.saturating_sub(before);
        self.taken_in = Some(behind.taken_in);
        if more > 0 {
            self.moved_ns = now.mono_ns;
        }
        // What was not used is not saved up: it would let a burst through later.
        self.halves = more.saturating_add(self.halves % 2);
        self.settle();
    }

    /// What may go on now. Who cannot wait any longer is told.
    pub(crate) fn let_through(&mut self, now: Now, desk: &mut Desk) -> VecDeque<(Routed, Request)> {
        let allowed = match self.breach_ms {
            Some(_) => usize::try_from(self.halves / 2).unwrap_or(usize::MAX),
            None => self.queue.len(),
        };
        self.halves %= 2;
        let late = |routed: &Routed| routed.deadline_ns <= now.after_ms(RETRY_AFTER_MS);
        let refusal = self.refusal();
        self.queue.retain(|(routed, _)| {
            if late(routed) {
                desk.answer(routed.origin, Err(refusal.clone()));
            }
            !late(routed)
        });
        let rest = self.queue.split_off(allowed.min(self.queue.len()));
        std::mem::replace(&mut self.queue, rest)
    }

    /// Nothing is held back.
    pub(crate) fn is_idle(&self) -> bool {
        self.breach_ms.is_none() && self.queue.is_empty()
    }

    /// Then what was looked at is forgotten.
    pub(crate) fn settle(&mut self) {
        if self.is_idle() {
            *self = Self::default();
        }
    }

    /// Measures the lag, if this replica leads and its keyspace bounds the lag.
    pub(crate) fn look_at_lag(&mut self, progress: &ZoneProgress<'_>) {
        let (node, group) = (progress.node, progress.group);
        let Some((bound_ms, on_breach)) = lag_bound(group, node) else {
            return;
        };
        let Some(zones) = group.shard().and_then(|_| node.reported(progress.lag())) else {
            return;
        };
        let behind = Behind {
            lag_ms: zones.iter().map(|lag| lag.lag_ms).max().unwrap_or(0),
            bound_ms,
            on_breach,
            taken_in: progress.taken_in(),
        };
        self.look_at(node.now, &behind);
    }
}

/// Whether a request is a client's write, as far as lag and the placement of leaders are concerned.
pub(crate) const fn is_new_write(request: &Request) -> bool {
    match request {
        Request::Write(_)
        | Request::WriteAt { .. }
        | Request::LeasedWrite { .. }
        | Request::Transact(_) => true,
        Request::Read(_)
        | Request::KeyspaceCreate(_)
        | Request::KeyspaceAlter(_)
        | Request::AlterReport { .. }
        | Request::Nodes(_)
        | Request::Users(_)
        | Request::Conflicts(_)
        | Request::KeyspaceDelete { .. }
        | Request::Lag { .. }
        | Request::Groups
        | Request::Backup(_)
        | Request::Copies
        | Request::UpgradeFinish
        | Request::Reincarnate { .. }
        | Request::ViewOpen { .. }
        | Request::ViewClose { .. }
        | Request::AtHome(_)
        | Request::Mirrors { .. }
        | Request::Inner(_)
        | Request::LeaseAcquire(_)
        | Request::LeaseRenew { .. }
        | Request::LeaseEnd { .. } => false,
    }
}

/// The bound on lag, where this replica leads and its keyspace has one.
pub(crate) fn lag_bound(group: &Group, node: &Node) -> Option<(u64, OnBreach)> {
    let policy = &node.catalog.keyspaces.get(&group.id.keyspace)?.policy;
    let bound_ms = policy.max_lag_ms.filter(|_| group.leads())?;
    Some((bound_ms, policy.on_breach))
}
