//! Levels of reads and writes beyond "the leader" and "whatever is at hand", and the bound on lag.
//!
//! * `session`: a read that waits until a replica has received what its session has seen (`session`, protocol rule 28), alone or
//!   beside another level;
//! * `bounded`: how old a replica's data is, measured by the replica itself (`bounded`, `ages`, protocol rule 29);
//! * `zones(n)` of reads: what several zones hold, put together (`zones`, `held`);
//! * a bound on how far other zones may be behind (`backpressure`).
//!
//! What it is not: nothing here is durable, and nothing decides what is stored. All of it is found again from vectors.
//!
//! Invariants:
//! * a level never answers with less than it says: what is not known counts as not reached;
//! * whatever waits here has a ticket of [`Waiting`](crate::desk::waiting::Waiting), hence a deadline and a bound;
//! * an age is a difference of two readings of one monotonic clock, never of two machines' clocks.
//!
//! Read `docs/internals/read-levels.md`.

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
    /// Whether this module serves it.
    pub(crate) const fn is_leveled(self) -> bool {
        match self {
            Self::Linearizable | Self::Eventual | Self::View { .. } | Self::Mirror { .. } => false,
            Self::Session | Self::Bounded { .. } | Self::Zones { .. } => true,
        }
    }
}

impl Core {
    /// A read at a level of this module.
    pub(crate) fn read_leveled(&mut self, mut routed: Routed, read: Read) {
        if matches!(read.level, ReadLevel::Bounded { .. }) {
            let latest_ns = self.node.now.after_ms(BOUNDED_WAIT_MS_MAX);
            routed.deadline_ns = routed.deadline_ns.min(latest_ns);
        }
        let whole = self.groups.group(routed.group).and_then(Group::whole);
        match read.level {
            ReadLevel::Session | ReadLevel::Bounded { .. } if whole.is_none() => {
                // The leader judges in the same way; what it answers is passed on.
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

    /// A read of the whole replica here, once that has what the read's session has seen.
    pub(crate) fn read_here(&mut self, routed: &Routed, read: Read) {
        if let Some(read) = self.heed_session(routed, read) {
            self.serve((routed.origin, read, (None, 0)));
        }
    }

    /// A group's replica may be further than it was, or know more of its age: reads that waited for that are served.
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

    /// Looks whether somebody need not wait for the replica any longer. Another zone is answered, a read handed out to be served.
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

    /// A read's replica is far enough: it is served, or asks for the newest as if it came now.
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

    /// What the levels do with time.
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

    /// The groups for whose replica somebody waits.
    fn awaited(&self) -> Vec<GroupId> {
        let groups = self.groups.values();
        let awaited = groups.filter(|replica| !replica.readers.is_empty());
        awaited.map(|replica| replica.group.id).collect()
    }

    /// What is to be said beside the answer to a read, if anything.
    pub(crate) fn shown(&self, read: &Read) -> Option<ShownOf> {
        if read.session.is_none() && !read.level.is_leveled() {
            return None;
        }
        let group = self.node.group_for_read(read).ok()?;
        let age_ms = match read.level {
            // Of the zone: what the level promises is not more.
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

    /// What somebody who waits is answered when what is waited for will not be seen.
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
            // Whoever measures counts a silent leader, whatever a client would be told.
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

/// Whether the replica is as far as a read asks for.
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
    /// Says it of an answer that was read from `state` before this is called: what had been received by now includes
    /// all that the answer shows.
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
