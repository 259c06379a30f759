//! Keeps a replica's members in step with its state machine when a Raft snapshot arrives.
//!
//! A membership change takes effect when it is applied, and no entry up to the state machine's index is applied again. The
//! members must therefore be those at that index. raft-rs takes them from a snapshot only if it also replaces the log.

use raft::eraftpb::Message;
use raft::storage::MemStorage;
use raft::{Config, Raft, StateRole};

use crate::consensus::Group;

impl Group {
    /// Makes raft-rs use the stored members, which are those of the snapshot that was just installed. It lacks them if a
    /// newer term has begun, if the log already has the snapshot's last entry, or after a restart.
    pub(in crate::consensus) fn adopt_stored_members(&mut self) {
        let config = Config {
            max_inflight_msgs: self.raft.raft.max_inflight,
            ..Config::new(self.replica.0)
        };
        let storage = MemStorage::new_with_conf_state(self.log().conf().clone());
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        // raft-rs builds a configuration from scratch only for a new instance.
        let Ok(rebuilt) = Raft::new(&config, storage, &logger) else {
            // The next start reports such members as corrupt.
            return;
        };
        let raft = &mut self.raft.raft;
        if rebuilt.prs().conf() == raft.prs().conf() {
            return;
        }

        if raft.state != StateRole::Follower {
            // As in `apply_conf_change`, a follower must not have a leader's pending messages.
            raft.msgs.clear();
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
        *raft.mut_prs() = rebuilt.prs().clone();
        raft.post_conf_change();
    }

    /// Replaces the members in a snapshot message that is older than the state machine. Raft may still restart the log from
    /// such a snapshot, because the log can be behind both.
    pub(in crate::consensus) fn keep_newer_members(&self, message: &mut Message) {
        let metadata = message.mut_snapshot().mut_metadata();
        if metadata.index < self.machine.applied() && self.log().is_complete() {
            metadata.set_conf_state(self.log().conf().clone());
        }
    }
}
