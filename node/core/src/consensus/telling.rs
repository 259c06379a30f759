//! When followers learn that an entry is committed: by the next append, or soon after where none leaves.
//!
//! raft-rs would tell each commit by an append of its own, which every follower answers: half of all messages under load. A lost
//! message is made good by the next heartbeat.
//!
//! Not so in the control group: it is seldom written, and every node goes by the catalog.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{Message, MessageType};

use super::{Group, addressed};
use crate::api::output::Outputs;
use crate::ids::GroupId;
use crate::limits::COMMIT_TOLD_AFTER_MS;
use crate::time::Now;

/// The commit index that each replica was told last.
#[derive(Debug, Default)]
pub(crate) struct Telling {
    told: BTreeMap<u64, u64>,
    /// The core will look whether an append has told it.
    is_awaited: bool,
}

/// Commits that an append may yet tell, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Untold(VecDeque<(u64, GroupId, u64)>);

impl Untold {
    /// A group's part of a turn is written: what it has committed is told soon.
    pub(crate) fn note(&mut self, now: Now, group: &mut Group) {
        if !group.telling.is_awaited && group.is_untold(u64::MAX) {
            group.telling.is_awaited = true;
            let due_ns = now.after_ms(COMMIT_TOLD_AFTER_MS);
            let committed = group.raft.raft.raft_log.committed;
            self.0.push_back((due_ns, group.id, committed));
        }
    }

    /// Removes the oldest commit if it is due. Returns its group and index, for [`Untold::tell`].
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

    /// When the oldest is to be told.
    pub(crate) fn due_ns(&self) -> Option<u64> {
        self.0.front().map(|(due_ns, ..)| *due_ns)
    }
}

impl Telling {
    /// Leadership came or went.
    pub(super) fn forget(&mut self) {
        self.told.clear();
    }

    /// Hands Raft's messages out.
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
    /// Whether a replica has an entry up to `index` that is committed, and was not told.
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
