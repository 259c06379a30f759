//! Keeps the Raft log on disk for members that are absent, slow or receiving a snapshot, so that they
//! can catch up while writes continue.
//!
//! The leader retains every entry that its slowest member lacks, as long as those that do not fit in
//! memory stay within the group's share of the disk budget. Beyond that it gives up on that member,
//! which then needs a snapshot. Heartbeats carry the retained position in their otherwise unused
//! `reject_hint`, so that the entries also survive a change of leader.
//!
//! Retention only delays compaction, so safety never depends on it.

mod append_window;
mod compaction;
mod state;

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Group;
use crate::api::catch_up::{CatchUp, CatchUpMethod, CatchUpTarget, CopyPosition};
use crate::ids::ReplicaId;
use crate::limits::CAUGHT_UP_ENTRIES;
use crate::time::Now;
pub(super) use state::LogRetention;

impl Group {
    /// Decides which entries to keep, within `bytes_max` on disk. Returns whether the next turn can
    /// remove spilled entries.
    pub(crate) fn tick_log_retention(&mut self, bytes_max: u64) -> bool {
        let may_retain = bytes_max > 0 && self.can_retain_log();
        if may_retain && self.is_leader() {
            self.update_member_positions();
            self.retention.after = self.slowest_position_within(bytes_max);
        } else {
            self.retention.positions.clear();
            if !may_retain || self.log().spilled_bytes() > bytes_max {
                self.retention.after = None;
            }
        }

        self.spilled_compaction_index().is_some()
    }

    fn can_retain_log(&self) -> bool {
        self.complete_shard().is_some()
    }

    fn update_member_positions(&mut self) {
        let unknown = self.retention.after;
        let unknown = unknown.unwrap_or_else(|| self.log().truncated().index);

        let members = self.raft.raft.prs().iter();
        let members = members.map(|(id, progress)| (ReplicaId(*id), progress));
        let followers =
            members.filter(|(id, _)| *id != self.replica && !self.view().is_witness_replica(*id));
        let positions = followers.map(|(id, progress)| {
            let position = if progress.state == ProgressState::Snapshot {
                progress.pending_snapshot
            } else if progress.matched > 0 {
                progress.matched
            } else {
                self.retention
                    .positions
                    .get(&id)
                    .copied()
                    .unwrap_or(unknown)
            };
            (id, position)
        });
        self.retention.positions = positions.collect();
    }

    /// Returns the lowest position from which a member can continue with at most `bytes_max` of
    /// spilled entries.
    fn slowest_position_within(&self, bytes_max: u64) -> Option<u64> {
        let log = self.log();
        let fits = |position: &u64| {
            log.spilled_bytes() <= bytes_max || log.spilled_bytes_after(*position) <= bytes_max
        };

        let positions = self.retention.positions.values().copied();
        let in_log = positions.filter(|position| *position >= log.truncated().index);
        in_log.filter(fits).min()
    }

    /// Returns the index that a member must have to count as caught up.
    pub(super) fn caught_up_index(&self) -> u64 {
        let by_count = self
            .log()
            .last_entry_index()
            .saturating_sub(CAUGHT_UP_ENTRIES);
        by_count.min(self.retention.settled_index.unwrap_or(u64::MAX))
    }

    /// Returns the responsive members that are behind, if this replica leads. The progress of their
    /// snapshots is left to the snapshots' sender.
    pub(crate) fn lagging_members(&self, now: Now) -> Vec<CatchUp> {
        let expected = self.retention.recently_applied.index_before_window(now);
        let members = self.raft.raft.prs().iter().filter(|(id, _)| {
            let replica = ReplicaId(**id);
            let is_follower = self.is_leader() && replica != self.replica;
            is_follower && self.is_responsive(replica) && !self.view().is_witness_replica(replica)
        });

        let lagging = members.filter_map(|(id, progress)| {
            let (method, position) = if progress.state == ProgressState::Snapshot {
                (CatchUpMethod::Snapshot, progress.pending_snapshot)
            } else if (1..expected).contains(&progress.matched) {
                (CatchUpMethod::Log, progress.matched)
            } else {
                return None;
            };
            Some(CatchUp {
                target: CatchUpTarget::Node(ReplicaId(*id).node()),
                method,
                queued_bytes: self.log().bytes_after(position),
                copy: CopyPosition::default(),
            })
        });
        lagging.collect()
    }

    /// Adds the retained position to the heartbeats in `messages`. Zero means none.
    pub(super) fn attach_retained_position(&self, messages: &mut [Message]) {
        let first = self
            .retention
            .after
            .map_or(0, |after| after.saturating_add(1));
        for message in messages {
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                message.reject_hint = first;
            }
        }
    }

    /// Adopts the position that the sender of a heartbeat retains, if this log still has it.
    pub(super) fn record_retained_position(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.term >= self.term() {
            let after = message.reject_hint.checked_sub(1);
            let start = self.log().truncated().index;
            self.retention.after = after.filter(|after| *after >= start && self.can_retain_log());
        }
    }
}
