//! Keeps a node out of a cluster whose feature level is below `FeatureLevel::FLOOR`, and decides when to raise it there.
//!
//! Below the floor, a node runs only the control group's Raft protocol, a quorum recovery and the raise. It rejects
//! requests, and its other groups neither tick, receive nor propose. It therefore stores nothing that the cluster's old
//! release cannot read, and can return to that release. It also rejects links from nodes that cannot reach the floor.
//!
//! The raise does not need every node, because a node that is lost for good would otherwise keep the cluster from
//! serving. It waits instead until no old node has tried to connect for `QUIET_MS`.

use crate::api::peer_message::PeerMessage;
use crate::ids::GroupId;
use crate::time::Now;

/// Five times the longest interval at which a node of any release tries to connect.
const QUIET_MS: u64 = 10_000;

/// Tracks whether nodes that cannot reach the floor are running.
#[derive(Debug, Default)]
pub(super) struct OldNodeWatch {
    /// The last time at which one may have been, which is the start of this process if none has tried to connect.
    last_heard: Now,
}

impl OldNodeWatch {
    pub(super) const fn record(&mut self, now: Now) {
        self.last_heard = now;
    }

    pub(super) fn is_quiet(&self, now: Now) -> bool {
        now.mono_ns >= self.last_heard.after_ms(QUIET_MS)
    }
}

/// Returns whether a node below the floor handles `message`.
pub(crate) fn handles(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Raft { group, .. } | PeerMessage::RaftSnapshot { group, .. } => {
            *group == GroupId::CONTROL
        }
        PeerMessage::Forward { .. }
        | PeerMessage::ForwardResponse { .. }
        | PeerMessage::Admission(_)
        | PeerMessage::Relayed(_) => true,
        PeerMessage::Replication { .. } | PeerMessage::FastPath { .. } | PeerMessage::Pulse(_) => {
            false
        }
    }
}
