//! Installs a Raft snapshot on a follower that is too far behind to catch up from the log.
//!
//! Raft's snapshot message carries no data. It contains only the index, the term, the members and
//! the id of a view that the leader keeps open. The follower holds the message back and fetches the
//! view's records page by page. It then passes the message to Raft.
//!
//! A follower with a complete state keeps it, and stages the pages beside it. When the last page has
//! arrived, or disk space runs short, it erases that state and installs one staged page in each turn.
//! From then on the stored Raft state has the flag `installing`. A replica with this flag applies and
//! serves nothing, even after a restart, until a Raft snapshot is complete.
//!
//! A follower without a complete state stores all pages but the first with a load (`snapshot_load`).
//!
//! Crash points:
//! * Before the old state is erased: it stays valid, and the staged pages are discarded.
//! * After that, with pages missing: the snapshot is requested again.
//! * After that, with all pages stored: the installation resumes without the leader.
//! * After the last page is installed: the state is ahead of the log, which Raft corrects.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::Read as _;
use raft::ProgressState;
use raft::SnapshotStatus;
use raft::eraftpb::Message;

use super::download::IncomingSnapshot;
use super::snapshot_load::{SnapshotLoad, visit_records};
use crate::api::inputs_outputs::{OperatorNotice, Outputs};
use crate::api::packed_records::PackedRecords;
use crate::api::peer_message::PeerMessage;
use crate::api::restart_reason::RestartReason;
use crate::consensus::log::is_member;
use crate::consensus::page_install::PageInstall;
use crate::consensus::witness::is_parked;
use crate::consensus::{Group, StateMachine, ignore_raft_error};
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::limits::SNAPSHOT_PAUSE_MS;
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::store::keys;
use crate::store::write_workspace::WriteWorkspace;
use crate::time::Now;

impl Group {
    /// Whether Raft needs a snapshot for a follower, and none is available.
    pub(crate) fn wants_snapshot(&self) -> bool {
        self.log().is_snapshot_requested() && !self.log().is_installing()
    }

    /// Gives Raft a snapshot of the currently written state. `snapshot` is the id of the open
    /// storage view from which followers fetch that state.
    pub(crate) fn offer_snapshot(&mut self, snapshot: u64) {
        if let Some(snapshot) = self
            .view()
            .snapshot_at_applied(snapshot.to_be_bytes().to_vec())
        {
            self.raft.mut_store().offer_snapshot(Some(snapshot));
        }
    }

    /// Withdraws snapshots from Raft after their storage views were closed. Followers start over,
    /// unless the index of their snapshot is among `open_indexes`.
    pub(super) fn withdraw_snapshots(&mut self, is_offer_open: bool, open_indexes: &[u64]) {
        if !is_offer_open {
            self.raft.mut_store().offer_snapshot(None);
        }
        let waiting: Vec<u64> = self
            .raft
            .raft
            .prs()
            .iter()
            .filter(|(id, progress)| {
                progress.state == ProgressState::Snapshot
                    && !is_parked(self.view(), ReplicaId(**id))
                    && !open_indexes.contains(&progress.pending_snapshot)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in waiting {
            self.raft.report_snapshot(id, SnapshotStatus::Failure);
        }
    }

    /// Whether a follower is receiving a snapshot, which another leader would have to send from the start.
    pub(in crate::consensus) fn is_sending_snapshot(&self) -> bool {
        self.raft.raft.prs().iter().any(|(id, progress)| {
            progress.state == ProgressState::Snapshot && !is_parked(self.view(), ReplicaId(*id))
        })
    }

    /// Whether a follower that is receiving the snapshot with this log index does not respond.
    pub(super) fn is_snapshot_stalled(&self, index: u64) -> bool {
        self.raft.raft.prs().iter().any(|(id, progress)| {
            progress.state == ProgressState::Snapshot
                && progress.pending_snapshot == index
                && !is_parked(self.view(), ReplicaId(*id))
                && !self.is_responsive(ReplicaId(*id))
        })
    }

    /// Reports to Raft that `replica` could not receive the snapshot.
    pub(crate) fn report_snapshot_failure(&mut self, replica: ReplicaId) {
        if self.is_leader() {
            self.raft
                .report_snapshot(replica.0, SnapshotStatus::Failure);
        }
    }

    /// Whether this replica has already applied everything that the snapshot in `message` contains.
    ///
    /// Such a message must still be passed to Raft, which responds with its log position.
    /// Otherwise, a leader that missed the response to its first snapshot would keep sending
    /// snapshots forever.
    pub(crate) fn is_snapshot_obsolete(&self, message: &Message) -> bool {
        let is_obsolete = message.get_snapshot().get_metadata().index <= self.machine.applied();
        Mark::SnapshotObsolete.reach_if(is_obsolete);
        is_obsolete
    }

    /// Holds back a snapshot message and starts to download its snapshot. Returns the first page
    /// request.
    ///
    /// A newer snapshot replaces a download that lacks pages. A snapshot from before this replica became
    /// a member is ignored, because Raft would reject it.
    pub(crate) fn begin_install(
        &mut self,
        message: Message,
        now: Now,
    ) -> Option<(NodeId, PeerMessage)> {
        let snapshot = u64::from_be_bytes(message.get_snapshot().data.as_slice().try_into().ok()?);
        if self.is_leader()
            || message.term < self.term()
            || message.get_snapshot().get_metadata().index <= self.machine.applied()
            // An older snapshot would make Raft drop entries that this replica has acknowledged.
            || message.get_snapshot().get_metadata().index < self.raft.raft.pending_request_snapshot
            || !is_member(
                message.get_snapshot().get_metadata().get_conf_state(),
                self.replica.0,
            )
        {
            return None;
        }
        let is_repeated = self.download.receiver.as_ref().is_some_and(|receiver| {
            let leader = receiver.message.as_ref().map(|message| message.from);
            receiver.snapshot == snapshot && leader == Some(message.from)
        });
        if is_repeated || self.download.staged.is_sealed() {
            return None;
        }

        Mark::SnapshotOffered.reach();
        if let Some(earlier) = &self.download.receiver {
            let is_same_leader =
                earlier.message.as_ref().map(|earlier| earlier.term) == Some(message.term);
            self.download.abandon(if is_same_leader {
                RestartReason::ViewLost
            } else {
                RestartReason::LeaderChanged
            });
        }
        self.download.receiver = Some(IncomingSnapshot::new(message, snapshot));
        self.download.request_page(self.id, now)
    }

    /// Adds the received snapshot pages, and the next staged one, to the current write batch.
    pub(crate) fn write_snapshot_pages(
        &mut self,
        node: &NodeContext,
        work: &mut WriteWorkspace<'_>,
        out: &mut Outputs,
    ) -> Result<(), Error> {
        self.drop_obsolete_download();
        let (id, is_complete) = (self.id, self.log().is_complete());
        let download = &mut self.download;
        let Some(receiver) = &mut download.receiver else {
            download.staged.discard(id, work);
            return Ok(());
        };
        if !std::mem::replace(&mut receiver.owns_staged, true) {
            download.staged.discard(id, work);
            let restarted = |reason| OperatorNotice::CopyRestarted { group: id, reason };
            out.notices
                .extend(download.restart_reason.take().map(restarted));
        }
        let pages = std::mem::take(&mut receiver.pages);
        if node.engine.stats()?.is_compaction_behind {
            receiver.paused_until_ns = Some(node.now.after_ms(SNAPSHOT_PAUSE_MS));
        }

        if receiver.load.is_some() {
            self.load_pages(node, pages, work, out);
            return Ok(());
        }

        let records = unpack(id, &pages)?;
        if !receiver.is_erased {
            let keeps_state = is_complete
                && !receiver.done
                && !node.is_below_floor()
                && !node.config.injected_bugs.erase_before_snapshot.is_on();
            if keeps_state && !node.is_short_of_space() {
                Mark::SnapshotPageStaged.reach();
                download.staged.push(id, &records, work);
                return Ok(());
            }

            self.page_install = PageInstall::Idle;
            erase_state(id, is_complete, work);
            if !is_complete && !receiver.done && id != GroupId::CONTROL {
                receiver.load = Some(SnapshotLoad::new(node));
            }
            Mark::SnapshotErasing.reach();
            Mark::SnapshotErasingEarly.reach_if(keeps_state);
            receiver.is_erased = true;
            download.has_erased_early |= keeps_state;
        }

        for (key, value) in records {
            work.put(key, value);
        }
        self.install_staged_page(work, out);
        Ok(())
    }

    /// Passes pages to the load, and completes the installation once it has stored the last one. If the load
    /// fails, the replica needs another snapshot.
    fn load_pages(
        &mut self,
        node: &NodeContext,
        pages: Vec<PackedRecords>,
        work: &mut WriteWorkspace<'_>,
        out: &mut Outputs,
    ) {
        let Some(IncomingSnapshot { load, done, .. }) = &mut self.download.receiver else {
            return;
        };
        let is_early = *done && node.config.injected_bugs.open_before_load_finishes.is_on();
        let stored = load.as_mut().filter(|_| !is_early);
        match stored.map_or(Ok(true), |load| load.store(self.id, pages, *done)) {
            Ok(true) => {
                *load = None;
                self.install_staged_page(work, out);
            }
            Ok(false) => out
                .messages
                .extend(self.download.request_page(self.id, node.now)),
            Err(Error::DiskFull) => self.download.abandon(RestartReason::DiskFull),
            Err(error) => {
                out.report_read_error(&error);
                self.download.abandon(RestartReason::Failed);
            }
        }
    }

    /// Abandons a download that would roll the state back, because entries that were appended meanwhile
    /// have brought this replica past the snapshot.
    fn drop_obsolete_download(&mut self) {
        let (applied, is_leader) = (self.machine.applied(), self.is_leader());
        self.download.receiver.take_if(|receiver| {
            let message = receiver.message.as_ref();
            let index = message.map(|message| message.get_snapshot().get_metadata().index);
            !receiver.is_erased && (is_leader || index <= Some(applied))
        });
    }

    /// Installs the next staged page, if any, and stores whether the state is then complete. If the
    /// page is damaged, the replica needs another snapshot.
    pub(in crate::consensus) fn install_staged_page(
        &mut self,
        work: &mut WriteWorkspace<'_>,
        out: &mut Outputs,
    ) {
        let download = &mut self.download;
        if let Err(error) = download.staged.install_next(self.id, work) {
            out.report_read_error(&error);
            download.abandon(RestartReason::Failed);
            download.staged.discard(self.id, work);
        }

        if let Some(receiver) = download.receiver.as_mut().filter(|receiver| receiver.done) {
            // The membership changes that the snapshot covers are never applied here, and a restart forgets the message.
            if let Some(message) = &receiver.message {
                let members = message.get_snapshot().get_metadata().get_conf_state();
                self.raft.mut_store().set_conf(members.clone());
            }
            receiver.written = download.staged.is_empty();
            if receiver.written {
                download.staged.discard(self.id, work);
            } else {
                Mark::SnapshotSealed.reach();
                download.staged.seal(self.id, work);
            }
        }

        let log = self.raft.mut_store();
        log.set_installing(!download.is_last_page_written());
        log.save(work);
    }

    /// Completes the installation after the last page is written: switches to `machine`, which was
    /// loaded from the snapshot, and lets Raft continue from the snapshot's index. Returns the
    /// applied index.
    pub(crate) fn finish_install(&mut self, machine: StateMachine) -> u64 {
        let Some(receiver) = self.download.receiver.take() else {
            return self.machine.applied();
        };
        Mark::SnapshotInstalled.reach();
        self.machine = machine;
        self.download.has_erased_early = false;
        self.download.restart_reason = Some(RestartReason::LogTrimmed);
        self.damage.end_stall();
        // Raft rejects the message if a newer term has begun. The new leader then finds the end of
        // this log by itself.
        if let Some(message) = receiver.message {
            ignore_raft_error(&self.raft.step(message));
        }
        self.adopt_stored_members();
        self.assign_commit_groups();
        self.fast_path.reset_reads();
        self.machine.applied()
    }

    /// Whether this replica must install a Raft snapshot before it applies more entries, because an
    /// installation is unfinished or its store is corrupt.
    pub(in crate::consensus) fn needs_snapshot(&self) -> bool {
        self.log().is_installing() || self.damage.is_stalled()
    }

    /// Requests a snapshot from the leader, if this replica needs one and is not already
    /// downloading one.
    pub(crate) fn request_snapshot(&mut self) {
        if self.needs_snapshot() && self.download.receiver.is_none() {
            // Raft rejects this while there is no leader or a request is pending. The next tick
            // retries.
            ignore_raft_error(&self.raft.request_snapshot());
        }
    }
}

/// Returns the records of `pages`, for a batch.
fn unpack(group: GroupId, pages: &[PackedRecords]) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut records = Vec::new();
    visit_records(group, pages, |key, record| {
        records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(record)));
        Ok(())
    })?;
    Ok(records)
}

/// Erases a group's state. A replica without a complete one skips the empty ranges, because a deletion would
/// keep tables out of the engine's last level too.
fn erase_state(group: GroupId, is_complete: bool, work: &mut WriteWorkspace<'_>) {
    for (from, to) in keys::group_state_ranges(group) {
        let mut is_empty = !is_complete;
        if is_empty {
            let scanned = work.scan_partial(&from, &to, &mut |_, _, _| {
                is_empty = false;
                ControlFlow::Break(())
            });
            // Erasing a range also removes its damage.
            is_empty &= scanned.is_ok();
        }
        if !is_empty {
            work.delete_range(from, to);
        }
    }
}
