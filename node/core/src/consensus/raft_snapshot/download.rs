//! Fetches the pages of a Raft snapshot from the leader.

use bytes::Bytes;
use meridian_storage::Read;
use raft::eraftpb::Message;

use super::snapshot_load::SnapshotLoad;
use super::staged_pages::StagedPages;
use crate::api::packed_records::PackedRecords;
use crate::api::peer_message::{PeerMessage, RaftSnapshotMessage};
use crate::api::restart_reason::RestartReason;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::limits::WAITING_PAGES_MAX;
use crate::time::Now;

/// Time after which a page request without a response is sent again.
const PAGE_RETRY_MS: u64 = 500;

/// Number of requests for one page after which the download is abandoned.
const PAGE_ATTEMPTS_MAX: u32 = 20;

/// The state of a Raft snapshot that this replica is receiving.
#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the state can be erased before or after the last page"
)]
pub(super) struct IncomingSnapshot {
    /// The snapshot message, which is passed to Raft once all pages are installed. `None` if an
    /// earlier process has received it, or a quorum recovery has begun.
    pub(super) message: Option<Message>,
    pub(super) snapshot: u64,
    /// The last key received.
    after: Bytes,
    attempts: u32,
    retry_at_ns: u64,
    /// The end of a pause in which no pages are requested or written.
    pub(super) paused_until_ns: Option<u64>,
    /// The pages that were received and not yet written.
    pub(super) pages: Vec<PackedRecords>,
    /// The load that stores the pages of a replica without a state, until it has stored the last.
    pub(super) load: Option<SnapshotLoad>,
    /// Whether the staged pages belong to this snapshot.
    pub(super) owns_staged: bool,
    /// Whether the replica's old state is erased.
    pub(super) is_erased: bool,
    /// Whether the last page has arrived.
    pub(super) done: bool,
    /// Whether the current write batch completes the installation.
    pub(super) written: bool,
}

/// The download of a Raft snapshot from the leader, page by page. At most one is in progress.
#[derive(Default)]
pub(crate) struct SnapshotDownload {
    pub(super) receiver: Option<IncomingSnapshot>,
    pub(super) staged: StagedPages,
    /// Whether a complete state was erased before the last page arrived, for lack of disk space, and
    /// is not replaced yet.
    pub(in crate::consensus) has_erased_early: bool,
    /// Why the previous download was not enough, if the replica needs another before it applies an entry.
    pub(in crate::consensus) restart_reason: Option<RestartReason>,
}

impl SnapshotDownload {
    pub(in crate::consensus) const fn is_running(&self) -> bool {
        self.receiver.is_some()
    }

    /// Resumes the installation of a snapshot whose pages were all stored before a restart.
    pub(crate) fn load(group: GroupId, read: &dyn Read) -> Result<Self, Error> {
        let staged = StagedPages::load(group, read)?;
        let receiver = staged.is_sealed().then(|| IncomingSnapshot {
            owns_staged: true,
            is_erased: true,
            done: true,
            ..IncomingSnapshot::default()
        });
        Ok(Self {
            receiver,
            staged,
            ..Self::default()
        })
    }

    /// Removes and returns the stored pages, because the group is being closed.
    pub(crate) fn take_staged(&mut self) -> StagedPages {
        std::mem::take(&mut self.staged)
    }

    /// Stops fetching. A snapshot that has already replaced the old state is still installed, but Raft
    /// does not learn of it.
    pub(in crate::consensus) fn cancel(&mut self) {
        self.receiver.take_if(|_| !self.staged.is_sealed());
        if let Some(receiver) = &mut self.receiver {
            receiver.message = None;
        }
    }

    pub(super) fn abandon(&mut self, reason: RestartReason) {
        (self.receiver, self.restart_reason) = (None, Some(reason));
    }

    /// Ends a pause that is over by `now`. Returns whether there was one.
    pub(crate) fn resume_if_due(&mut self, now: Now) -> bool {
        self.receiver.as_mut().is_some_and(|receiver| {
            receiver
                .paused_until_ns
                .take_if(|until_ns| *until_ns <= now.mono_ns)
                .is_some()
        })
    }

    /// Whether the last page request has timed out by `now`.
    pub(crate) fn is_request_due(&self, now: Now) -> bool {
        self.receiver
            .as_ref()
            .is_some_and(|receiver| now.mono_ns >= receiver.retry_at_ns)
    }

    /// Returns the request for the next page, or a retry of the last request if it has timed out.
    /// Abandons the download after too many attempts.
    ///
    /// The requests continue while staged pages are installed. Without them, the leader would give up
    /// the snapshot and the log that follows it.
    pub(crate) fn request_page(
        &mut self,
        group: GroupId,
        now: Now,
    ) -> Option<(NodeId, PeerMessage)> {
        let receiver = self.receiver.as_mut()?;
        let leader = ReplicaId(receiver.message.as_ref()?.from).node();
        let is_full = receiver.pages.len() >= WAITING_PAGES_MAX;
        let is_paused = (is_full || receiver.paused_until_ns.is_some()) && !receiver.done;
        if is_paused || now.mono_ns < receiver.retry_at_ns {
            return None;
        }
        if receiver.attempts >= PAGE_ATTEMPTS_MAX && !receiver.done {
            self.abandon(RestartReason::NoResponse);
            return None;
        }

        receiver.attempts = receiver.attempts.saturating_add(1);
        receiver.retry_at_ns = now.after_ms(PAGE_RETRY_MS);
        let body = RaftSnapshotMessage::Fetch {
            snapshot: receiver.snapshot,
            after: receiver.after.clone(),
        };
        Some((leader, PeerMessage::RaftSnapshot { group, body }))
    }

    /// Handles the leader's response to a page request. Returns the request for the next page, if
    /// one is needed.
    pub(crate) fn receive_page(
        &mut self,
        group: GroupId,
        body: RaftSnapshotMessage,
        now: Now,
    ) -> Option<(NodeId, PeerMessage)> {
        let receiver = self.receiver.as_mut().filter(|receiver| !receiver.done)?;
        match body {
            RaftSnapshotMessage::Page {
                snapshot,
                after,
                records,
                done,
                ..
            } => {
                if receiver.snapshot != snapshot || receiver.after != after {
                    return None;
                }
                if let Some(last) = records.records().last() {
                    // A malformed page is requested again, like a lost one.
                    receiver.after = Bytes::copy_from_slice(last.ok()?.0);
                }
                receiver.pages.push(records);
                receiver.done = done;
                receiver.attempts = 0;
                receiver.retry_at_ns = if done { now.after_ms(PAGE_RETRY_MS) } else { 0 };
                self.request_page(group, now)
            }
            RaftSnapshotMessage::Lost { snapshot } => {
                if receiver.snapshot == snapshot {
                    self.abandon(RestartReason::ViewLost);
                }
                None
            }
            RaftSnapshotMessage::Fetch { .. } => None,
        }
    }

    /// Whether pages are waiting to be written, installed or discarded.
    pub(crate) fn has_pages(&self) -> bool {
        let has_staged = !self.staged.is_empty();
        self.receiver.as_ref().map_or(has_staged, |receiver| {
            receiver.paused_until_ns.is_none()
                && !self.is_loading()
                && (receiver.done
                    || !receiver.pages.is_empty()
                    || (receiver.is_erased && has_staged))
        })
    }

    /// Whether pages are being stored in the background.
    pub(in crate::consensus) fn is_loading(&self) -> bool {
        let load = self
            .receiver
            .as_ref()
            .and_then(|receiver| receiver.load.as_ref());
        load.is_some_and(SnapshotLoad::is_busy)
    }

    /// Notices if those pages have been stored.
    pub(in crate::consensus) fn poll_load(&mut self) {
        if let Some(load) = self
            .receiver
            .as_mut()
            .and_then(|receiver| receiver.load.as_mut())
        {
            load.poll();
        }
    }

    /// Whether the storage batch that is being written completes the installation.
    pub(crate) fn is_last_page_written(&self) -> bool {
        self.receiver
            .as_ref()
            .is_some_and(|receiver| receiver.written)
    }
}

impl IncomingSnapshot {
    /// Starts the download of the snapshot with the id `snapshot`, which `message` announces.
    pub(super) fn new(message: Message, snapshot: u64) -> Self {
        Self {
            message: Some(message),
            snapshot,
            ..Self::default()
        }
    }
}
