//! The table of requests that wait for a commit, a read index, another node's response or another
//! event.
//!
//! The table holds at most [`WAITERS_MAX`] requests. Each has a deadline, after which it fails with
//! an error that reports whether it may have taken effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::api::lease::LeaseAcquire;
use crate::api::origin::Origin;
use crate::desk::Routed;
use crate::desk::pending::{Own, What};
use crate::desk::send::Away;
use crate::error::{EffectOf, Error};
use crate::ids::{GroupId, NodeId, RequestId};
use crate::limits::WAITING_MAX;
use crate::time::Now;

/// The number of bits in the first ticket. The driver reserves the top 8 of the 64 bits, and the
/// remaining bit leaves space for tickets to increase.
const FIRST_BITS: u32 = 55;

/// A request that waits for an event.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) origin: Origin,
    pub(crate) deadline_ns: u64,
    /// Whether the core has set a deadline earlier than the client's. A read that misses such a
    /// deadline fails with `NO_QUORUM`.
    pub(crate) bounded: bool,
    pub(crate) what: What,
    /// Set while the request is in flight to the presumed leader.
    pub(crate) away: Option<Away>,
}

impl Waiter {
    /// Creates a waiter for a routed request.
    pub(crate) const fn of(routed: &Routed, what: What) -> Self {
        Self {
            origin: routed.origin,
            deadline_ns: routed.deadline_ns,
            bounded: routed.bounded,
            what,
            away: None,
        }
    }

    /// Creates a waiter for an operation that the core started on its own behalf.
    pub(crate) const fn own(own: Own, deadline_ns: u64) -> Self {
        Self {
            origin: Origin::Core,
            deadline_ns,
            bounded: false,
            what: What::Own(own),
            away: None,
        }
    }
}

/// The number of forwarded request ids that are retained per peer. It covers the messages that a
/// link may still redeliver.
const HEARD_MAX: usize = 8_192;

/// Detects duplicates among the requests that one peer has forwarded.
///
/// A request that a link delivers twice must not be handled twice, because the second response
/// could report a failure while the first attempt is about to take effect.
#[derive(Default)]
pub(crate) struct Heard {
    ids: BTreeSet<RequestId>,
    order: VecDeque<RequestId>,
}

impl Heard {
    /// Records `id` and returns whether it is new. One-way requests have id 0, and always count as
    /// new.
    pub(crate) fn is_new(&mut self, id: RequestId) -> bool {
        if id == RequestId(0) {
            return true;
        }
        if !self.ids.insert(id) {
            return false;
        }
        self.order.push_back(id);
        if self.order.len() > HEARD_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.ids.remove(&oldest);
        }
        true
    }
}

/// The waiting requests of one core, indexed by the ticket that the core assigned to each.
#[derive(Default)]
pub(crate) struct Waiting {
    by_ticket: BTreeMap<RequestId, Waiter>,
    next: u64,
}

impl Waiting {
    /// Creates an empty table. The first ticket is derived from the random `boot_id`, so that
    /// tickets differ between two starts of a core.
    pub(crate) const fn beginning_at(boot: u64) -> Self {
        Self {
            by_ticket: BTreeMap::new(),
            next: boot & ((1 << FIRST_BITS) - 1),
        }
    }

    /// Adds a waiter and returns its ticket. Returns the waiter as the error if the table is full.
    pub(crate) fn enter(&mut self, waiter: Waiter) -> Result<RequestId, Box<Waiter>> {
        if self.by_ticket.len() >= WAITING_MAX {
            return Err(Box::new(waiter));
        }
        Ok(self.add(waiter))
    }

    /// Adds a waiter and returns its ticket, even if the table is full.
    pub(super) fn add(&mut self, waiter: Waiter) -> RequestId {
        self.next = self.next.saturating_add(1);
        self.by_ticket.insert(RequestId(self.next), waiter);
        RequestId(self.next)
    }

    pub(crate) fn get(&self, ticket: RequestId) -> Option<&Waiter> {
        self.by_ticket.get(&ticket)
    }

    /// Reinserts a waiter under its previous ticket, so that it continues to wait.
    pub(crate) fn put_back(&mut self, ticket: RequestId, waiter: Waiter) {
        self.by_ticket.insert(ticket, waiter);
    }

    pub(crate) fn take(&mut self, ticket: RequestId) -> Option<Waiter> {
        self.by_ticket.remove(&ticket)
    }

    /// Removes and returns the waiters whose deadline has passed.
    pub(crate) fn expired(&mut self, now: Now) -> Vec<Waiter> {
        self.extract(|waiter| waiter.deadline_ns <= now.mono_ns)
    }

    /// Removes and returns the waiters that depend on `group`.
    pub(crate) fn in_group(&mut self, group: GroupId) -> Vec<Waiter> {
        self.extract(|waiter| waiter.what.group() == Some(group))
    }

    /// Removes and returns the waiters of `group` whose write or lease change may still take
    /// effect.
    pub(crate) fn writes_in(&mut self, group: GroupId) -> Vec<Waiter> {
        self.extract(|waiter| waiter.what.group() == Some(group) && waiter.what.is_write())
    }

    /// Removes and returns the waiters of client requests, including those that a node other than
    /// `this_node` has forwarded.
    pub(crate) fn of_clients(&mut self, own: NodeId) -> Vec<Waiter> {
        self.extract(|waiter| match waiter.origin {
            Origin::Driver(_) => true,
            Origin::Peer(node, _) => node != own,
            Origin::Core | Origin::Inner(_) => false,
        })
    }

    /// Returns whether another attempt of the same lease acquisition is waiting to be committed.
    pub(crate) fn is_asked_again(&self, group: GroupId, attempt: &LeaseAcquire) -> bool {
        let is_another = |waiter: &Waiter| {
            let What::Acquire(of, other) = &waiter.what else {
                return false;
            };
            let same = (*of, &other.name, other.op_id.id);
            same == (group, &attempt.name, attempt.op_id.id) && other.op_id != attempt.op_id
        };
        self.by_ticket.values().any(is_another)
    }

    /// Removes and returns all waiters.
    pub(crate) fn all(&mut self) -> Vec<Waiter> {
        self.extract(|_| true)
    }

    fn extract(&mut self, wanted: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let tickets: Vec<RequestId> = self
            .by_ticket
            .iter()
            .filter(|(_, waiter)| wanted(waiter))
            .map(|(ticket, _)| *ticket)
            .collect();
        tickets
            .iter()
            .filter_map(|ticket| self.by_ticket.remove(ticket))
            .collect()
    }
}

impl What {
    /// Returns the error for a waiter that will never observe the event that it waits for.
    pub(crate) fn unseen(&self) -> Error {
        match self {
            Self::Forwarded(unheard) => unheard.clone(),
            Self::Write(_, op_id, _) => Error::OutcomeUnknown { op_id: *op_id },
            Self::Read(..)
            | Self::Measure(_)
            | Self::Level(_)
            | Self::Renew(..)
            | Self::LeaseCheck(_)
            | Self::Inquire(..)
            | Self::Confirm(..)
            | Self::Pin(..)
            | Self::Own(
                Own::Vote { .. }
                | Own::Settle { .. }
                | Own::Inquiry { .. }
                | Own::Pin(_)
                | Own::Confirm { .. }
                | Own::Measure(_)
                | Own::ZoneRead(_)
                | Own::Handover(..)
                | Own::Mirror { .. },
            ) => Error::DeadlineExceeded {
                effect: EffectOf::None,
            },
            Self::Mirrored => crate::desk::pending::UNSEEN,
            // The operation may already be in the log.
            Self::Control | Self::EndLease(_) | Self::Own(Own::Decision { .. }) => {
                Error::DeadlineExceeded {
                    effect: EffectOf::Unknown,
                }
            }
            Self::Reach(reach) => reach.not_reached(Vec::new(), reach.zones),
            Self::Acquire(_, acquire) => Error::OutcomeUnknown {
                op_id: acquire.op_id,
            },
        }
    }
}
