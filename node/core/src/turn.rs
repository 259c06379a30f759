//! The turn: one iteration of a core's event loop. It collects the writes of all of the core's Raft
//! groups into one batch, and sends the outputs that depend on the batch once it is written.
//!
//! The order of the steps within one group is defined in `consensus::group_turn`.
//!
//! Invariant: after `turn` has returned a batch, the driver calls nothing else before
//! `on_batch_written`.

use std::sync::Arc;

use meridian_storage::{Batch, Durability};

use crate::api::inputs_outputs::{OperatorNotice, Outputs, TurnBatch};
use crate::consensus::{Group, TurnContext};
use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::leader::read_view_barrier::ReadyResponses;
use crate::limits::BACKGROUND_READ_POLL_MS;
use crate::replication::Replicator;
use crate::store::record_cache::CachedReader;
use crate::store::write_workspace::WriteWorkspace;
use crate::time::Now;

impl Core {
    /// Starts a turn and returns the batch to write to storage, or `None` if there is no work.
    /// After a batch is returned, [`Core::on_batch_written`] must follow before any other call.
    pub fn turn(&mut self, now: Now, out: &mut Outputs) -> Option<TurnBatch> {
        self.with_outputs(now, out, Self::begin_turn)
    }

    fn begin_turn(&mut self) -> Option<TurnBatch> {
        if self.poisoned {
            return None;
        }
        self.serve_recovery_requests();
        self.advance_reservations();
        self.flush_due_replication();
        self.send_commit_notices();
        self.send_finished_reads();
        self.send_carriers();
        self.serve_confirmed_gets();
        let result = self.build_turn();
        self.drain_internal_responses();
        self.members.relay_outgoing(&self.node, &mut self.tracker);
        match result {
            Ok(turn) => turn,
            Err(error) => {
                // An entry that fails here may apply on other replicas. Continuing would let the
                // replicas diverge.
                self.tracker.out.report_read_error(&error);
                self.poison();
                None
            }
        }
    }

    fn build_turn(&mut self) -> Result<Option<TurnBatch>, Error> {
        self.open_snapshot_views();
        let engine = Arc::clone(&self.node.engine);
        let mut cache = std::mem::take(&mut self.record_cache);
        let reader = CachedReader::new(&*engine, &cache);
        let work = WriteWorkspace::new(&reader, self.node.config.observe);
        let turn = self.build_batch(work);
        // The cache can be updated now: either the batch is written next, or the core stops
        // reading.
        if let Ok(Some(turn)) = &turn {
            cache.apply_batch(&turn.batch);
            self.mirrors.record_batch(&self.node, &turn.batch);
        }
        self.record_cache = cache;
        turn
    }

    /// Adds the writes that belong to no running group. Returns whether they must be synced.
    fn write_outside_groups(&mut self, work: &mut WriteWorkspace<'_>) -> Result<bool, Error> {
        let retained = &mut self.members.retained;
        let mut needs_sync = retained.install_page(work, &mut self.tracker.out);
        for (from, to) in self.ranges_to_delete.drain(..) {
            work.delete_range(from, to);
        }

        let bootstrap = self.members.bootstrap.as_mut();
        if let Some(bootstrap) = bootstrap.filter(|bootstrap| bootstrap.has_writes()) {
            bootstrap.collect_writes(work);
            needs_sync = true;
        }
        needs_sync |= self.mirrors.write_pending(&self.node, work)?;
        Ok(self.write_recovery_steps(work)? || needs_sync)
    }

    fn build_batch(&mut self, mut work: WriteWorkspace<'_>) -> Result<Option<TurnBatch>, Error> {
        assert!(
            self.groups_in_turn.is_empty(),
            "internal error: a turn began before the previous batch was written"
        );
        self.members.erasing = !self.ranges_to_delete.is_empty();
        let mut may_erase = self.members.erasing;
        let mut needs_sync = self.write_outside_groups(&mut work)?;

        let mut catalog_changed = false;
        let merge_bytes = self.groups.merge_budget();
        let (groups, respond_only) = self.groups.groups_for_turn();
        for id in groups {
            let Some(replica) = self.groups.get_mut(&id) else {
                continue;
            };
            if replica.group.download.has_pages() && self.node.can_store_snapshot(id) {
                (needs_sync, may_erase) = (true, true);
                let (group, out) = (&mut replica.group, &mut self.tracker.out);
                group.write_snapshot_pages(&self.node, &mut work, out)?;
            }
            let mut context = TurnContext {
                now: self.node.now,
                is_clock_agreed: self.node.clock_state.is_certain(),
                level: self.node.catalog.level,
                bounds: &self.node.config.bounds,
                observe: self.node.config.observe,
                work: &mut work,
                out: &mut self.tracker.out,
                merge_bytes,
                respond_only,
            };
            let pending = replica.begin_turn(&mut context)?;
            needs_sync |= pending.needs_sync;
            catalog_changed |= pending.catalog_changed;
            self.groups_in_turn.push(id);
            let bugs = &self.node.config.injected_bugs;
            if bugs.fast_path.report_before_fsync.is_on() {
                self.report_stored(id);
            }
            for waiter in pending.rejected {
                self.fail_rejected_proposal(id, waiter);
            }
        }
        if catalog_changed {
            self.refresh_catalog()?;
        }
        if self.groups_in_turn.is_empty() && work.is_empty() {
            return Ok(None);
        }
        if may_erase {
            self.pin_released_reads()?;
        }

        let batch: Batch = work.into_batch();
        let needs_sync = needs_sync && !self.node.config.injected_bugs.reply_before_durable.is_on();
        let durability = if needs_sync {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        Ok(Some(TurnBatch { batch, durability }))
    }

    /// Returns whether the next call to `turn` will apply entries that are already in a Raft log.
    pub fn has_entries_to_apply(&self) -> bool {
        self.groups.active_groups().any(Group::has_entry_to_apply)
    }

    /// Finishes the work that `turn` started, after the batch that it returned was written with the
    /// requested durability. Adds all messages and responses that depended on the batch to `out`.
    pub fn on_batch_written(&mut self, now: Now, out: &mut Outputs) {
        self.with_outputs(now, out, Self::end_turn);
    }

    fn end_turn(&mut self) {
        self.members.erasing = false;
        if self.members.retained.is_installing() {
            self.erase_released_groups();
        }
        if let Some(bootstrap) = &mut self.members.bootstrap {
            bootstrap.on_durable(&mut self.tracker.out);
        }
        for id in std::mem::take(&mut self.groups_in_turn) {
            let Some(group) = self.groups.group_mut(id) else {
                continue;
            };
            let mut finished = group.finish_turn(&mut self.tracker.out);
            group.override_election_timeout(&mut self.rng);
            // This must come after Raft's `Ready` is finished. A message that was stepped earlier
            // would be treated as part of that `Ready`.
            self.finish_snapshot(id);
            if let Some(group) = self.groups.group(id) {
                self.node.record_op_id_stamps(group);
            }
            if finished.has_more_work {
                self.groups.active.insert(id);
            }
            if id.spans_zones() {
                self.report_stored(id);
                finished.reads.extend(self.finish_local_reads(id));
            }
            self.tracker.report_waits(finished.lock_waits);
            let responses = ReadyResponses {
                outcomes: finished.outcomes,
                reads: finished.reads,
            };
            let responses = self.with_group(id, |replica, node, tracker| {
                replica.respond_to_zone_waiters(node, tracker);
                replica.leader_state.view_barrier.pass_through(responses)
            });
            for outcome in responses.outcomes {
                self.deliver_outcome(id, outcome);
            }
            for ticket in responses.reads {
                self.on_read_index_ready(ticket, id);
            }
            if !finished.resolved.is_empty() {
                for ready in self.views.handle_resolved(
                    &self.node,
                    &mut self.tracker,
                    id,
                    &finished.resolved,
                ) {
                    self.execute_read(ready);
                }
            }
            self.grant_freed_leases(id);
            self.after_raft(id);
            self.schedule_replication(id);
            if let Some(group) = self.groups.group_mut(id) {
                self.commit_notices.schedule(self.node.now, group);
            }
            self.serve_waiting_reads(id);
        }
        self.flush_due_replication();
        self.views
            .resume_pins(&self.node, &mut self.tracker, &mut self.groups);
        self.finish_recovery_steps();
        self.open_deferred_groups();
        let calls = self.mirrors.on_batch_written(&self.node, &self.groups);
        self.send_all_internal(calls);
        self.join_cluster();
        self.drain_internal_responses();
        self.serve_confirmed_gets();
        self.members.relay_outgoing(&self.node, &mut self.tracker);
    }

    /// Reports a group's durable entries to its followers, except those that a view must hide.
    fn report_stored(&mut self, id: GroupId) {
        if let Some(replica) = self.groups.get_mut(&id) {
            let fence = if self.views.has_pending_pin(id.keyspace) {
                0
            } else {
                replica.leader_state.view_barrier.fence()
            };
            let (fast_path, view) = replica.group.split_fast_path();
            fast_path.report_stored(view, fence, &mut self.tracker);
        }
    }

    /// Sends followers the commit indexes that are due and that no append has carried.
    fn send_commit_notices(&mut self) {
        let now = self.node.now;
        while let Some((id, index)) = self.commit_notices.pop_due(now) {
            let group = self.groups.group_mut(id);
            if group.is_some_and(|group| self.commit_notices.notify(now, group, index)) {
                self.groups.active.insert(id);
            }
        }
    }

    /// Sends the log entries and pages that have been read in the background, and continues after loads.
    fn send_finished_reads(&mut self) {
        for id in std::mem::take(&mut self.awaiting_background) {
            if let Some(group) = self.groups.group_mut(id) {
                group.poll_background(self.node.now);
                self.after_raft(id);
                self.with_replication(id, Replicator::send_copied_pages);
            }
        }

        for transfer in self.snapshots.reading().collect::<Vec<_>>() {
            let group = self.groups.group_mut(transfer.group);
            if self
                .snapshots
                .send_pages(&self.node, &mut self.tracker, group, transfer)
            {
                self.groups.active.insert(transfer.group);
            }
        }
    }

    /// Opens a storage snapshot for each group that must send a Raft snapshot to a follower.
    fn open_snapshot_views(&mut self) {
        let needs_snapshot = |id| self.groups.group(id).is_some_and(Group::wants_snapshot);
        for id in self.snapshots.retain_requested(needs_snapshot) {
            if let Some(group) = self.groups.group_mut(id)
                && !self.snapshots.open_view(&self.node, &mut self.rng, group)
            {
                return;
            }
        }
    }

    /// Resumes a group from its received Raft snapshot, once the last page has been written.
    fn finish_snapshot(&mut self, id: GroupId) {
        let group = self.groups.group(id);
        if !group.is_some_and(|group| group.download.is_last_page_written()) {
            return;
        }
        match self.node.load_state_machine(id) {
            Ok(machine) => {
                if let Some(group) = self.groups.group_mut(id) {
                    let index = group.finish_install(machine);
                    self.views.drop_group(id);
                    self.tracker
                        .out
                        .notices
                        .push(OperatorNotice::SnapshotInstalled { group: id, index });
                }
            }
            Err(error) => {
                self.tracker.out.report_read_error(&error);
                self.poison();
            }
        }
        if id == GroupId::CONTROL
            && let Err(error) = self.refresh_catalog()
        {
            self.tracker.out.report_read_error(&error);
        }
    }

    /// Returns the time at which the server or simulator must call `turn` even if no input arrives,
    /// in monotonic nanoseconds.
    pub fn next_wakeup_ns(&self) -> Option<u64> {
        let is_reading = !self.awaiting_background.is_empty()
            || self.snapshots.reading().next().is_some()
            || self.mirrors.is_loading();
        let due = self
            .send_batcher
            .due_ns()
            .into_iter()
            .chain(self.commit_notices.due_ns())
            .chain(self.get_rounds.due_ns())
            .chain(is_reading.then(|| self.node.now.after_ms(BACKGROUND_READ_POLL_MS)));
        due.min().filter(|_| !self.poisoned)
    }

    /// Replicates a group's newly committed writes to other zones, once they are in the store. They
    /// are sent immediately during anti-entropy or while writes wait for other zones, and otherwise
    /// at the next batching interval.
    fn schedule_replication(&mut self, id: GroupId) {
        let Some(replica) = self.groups.get(&id) else {
            return;
        };
        if replica.replication.is_in_anti_entropy() || !replica.leader_state.zone_acks.is_empty() {
            self.send_batcher.cancel(id);
            self.with_replication(id, Replicator::flush);
        } else if replica.replication.has_pending_sends(&replica.group) {
            self.send_batcher.schedule(id);
        }
    }

    /// Sends other zones the pending writes of all groups that are scheduled for replication, if
    /// the batching interval has elapsed.
    fn flush_due_replication(&mut self) {
        for id in self.send_batcher.take_due(self.node.now) {
            self.with_replication(id, Replicator::flush);
        }
    }
}
