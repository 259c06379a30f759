//! Piggybacks commit notifications on the next append.
//!
//! By default raft-rs sends a separate append for every commit. Under load, these and their
//! responses are half of all messages. The leader instead waits for the next append, and sends the
//! commit index by itself only if there is none within 3 ms. The next heartbeat repairs a lost
//! message.
//!
//! The control group notifies immediately: it has few writes, and every node depends on the
//! catalog.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{Message, MessageType};

use super::{Group, to_peer_message};
use crate::api::inputs_outputs::Outputs;
use crate::ids::GroupId;
use crate::limits::COMMIT_NOTIFY_DELAY_MS;
use crate::time::Now;

/// The commit index that was last sent to each replica.
#[derive(Debug, Default)]
pub(crate) struct NotifiedCommits {
    by_replica: BTreeMap<u64, u64>,
    /// Whether the group has an entry in `PendingCommitNotices`.
    is_scheduled: bool,
}

/// The commits of a core's groups that followers may not know of yet, oldest first. Each is a due
/// time, a group and a commit index.
#[derive(Debug, Default)]
pub(crate) struct PendingCommitNotices(VecDeque<(u64, GroupId, u64)>);

impl PendingCommitNotices {
    /// Schedules a commit notification if a follower has not been sent the group's commit index.
    /// Called after the group's writes in the current storage batch are written.
    pub(crate) fn schedule(&mut self, now: Now, group: &mut Group) {
        if !group.notified_commits.is_scheduled && group.has_unnotified_commit(u64::MAX) {
            group.notified_commits.is_scheduled = true;
            let due_ns = now.after_ms(COMMIT_NOTIFY_DELAY_MS);
            let committed = group.raft.raft.raft_log.committed;
            self.0.push_back((due_ns, group.id, committed));
        }
    }

    /// Removes the oldest commit if it is due. Returns its group and index, for
    /// [`PendingCommitNotices::notify`].
    pub(crate) fn pop_due(&mut self, now: Now) -> Option<(GroupId, u64)> {
        let due = self.0.pop_front_if(|(due_ns, ..)| *due_ns <= now.mono_ns);
        due.map(|(_, id, index)| (id, index))
    }

    /// Sends the commit index to the followers, unless an append has already carried it. Returns
    /// whether the group then has work for the next event loop iteration.
    pub(crate) fn notify(&mut self, now: Now, group: &mut Group, index: u64) -> bool {
        group.notified_commits.is_scheduled = false;
        let needs_notice = group.has_unnotified_commit(index);
        if needs_notice {
            group.raft.ping();
        } else {
            self.schedule(now, group);
        }
        needs_notice
    }

    /// Returns the monotonic time at which the oldest commit notification is due.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        self.0.front().map(|(due_ns, ..)| *due_ns)
    }
}

impl NotifiedCommits {
    /// Forgets the sent indexes after this replica gained or lost leadership.
    pub(super) fn clear(&mut self) {
        self.by_replica.clear();
    }

    /// Adds Raft's messages to the outputs, and records the commit index that each append or
    /// heartbeat carries.
    pub(super) fn send_messages(&mut self, id: GroupId, messages: Vec<Message>, out: &mut Outputs) {
        for message in messages {
            if matches!(
                message.get_msg_type(),
                MessageType::MsgAppend | MessageType::MsgHeartbeat
            ) {
                self.by_replica.insert(message.to, message.commit);
            }
            out.messages.push(to_peer_message(id, message));
        }
    }
}

impl Group {
    /// Whether this replica is the leader, and a follower stores a committed entry up to `index`
    /// without having been notified of its commit.
    fn has_unnotified_commit(&self, index: u64) -> bool {
        let index = index.min(self.raft.raft.raft_log.committed);
        let mut others = self.raft.raft.prs().iter();
        self.is_leader()
            && others.any(|(id, progress)| {
                let notified = self
                    .notified_commits
                    .by_replica
                    .get(id)
                    .copied()
                    .unwrap_or_default();
                *id != self.replica.0 && notified < index.min(progress.matched)
            })
    }
}
