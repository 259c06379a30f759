//! Delays a group's write outcomes and read responses while a view over several shards is being
//! pinned.
//!
//! The shards of a view are pinned one after another. The view still represents one point in time,
//! because nothing that happens in a group after its pin is exposed before the last shard is pinned
//! (`docs/internals/transactions.md`). Each view opens a *hold* on the group for that time. Only
//! responses are delayed; logging, replication and apply continue.
//!
//! A second view may be pinned in the meantime, and may include writes whose outcomes are held back
//! for the first. Its pin is acknowledged only after those outcomes have been released. Otherwise a
//! reader of the second view could see a write that the first view excludes before the first view
//! is complete.
//!
//! Invariant: responses are released in order, at the latest when the last hold that was open on
//! their arrival has ended.

use std::collections::{BTreeMap, VecDeque};

use crate::consensus::Outcome;
use crate::ids::RequestId;
use crate::time::Now;

/// The open holds of one group, and the responses that they delay.
#[derive(Debug, Default)]
pub(crate) struct ViewBarrier {
    /// The open holds by hold number, which is the order in which they began. Each value is the
    /// view id and the time at which the hold expires.
    holds: BTreeMap<u64, (u64, u64)>,
    newest_hold: u64,
    delayed: VecDeque<HeldResponses>,
}

/// Responses that became ready while holds were open.
#[derive(Debug)]
struct HeldResponses {
    /// The number of the newest hold at that time. The responses are released once all holds up to
    /// this one have ended.
    through_hold: u64,
    responses: ReadyResponses,
}

/// The write outcomes and read tickets for which a group is ready to respond.
#[derive(Debug, Default)]
pub(crate) struct ReadyResponses {
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) reads: Vec<RequestId>,
}

impl ViewBarrier {
    /// Starts to hold back responses for `view`, at most until `until_ns`.
    pub(crate) fn begin_hold(&mut self, view: u64, until_ns: u64) {
        self.newest_hold = self.newest_hold.saturating_add(1);
        self.holds.insert(self.newest_hold, (view, until_ns));
    }

    /// Returns the views with older holds, if these still delay outcomes from before the hold of
    /// `view` began.
    pub(crate) fn views_ahead_of(&self, view: u64) -> Vec<u64> {
        let own = self.hold_number(view);
        let is_in_view = |entry: &HeldResponses| {
            entry.through_hold < own && !entry.responses.outcomes.is_empty()
        };
        if !self.delayed.iter().any(is_in_view) {
            return Vec::new();
        }
        self.holds.range(..own).map(|(_, (id, _))| *id).collect()
    }

    /// Delays the pin response with `ticket` until all responses from before the hold of `view`
    /// have been released.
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
        let open = self.holds.iter().find(|(_, (id, _))| *id == view);
        open.map_or(0, |(number, _)| *number)
    }

    /// Ends the hold of `view`.
    pub(crate) fn end_hold(&mut self, view: u64) {
        self.holds.retain(|_, (id, _)| *id != view);
    }

    /// Ends the holds that have lasted too long. Returns the ids of their views, which are now
    /// invalid.
    pub(crate) fn expire_holds(&mut self, now: Now) -> Vec<u64> {
        let expired = self
            .holds
            .values()
            .filter(|(_, until)| *until <= now.mono_ns);
        let expired: Vec<u64> = expired.map(|(view, _)| *view).collect();
        for view in &expired {
            self.end_hold(*view);
        }
        expired
    }

    /// Ends all holds, because this replica is no longer the leader. The delayed responses may be
    /// sent, since all of them are committed. Views that relied on the holds are rejected at their
    /// confirmation.
    pub(super) fn without_holds(mut self) -> Self {
        self.holds.clear();
        self
    }

    /// Passes new responses through the barrier. Returns the responses, earlier or new, that no
    /// hold delays any longer.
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

    /// Returns whether no hold is open and no response is delayed.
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
