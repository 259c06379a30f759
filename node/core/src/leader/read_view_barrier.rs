//! Delays a group's write outcomes and read responses while a *view* (a point-in-time read
//! snapshot) of several shards is being opened.
//!
//! The shards of a view are *pinned* one after another, that is, their current state is captured.
//! The view still represents one point in time, because nothing that happens in a group after its
//! pin is exposed before the last shard is pinned (`docs/internals/transactions.md`). Each view
//! opens a *hold* on the group for that time. Only responses are delayed; logging, replication and
//! apply continue.
//!
//! A second view may be pinned in the meantime, and may include writes whose outcomes are held back
//! for the first. Its pin is acknowledged only after those outcomes have been released. Otherwise a
//! reader of the second view could see a write that the first view excludes before the first view
//! is complete.
//!
//! Invariant: responses are released in order, at the latest when the last hold that was open on
//! their arrival has ended.

use std::collections::{BTreeMap, VecDeque};

use crate::consensus::AppliedOpOutcome;
use crate::ids::RequestId;
use crate::time::Now;

/// Delays a group's responses while views are being opened. Each such view has one *hold* on the
/// group.
#[derive(Debug, Default)]
pub(crate) struct ReadViewBarrier {
    /// One hold for each view that is delaying responses, numbered in the order in which they
    /// began.
    holds: BTreeMap<u64, ViewHold>,
    newest_hold: u64,
    delayed: VecDeque<HeldResponses>,
}

/// One view's request to delay a group's responses.
#[derive(Debug)]
struct ViewHold {
    view: u64,
    /// The log index at which the view has pinned the group.
    index: u64,
    until_ns: u64,
}

/// Responses that are delayed because they became ready while a read snapshot of several shards was
/// being opened.
#[derive(Debug)]
struct HeldResponses {
    /// The number of the newest hold (a read snapshot's request to delay responses) when these
    /// responses became ready. They are released once all holds up to this one have ended.
    through_hold: u64,
    responses: ReadyResponses,
}

/// The write outcomes and the ids of the read requests for which a group is ready to respond.
#[derive(Debug, Default)]
pub(crate) struct ReadyResponses {
    pub(crate) outcomes: Vec<AppliedOpOutcome>,
    pub(crate) reads: Vec<RequestId>,
}

impl ReadViewBarrier {
    /// Starts to hold back responses while the read snapshot `view` is being opened, at most until
    /// `until_ns`. The snapshot includes the log up to `index`.
    pub(crate) fn begin_hold(&mut self, view: u64, index: u64, until_ns: u64) {
        self.newest_hold = self.newest_hold.saturating_add(1);
        self.holds.insert(
            self.newest_hold,
            ViewHold {
                view,
                index,
                until_ns,
            },
        );
    }

    /// Returns the last log index that followers may expose to clients.
    pub(crate) fn fence(&self) -> u64 {
        self.holds
            .values()
            .next()
            .map_or(u64::MAX, |oldest| oldest.index)
    }

    /// Returns the views that began to hold back responses before `view` did. Empty unless they
    /// still delay write outcomes from before `view` began.
    pub(crate) fn views_ahead_of(&self, view: u64) -> Vec<u64> {
        let own = self.hold_number(view);
        let is_in_view = |entry: &HeldResponses| {
            entry.through_hold < own && !entry.responses.outcomes.is_empty()
        };
        if !self.delayed.iter().any(is_in_view) {
            return Vec::new();
        }
        self.holds.range(..own).map(|(_, hold)| hold.view).collect()
    }

    /// Delays the response to the request `ticket`, which added this shard to the read snapshot
    /// `view`, until all responses that were ready before that have been released.
    pub(crate) fn defer_pin(&mut self, view: u64, ticket: RequestId) {
        let own = self.hold_number(view);
        let position = self
            .delayed
            .partition_point(|entry| entry.through_hold < own);
        let entry = HeldResponses {
            through_hold: own.saturating_sub(1),
            responses: ReadyResponses {
                outcomes: Vec::new(),
                reads: vec![ticket],
            },
        };
        self.delayed.insert(position, entry);
    }

    fn hold_number(&self, view: u64) -> u64 {
        let open = self.holds.iter().find(|(_, hold)| hold.view == view);
        open.map_or(0, |(number, _)| *number)
    }

    /// Stops holding back responses for the read snapshot `view`.
    pub(crate) fn end_hold(&mut self, view: u64) {
        self.holds.retain(|_, hold| hold.view != view);
    }

    /// Stops holding back responses for the views that have taken too long to open. Returns the ids
    /// of those views, which are now invalid.
    pub(crate) fn expire_holds(&mut self, now: Now) -> Vec<u64> {
        let expired = self
            .holds
            .values()
            .filter(|hold| hold.until_ns <= now.mono_ns);
        let expired: Vec<u64> = expired.map(|hold| hold.view).collect();
        for view in &expired {
            self.end_hold(*view);
        }
        expired
    }

    /// Stops holding back responses for any view, because this replica is no longer the leader. The
    /// delayed responses may be sent, since all of them are committed. The affected views are
    /// rejected when they are confirmed.
    pub(super) fn without_holds(mut self) -> Self {
        self.holds.clear();
        self
    }

    /// Accepts newly ready responses, and delays them if a read snapshot is being opened. Returns
    /// all responses, earlier or new, that may be sent now.
    pub(crate) fn pass_through(&mut self, responses: ReadyResponses) -> ReadyResponses {
        if self.holds.is_empty() && self.delayed.is_empty() {
            return responses;
        }
        if !responses.outcomes.is_empty() || !responses.reads.is_empty() {
            let through = if self.holds.is_empty() {
                0
            } else {
                self.newest_hold
            };
            self.delayed.push_back(HeldResponses {
                through_hold: through,
                responses,
            });
        }
        let first_open = self.holds.keys().next().copied().unwrap_or(u64::MAX);
        let mut released = ReadyResponses::default();
        while let Some(entry) = self
            .delayed
            .pop_front_if(|entry| entry.through_hold < first_open)
        {
            released.outcomes.extend(entry.responses.outcomes);
            released.reads.extend(entry.responses.reads);
        }
        released
    }

    /// Returns whether no read snapshot is holding back responses, and no response is delayed.
    pub(super) fn is_empty(&self) -> bool {
        self.holds.is_empty() && self.delayed.is_empty()
    }

    /// Returns whether any delayed response may be released now.
    pub(crate) fn has_releasable(&self) -> bool {
        let first_open = self.holds.keys().next().copied().unwrap_or(u64::MAX);
        self.delayed
            .front()
            .is_some_and(|entry| entry.through_hold < first_open)
    }
}
