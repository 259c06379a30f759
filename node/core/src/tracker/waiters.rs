//! The table of requests that wait for a commit, a read index, another node's response or another
//! event.
//!
//! The table holds at most [`WAITERS_MAX`] requests. Each has a deadline, after which it fails with
//! an error that reports whether it may have taken effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::api::core_routing::without_core_index;
use crate::api::lease::LeaseAcquire;
use crate::api::request_origin::RequestOrigin;
use crate::error::{EffectStatus, Error};
use crate::ids::{GroupId, NodeId, RequestId};
use crate::limits::WAITERS_MAX;
use crate::time::Now;
use crate::tracker::RoutedRequest;
use crate::tracker::forward::ForwardedRequest;
use crate::tracker::replica_fallback::ReplicaFallback;
use crate::tracker::wait_reason::{CommitWait, InternalWait, MirrorCall, WaitReason};

/// The number of bits in the first ticket (the id of a waiting request) after a start. The server
/// reserves the top 8 of the 64 bits, and the remaining bit leaves space for tickets to increase.
const FIRST_TICKET_BITS: u32 = 55;

/// A request that waits for an event.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) origin: RequestOrigin,
    pub(crate) deadline_ns: u64,
    /// Whether the core has set a deadline earlier than the client's. A read that misses such a
    /// deadline fails with `NO_QUORUM`.
    pub(crate) deadline_capped: bool,
    pub(crate) reason: WaitReason,
    /// Set while the request is in flight to the presumed leader.
    pub(crate) forwarded: Option<ForwardedRequest>,
    /// Set while a read that any replica can serve is in flight to one of them.
    pub(crate) fallback: Option<Box<ReplicaFallback>>,
    /// Set while a request is in flight to the only node that can serve it.
    pub(crate) addressee: Option<NodeId>,
}

impl Waiter {
    /// Creates a waiter for a routed request.
    pub(crate) const fn for_request(routed: &RoutedRequest, reason: WaitReason) -> Self {
        Self {
            origin: routed.origin,
            deadline_ns: routed.deadline_ns,
            deadline_capped: routed.deadline_capped,
            reason,
            forwarded: None,
            fallback: None,
            addressee: None,
        }
    }

    /// Returns the waiter's sender and deadline, for routing its request to `group` again.
    pub(crate) const fn routed_to(&self, group: GroupId) -> RoutedRequest {
        RoutedRequest {
            origin: self.origin,
            deadline_ns: self.deadline_ns,
            deadline_capped: self.deadline_capped,
            group,
        }
    }

    /// Creates a waiter for an operation that the core started on its own behalf.
    pub(crate) const fn internal(wait: InternalWait, deadline_ns: u64) -> Self {
        Self {
            origin: RequestOrigin::Core,
            deadline_ns,
            deadline_capped: false,
            reason: WaitReason::Internal(wait),
            forwarded: None,
            fallback: None,
            addressee: None,
        }
    }
}

/// The number of forwarded request ids that are retained per peer. It covers the messages that a
/// link may still redeliver.
const DEDUP_IDS_MAX: usize = 8_192;

/// Detects duplicates among the requests that one peer has forwarded.
///
/// A request that a link delivers twice must not be handled twice, because the second response
/// could report a failure while the first attempt is about to take effect.
#[derive(Default)]
pub(crate) struct ForwardDedup {
    ids: BTreeSet<RequestId>,
    order: VecDeque<RequestId>,
}

impl ForwardDedup {
    /// Records `id` and returns whether it is new. One-way requests have id 0 apart from the index
    /// of the sending core, and always count as new.
    pub(crate) fn insert_if_new(&mut self, id: RequestId) -> bool {
        if without_core_index(id) == RequestId(0) {
            return true;
        }
        if !self.ids.insert(id) {
            return false;
        }
        self.order.push_back(id);
        if self.order.len() > DEDUP_IDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.ids.remove(&oldest);
        }
        true
    }
}

/// The waiting requests of one core, indexed by ticket: an id that the core assigns to each.
#[derive(Default)]
pub(crate) struct WaiterTable {
    by_ticket: BTreeMap<RequestId, Waiter>,
    last_ticket: u64,
}

impl WaiterTable {
    /// Creates an empty table. The first ticket is derived from the random `boot_id`, so that
    /// tickets differ between two starts of a core.
    pub(crate) const fn new(boot_id: u64) -> Self {
        Self {
            by_ticket: BTreeMap::new(),
            last_ticket: boot_id & ((1 << FIRST_TICKET_BITS) - 1),
        }
    }

    /// Adds a waiting request and returns the ticket assigned to it. Returns the waiter as the
    /// error if the table is full.
    pub(crate) fn try_add(&mut self, waiter: Waiter) -> Result<RequestId, Box<Waiter>> {
        if self.by_ticket.len() >= WAITERS_MAX {
            return Err(Box::new(waiter));
        }
        Ok(self.add(waiter))
    }

    /// Adds a waiting request and returns the ticket assigned to it, even if the table is full.
    pub(super) fn add(&mut self, waiter: Waiter) -> RequestId {
        self.last_ticket = self.last_ticket.saturating_add(1);
        self.by_ticket.insert(RequestId(self.last_ticket), waiter);
        RequestId(self.last_ticket)
    }

    pub(crate) fn get_mut(&mut self, ticket: RequestId) -> Option<&mut Waiter> {
        self.by_ticket.get_mut(&ticket)
    }

    pub(crate) fn get(&self, ticket: RequestId) -> Option<&Waiter> {
        self.by_ticket.get(&ticket)
    }

    /// Reinserts a request under its previous ticket, so that it continues to wait.
    pub(crate) fn put_back(&mut self, ticket: RequestId, waiter: Waiter) {
        let other = self.by_ticket.insert(ticket, waiter);
        assert!(
            other.is_none(),
            "internal error: two requests wait under one ticket"
        );
    }

    pub(crate) fn take(&mut self, ticket: RequestId) -> Option<Waiter> {
        self.by_ticket.remove(&ticket)
    }

    /// Removes and returns the waiters whose deadline has passed. The deadlines of requests for
    /// mirror pages are compared with `transfer_time`, which excludes the time spent in link queues.
    pub(crate) fn take_expired(&mut self, now: Now, transfer_time: Now) -> Vec<Waiter> {
        self.extract(|waiter| {
            let is_page = matches!(
                waiter.reason,
                WaitReason::Internal(InternalWait::Mirror {
                    call: MirrorCall::Page { .. },
                    ..
                })
            );
            waiter.deadline_ns
                <= if is_page {
                    transfer_time.mono_ns
                } else {
                    now.mono_ns
                }
        })
    }

    /// Checks that every waiter has a deadline within a minute, and that none has outlasted it. A proposed commit
    /// decision has none: it ends with its log entry, or when this core no longer `leads` its group.
    #[cfg(any(test, feature = "injected-bugs"))]
    pub(crate) fn audit(
        &self,
        now: Now,
        transfer_time: Now,
        leads: impl Fn(GroupId) -> bool,
    ) -> Result<(), String> {
        use super::wait_reason::CommitWait;

        let earliest_ns = transfer_time
            .mono_ns
            .saturating_sub(1_000 * crate::time::MS);
        let deciding_group = |waiter: &Waiter| {
            let WaitReason::Internal(InternalWait::Commit(CommitWait::Decision { group, .. })) =
                waiter.reason
            else {
                return None;
            };
            Some(group)
        };
        let will_end = |waiter: &&Waiter| {
            if let Some(group) = deciding_group(waiter) {
                return leads(group);
            }
            // This wait ends with its commit, which only a decision can keep beyond the request's deadline.
            if let WaitReason::Internal(InternalWait::Commit(CommitWait::LevelCommit(commit))) =
                &waiter.reason
            {
                let mut deciding = self.by_ticket.values().filter_map(deciding_group);
                return commit.deadline_ns >= earliest_ns
                    || deciding.any(|group| group == commit.anchor);
            }
            // A deadline of 0 ends the wait at the next tick.
            waiter.deadline_ns == 0
                || (earliest_ns..=now.after_ms(60_000)).contains(&waiter.deadline_ns)
        };
        let endless = self.by_ticket.values().find(|waiter| !will_end(waiter));
        endless.map_or(Ok(()), |waiter| {
            Err(format!("at {now:?}, nothing ends the wait of {waiter:?}"))
        })
    }

    /// Ends the deadline of the waiters whose request was forwarded to `target`. If that was the presumed leader of a group,
    /// `is_selected` must accept the group.
    pub(super) fn expire_sent_to(&mut self, target: NodeId, is_selected: impl Fn(GroupId) -> bool) {
        for waiter in self.by_ticket.values_mut() {
            let forwarded = waiter.forwarded.as_ref();
            let leader = forwarded.filter(|forwarded| is_selected(forwarded.group));
            let leader = leader.map(|forwarded| forwarded.target);
            let replica = waiter.fallback.as_ref().map(|fallback| fallback.target);
            if leader.or(replica).or(waiter.addressee) == Some(target) {
                waiter.deadline_ns = 0;
            }
        }
    }

    /// Removes and returns the waiters that depend on `group`.
    pub(crate) fn take_for_group(&mut self, group: GroupId) -> Vec<Waiter> {
        self.extract(|waiter| waiter.reason.group() == Some(group))
    }

    /// Removes and returns the waiters of `group` whose write or lease change may still take
    /// effect.
    pub(crate) fn take_writes_for_group(&mut self, group: GroupId) -> Vec<Waiter> {
        self.extract(|waiter| waiter.reason.group() == Some(group) && waiter.reason.is_write())
    }

    /// Removes and returns the waiters of client requests, including those that a node other than
    /// `this_node` has forwarded.
    pub(crate) fn take_client_requests(&mut self, this_node: NodeId) -> Vec<Waiter> {
        self.extract(|waiter| match waiter.origin {
            RequestOrigin::Driver(_) => true,
            RequestOrigin::Peer(node, _) => node != this_node,
            RequestOrigin::Core | RequestOrigin::Internal(_) => false,
        })
    }

    /// Returns whether another attempt of the same lease acquisition is waiting to be committed.
    pub(crate) fn has_other_attempt(&self, group: GroupId, attempt: &LeaseAcquire) -> bool {
        let is_another = |waiter: &Waiter| {
            let WaitReason::LeaseAcquire(other_group, other) = &waiter.reason else {
                return false;
            };
            let identity = (*other_group, &other.name, other.op_id.id);
            identity == (group, &attempt.name, attempt.op_id.id) && other.op_id != attempt.op_id
        };
        self.by_ticket.values().any(is_another)
    }

    /// Removes and returns all waiters.
    pub(crate) fn take_all(&mut self) -> Vec<Waiter> {
        self.extract(|_| true)
    }

    fn extract(&mut self, matches: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let tickets: Vec<RequestId> = self
            .by_ticket
            .iter()
            .filter(|(_, waiter)| matches(waiter))
            .map(|(ticket, _)| *ticket)
            .collect();
        tickets
            .iter()
            .filter_map(|ticket| self.by_ticket.remove(ticket))
            .collect()
    }
}

impl WaitReason {
    /// Returns the error for a waiter that will never observe the event that it waits for.
    pub(crate) fn timeout_error(&self) -> Error {
        match self {
            Self::Forwarded(error) => error.clone(),
            Self::Write(_, op_id, _) => Error::OutcomeUnknown { op_id: *op_id },
            Self::Read(..)
            | Self::StalenessProbe(_)
            | Self::Level(_)
            | Self::LeaseRenew(..)
            | Self::LeaseCheck(_)
            | Self::TxnInquiry(..)
            | Self::ShardLevel(..)
            | Self::ViewConfirm(..)
            | Self::ViewPin(..)
            | Self::Internal(
                InternalWait::Commit(CommitWait::Vote { .. } | CommitWait::ShardLevel { .. })
                | InternalWait::DecisionAck { .. }
                | InternalWait::Inquiry { .. }
                | InternalWait::ViewPin(_)
                | InternalWait::ViewConfirm { .. }
                | InternalWait::StalenessProbe(_)
                | InternalWait::ZoneRead(_)
                | InternalWait::Handover(..)
                | InternalWait::Inheritance(_)
                | InternalWait::Carrier(_)
                | InternalWait::Mirror { .. },
            ) => Error::DeadlineExceeded {
                effect: EffectStatus::None,
            },
            Self::Internal(InternalWait::Commit(CommitWait::LevelCommit(commit))) => {
                Error::OutcomeUnknown {
                    op_id: commit.op_id,
                }
            }
            Self::MirrorCut => crate::tracker::wait_reason::MIRROR_TIMEOUT_ERROR,
            // The operation may already be in the log.
            Self::Control
            | Self::LeaseEnd(_)
            | Self::Internal(InternalWait::Commit(CommitWait::Decision { .. })) => {
                Error::DeadlineExceeded {
                    effect: EffectStatus::Unknown,
                }
            }
            Self::ZoneAcks(acks) => acks.not_reached_error(Vec::new(), acks.zones),
            Self::LeaseAcquire(_, acquire) => Error::OutcomeUnknown {
                op_id: acquire.op_id,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id of request `ticket` as a peer's second core sends it.
    const fn from_second_core(ticket: u64) -> RequestId {
        RequestId(1 << (FIRST_TICKET_BITS + 1) | ticket)
    }

    #[test]
    fn one_way_requests_of_every_core_are_never_duplicates() {
        let mut dedup = ForwardDedup::default();
        for id in [RequestId(0), from_second_core(0)] {
            assert_eq!(without_core_index(id), RequestId(0));
            assert!(dedup.insert_if_new(id));
            assert!(dedup.insert_if_new(id));
        }
    }

    #[test]
    fn a_request_is_a_duplicate_only_if_the_same_core_sent_it_before() {
        let mut dedup = ForwardDedup::default();
        assert!(dedup.insert_if_new(RequestId(7)));
        assert!(dedup.insert_if_new(from_second_core(7)));
        assert!(!dedup.insert_if_new(RequestId(7)));
        assert!(!dedup.insert_if_new(from_second_core(7)));
    }
}
