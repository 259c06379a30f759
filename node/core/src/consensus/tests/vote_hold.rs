//! Tests the messages that a replica admits after it has lost synced state.

use super::*;
use crate::consensus::log::SpillLimit;

/// Returns replica 1 of three, whose log ends at index 1 of term 1.
fn held_replica() -> TestReplica {
    let mut replica = TestReplica::new(1, voters(&[1, 2, 3]), &[]);
    replica.group.mark_rolled_back();
    replica.turn();
    replica
}

/// Returns a message of term 3 that names the log position `(log_term, index)`.
fn message(kind: MessageType, from: u64, (log_term, index): (u64, u64)) -> Message {
    Message {
        msg_type: kind.into(),
        from,
        to: 1,
        term: 3,
        log_term,
        index,
        ..Message::default()
    }
}

impl TestReplica {
    fn admits(&mut self, mut message: Message) -> bool {
        self.group.admit_message(&mut message, false)
    }

    fn admits_candidate(&mut self, from: u64, log_end: (u64, u64)) -> bool {
        self.admits(message(MessageType::MsgRequestPreVote, from, log_end))
    }

    fn tick_hold(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.group
                .tick_vote_hold(&TargetMembers::default(), &mut self.rng);
        }
    }

    fn is_stored_held(&self) -> bool {
        let log = GroupLog::load(GROUP, &self.engine, SpillLimit::default());
        log.unwrap().unwrap().is_vote_held()
    }

    /// Lets the leader 2 send a heartbeat, and returns its response to the replica's read index request.
    fn ask_leader(&mut self, commit: u64) -> Message {
        assert!(!self.admits(message(MessageType::MsgHeartbeat, 2, (0, 0))));
        self.tick_hold(1);
        let request = self.group.raft.raft.msgs.pop().unwrap();
        assert_eq!(
            (request.get_msg_type(), request.to),
            (MessageType::MsgReadIndex, 2)
        );
        Message {
            entries: request.entries,
            ..message(MessageType::MsgReadIndexResp, 2, (0, commit))
        }
    }
}

#[test]
fn vote_goes_only_to_the_latest_log_once_all_other_voters_have_asked() {
    let mut replica = held_replica();
    assert!(!replica.admits_candidate(3, (1, 1)));
    replica.tick_hold(100);
    assert!(!replica.admits_candidate(3, (1, 1)));

    assert!(!replica.admits_candidate(2, (2, 60)));
    replica.tick_hold(2);
    assert!(!replica.admits_candidate(3, (1, 1)));
    assert!(replica.admits_candidate(2, (2, 60)));
    assert!(replica.is_stored_held());
}

#[test]
fn replica_with_the_latest_log_is_released_when_all_voters_take_part() {
    let mut replica = held_replica();
    assert!(!replica.admits(message(MessageType::MsgRequestPreVoteResponse, 2, (0, 0))));
    assert!(!replica.admits_candidate(2, (1, 1)) && !replica.admits_candidate(3, (1, 1)));

    replica.tick_hold(2);
    replica.turn();
    assert!(!replica.is_stored_held());
    assert!(replica.admits(message(MessageType::MsgRequestPreVoteResponse, 2, (0, 0))));
}

#[test]
fn hold_ends_once_a_confirmed_leader_has_refilled_the_log() {
    let mut replica = held_replica();
    let response = replica.ask_leader(2);
    replica.admits(response);
    replica.tick_hold(100);
    assert!(replica.group.is_vote_held() && !replica.admits_candidate(3, (1, 1)));

    let entry = Entry {
        index: 2,
        term: 3,
        ..Entry::default()
    };
    let append = Message {
        entries: vec![entry],
        ..message(MessageType::MsgAppend, 2, (1, 1))
    };
    assert!(replica.admits(append.clone()));
    replica.group.receive(append, &mut replica.rng);
    replica.turn();
    replica.tick_hold(1);
    replica.turn();
    assert!(!replica.is_stored_held());
}

#[test]
fn response_to_an_earlier_start_confirms_no_leader() {
    let mut replica = held_replica();
    let outdated = replica.ask_leader(1);
    replica.group.mark_rolled_back();
    replica.ask_leader(1);

    replica.admits(outdated);
    assert!(!replica.admits(message(MessageType::MsgAppend, 2, (1, 1))));
}

#[test]
fn only_voter_is_quarantined_instead() {
    let mut replica = TestReplica::new(1, voters(&[1]), &[]);
    replica.group.mark_rolled_back();
    replica.tick_hold(100);
    replica.turn();
    assert!(replica.group.is_quarantined() && replica.is_stored_held());
}
