//! Limits the bytes of log entries in flight to a member that is far behind.
//!
//! Raft counts appends and not bytes, and sends one more for every heartbeat response. That would fill
//! the link's queue until it drops an append, and the member would reject all that follow it.

use raft::eraftpb::{Message, MessageType};

use super::state::LimitedMember;
use crate::consensus::{Group, ignore_raft_error};
use crate::ids::ReplicaId;
use crate::limits::{APPENDS_IN_FLIGHT_MAX, CATCH_UP_LOG_BYTES_MIN};

/// Election timeouts without progress after which an append in flight may have been lost.
const RESEND_TIMEOUTS: usize = 2;

impl Group {
    /// Returns whether any member's window is limited.
    pub(crate) fn has_limited_member(&self) -> bool {
        !self.retention.limited.is_empty()
    }

    /// Sets each member's window. `limited_groups` is the number of the core's groups that share one.
    pub(crate) fn tick_append_windows(&mut self, limited_groups: usize) {
        let limited_appends = (APPENDS_IN_FLIGHT_MAX / limited_groups.max(2)).max(2);
        self.log().chunk_reads.borrow_mut().tick(limited_appends);

        let log_bytes = self
            .log()
            .bytes()
            .saturating_add(self.log().spilled_bytes());
        let may_limit = self.is_leader() && log_bytes >= CATCH_UP_LOG_BYTES_MIN;
        if !may_limit && !self.has_limited_member() {
            return;
        }

        let earlier = std::mem::take(&mut self.retention.limited);
        let members: Vec<u64> = self.raft.raft.prs().iter().map(|(id, _)| *id).collect();
        for replica in members.into_iter().map(ReplicaId) {
            let matched = self.matched_index(replica);
            let mut appends = APPENDS_IN_FLIGHT_MAX;
            if may_limit
                && matched < self.caught_up_index()
                && !self.view().is_witness_replica(replica)
            {
                let idle = earlier
                    .get(&replica)
                    .filter(|member| member.matched == matched);
                let idle_ticks = idle.map_or(0, |member| member.idle_ticks.saturating_add(1));
                self.retention.limited.insert(
                    replica,
                    LimitedMember {
                        matched,
                        idle_ticks,
                    },
                );
                appends = limited_appends;
            }
            self.raft.raft.adjust_max_inflight_msgs(replica.0, appends);
        }
    }

    /// Returns whether an append waits for spilled entries to be read.
    pub(crate) fn awaits_spilled_entries(&self) -> bool {
        self.log().chunk_reads.borrow().is_awaited
    }

    /// Fills the members' windows with the spilled entries that have been read, and those that follow.
    pub(crate) fn send_spilled_entries(&mut self) {
        self.log().chunk_reads.borrow_mut().is_awaited = false;
        let Some(last_spilled) = self.log().last_spilled().filter(|_| self.is_leader()) else {
            return;
        };

        let raft = &mut self.raft.raft;
        let behind = raft
            .prs()
            .iter()
            .filter(|(_, progress)| progress.next_idx <= last_spilled);
        let mut members: Vec<u64> = behind.map(|(id, _)| *id).collect();
        members.sort_unstable();
        for member in members.into_iter().filter(|id| *id != self.replica.0) {
            let mut tried = None;
            while let Some(next) = raft.prs().get(member).map(|progress| progress.next_idx)
                && next <= raft.raft_log.last_index()
                && tried.replace(next) != Some(next)
            {
                raft.send_append(member);
            }
        }
    }

    /// Passes a message to Raft. A heartbeat response does not open a limited window, unless its member
    /// has made no progress for a while.
    pub(in crate::consensus) fn step_within_window(&mut self, message: Message) {
        let (from, term) = (message.from, self.term());
        let is_held = message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && self.is_leader()
            && self.holds_window(ReplicaId(from));
        let progress = self.raft.raft.mut_prs().get_mut(from);
        let full =
            progress.filter(|progress| is_held && progress.ins.full() && progress.ins.count() > 1);

        // Raft frees one slot of a full window. With a capacity of one, the window stays full.
        let saved = full.map(|progress| {
            let saved = progress.ins.clone();
            progress.ins.set_cap(1);
            saved
        });
        ignore_raft_error(&self.raft.step(message));

        let is_same_term = self.term() == term;
        if let Some((mut saved, progress)) = saved.zip(self.raft.raft.mut_prs().get_mut(from)) {
            if !is_same_term {
                saved.reset();
            }
            progress.ins = saved;
        }
    }

    /// Returns whether the window of `replica` stays closed. Otherwise it has room for an append.
    fn holds_window(&mut self, replica: ReplicaId) -> bool {
        let Some(member) = self.retention.limited.get_mut(&replica) else {
            return false;
        };
        if member.idle_ticks < self.election_ticks.saturating_mul(RESEND_TIMEOUTS) {
            return true;
        }

        member.idle_ticks = 0;
        // The window may have shrunk below the number of appends in flight.
        if let Some(progress) = self.raft.raft.mut_prs().get_mut(replica.0) {
            while progress.ins.full() && progress.ins.count() > 0 {
                progress.ins.free_first_one();
            }
        }
        false
    }
}
