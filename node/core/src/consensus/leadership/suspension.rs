//! Suspends the heartbeats of an idle group, for as long as the pulses of its cores can replace them.
//!
//! A leader whose log has not grown for an election timeout *marks* its heartbeats with its boot id. A
//! follower then treats the pulses of that boot as heartbeats, and marks its responses in turn. Once every
//! running member has done so with a complete log, the leader stops Raft's clock. Any other message from
//! a replica ends the agreement with it.
//!
//! Both sides take Raft's timers from the age of the last pulse, so elections and a leader's step-down
//! happen when they would with heartbeats.
//!
//! Invariant: pulses only stop timers. They confirm no read index, lease or write, so a mistake here can
//! delay an election, but cannot lose data. Nothing is stored.

use std::collections::BTreeMap;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use crate::consensus::Group;
use crate::consensus::conf_change::TargetMembers;
use crate::consensus::witness::is_parked;
use crate::ids::{GroupId, ReplicaId};
use crate::limits::REST_MS_MAX;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::pulses::PulseTable;

/// The time that a follower waits for a heartbeat in addition to two rest periods, so that one may be lost.
const HEARTBEAT_MARGIN_MS: u64 = 2_000;

/// A replica's part in the suspension of its group's heartbeats.
#[derive(Debug, Default)]
pub(in crate::consensus) struct Suspension {
    /// The boot id with which this replica marks its heartbeats or responses, or 0 if it does not.
    mark: u64,
    /// At a follower, the leader whose pulses count as heartbeats.
    leader: Option<PulsingLeader>,
    /// At the leader, the term and the last index of its log, and the tick at which they last changed.
    log_end: ((u64, u64), usize),
    /// At the leader, the members that have that log and accept pulses.
    followers: BTreeMap<ReplicaId, PulsingPeer>,
    /// At the leader, the time of the next heartbeat while Raft's clock is stopped.
    heartbeat_due_ns: Option<u64>,
}

/// A replica that has sent a marked message.
#[derive(Clone, Copy, Debug)]
struct PulsingPeer {
    replica: ReplicaId,
    boot: u64,
    /// The tick at which the message arrived.
    arrived: usize,
}

#[derive(Clone, Copy, Debug)]
struct PulsingLeader {
    peer: PulsingPeer,
    term: u64,
    /// The time from which pulses no longer count, unless another heartbeat arrives.
    expires_ns: u64,
}

impl PulsingPeer {
    /// Returns the ticks since the last pulse or marked message.
    fn age(self, pulses: &PulseTable) -> usize {
        let pulse_age = pulses.age(self.replica.node(), self.boot);
        (pulses.ticks() - self.arrived).min(pulse_age.unwrap_or(usize::MAX))
    }

    fn is_running(self, pulses: &PulseTable) -> bool {
        pulses.is_running(self.replica.node(), self.boot)
    }
}

impl Suspension {
    /// Marks the heartbeats or the responses among `messages`, in their otherwise unused `log_term`.
    pub(in crate::consensus) fn attach_mark(&self, messages: &mut [Message]) {
        if self.mark == 0 {
            return;
        }
        let kind = if self.leader.is_some() {
            MessageType::MsgHeartbeatResponse
        } else {
            MessageType::MsgHeartbeat
        };
        for message in messages
            .iter_mut()
            .filter(|sent| sent.get_msg_type() == kind)
        {
            message.log_term = self.mark;
        }
    }

    /// Whether this replica has stopped Raft's clock as the leader.
    pub(in crate::consensus) const fn is_clock_stopped(&self) -> bool {
        self.heartbeat_due_ns.is_some()
    }
}

impl Group {
    /// Begins or ends the agreement with the sender of `message`, before Raft receives it.
    pub(crate) fn record_for_suspension(&mut self, message: &Message, node: &NodeContext) {
        let peer = PulsingPeer {
            replica: ReplicaId(message.from),
            boot: message.log_term,
            arrived: node.pulses.ticks(),
        };
        let is_marked = |kind| message.get_msg_type() == kind && message.log_term != 0;

        if is_marked(MessageType::MsgHeartbeat) && message.term >= self.term() {
            self.follow_pulses(peer, message.term, node);
        } else if is_marked(MessageType::MsgHeartbeatResponse) && self.has_whole_log(message) {
            self.suspension.followers.insert(peer.replica, peer);
        } else {
            self.suspension.followers.remove(&peer.replica);
            let is_sender = |leader: &mut PulsingLeader| leader.peer.replica == peer.replica;
            if self.suspension.leader.take_if(is_sender).is_some() {
                self.suspension.mark = 0;
                self.expire_leader_that_campaigns(message);
            }
        }
    }

    fn follow_pulses(&mut self, peer: PulsingPeer, term: u64, node: &NodeContext) {
        self.suspension = Suspension::default();
        let leader_node = peer.replica.node();
        if peer.is_running(&node.pulses) && node.pulses.recipients.contains(&leader_node) {
            let rest_ms = node.config.timing.rest_ms_min.max(REST_MS_MAX);
            self.suspension.mark = node.boot_id;
            self.suspension.leader = Some(PulsingLeader {
                peer,
                term,
                expires_ns: node.now.after_ms(2 * rest_ms + HEARTBEAT_MARGIN_MS),
            });
        }
    }

    /// A leader that requests votes has stepped down at least an election timeout ago, and its pulses have
    /// hidden that.
    fn expire_leader_that_campaigns(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgRequestPreVote && message.term > self.term() {
            self.raft.raft.election_elapsed = self.clock.election_ticks;
        }
    }

    /// Whether a heartbeat response shows that its sender needs nothing from this leader.
    fn has_whole_log(&self, response: &Message) -> bool {
        let (follower, last) = (
            ReplicaId(response.from),
            self.raft.raft.raft_log.last_index(),
        );
        let matched = self.matched_index(follower);
        self.is_leader()
            && response.term == self.term()
            && response.commit >= matched
            && (matched == last || is_parked(self.view(), follower))
    }

    /// Sets Raft's timers from the pulses, at the start of a tick. Returns whether Raft's clock is stopped.
    /// A leader then sends one heartbeat every `rest_ms`.
    pub(in crate::consensus) fn tick_suspension(
        &mut self,
        node: &NodeContext,
        target: &TargetMembers,
        rest_ms: u64,
    ) -> bool {
        if !self.is_leader() {
            self.tick_follower_suspension(node, target);
            return false;
        }

        self.update_follower_activity(node);
        let log_end = (self.term(), self.raft.raft.raft_log.last_index());
        if self.suspension.log_end.0 != log_end {
            let mut followers = std::mem::take(&mut self.suspension.followers);
            followers.retain(|_, _| node.config.injected_bugs.rest.with_follower_behind.is_on());
            self.suspension = Suspension {
                log_end: (log_end, node.pulses.ticks()),
                followers,
                ..Suspension::default()
            };
        }

        let is_idle = node.pulses.ticks() - self.suspension.log_end.1 >= self.election_ticks
            && self.id != GroupId::CONTROL
            && !self.is_witness()
            && self.has_confirmed_members(target);
        self.suspension.mark = if is_idle { node.boot_id } else { 0 };

        let due_ns = self.suspension.heartbeat_due_ns.take();
        if !self.needs_no_heartbeat(node) {
            return false;
        }
        Mark::HeartbeatsSuspended.reach_if(due_ns.is_none() && !self.is_only_voter());
        if due_ns.is_some_and(|due_ns| due_ns <= node.now.mono_ns) {
            self.raft.ping();
        }
        let pending_ns = due_ns.filter(|due_ns| *due_ns > node.now.mono_ns);
        self.suspension.heartbeat_due_ns = pending_ns.or(Some(node.now.after_ms(rest_ms)));
        true
    }

    fn tick_follower_suspension(&mut self, node: &NodeContext, target: &TargetMembers) {
        let Some(leader) = self.pulsing_leader(node) else {
            self.suspension = Suspension::default();
            return;
        };

        let bugs = &node.config.injected_bugs.rest;
        if leader.peer.is_running(&node.pulses) || !bugs.wake_resets_election_timer.is_on() {
            // Raft's own tick adds the current one.
            let elapsed = leader.peer.age(&node.pulses).saturating_sub(1);
            self.raft.raft.election_elapsed = self.clock.to_raft_ticks(elapsed);
        }

        // A leader that the catalog has replaced may have been closed without a last message.
        if !target.voters.contains(&leader.peer.replica) {
            self.suspension = Suspension::default();
        }
    }

    /// Returns the leader whose pulses currently count as heartbeats.
    fn pulsing_leader(&self, node: &NodeContext) -> Option<PulsingLeader> {
        let raft = &self.raft.raft;
        self.suspension.leader.filter(|leader| {
            raft.state == StateRole::Follower
                && (leader.term, leader.peer.replica.0) == (raft.term, raft.leader_id)
                && node.now.mono_ns < leader.expires_ns
        })
    }

    /// Counts the pulses of followers as their responses, and drops the followers that have fallen silent.
    fn update_follower_activity(&mut self, node: &NodeContext) {
        if self.suspension.is_clock_stopped() {
            let raft = &mut self.raft.raft;
            let since_quorum_check = raft.election_elapsed;
            for (id, progress) in raft
                .mut_prs()
                .iter_mut()
                .filter(|(id, _)| **id != self.replica.0)
            {
                let follower = self.suspension.followers.get(&ReplicaId(*id));
                let age = follower.map(|follower| follower.age(&node.pulses));
                if let Some(age) = age {
                    self.activity.set_age(ReplicaId(*id), age);
                }

                let is_recent = |age| self.clock.to_raft_ticks(age) <= since_quorum_check;
                progress.recent_active =
                    age.is_some_and(is_recent) || self.activity.is_active_within(ReplicaId(*id), 2);
            }
        }

        let followers = &mut self.suspension.followers;
        followers.retain(|_, follower| follower.is_running(&node.pulses));
    }

    /// Whether this leader has a quorum that accepts pulses, and has nothing to send to any other member.
    fn needs_no_heartbeat(&self, node: &NodeContext) -> bool {
        let (state, raft) = (&self.suspension, &self.raft.raft);
        let is_idle = state.mark != 0
            && state.log_end.0 == (raft.term, raft.raft_log.last_index())
            && raft.raft_log.committed == raft.raft_log.last_index()
            && raft.pending_read_count() == 0
            && !self.is_transferring_leadership();

        let is_running = |voter: &ReplicaId| {
            self.is_responsive(*voter) || node.pulses.is_shard_running(voter.node(), self.id.shard)
        };
        let accepts_pulses =
            |voter: &ReplicaId| *voter == self.replica || state.followers.contains_key(voter);
        is_idle
            && self.voters().filter(accepts_pulses).count() >= self.view().majority()
            && self
                .voters()
                .all(|voter| accepts_pulses(&voter) || !is_running(&voter))
    }

    /// Returns the time until which Raft needs no tick, unless a message arrives or a member's pulses
    /// change. Returns `None` if it needs the next one.
    pub(in crate::consensus) fn suspended_until_ns(&self, node: &NodeContext) -> Option<u64> {
        if self.is_leader() {
            let due_ns = self.suspension.heartbeat_due_ns;
            return due_ns.filter(|_| self.needs_no_heartbeat(node));
        }
        let leader = self.pulsing_leader(node)?;
        leader
            .peer
            .is_running(&node.pulses)
            .then_some(leader.expires_ns)
    }
}
