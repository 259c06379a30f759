//! The turn: collects the writes of all of a core's groups into one batch, and sends the outputs
//! that depend on the batch once it is written.
//!
//! The order of the steps within one group is defined in `consensus::ready`.
//!
//! Invariant: after `turn` has returned a batch, the driver calls nothing else before
//! `on_batch_written`.

use std::sync::Arc;

use meridian_storage::{Batch, Durability};

use crate::api::output::{Notice, Outputs, Turn};
use crate::consensus::{Group, TurnContext};
use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::lead::holds::Said;
use crate::replication::Replicator;
use crate::store::record_cache::Recent;
use crate::store::workspace::Workspace;
use crate::time::Now;

impl Core {
    /// Starts a turn and returns the batch to write, or `None` if there is no work. After a batch
    /// is returned, [`Core::on_batch_written`] must follow before any other call.
    pub fn turn(&mut self, now: Now, out: &mut Outputs) -> Option<Turn> {
        self.saying(now, out, Self::begin_turn)
    }

    fn begin_turn(&mut self) -> Option<Turn> {
        if self.poisoned {
            return None;
        }
        self.send_if_due();
        self.send_commit_notices();
        let collected = self.collect();
        self.take_inner();
        self.members.take_detours(&self.node, &mut self.desk);
        match collected {
            Ok(turn) => turn,
            Err(error) => {
                // An entry that fails here may apply on other replicas. Continuing would let the
                // replicas diverge.
                self.desk.out.unreadable(&error);
                self.poison();
                None
            }
        }
    }

    fn collect(&mut self) -> Result<Option<Turn>, Error> {
        self.open_snapshot_views();
        let engine = Arc::clone(&self.node.engine);
        let mut records = std::mem::take(&mut self.records);
        let known = Recent::of(&*engine, &records);
        let work = Workspace::new(&known, self.node.config.observe);
        let turn = self.collect_into(work);
        // The cache can be updated now: either the batch is written next, or the core stops
        // reading.
        if let Ok(Some(turn)) = &turn {
            records.follow(&turn.batch);
        }
        self.records = records;
        turn
    }

    fn collect_into(&mut self, mut work: Workspace<'_>) -> Result<Option<Turn>, Error> {
        let mut sync = false;
        self.members.erasing = !self.dropped.is_empty();
        for (from, to) in self.dropped.drain(..) {
            work.delete_range(from, to);
        }
        if let Some(admission) = self
            .members
            .admission
            .as_mut()
            .filter(|admission| admission.has_writes())
        {
            admission.collect(&mut work);
            sync = true;
        }
        sync |= self.mirrors.collect(&self.node, &mut work)?;
        let mut catalog_changed = false;
        let merge_bytes = self.groups.merge_bytes();
        let (groups, only_answers) = self.groups.taking_part();
        for id in groups {
            let Some(replica) = self.groups.get_mut(&id) else {
                continue;
            };
            if replica.group.download.has_pages() {
                sync = true;
                replica.group.write_pages(&mut work)?;
            }
            let mut context = TurnContext {
                now: self.node.now,
                is_certain: self.node.time_told.is_certain,
                bounds: &self.node.config.bounds,
                observe: self.node.config.observe,
                work: &mut work,
                out: &mut self.desk.out,
                merge_bytes,
                only_answers,
            };
            let collected = replica.collect(&mut context)?;
            sync |= collected.sync;
            catalog_changed |= collected.catalog_changed;
            self.writing.push(id);
            for waiter in collected.refused {
                self.refused(waiter);
            }
        }
        if catalog_changed {
            self.read_catalog()?;
        }
        if self.writing.is_empty() && work.is_empty() {
            return Ok(None);
        }
        let batch: Batch = work.into_batch();
        let sync = sync && !self.node.config.planted.reply_before_durable.is_on();
        let durability = if sync {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        Ok(Some(Turn { batch, durability }))
    }

    /// Returns whether the next turn will apply entries that are already in a log.
    pub fn has_committed(&self) -> bool {
        self.groups.busy().any(Group::has_applicable)
    }

    /// Finishes a turn after its batch was written with the requested durability. Adds all messages
    /// and responses that depended on the batch to `out`.
    pub fn wrote(&mut self, now: Now, out: &mut Outputs) {
        self.saying(now, out, Self::end_turn);
    }

    fn end_turn(&mut self) {
        self.members.erasing = false;
        if let Some(admission) = &mut self.members.admission {
            admission.settle(&mut self.desk.out);
        }
        for id in std::mem::take(&mut self.writing) {
            let Some(group) = self.groups.group_mut(id) else {
                continue;
            };
            group.wake();
            let settled = group.settle(&mut self.desk.out);
            group.impose_timeout(&mut self.rng);
            // This must come after Raft's `Ready` is finished. A message that was stepped earlier
            // would be treated as part of that `Ready`.
            self.finish_snapshot(id);
            if let Some(group) = self.groups.group(id) {
                self.node.note_stamps(group);
            }
            if settled.again {
                self.groups.active.insert(id);
            }
            let said = Said {
                outcomes: settled.outcomes,
                reads: settled.reads,
            };
            let said = self.in_group(id, |replica, node, desk| {
                replica.say_held(node, desk);
                replica.lead.holds.pass(said)
            });
            for outcome in said.outcomes {
                self.said(id, outcome);
            }
            for ticket in said.reads {
                self.release(ticket, id);
            }
            if !settled.resolved.is_empty() {
                for ready in self
                    .views
                    .resolved(&self.node, &mut self.desk, id, &settled.resolved)
                {
                    self.serve(ready);
                }
            }
            self.offer_freed(id);
            self.after_raft(id);
            self.has_to_send(id);
            if let Some(group) = self.groups.group_mut(id) {
                self.untold.note(self.node.now, group);
            }
            self.level_reads(id);
        }
        self.send_if_due();
        self.place_again();
        let questions = self
            .mirrors
            .settle(&self.node, &mut self.desk, &self.groups);
        self.ask_all(questions);
        self.join_cluster();
        self.take_inner();
        self.members.take_detours(&self.node, &mut self.desk);
    }

    /// Sends followers the commit indexes that are due and that no append has carried.
    fn send_commit_notices(&mut self) {
        let now = self.node.now;
        while let Some((id, index)) = self.untold.pop_due(now) {
            let group = self.groups.group_mut(id);
            if group.is_some_and(|group| self.untold.tell(now, group, index)) {
                self.groups.active.insert(id);
            }
        }
    }

    /// Opens views for the groups that requested a Raft snapshot.
    fn open_snapshot_views(&mut self) {
        let wants = |id| self.groups.group(id).is_some_and(Group::wants_snapshot);
        for id in self.snapshots.retain_wanted(wants) {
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
        if !group.is_some_and(|group| group.download.installed()) {
            return;
        }
        match self.node.load_machine(id) {
            Ok(machine) => {
                if let Some(group) = self.groups.group_mut(id) {
                    let index = group.finish_install(machine);
                    self.views.drop_of(id);
                    self.desk
                        .out
                        .notices
                        .push(Notice::SnapshotInstalled { group: id, index });
                }
            }
            Err(error) => {
                self.desk.out.unreadable(&error);
                self.poison();
            }
        }
        if id == GroupId::CONTROL
            && let Err(error) = self.read_catalog()
        {
            self.desk.out.unreadable(&error);
        }
    }

    /// Returns the time at which the driver must run a turn even if no input arrives, in monotonic
    /// nanoseconds.
    pub fn wakes_at_ns(&self) -> Option<u64> {
        let due = self.rhythm.due_ns().into_iter().chain(self.untold.due_ns());
        due.min().filter(|_| !self.poisoned)
    }

    /// Sends a group's new effects to other zones after its writes are in the store. They are sent
    /// immediately during anti-entropy or while writes wait for other zones, and otherwise at the
    /// next batching interval.
    fn has_to_send(&mut self, id: GroupId) {
        let Some(replica) = self.groups.get(&id) else {
            return;
        };
        if replica.replication.is_in_anti_entropy() || !replica.lead.zone_acks.is_empty() {
            self.rhythm.cancel(id);
            self.with_replication(id, Replicator::replication_flush);
        } else if replica.replication.has_news(&replica.group) {
            self.rhythm.schedule(id);
        }
    }

    /// Sends the pending effects of all scheduled groups if the batching interval has elapsed.
    fn send_if_due(&mut self) {
        for id in self.rhythm.take_due(self.node.now) {
            self.with_replication(id, Replicator::replication_flush);
        }
    }
}
