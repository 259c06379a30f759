//! The read levels other than `linearizable` and `eventual`, and the bound on replication lag.
//!
//! * `session`: the read waits until a replica has received every write that its session has seen.
//!   The check applies on its own or in addition to another level (`session`, protocol rule 28).
//! * `bounded`: the replica measures the age of its own data and compares it with the read's bound
//!   (`bounded`, `staleness`, protocol rule 29).
//! * `zones(n)`: the read combines the state of a key from several zones (`zones`, `zone_state`).
//! * Bounded lag: writes are throttled or rejected while other zones are too far behind
//!   (`backpressure`).
//!
//! No state in this module is durable, and none of it affects the stored data. All of it can be
//! derived again from version vectors.
//!
//! Invariants:
//! * a response never has a weaker guarantee than its level specifies, and an unknown condition
//!   counts as not met;
//! * every request that waits here has a ticket in the
//!   [`WaiterTable`](crate::tracker::waiters::WaiterTable), so it has a deadline and the number of
//!   such requests is bounded;
//! * an age is the difference between two readings of one monotonic clock, never between the clocks
//!   of two machines.
//!
//! See `docs/internals/read-levels.md`.

mod ages;
mod backpressure;
mod bounded;
mod held;
mod session;
mod zones;

use bounded::BOUNDED_WAIT_MS_MAX;

use crate::api::levels::{Shown, ShownOf};
use crate::api::request::{Answer, Read, ReadLevel, Request};
use crate::consensus::Group;
use crate::core::Core;
use crate::desk::Routed;
use crate::desk::pending::{LevelWait, What};
use crate::desk::waiting::Waiter;
use crate::error::Error;
use crate::ids::{GroupId, RequestId};
use crate::node::Node;
use crate::replica::Replica;
use crate::shard;

pub(crate) use zones::ZoneReads;

impl ReadLevel {
    /// Returns whether the level is `session`, `bounded` or `zones(n)`, which this module
    /// implements.
    pub(crate) const fn is_leveled(self) -> bool {
        match self {
            Self::Linearizable | Self::Eventual | Self::View { .. } | Self::Mirror { .. } => false,
            Self::Session | Self::Bounded { .. } | Self::Zones { .. } => true,
        }
    }
}

impl Core {
    /// Starts a read at level `session`, `bounded` or `zones(n)`.
    pub(crate) fn read_leveled(&mut self, mut routed: Routed, read: Read) {
        if matches!(read.level, ReadLevel::Bounded { .. }) {
            let latest_ns = self.node.now.after_ms(BOUNDED_WAIT_MS_MAX);
            routed.deadline_ns = routed.deadline_ns.min(latest_ns);
        }
        let whole = self.groups.group(routed.group).and_then(Group::whole);
        match read.level {
            ReadLevel::Session | ReadLevel::Bounded { .. } if whole.is_none() => {
                // This node has no complete replica. The leader applies the same check, and its
                // response is passed on to the client.
                let what = What::Level(Box::new(LevelWait::Forwarded(routed.group)));
                let read = Request::Read(read);
                self.desk.forward_to_leader(&self.node, &routed, what, read);
            }
            ReadLevel::Session => self.read_here(&routed, read),
            ReadLevel::Bounded { .. } => self.read_bounded(&routed, read),
            ReadLevel::Zones { count } => self.read_zones(&routed, read, count),
            ReadLevel::Linearizable
            | ReadLevel::Eventual
            | ReadLevel::View { .. }
            | ReadLevel::Mirror { .. } => {}
        }
    }

    /// Serves a read from the complete local replica, once the replica has every write that the
    /// read's session has seen.
    pub(crate) fn read_here(&mut self, routed: &Routed, read: Read) {
        if let Some(read) = self.heed_session(routed, read) {
            self.serve((routed.origin, read, (None, 0)));
        }
    }

    /// Serves the waiting reads of group `id` whose condition is now met. Called when the replica
    /// may have applied more entries or measured its age.
    pub(crate) fn level_reads(&mut self, id: GroupId) {
        let waiting = self.in_group(id, |replica, node, _| {
            replica.ages.settle_ages(&replica.group, node);
            replica.readers.tickets()
        });
        for ticket in waiting {
            if let Some((waiter, read)) = self.let_go(id, ticket) {
                self.serve_ready(waiter, id, read);
            }
        }
    }

    /// Ends the wait of `ticket` if its condition is met. A request from another zone gets its
    /// response here. A client's read is returned for the caller to serve.
    fn let_go(&mut self, id: GroupId, ticket: RequestId) -> Option<(Waiter, Read)> {
        let replica = self.groups.get_mut(&id)?;
        let (node, desk) = (&self.node, &mut self.desk);
        let waiting = desk.waiting.get(ticket).map(|waiter| &waiter.what);
        let Some(What::Level(wait)) = waiting else {
            replica.readers.remove(ticket);
            return None;
        };
        let answer = held::held(&replica.group, node, wait);
        let read = match &**wait {
            LevelWait::Read(_, read) if is_ready(replica, node, read) => Some((**read).clone()),
            LevelWait::Read(..) | LevelWait::Held(..) | LevelWait::Forwarded(_) => None,
        };
        if answer.is_none() && read.is_none() {
            return None;
        }
        replica.readers.remove(ticket);
        let waiter = desk.waiting.take(ticket)?;
        if let Some(answer) = answer {
            desk.answer(waiter.origin, answer);
        }
        Some((waiter, read?))
    }

    /// Continues a read whose replica has caught up. A linearizable read is dispatched again as if
    /// it had just arrived, and any other read is served directly.
    fn serve_ready(&mut self, waiter: Waiter, group: GroupId, read: Read) {
        if read.level != ReadLevel::Linearizable {
            self.serve((waiter.origin, read, (None, 0)));
            return;
        }
        let routed = Routed {
            origin: waiter.origin,
            deadline_ns: waiter.deadline_ns,
            bounded: waiter.bounded,
            group,
        };
        self.dispatch(routed, Request::Read(read));
    }

    /// Runs the periodic work of the read levels: measures ages, times out multi-zone reads, serves
    /// waiting reads and updates backpressure.
    pub(crate) fn tick_levels(&mut self, awake: &[GroupId]) {
        for replica in self.groups.values_mut() {
            replica.readers.remove_answered(&self.desk);
        }
        self.measure_due(awake);
        self.zone_reads.expire(&self.node, &mut self.desk);
        for group in self.awaited() {
            self.level_reads(group);
        }
        self.tick_backpressure();
    }

    /// Returns the groups whose local replica has waiting reads.
    fn awaited(&self) -> Vec<GroupId> {
        let groups = self.groups.values();
        let awaited = groups.filter(|replica| !replica.readers.is_empty());
        awaited.map(|replica| replica.group.id).collect()
    }

    /// Returns the metadata to attach to the result of `read`. Only reads with a session or with
    /// one of this module's levels get metadata.
    pub(crate) fn shown(&self, read: &Read) -> Option<ShownOf> {
        if read.session.is_none() && !read.level.is_leveled() {
            return None;
        }
        let group = self.node.group_for_read(read).ok()?;
        let age_ms = match read.level {
            // The age is relative to this zone only, because the level guarantees no more than
            // that.
            ReadLevel::Linearizable => Some(0),
            ReadLevel::View { .. } | ReadLevel::Mirror { .. } => None,
            ReadLevel::Eventual
            | ReadLevel::Session
            | ReadLevel::Bounded { .. }
            | ReadLevel::Zones { .. } => self.age_ms(group),
        };
        Some(ShownOf {
            group,
            by: self.node.config.node,
            age_ms,
        })
    }

    fn age_ms(&self, id: GroupId) -> Option<u64> {
        self.groups.get(&id)?.age_ms(&self.node)
    }

    /// Returns the error for a waiter whose awaited result will not arrive.
    pub(crate) fn unseen(&mut self, waiter: &Waiter) -> Error {
        if let What::Level(wait) = &waiter.what {
            Error::Stale {
                behind_ms: self.age_ms(wait.group()),
                node: None,
            }
        } else if let What::Reach(reach) = &waiter.what {
            match self.groups.get(&reach.group) {
                Some(replica) => replica.zone_progress(&self.node).not_reached(reach),
                None => reach.not_reached(reach.group.own_zone().collect(), reach.zones),
            }
        } else if matches!(waiter.what, What::Measure(_)) {
            // A staleness probe must detect an unresponsive leader, regardless of which error a
            // client would get.
            waiter.what.unseen()
        } else {
            self.desk.late(&self.node, waiter)
        }
    }

    /// Starts a read that is sent to several zones.
    fn read_zones(&mut self, routed: &Routed, read: Read, count: u16) {
        match self.zone_reads.begin(&self.node, routed, read, count) {
            Ok(questions) => self.ask_all(questions),
            Err(error) => self.desk.answer(routed.origin, Err(error)),
        }
    }
}

/// Returns whether the replica satisfies the read's session token and its staleness bound.
fn is_ready(replica: &Replica, node: &Node, read: &Read) -> bool {
    let session = read.session.as_deref();
    let seen = replica
        .group
        .whole()
        .is_some_and(|shard| node.has_seen(shard, session));
    seen && match read.level {
        ReadLevel::Session | ReadLevel::Linearizable | ReadLevel::Eventual => true,
        ReadLevel::Bounded { max_age_ms } => {
            let age_ms = replica.age_ms(node);
            age_ms.is_some_and(|age_ms| age_ms <= max_age_ms)
        }
        ReadLevel::View { .. } | ReadLevel::Mirror { .. } | ReadLevel::Zones { .. } => false,
    }
}

impl ShownOf {
    /// Attaches this metadata and the replica's version vector to `result`. The result must have
    /// been read from `state` before this call, so that the vector covers every write in it.
    pub(crate) fn around(
        &self,
        answer: Answer,
        state: &dyn meridian_storage::Read,
    ) -> Result<Answer, Error> {
        let meta = shard::load_meta(state, self.group)?;
        Ok(Answer::Shown(Box::new(Shown {
            answer,
            by: self.by,
            seen: meta.map(|meta| meta.observed()).unwrap_or_default(),
            age_ms: self.age_ms,
            zones: Vec::new(),
            held: Vec::new(),
            mirrors: Vec::new(),
        })))
    }
}
