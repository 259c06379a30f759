//! Keeps a replica that has lost synced state out of elections, until it has that state again.
//!
//! Such a replica may have acknowledged entries, and voted in terms, that its store no longer records. It could
//! elect a leader that lacks committed entries, or acknowledge the entries of a deposed one. So it first learns an
//! upper bound of what it has forgotten, the *target*, in one of two ways:
//!
//! * A leader responds to its read index request. The replica ignores all leaders until then, so a quorum of the
//!   other voters has confirmed that leader, whose log has every committed entry.
//! * Every other voter asks it for a vote. At least one of them has each committed entry, so the most recent of
//!   their logs has them all.
//!
//! It then follows leaders again, but votes only for candidates whose log has reached the target. The hold ends
//! when its own log has. The hold is stored, so it survives a restart.
//!
//! A group's only voter has nobody to ask, and is quarantined instead (`replication::quarantine`).
//!
//! See Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (2018), and Michael et al.,
//! "Recovering Shared Objects Without Stable Storage" (2017).

use std::collections::BTreeMap;

use az::SaturatingAs;
use raft::eraftpb::{Entry, Message, MessageType};
use rand::Rng;
use rand::rngs::StdRng;

use crate::consensus::Group;
use crate::consensus::conf_change::TargetMembers;
use crate::consensus::log::EntryPosition;
use crate::consensus::log_records::HELD_VOTE;
use crate::ids::ReplicaId;

/// The election timeouts for which a replica withholds every vote after a leader has responded. By then, every
/// candidacy that may count a forgotten vote has timed out.
const SETTLE_TIMEOUTS: usize = 2;

/// The progress of a replica that has lost synced state.
#[derive(Debug, Default)]
pub(in crate::consensus) enum VoteHold {
    /// The replica has lost nothing, or has recovered.
    #[default]
    Released,
    /// The replica does not know yet what it has lost.
    Inquiring(Inquiry),
    /// The replica waits for its log to reach `target`.
    Refilling {
        target: EntryPosition,
        /// The ticks for which it still withholds every vote. In this time, the leader's messages raise the
        /// target, because the leader may still count acknowledgments of entries that were not committed yet.
        settle_ticks: usize,
    },
    /// The replica was its group's only voter, and waits for the end of the quarantine.
    Quarantined,
}

/// What a replica has heard from the others since it learned of its loss.
#[derive(Debug, Default)]
pub(in crate::consensus) struct Inquiry {
    /// Identifies the read index requests, so that no response to an earlier start of the node counts.
    nonce: Option<u128>,
    /// The sender of the last message of a leader since the last tick.
    leader: Option<u64>,
    /// The end of the log of each voter that has asked for a vote.
    log_ends: BTreeMap<ReplicaId, EntryPosition>,
    /// The highest term of these voters.
    term: u64,
}

impl Inquiry {
    fn record_candidate(&mut self, request: &Message) {
        // A pre-vote names the term after the candidate's own.
        let is_pre_vote = request.get_msg_type() == MessageType::MsgRequestPreVote;
        self.term = self
            .term
            .max(request.term.saturating_sub(is_pre_vote.into()));

        let log_end = self.log_ends.entry(ReplicaId(request.from)).or_default();
        *log_end = log_end_of(request).latest(*log_end);
    }

    fn is_answered_by(&self, response: &Message) -> bool {
        let context = response.entries.first().map(|entry| entry.data.as_slice());
        self.nonce
            .is_some_and(|nonce| context == Some(&nonce.to_be_bytes()))
    }

    /// Returns a read index request to the leader that has sent a message since the last call.
    fn take_request(&mut self, from: ReplicaId, rng: &mut StdRng) -> Option<Message> {
        let to = self.leader.take()?;
        let nonce = self.nonce.get_or_insert_with(|| rng.random());
        let context = Entry {
            data: nonce.to_be_bytes().to_vec(),
            ..Entry::default()
        };
        Some(Message {
            msg_type: MessageType::MsgReadIndex.into(),
            from: from.0,
            to,
            entries: vec![context],
            ..Message::default()
        })
    }

    /// Returns the end of the most recent log, once all `voters` have reported theirs.
    fn latest_log_end(&self, mut voters: impl Iterator<Item = ReplicaId>) -> Option<EntryPosition> {
        let latest = self
            .log_ends
            .values()
            .copied()
            .reduce(EntryPosition::latest);
        latest.filter(|_| voters.all(|voter| self.log_ends.contains_key(&voter)))
    }
}

const fn log_end_of(vote_request: &Message) -> EntryPosition {
    EntryPosition {
        index: vote_request.index,
        term: vote_request.log_term,
    }
}

const fn is_vote_request(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
    )
}

/// Returns whether a message of this kind can make its recipient a candidate or the leader.
const fn is_promotion(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgTimeoutNow
    )
}

const fn is_from_leader(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
    )
}

impl Group {
    /// Whether this replica has lost synced state, and has not recovered it yet.
    pub(crate) fn is_vote_held(&self) -> bool {
        self.log().is_vote_held()
    }

    /// Records that this node's store has lost synced state.
    pub(crate) fn mark_rolled_back(&mut self) {
        self.raft.mut_store().hold_vote(true);
        self.vote_hold = VoteHold::Inquiring(Inquiry::default());
        self.quarantine_only_voter();
    }

    fn quarantine_only_voter(&mut self) {
        if self.is_only_voter() {
            self.rollback_detector.is_rolled_back |= self.shard().is_some();
            self.vote_hold = VoteHold::Quarantined;
        }
    }

    /// Returns whether Raft may receive `message`. `is_store_unchecked` means that the node has just started, and
    /// that its peers may yet report that it has lost state.
    pub(crate) fn admit_message(
        &mut self,
        message: &mut Message,
        is_store_unchecked: bool,
    ) -> bool {
        let is_held = !matches!(self.vote_hold, VoteHold::Released | VoteHold::Quarantined);
        if !(is_held || is_store_unchecked) || self.bug_votes_after_loss.is_on() {
            return true;
        }

        let kind = message.get_msg_type();
        if kind == MessageType::MsgHeartbeat
            && self.log().term_at(message.commit) != Some(message.term)
        {
            // The leader takes this log to match its own, but it may hold entries that the leader had replaced.
            self.fast_path.lost_through = self.fast_path.lost_through.max(message.commit);
            message.commit = 0;
        }
        if is_promotion(kind) {
            return false;
        }

        let is_outdated = message.term < self.term();
        match &mut self.vote_hold {
            VoteHold::Released | VoteHold::Quarantined => !is_vote_request(kind),
            VoteHold::Inquiring(inquiry) if is_vote_request(kind) => {
                inquiry.record_candidate(message);
                // Raft rejects an outdated request, which tells the candidate the term.
                is_outdated
            }
            VoteHold::Inquiring(inquiry) if is_from_leader(kind) => {
                inquiry.leader = Some(message.from);
                is_outdated
            }
            VoteHold::Inquiring(inquiry) => {
                if kind == MessageType::MsgReadIndexResp
                    && !is_outdated
                    && inquiry.is_answered_by(message)
                {
                    let target = EntryPosition {
                        index: message.index,
                        term: message.term,
                    };
                    self.begin_refill(target, message.term, SETTLE_TIMEOUTS * self.election_ticks);
                }
                false
            }
            VoteHold::Refilling {
                target,
                settle_ticks,
            } => {
                if *settle_ticks > 0
                    && kind == MessageType::MsgAppend
                    && message.term == target.term
                {
                    let end = message
                        .index
                        .saturating_add(message.entries.len().saturating_as());
                    target.index = target.index.max(end);
                }
                let has_target = *settle_ticks == 0 && log_end_of(message).has_reached(*target);
                !is_vote_request(kind) || has_target || is_outdated
            }
        }
    }

    /// Moves to `term`, if that is higher, and gives up the vote in it, which may have been cast already.
    fn begin_refill(&mut self, target: EntryPosition, term: u64, settle_ticks: usize) {
        let raft = &mut self.raft.raft;
        raft.become_follower(term.max(raft.term), raft::INVALID_ID);
        raft.vote = self.replica.0;
        self.vote_hold = VoteHold::Refilling {
            target,
            settle_ticks,
        };
    }

    /// Takes the next step toward the end of the hold. `members` stands in for a log that names no voters.
    pub(in crate::consensus) fn tick_vote_hold(
        &mut self,
        members: &TargetMembers,
        rng: &mut StdRng,
    ) {
        match self.vote_hold {
            VoteHold::Released => {}
            VoteHold::Quarantined if self.is_quarantined() => {}
            VoteHold::Quarantined => self.release_vote(),
            _ if self.is_only_voter() => self.quarantine_only_voter(),
            _ if self.bug_votes_after_loss.is_on() => self.release_vote(),
            VoteHold::Inquiring(_) if self.is_leader() => self.freeze(),
            VoteHold::Inquiring(_) => self.inquire(members, rng),
            VoteHold::Refilling {
                target,
                ref mut settle_ticks,
            } => {
                *settle_ticks = settle_ticks.saturating_sub(1);
                let is_settled = *settle_ticks == 0;
                if is_settled
                    && self.log().last_position().has_reached(target)
                    && !self.log().is_installing()
                {
                    self.release_vote();
                }
            }
        }
    }

    fn inquire(&mut self, members: &TargetMembers, rng: &mut StdRng) {
        let conf = self.log().conf();
        let known = conf.voters.iter().chain(&conf.voters_outgoing);
        let mut voters: Vec<ReplicaId> = known.copied().map(ReplicaId).collect();
        if voters.is_empty() {
            voters.clone_from(&members.voters);
        }
        let VoteHold::Inquiring(inquiry) = &mut self.vote_hold else {
            return;
        };

        let others = voters.into_iter().filter(|voter| *voter != self.replica);
        if let Some(target) = inquiry.latest_log_end(others) {
            let term = inquiry.term;
            self.begin_refill(target, term, 0);
        } else {
            self.raft
                .raft
                .msgs
                .extend(inquiry.take_request(self.replica, rng));
        }
    }

    fn release_vote(&mut self) {
        if self.raft.raft.vote == HELD_VOTE {
            self.raft.raft.vote = self.replica.0;
        }
        self.raft.mut_store().hold_vote(false);
        self.vote_hold = VoteHold::Released;
    }
}
