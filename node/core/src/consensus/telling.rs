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

use super::{Group, addressed};
use crate::api::output::Outputs;
use crate::ids::GroupId;
use crate::limits::COMMIT_TOLD_AFTER_MS;
use crate::time::Now;

/// The commit index that was last sent to each replica.
#[derive(Debug, Default)]
pub(crate) struct Telling {
    told: BTreeMap<u64, u64>,
    /// Whether the group has an entry in `PendingCommitNotices`.
    is_awaited: bool,
}

/// The commits of a core's groups that followers may not know of yet, oldest first. Each is a due
/// time, a group and a commit index.
#[derive(Debug, Default)]
pub(crate) struct Untold(VecDeque<(u64, GroupId, u64)>);

impl Untold {
    /// Schedules a notice if a follower has not been sent the group's commit index. Called after
    /// the group's part of a turn is written.
    pub(crate) fn note(&mut self, now: Now, group: &mut Group) {
        if !group.telling.is_awaited && group.is_untold(u64::MAX) {
            group.telling.is_awaited = true;
            let due_ns = now.after_ms(COMMIT_TOLD_AFTER_MS);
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
    /// whether the group then needs a turn.
    pub(crate) fn tell(&mut self, now: Now, group: &mut Group, index: u64) -> bool {
        group.telling.is_awaited = false;
        let is_untold = group.is_untold(index);
        if is_untold {
            group.raft.ping();
        } else {
            self.note(now, group);
        }
        is_untold
    }

    /// Returns the monotonic time at which the oldest notice is due.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        self.0.front().map(|(due_ns, ..)| *due_ns)
    }
}

impl Telling {
    /// Forgets the sent indexes after this replica gained or lost leadership.
    pub(super) fn forget(&mut self) {
        self.told.clear();
    }

    /// Adds Raft's messages to the outputs, and records the commit index that each append or
    /// heartbeat carries.
    pub(super) fn post(&mut self, id: GroupId, messages: Vec<Message>, out: &mut Outputs) {
        for message in messages {
            if matches!(
                message.get_msg_type(),
                MessageType::MsgAppend | MessageType::MsgHeartbeat
            ) {
                self.told.insert(message.to, message.commit);
            }
            out.messages.push(addressed(id, message));
        }
    }
}

impl Group {
    /// Whether this replica is the leader, and a follower stores a committed entry up to `index`
    /// without having been notified of its commit.
    fn is_untold(&self, index: u64) -> bool {
        let index = index.min(self.raft.raft.raft_log.committed);
        let mut others = self.raft.raft.prs().iter();
        self.leads()
            && others.any(|(id, progress)| {
                let told = self.telling.told.get(id).copied().unwrap_or_default();
                *id != self.replica.0 && told < index.min(progress.matched)
            })
    }
}
