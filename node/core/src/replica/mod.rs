//! One replica of a group on this core: the Raft group, and the components that are built on it.
//!
//! Each component owns its state and its methods. It reads the group through `&Group`, and queues
//! operations through a [`Proposer`](crate::consensus::Proposer). [`Replica`] implements only the
//! steps that involve several components. All other methods are called on the component itself.

pub(crate) mod ages;
mod alter_progress;
pub(crate) mod groups;
pub(crate) mod mirror_progress;
pub(crate) mod told;
mod waiting_reads;

use ages::Ages;
use alter_progress::AlterProgress;
use mirror_progress::MirrorProgress;
use told::Told;
use waiting_reads::WaitingReads;

use crate::api::origin::Origin;
use crate::api::request::{GroupStatus, Refused};
use crate::consensus::events::GroupEvent;
use crate::consensus::gate::Asked;
use crate::consensus::{Collected, Group, TurnContext};
use crate::desk::Desk;
use crate::error::Error;
use crate::lead::Lead;
use crate::lead::zone_progress::ZoneProgress;
use crate::node::Node;
use crate::replication::Replicator;
use crate::time::Now;

/// A Raft group with the components that this core keeps for it.
pub(crate) struct Replica {
    /// Raft, the log and the state machine.
    pub(crate) group: Group,
    /// Replication to and from other zones.
    pub(crate) replication: Replicator,
    /// Leader-only state: leases, view barriers, transaction decisions, backpressure and waits for
    /// other zones.
    pub(crate) lead: Lead,
    /// Measures how stale the local data may be.
    pub(crate) ages: Ages,
    /// Reads that wait for the local data to catch up.
    pub(crate) readers: WaitingReads,
    /// The log positions that the mirror zones have reached.
    pub(crate) mirrored: MirrorProgress,
    /// The group's progress in an alter of its keyspace.
    pub(crate) alter: AlterProgress,
    /// The last alter report that was sent to the control group.
    pub(crate) told: Told,
}

impl Replica {
    /// Creates the components for a group that was just opened. All of them are volatile, and start
    /// empty.
    pub(crate) fn new(group: Group) -> Self {
        Self {
            group,
            replication: Replicator::default(),
            lead: Lead::default(),
            ages: Ages::default(),
            readers: WaitingReads::default(),
            mirrored: MirrorProgress::default(),
            alter: AlterProgress::default(),
            told: Told::default(),
        }
    }

    /// Starts the group's part of a turn ([`Group::begin_turn`]), and passes its events to the
    /// components.
    pub(crate) fn collect(
        &mut self,
        context: &mut TurnContext<'_, '_>,
    ) -> Result<Collected, Error> {
        let mut collected = self.group.collect(context)?;
        for event in collected.events.drain(..) {
            self.handle_event(event, context.now);
        }
        Ok(collected)
    }

    fn handle_event(&mut self, event: GroupEvent, now: Now) {
        match event {
            GroupEvent::ProposalsLost => self.replication.proposals_lost(),
            GroupEvent::Applied(mut applied) => {
                if applied.is_leader {
                    for change in applied.lease_changes.drain(..) {
                        self.lead.leases.changed(change, applied.is_own_term, now);
                    }
                }
                self.replication.applied(applied);
            }
            GroupEvent::Stalled => self.replication = Replicator::default(),
        }
    }

    /// Resets the leader's state after this replica gained or lost the leadership. Returns the
    /// requests that waited for a lease.
    pub(crate) fn reset_leader_state(&mut self) -> Vec<Origin> {
        self.replication.begin_anew();
        self.lead.end()
    }

    /// Lets ticks skip the replica for a while, if no component has anything to do.
    pub(crate) fn rest(&mut self, now: Now) {
        if self.lead.is_idle() && self.replication.is_at_rest() {
            self.group.rest(now);
        }
    }

    /// Responds to the pending writes that enough zones have stored.
    pub(crate) fn say_held(&mut self, node: &Node, desk: &mut Desk) {
        let progress = ZoneProgress::new(node, &self.group, &self.replication);
        self.lead.zone_acks.say_held(&progress, desk);
    }

    /// Returns the progress of the other zones in receiving this group's writes.
    pub(crate) const fn zone_progress<'a>(&'a self, node: &'a Node) -> ZoneProgress<'a> {
        ZoneProgress::new(node, &self.group, &self.replication)
    }

    /// Returns the staleness of the local data in milliseconds, if it is known.
    pub(crate) fn age_ms(&self, node: &Node) -> Option<u64> {
        self.ages.age_ms(&self.group, node)
    }

    /// Returns the status of the group and its components.
    pub(crate) fn status(&self, node: &Node) -> GroupStatus {
        GroupStatus {
            breach_ms: self.lead.backpressure.breach_ms,
            refused: self.refused(node),
            leases_from_ms: self.lead.leases.forgotten.leases_from_ms(&self.group, node),
            ..self.group.status()
        }
    }

    /// Returns the reasons for which this group would currently reject reads and writes from this
    /// node's clients, as far as the node knows.
    fn refused(&self, node: &Node) -> Refused {
        if self.group.leader().is_none() || self.ages.leader_is_silent(&self.group) {
            return Refused::both(&Error::NoQuorum);
        }
        let held_back = self.lead.backpressure.lets_nothing_through(node.now);
        let reason = |asked| {
            self.group
                .gate(node, asked)
                .err()
                .map(|error| error.reason())
        };
        Refused {
            writes: reason(Asked::Foretold { held_back }),
            reads: reason(Asked::Newest),
        }
    }
}
