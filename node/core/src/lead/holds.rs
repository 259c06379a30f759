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
pub(crate) struct Holds {
    /// The open holds by hold number, which is the order in which they began. Each value is the
    /// view id and the time at which the hold expires.
    open: BTreeMap<u64, (u64, u64)>,
    begun: u64,
    held: VecDeque<Held>,
}

/// Responses that became ready while holds were open.
#[derive(Debug)]
struct Held {
    /// The number of the newest hold at that time. The responses are released once all holds up to
    /// this one have ended.
    through: u64,
    said: Said,
}

/// The write outcomes and read tickets for which a group is ready to respond.
#[derive(Debug, Default)]
pub(crate) struct Said {
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) reads: Vec<RequestId>,
}

impl Holds {
    /// Starts to hold back responses for `view`, at most until `until_ns`.
    pub(crate) fn begin(&mut self, view: u64, until_ns: u64) {
        self.begun = self.begun.saturating_add(1);
        self.open.insert(self.begun, (view, until_ns));
    }

    /// Returns the views with older holds, if these still delay outcomes from before the hold of
    /// `view` began.
    pub(crate) fn ahead_of(&self, view: u64) -> Vec<u64> {
        let own = self.number_of(view);
        let shown = |held: &Held| held.through < own && !held.said.outcomes.is_empty();
        if !self.held.iter().any(shown) {
            return Vec::new();
        }
        self.open.range(..own).map(|(_, (of, _))| *of).collect()
    }

    /// Delays the pin response with `ticket` until all responses from before the hold of `view`
    /// have been released.
    pub(crate) fn defer(&mut self, view: u64, ticket: RequestId) {
        let own = self.number_of(view);
        let place = self.held.partition_point(|held| held.through < own);
        let held = Held {
            through: own.saturating_sub(1),
            said: Said {
                outcomes: Vec::new(),
                reads: vec![ticket],
            },
        };
        self.held.insert(place, held);
    }

    fn number_of(&self, view: u64) -> u64 {
        let open = self.open.iter().find(|(_, (of, _))| *of == view);
        open.map_or(0, |(number, _)| *number)
    }

    /// Ends the hold of `view`.
    pub(crate) fn end(&mut self, view: u64) {
        self.open.retain(|_, (of, _)| *of != view);
    }

    /// Ends the holds that have lasted too long. Returns the ids of their views, which are now
    /// invalid.
    pub(crate) fn expire(&mut self, now: Now) -> Vec<u64> {
        let late = self
            .open
            .values()
            .filter(|(_, until)| *until <= now.mono_ns);
        let late: Vec<u64> = late.map(|(view, _)| *view).collect();
        for view in &late {
            self.end(*view);
        }
        late
    }

    /// Ends all holds, because this replica is no longer the leader. The delayed responses may be
    /// sent, since all of them are committed. Views that relied on the holds are rejected at their
    /// confirmation.
    pub(super) fn released(mut self) -> Self {
        self.open.clear();
        self
    }

    /// Passes new responses through the barrier. Returns the responses, earlier or new, that no
    /// hold delays any longer.
    pub(crate) fn pass(&mut self, said: Said) -> Said {
        if self.open.is_empty() && self.held.is_empty() {
            return said;
        }
        if !said.outcomes.is_empty() || !said.reads.is_empty() {
            let through = if self.open.is_empty() { 0 } else { self.begun };
            self.held.push_back(Held { through, said });
        }
        let first_open = self.open.keys().next().copied().unwrap_or(u64::MAX);
        let mut free = Said::default();
        while let Some(held) = self.held.pop_front_if(|held| held.through < first_open) {
            free.outcomes.extend(held.said.outcomes);
            free.reads.extend(held.said.reads);
        }
        free
    }

    /// Returns whether no hold is open and no response is delayed.
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.held.is_empty()
    }

    /// Returns whether any delayed response may be released now.
    pub(crate) fn is_due(&self) -> bool {
        let first_open = self.open.keys().next().copied().unwrap_or(u64::MAX);
        self.held
            .front()
            .is_some_and(|held| held.through < first_open)
    }
}
