//! Requests that wait for something: a commit, a read index, another node's answer.
//!
//! Bounded by [`WAITING_MAX`]; each has a deadline, after which it is answered according to what is then known of its
//! effect.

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

/// Bits of a first number: a driver keeps the uppermost eight of 64 to itself, and there is room to count.
const FIRST_BITS: u32 = 55;

/// A request that waits.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) origin: Origin,
    pub(crate) deadline_ns: u64,
    /// The deadline is the core's own, before that of the client: a read not answered by then found no quorum.
    pub(crate) bounded: bool,
    pub(crate) what: What,
    /// Set while another node is asked because it is believed to lead.
    pub(crate) away: Option<Away>,
}

impl Waiter {
    /// Whoever has sent a request that is on its way.
    pub(crate) const fn of(routed: &Routed, what: What) -> Self {
        Self {
            origin: routed.origin,
            deadline_ns: routed.deadline_ns,
            bounded: routed.bounded,
            what,
            away: None,
        }
    }

    /// The core itself.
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

/// Forwarded requests of one node that are remembered: what a link may still repeat.
const HEARD_MAX: usize = 8_192;

/// Requests that another node has forwarded: a link that repeats one must not have it answered twice, since the second
/// answer could deny what the first attempt is about to do.
#[derive(Default)]
pub(crate) struct Heard {
    ids: BTreeSet<RequestId>,
    order: VecDeque<RequestId>,
}

impl Heard {
    /// Whether a request is heard for the first time. What expects no answer has no number, and is always new.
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

/// The requests of one core that wait, by the core's own number.
#[derive(Default)]
pub(crate) struct Waiting {
    by_ticket: BTreeMap<RequestId, Waiter>,
    next: u64,
}

impl Waiting {
    /// Numbers begin at a place drawn at the start, so that those of two starts of a core differ.
    pub(crate) const fn beginning_at(boot: u64) -> Self {
        Self {
            by_ticket: BTreeMap::new(),
            next: boot & ((1 << FIRST_BITS) - 1),
        }
    }

    /// A ticket for a request; it is handed back when too many wait.
    pub(crate) fn enter(&mut self, waiter: Waiter) -> Result<RequestId, Box<Waiter>> {
        if self.by_ticket.len() >= WAITING_MAX {
            return Err(Box::new(waiter));
        }
        Ok(self.add(waiter))
    }

    /// The same, however many wait.
    pub(super) fn add(&mut self, waiter: Waiter) -> RequestId {
        self.next = self.next.saturating_add(1);
        self.by_ticket.insert(RequestId(self.next), waiter);
        RequestId(self.next)
    }

    pub(crate) fn get(&self, ticket: RequestId) -> Option<&Waiter> {
        self.by_ticket.get(&ticket)
    }

    /// Puts back what was taken: it goes on waiting.
    pub(crate) fn put_back(&mut self, ticket: RequestId, waiter: Waiter) {
        self.by_ticket.insert(ticket, waiter);
    }

    pub(crate) fn take(&mut self, ticket: RequestId) -> Option<Waiter> {
        self.by_ticket.remove(&ticket)
    }

    /// Those whose deadline has passed.
    pub(crate) fn expired(&mut self, now: Now) -> Vec<Waiter> {
        self.extract(|waiter| waiter.deadline_ns <= now.mono_ns)
    }

    /// Everybody who waits in a group.
    pub(crate) fn in_group(&mut self, group: GroupId) -> Vec<Waiter> {
        self.extract(|waiter| waiter.what.group() == Some(group))
    }

    /// Those of them whose writes or changes of leases may be done.
    pub(crate) fn writes_in(&mut self, group: GroupId) -> Vec<Waiter> {
        self.extract(|waiter| waiter.what.group() == Some(group) && waiter.what.is_write())
    }

    /// Those of clients, be it by way of another node than `own`.
    pub(crate) fn of_clients(&mut self, own: NodeId) -> Vec<Waiter> {
        self.extract(|waiter| match waiter.origin {
            Origin::Driver(_) => true,
            Origin::Peer(node, _) => node != own,
            Origin::Core | Origin::Inner(_) => false,
        })
    }

    /// Whether another attempt of the same acquisition is on its way through the log.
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

    /// Everything.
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
    /// The answer when what is waited for will not be seen.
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
            // A decision may be in the log.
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
