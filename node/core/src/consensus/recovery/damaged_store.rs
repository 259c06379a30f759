//! Handles corrupt data in a replica's own store: the replica transfers leadership, and stops
//! applying if an entry needs a damaged value.
//!
//! Before a leader proposes an operation, it checks that it can read the values that the operation
//! needs (`requests::damaged_reads`). A follower's copy may still be damaged. Skipping or failing
//! the operation there would make the replicas diverge, so the replica *stalls*: it discards the
//! entries that it applied in this event loop turn, keeps serving its earlier state, and requests a
//! Raft snapshot. A stall is not persisted. If no snapshot arrives, the entry is retried later,
//! which succeeds if the value file was restored.
//!
//! A group's only voter has no other replica from which to get a snapshot. In that case the error
//! is fatal for the core.

use raft::eraftpb::EntryType;

use crate::api::request::Read;
use crate::consensus::group_events::GroupEvent;
use crate::consensus::group_turn::{PendingTurn, TurnContext};
use crate::consensus::page_install::PageInstall;
use crate::consensus::{Group, StateMachine};
use crate::error::Error;
use crate::ids::RequestId;
use crate::shard::Shard;
use crate::store::keys;

/// Number of election timeouts for which a leader tries to transfer leadership after a read found
/// corrupt data.
const TRANSFER_TIMEOUTS: usize = 3;

/// Number of election timeouts until another read of corrupt data may cause a leadership transfer.
/// Without this pause, leadership would rotate for as long as clients read a key that is damaged on
/// every replica.
const PAUSE_TIMEOUTS: usize = 60;

/// Number of election timeouts until a replica retries a log entry that it could not apply because
/// of corrupt data.
const STALL_TIMEOUTS: usize = 20;

/// The timers and deferred reads with which a replica handles corrupt data in its store.
#[derive(Debug, Default)]
pub(crate) struct StoreDamageState {
    /// No entry is applied for this many ticks, unless a Raft snapshot is installed.
    stall_ticks: usize,
    transfer_ticks: usize,
    pause_ticks: usize,
    /// Reads that found corrupt data and wait to be sent to the next leader. Each is registered in
    /// the request tracker, which bounds their number.
    pub(crate) reads: Vec<(RequestId, Read)>,
}

impl StoreDamageState {
    pub(in crate::consensus) const fn is_stalled(&self) -> bool {
        self.stall_ticks > 0
    }

    /// Whether no timer is running and no read waits.
    pub(in crate::consensus) const fn is_idle(&self) -> bool {
        self.stall_ticks + self.transfer_ticks + self.pause_ticks == 0 && self.reads.is_empty()
    }

    pub(in crate::consensus) const fn end_stall(&mut self) {
        self.stall_ticks = 0;
    }

    /// Whether a read has failed recently, so that another replica should lead.
    pub(in crate::consensus) const fn wants_transfer(&self) -> bool {
        self.transfer_ticks > 0
    }

    pub(in crate::consensus) const fn tick(&mut self, is_leader: bool) {
        self.stall_ticks = self.stall_ticks.saturating_sub(1);
        self.pause_ticks = self.pause_ticks.saturating_sub(1);
        self.transfer_ticks = if is_leader {
            self.transfer_ticks.saturating_sub(1)
        } else {
            0
        };
    }
}

impl Group {
    /// Records that a read of this replica's state failed. If the cause is damage, a leader starts
    /// to transfer leadership.
    pub(crate) fn record_failed_read(&mut self, error: &Error) {
        let is_damage = matches!(error, Error::Corruption { .. });
        if is_damage && self.is_leader() && self.damage.pause_ticks == 0 {
            self.damage.transfer_ticks = self.election_ticks.saturating_mul(TRANSFER_TIMEOUTS);
            self.damage.pause_ticks = self.election_ticks.saturating_mul(PAUSE_TIMEOUTS);
        }
    }

    /// Applies the committed entries. If one of them needs corrupt data, discards the changes of
    /// this event loop turn and stops applying until a Raft snapshot arrives or a retry is due.
    pub(in crate::consensus) fn apply_or_stall(
        &mut self,
        context: &mut TurnContext<'_, '_>,
        turn: &mut PendingTurn,
    ) -> Result<(), Error> {
        let (applied, observation_count) = (self.machine.applied(), context.out.observations.len());
        let Err(error) = self.apply_committed(context, turn) else {
            return Ok(());
        };
        let is_damage =
            context.work.has_read_damage() || matches!(self.page_install, PageInstall::Damaged);
        let can_recover = is_damage && !self.is_only_voter();
        let Some(injected_bugs) = self
            .shard()
            .map(Shard::injected_bugs)
            .filter(|_| can_recover)
        else {
            return Err(error);
        };
        for (from, to) in keys::group_state_ranges(self.id) {
            context.work.discard(&from, &to);
        }
        let Some(shard) = Shard::load(self.id, &*context.work, injected_bugs)? else {
            return Err(error);
        };
        if self.has_conf_change_in(applied, self.machine.applied()) {
            // Raft's configuration cannot be rolled back, so the stored state must not be used
            // again.
            let log = self.raft.mut_store();
            log.set_installing(true);
            log.save(context.work);
        }
        self.machine = StateMachine::Data(Box::new(shard));
        self.damage.stall_ticks = self.election_ticks.saturating_mul(STALL_TIMEOUTS);
        self.outcomes.clear();
        self.resolved.clear();
        turn.events.push(GroupEvent::Stalled);
        context.out.observations.truncate(observation_count);
        context.out.report_read_error(&error);
        Ok(())
    }

    /// Whether an entry in `(after, through]` is a membership change.
    fn has_conf_change_in(&self, after: u64, through: u64) -> bool {
        let mut entries = (after..=through)
            .skip(1)
            .filter_map(|index| self.log().entry(index));
        entries.any(|entry| entry.get_entry_type() != EntryType::EntryNormal)
    }
}
