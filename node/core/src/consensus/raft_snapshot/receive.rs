//! Installs a Raft snapshot on a follower that is too far behind to catch up from the log.
//!
//! Raft's snapshot message carries no data. It contains only the index, the term, the members and
//! the id of a view that the leader keeps open. The follower holds the message back, fetches the
//! view's records page by page, and writes them as they arrive. It then passes the message to Raft.
//! In the meantime its stored state is inconsistent, so the stored Raft state has the flag
//! `installing`. A replica with this flag applies and serves nothing, even after a restart, until a
//! Raft snapshot is complete.
//!
//! Crash points:
//! * Before the first page: nothing has changed.
//! * Between pages: `installing` is stored, and the snapshot is requested again.
//! * After the last page: the applied index and the start of the log are in the same batch.

use bytes::Bytes;
use raft::ProgressState;
use raft::SnapshotStatus;
use raft::eraftpb::{Message, Snapshot, SnapshotMetadata};

use crate::api::peer_message::{PeerMessage, RaftSnapshotMessage};
use crate::consensus::log::is_member;
use crate::consensus::{Group, StateMachine, ignore_raft_error};
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::store::keys;
use crate::store::write_workspace::WriteWorkspace;
use crate::time::Now;

/// Time after which a page request without a response is sent again.
const PAGE_RETRY_MS: u64 = 500;

/// Number of requests for one page after which the download is abandoned.
const PAGE_ATTEMPTS_MAX: u32 = 20;

/// The state of a Raft snapshot that this replica is receiving.
struct IncomingSnapshot {
    /// The snapshot message, which is passed to Raft once all pages are written.
    message: Message,
    snapshot: u64,
    /// The last key received.
    after: Bytes,
    attempts: u32,
    retry_at_ns: u64,
    /// The records that were received and not yet written.
    records: Vec<(Bytes, Bytes)>,
    is_first_write: bool,
    done: bool,
    /// Whether the snapshot's last page has been added to the current write batch.
    written: bool,
}

/// The download of a Raft snapshot from the leader, page by page. At most one is in progress.
#[derive(Default)]
pub(crate) struct SnapshotDownload {
    receiver: Option<IncomingSnapshot>,
}

impl SnapshotDownload {
    /// Whether the last page request has timed out by `now`.
    pub(crate) fn is_request_due(&self, now: Now) -> bool {
        self.receiver
            .as_ref()
            .is_some_and(|receiver| now.mono_ns >= receiver.retry_at_ns)
    }

    /// Returns the request for the next page, or a retry of the last request if it has timed out.
    /// Abandons the download after too many attempts.
    pub(crate) fn request_page(
        &mut self,
        group: GroupId,
        now: Now,
    ) -> Option<(NodeId, PeerMessage)> {
        let receiver = self.receiver.as_mut()?;
        if receiver.done || now.mono_ns < receiver.retry_at_ns {
            return None;
        }
        if receiver.attempts >= PAGE_ATTEMPTS_MAX {
            self.receiver = None;
            return None;
        }
        receiver.attempts = receiver.attempts.saturating_add(1);
        receiver.retry_at_ns = now.after_ms(PAGE_RETRY_MS);
        let body = RaftSnapshotMessage::Fetch {
            snapshot: receiver.snapshot,
            after: receiver.after.clone(),
        };
        Some((
            ReplicaId(receiver.message.from).node(),
            PeerMessage::RaftSnapshot { group, body },
        ))
    }

    /// Handles the leader's response to a page request. Returns the request for the next page, if
    /// one is needed.
    pub(crate) fn receive_page(
        &mut self,
        group: GroupId,
        body: RaftSnapshotMessage,
        now: Now,
    ) -> Option<(NodeId, PeerMessage)> {
        match body {
            RaftSnapshotMessage::Page {
                snapshot,
                after,
                records,
                done,
            } => {
                let receiver = self.receiver.as_mut()?;
                if receiver.snapshot != snapshot || receiver.after != after || receiver.done {
                    return None;
                }
                if let Some((last, _)) = records.last() {
                    receiver.after = last.clone();
                }
                receiver.records.extend(records);
                receiver.done = done;
                receiver.attempts = 0;
                receiver.retry_at_ns = 0;
                self.request_page(group, now)
            }
            RaftSnapshotMessage::Lost { snapshot } => {
                if self
                    .receiver
                    .as_ref()
                    .is_some_and(|receiver| receiver.snapshot == snapshot)
                {
                    self.receiver = None;
                }
                None
            }
            RaftSnapshotMessage::Fetch { .. } => None,
        }
    }

    /// Whether received pages are waiting to be written.
    pub(crate) fn has_pages(&self) -> bool {
        self.receiver
            .as_ref()
            .is_some_and(|receiver| receiver.done || !receiver.records.is_empty())
    }

    /// Whether the snapshot's last page is in the storage batch that is being written.
    pub(crate) fn is_last_page_written(&self) -> bool {
        self.receiver
            .as_ref()
            .is_some_and(|receiver| receiver.written)
    }
}

impl Group {
    /// Whether Raft needs a snapshot for a follower, and none is available.
    pub(crate) fn wants_snapshot(&self) -> bool {
        self.log().is_snapshot_requested() && !self.log().is_installing()
    }

    /// Gives Raft a snapshot of the currently written state. `snapshot` is the id of the open
    /// storage view from which followers fetch that state.
    pub(crate) fn offer_snapshot(&mut self, snapshot: u64) {
        if let Some(snapshot) = self.snapshot_at_applied(snapshot.to_be_bytes().to_vec()) {
            self.raft.mut_store().offer_snapshot(Some(snapshot));
        }
    }

    /// Returns a Raft snapshot message's content for the applied index and configuration.
    pub(in crate::consensus) fn snapshot_at_applied(&self, data: Vec<u8>) -> Option<Snapshot> {
        let index = self.machine.applied();
        let metadata = SnapshotMetadata {
            conf_state: Some(self.log().conf().clone()),
            index,
            term: self.log().term_at(index)?,
        };
        Some(Snapshot {
            data,
            metadata: Some(metadata),
        })
    }

    /// Withdraws the snapshot that was offered to Raft, after the storage view that held its data
    /// was closed. Followers that were receiving it start over.
    pub(crate) fn withdraw_snapshot(&mut self) {
        self.raft.mut_store().offer_snapshot(None);
        let waiting: Vec<u64> = self
            .raft
            .raft
            .prs()
            .iter()
            .filter(|(id, progress)| {
                progress.state == ProgressState::Snapshot && !self.is_parked(ReplicaId(**id))
            })
            .map(|(id, _)| *id)
            .collect();
        for id in waiting {
            self.raft.report_snapshot(id, SnapshotStatus::Failure);
        }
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
        message.get_snapshot().get_metadata().index <= self.machine.applied()
    }

    /// Holds back a snapshot message and starts to download its snapshot. Returns the first page
    /// request.
    ///
    /// A newer snapshot replaces a download in progress. A snapshot from before this replica became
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
        if self.download.receiver.as_ref().is_some_and(|receiver| {
            receiver.snapshot == snapshot && receiver.message.from == message.from
        }) {
            return None;
        }
        self.download.receiver = Some(IncomingSnapshot {
            message,
            snapshot,
            after: Bytes::new(),
            attempts: 0,
            retry_at_ns: 0,
            records: Vec::new(),
            is_first_write: true,
            done: false,
            written: false,
        });
        self.download.request_page(self.id, now)
    }

    /// Adds the received snapshot pages to the current write batch. The replica's stored state is
    /// incomplete from the first page until the last one is written.
    pub(crate) fn write_snapshot_pages(
        &mut self,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<(), Error> {
        let applied = self.machine.applied();
        let Some(receiver) = self.download.receiver.as_mut() else {
            return Ok(());
        };
        if receiver.is_first_write
            && receiver.message.get_snapshot().get_metadata().index <= applied
        {
            // Entries that were appended meanwhile have brought this replica past the snapshot: it
            // would roll the state back.
            self.download.receiver = None;
            return Ok(());
        }
        if receiver.is_first_write {
            for (from, to) in keys::group_state_ranges(self.id) {
                work.delete_range(from, to);
            }
            receiver.is_first_write = false;
        }
        for (key, value) in std::mem::take(&mut receiver.records) {
            if !is_group_state_key(self.id, &key) {
                return Err(Error::Corruption {
                    detail: format!(
                        "a Raft snapshot of group {} contains a key that does not belong to the group",
                        self.id
                    ),
                });
            }
            work.put(key, value);
        }
        let done = receiver.done;
        receiver.written = done;
        let log = self.raft.mut_store();
        log.set_installing(!done);
        log.save(work);
        Ok(())
    }

    /// Completes the installation after the last page is written: switches to `machine`, which was
    /// loaded from the snapshot, and lets Raft continue from the snapshot's index. Returns the
    /// applied index.
    pub(crate) fn finish_install(&mut self, machine: StateMachine) -> u64 {
        let Some(receiver) = self.download.receiver.take() else {
            return self.machine.applied();
        };
        self.machine = machine;
        self.damage.end_stall();
        // Raft rejects the message if a newer term has begun. The new leader then finds the end of
        // this log by itself.
        ignore_raft_error(&self.raft.step(receiver.message));
        self.assign_commit_groups();
        self.reset_fast_reads();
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

fn is_group_state_key(group: GroupId, key: &[u8]) -> bool {
    keys::group_state_ranges(group)
        .iter()
        .any(|(from, to)| from.as_slice() <= key && key < to.as_slice())
}
