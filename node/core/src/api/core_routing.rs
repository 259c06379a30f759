//! Routes each peer message to a core of the node, and the response to a forwarded request back to
//! the core that sent the request.
//!
//! A driver passes every message that leaves a core through [`outgoing`], and every message that
//! reaches a node through [`incoming`]. This includes messages between the cores of one node.

use crate::api::peer_message::PeerMessage;
use crate::catalog::Catalog;
use crate::ids::{RequestId, ShardId};

/// The bit position of the sending core's index in the id of a forwarded request. The index in the
/// upper bits routes the response back to that core.
const CORE_SHIFT: u32 = 56;

/// Prepares a message that leaves core `index`: adds the index to the id of a forwarded request.
pub fn outgoing(message: PeerMessage, index: u64) -> PeerMessage {
    match message {
        PeerMessage::Forward {
            id,
            deadline_ms,
            request,
        } => PeerMessage::Forward {
            id: RequestId(id.0 | (index << CORE_SHIFT)),
            deadline_ms,
            request,
        },
        // The original sender of a relayed message has already added its core index.
        PeerMessage::Raft { .. }
        | PeerMessage::ForwardResponse { .. }
        | PeerMessage::Replication { .. }
        | PeerMessage::RaftSnapshot { .. }
        | PeerMessage::FastPath { .. }
        | PeerMessage::Pulse(_)
        | PeerMessage::Admission(_)
        | PeerMessage::Relayed(_) => message,
    }
}

/// Returns the index of the core, out of `cores`, that must handle `message`, and the message with
/// the core index removed from its request id.
pub fn incoming(message: PeerMessage, catalog: &Catalog, cores: usize) -> (usize, PeerMessage) {
    let index = target_core(&message, catalog, cores.max(1));
    (index, strip_core_index(message))
}

fn target_core(message: &PeerMessage, catalog: &Catalog, cores: usize) -> usize {
    match message {
        PeerMessage::ForwardResponse { id, .. } => {
            usize::try_from(id.0 >> CORE_SHIFT).unwrap_or(0) % cores
        }
        PeerMessage::Raft { group, .. }
        | PeerMessage::RaftSnapshot { group, .. }
        | PeerMessage::FastPath { group, .. } => core_for_shard(group.shard, cores),
        PeerMessage::Replication { to, .. } => core_for_shard(to.shard, cores),
        PeerMessage::Forward { request, .. } => core_for_shard(request.shard(catalog), cores),
        PeerMessage::Pulse(pulse) => core_for_shard(pulse.shard, cores),
        PeerMessage::Admission(_) => 0,
        PeerMessage::Relayed(relayed) => target_core(&relayed.message, catalog, cores),
    }
}

/// Removes the core index that [`outgoing`] added from the id in the response to a forwarded
/// request. Other messages are unchanged.
pub(crate) fn strip_core_index(message: PeerMessage) -> PeerMessage {
    match message {
        PeerMessage::ForwardResponse { id, result } => {
            let id = without_core_index(id);
            PeerMessage::ForwardResponse { id, result }
        }
        PeerMessage::Raft { .. }
        | PeerMessage::Forward { .. }
        | PeerMessage::Replication { .. }
        | PeerMessage::RaftSnapshot { .. }
        | PeerMessage::FastPath { .. }
        | PeerMessage::Pulse(_)
        | PeerMessage::Admission(_)
        | PeerMessage::Relayed(_) => message,
    }
}

/// Returns the id under which the sending core tracks the forwarded request `id`.
pub const fn without_core_index(id: RequestId) -> RequestId {
    RequestId(id.0 & ((1 << CORE_SHIFT) - 1))
}

fn core_for_shard(shard: ShardId, cores: usize) -> usize {
    usize::from(shard.0).checked_rem(cores).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;
    use crate::api::request::{LocalRequest, Request};
    use crate::ids::GroupId;

    #[test]
    fn response_to_forwarded_request_is_routed_to_the_sending_core() {
        let forward = PeerMessage::Forward {
            id: RequestId(77),
            deadline_ms: 1,
            request: Box::new(Request::Local(LocalRequest::Groups)),
        };
        let PeerMessage::Forward { id, .. } = outgoing(forward, 3) else {
            panic!("another message")
        };
        let response = PeerMessage::ForwardResponse {
            id,
            result: Box::new(Err(Error::NoQuorum)),
        };
        let (index, routed) = incoming(response, &Catalog::default(), 4);
        assert_eq!(index, 3);
        assert!(matches!(
            routed,
            PeerMessage::ForwardResponse {
                id: RequestId(77),
                ..
            }
        ));
    }

    #[test]
    fn core_index_is_always_in_range() {
        let response = PeerMessage::ForwardResponse {
            id: RequestId(u64::MAX),
            result: Box::new(Err(Error::NoQuorum)),
        };
        assert!(incoming(response, &Catalog::default(), 2).0 < 2);
        let group = GroupId {
            shard: ShardId(u16::MAX),
            ..GroupId::default()
        };
        let snapshot = PeerMessage::RaftSnapshot {
            group,
            body: crate::api::peer_message::RaftSnapshotMessage::Lost { snapshot: 1 },
        };
        assert_eq!(incoming(snapshot, &Catalog::default(), 2).0, 1);
    }
}
