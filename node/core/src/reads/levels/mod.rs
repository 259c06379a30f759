//! The read levels other than `linearizable` and `eventual`, and the bound on replication lag.
//!
//! * `session`: the read waits until a replica has received every write that its session has seen.
//!   The check applies on its own or in addition to another level (`session`, protocol rule 28).
//! * `bounded_staleness`: the replica measures the age of its own data and compares it with the read's bound
//!   (`bounded_staleness`, `staleness_probes`, protocol rule 29).
//! * `zones(n)`: the read combines the state of a key from several zones (`multi_zone`,
//!   `zone_key_state`).
//! * Bounded lag: writes are throttled or rejected while other zones are too far behind
//!   (`lag_throttling`).
//!
//! No state in this module is durable, and none of it affects the stored data. All of it can be
//! derived again from version vectors.
//!
//! Invariants:
//! * a response never has a weaker guarantee than its level specifies, and an unknown condition
//!   counts as not met;
//! * every request that waits here has an entry in the
//!   [`WaiterTable`](crate::tracker::waiters::WaiterTable), so it has a deadline and the number of
//!   such requests is bounded;
//! * an age is the difference between two readings of one monotonic clock, never between the clocks
//!   of two machines.
//!
//! See `docs/internals/read-levels.md`.

mod bounded_staleness;
mod lag_throttling;
mod multi_zone;
mod session;
mod staleness_probes;
mod zone_key_state;
mod zone_responses;

use bounded_staleness::BOUNDED_WAIT_MS_MAX;

use crate::api::read_levels::{AnnotatedRead, ReadMetadata};
use crate::api::request::{Query, Read, ReadLevel, ReadResult, Request};
use crate::api::watch::ChangesRequest;
use crate::consensus::Group;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, RequestId};
use crate::node_context::NodeContext;
use crate::reads::watch::head_position;
use crate::replica::Replica;
use crate::shard;
use crate::tracker::RoutedRequest;
use crate::tracker::wait_reason::{ReadLevelWait, WaitReason};
use crate::tracker::waiters::Waiter;

pub(crate) use multi_zone::MultiZoneReads;

impl ReadLevel {
    /// Returns whether the level is `session`, `bounded` or `zones(n)`, which this module
    /// implements.
    pub(crate) const fn needs_level_check(self) -> bool {
        match self {
            Self::Linearizable | Self::Eventual | Self::View { .. } | Self::Mirror { .. } => false,
            Self::Session | Self::Bounded { .. } | Self::Zones { .. } => true,
        }
    }
}

impl Core {
    /// Starts a read at level `session`, `bounded` or `zones(n)`.
    pub(crate) fn start_leveled_read(&mut self, mut routed: RoutedRequest, read: Read) {
        if self.is_fill_unconfirmed(routed.group) {
            return self
                .tracker
                .respond(routed.origin, Err(Error::KeyspaceMoving));
        }

        if matches!(read.level, ReadLevel::Bounded { .. }) {
            let latest_ns = self.node.now.after_ms(BOUNDED_WAIT_MS_MAX);
            routed.deadline_ns = routed.deadline_ns.min(latest_ns);
        }
        let local_shard = self
            .groups
            .group(routed.group)
            .and_then(Group::complete_shard);
        match read.level {
            ReadLevel::Session | ReadLevel::Bounded { .. } if local_shard.is_none() => {
                // This node has no complete replica. The leader applies the same check, and its
                // response is passed on to the client.
                self.tracker
                    .forward(&self.node, &routed, Request::from(read));
            }
            ReadLevel::Session => self.read_local_replica(&routed, read),
            ReadLevel::Bounded { .. } => self.read_bounded(&routed, read),
            ReadLevel::Zones { count } => self.start_multi_zone_read(&routed, read, count),
            ReadLevel::Linearizable
            | ReadLevel::Eventual
            | ReadLevel::View { .. }
            | ReadLevel::Mirror { .. } => {}
        }
    }

    /// Serves a read from the complete local replica, once the replica has every write that the
    /// read's session has seen, or the change that a watch waits for.
    pub(crate) fn read_local_replica(&mut self, routed: &RoutedRequest, read: Read) {
        if let Some(replica) = self.groups.get_mut(&routed.group)
            && awaits_change(&replica.group, &read)
        {
            let (node, tracker) = (&self.node, &mut self.tracker);
            // The response may have to cross zones before the sender's deadline.
            let deadline_ns = node.now.mono_ns.midpoint(routed.deadline_ns);
            let wait = ReadLevelWait::Read(routed.group, Box::new(read));
            return replica
                .waiting_reads
                .wait_at_level(tracker, routed, deadline_ns, wait);
        }
        if let Some(read) = self.enforce_session(routed, read) {
            self.execute_read((routed.origin, read, (None, 0)));
        }
    }

    /// Serves the waiting reads of group `id` whose condition is now met. Called when the replica
    /// may have applied more entries or measured its age.
    pub(crate) fn serve_waiting_reads(&mut self, id: GroupId) {
        let waiting = self.with_group(id, |replica, node, _| {
            replica.staleness.update_freshness(&replica.group, node);
            replica.waiting_reads.tickets()
        });
        for ticket in waiting {
            if let Some((waiter, read)) = self.release_waiting_read(id, ticket) {
                self.resume_waiting_read(waiter, id, read);
            }
        }
    }

    /// Ends the wait of the request with the id `ticket`, if the replica has now caught up enough
    /// for it. A request from another zone gets its response here. A client's read is returned for
    /// the caller to serve.
    fn release_waiting_read(&mut self, id: GroupId, ticket: RequestId) -> Option<(Waiter, Read)> {
        let replica = self.groups.get_mut(&id)?;
        let (node, tracker) = (&self.node, &mut self.tracker);
        let waiting = tracker.waiters.get(ticket).map(|waiter| &waiter.reason);
        let Some(WaitReason::Level(wait)) = waiting else {
            replica.waiting_reads.remove(ticket);
            return None;
        };
        let response = zone_key_state::key_state_response(&replica.group, node, wait);
        let read = match &**wait {
            ReadLevelWait::Read(_, read) if can_serve(replica, node, read) => {
                Some((**read).clone())
            }
            ReadLevelWait::Read(..) | ReadLevelWait::KeyState(..) => None,
        };
        if response.is_none() && read.is_none() {
            return None;
        }
        replica.waiting_reads.remove(ticket);
        let waiter = tracker.waiters.take(ticket)?;
        if let Some(response) = response {
            tracker.respond(waiter.origin, response);
        }
        Some((waiter, read?))
    }

    /// Continues a read whose replica has caught up. A linearizable read is dispatched again as if
    /// it had just arrived, and any other read is served directly.
    fn resume_waiting_read(&mut self, waiter: Waiter, group: GroupId, read: Read) {
        if read.level != ReadLevel::Linearizable {
            self.execute_read((waiter.origin, read, (None, 0)));
            return;
        }
        self.dispatch(waiter.routed_to(group), Request::from(read));
    }

    /// Runs the periodic work of the read levels: measures the replicas' staleness, retries or
    /// times out multi-zone reads, serves waiting reads and throttles writes by replication lag.
    pub(crate) fn tick_read_levels(&mut self, awake: &[GroupId]) {
        let waiting = self.groups.select(awake);
        let waiting = waiting.filter(|replica| !replica.waiting_reads.is_empty());
        let waiting: Vec<GroupId> = waiting.map(|replica| replica.group.id).collect();
        for id in &waiting {
            self.with_group(*id, |replica, _, tracker| {
                replica.waiting_reads.remove_finished(tracker);
            });
        }

        self.send_due_staleness_probes(awake);
        let calls = self.zone_reads.tick(&self.node, &mut self.tracker);
        self.send_all_internal(calls);
        for id in waiting {
            self.serve_waiting_reads(id);
        }
        self.tick_backpressure(awake);
    }

    /// Returns the metadata (serving node and staleness) to attach to the result of `read`. Only
    /// reads with a session or with one of this module's levels get metadata.
    pub(crate) fn read_metadata(&self, read: &Read) -> Option<ReadMetadata> {
        if read.session.is_none() && !read.level.needs_level_check() {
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
            | ReadLevel::Zones { .. } => self.replica_age_ms(group),
        };
        Some(ReadMetadata {
            group,
            served_by: self.node.config.node,
            age_ms,
        })
    }

    fn replica_age_ms(&self, id: GroupId) -> Option<u64> {
        self.groups.get(&id)?.age_ms(&self.node)
    }

    /// Returns the error to send to a waiting request that has timed out or can no longer get its
    /// result.
    pub(crate) fn error_for_unresolved_wait(&mut self, waiter: &Waiter) -> Error {
        if let WaitReason::Level(wait) = &waiter.reason {
            Error::Stale {
                behind_ms: self.replica_age_ms(wait.group()),
                node: None,
            }
        } else if let WaitReason::ZoneAcks(ack_wait) = &waiter.reason {
            match self.groups.get(&ack_wait.group) {
                Some(replica) => replica
                    .zone_progress(&self.node)
                    .not_reached_error(ack_wait),
                None => ack_wait
                    .not_reached_error(ack_wait.group.local_zone().collect(), ack_wait.zones),
            }
        } else if matches!(waiter.reason, WaitReason::StalenessProbe(_)) {
            // A staleness probe must detect an unresponsive leader, regardless of which error a
            // client would get.
            waiter.reason.timeout_error()
        } else {
            self.tracker.on_timeout(&self.node, waiter)
        }
    }

    /// Starts a read that is sent to several zones.
    fn start_multi_zone_read(&mut self, routed: &RoutedRequest, read: Read, count: u16) {
        match self.zone_reads.begin(&self.node, routed, read, count) {
            Ok(calls) => self.send_all_internal(calls),
            Err(error) => self.tracker.respond(routed.origin, Err(error)),
        }
    }
}

/// Returns whether `read` waits for a change that the replica has not applied yet.
fn awaits_change(group: &Group, read: &Read) -> bool {
    let Query::Changes(query) = &read.query else {
        return false;
    };
    let (ChangesRequest::NextPosition(known), Some(shard)) = (&query.request, group.shard()) else {
        return false;
    };
    !head_position(shard.meta()).is_after(*known)
}

/// Returns whether the replica satisfies the read's session token and its staleness bound.
fn can_serve(replica: &Replica, node: &NodeContext, read: &Read) -> bool {
    let session = read.session.as_deref();
    let has_session_writes = replica
        .group
        .complete_shard()
        .is_some_and(|shard| node.has_session_writes(shard, session));
    has_session_writes
        && !awaits_change(&replica.group, read)
        && match read.level {
            ReadLevel::Session | ReadLevel::Linearizable | ReadLevel::Eventual => true,
            ReadLevel::Bounded { max_age_ms } => {
                let age_ms = replica.age_ms(node);
                age_ms.is_some_and(|age_ms| age_ms <= max_age_ms)
            }
            ReadLevel::View { .. } | ReadLevel::Mirror { .. } | ReadLevel::Zones { .. } => false,
        }
}

impl ReadMetadata {
    /// Attaches this metadata and the replica's version vector to `result`. The result must have
    /// been read from `state` before this call, so that the vector covers every write in it.
    pub(crate) fn annotate(
        &self,
        result: ReadResult,
        state: &dyn meridian_storage::Read,
    ) -> Result<ReadResult, Error> {
        let meta = shard::load_meta(state, self.group)?;
        Ok(ReadResult::Annotated(Box::new(AnnotatedRead {
            result,
            served_by: self.served_by,
            seen: meta.map(|meta| meta.observed_writes()).unwrap_or_default(),
            age_ms: self.age_ms,
            zones: Vec::new(),
            sibling_zones: Vec::new(),
            mirrors: Vec::new(),
        })))
    }
}
