//! A record of the process that first received each forwarded request.
//!
//! The simulated network duplicates messages, which real links never do. A core detects a duplicate
//! of a forwarded request in memory, so no process can recognize one that its predecessor received.
//! The simulator therefore delivers all copies of such a request to one process at most.

use std::collections::BTreeMap;

use meridian_core::api::core_routing::without_core_index;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::ids::{NodeId, RequestId};

/// The boot number at which a request was first received, by its sender, receiver and id.
#[derive(Debug, Default)]
pub struct ForwardDeliveries {
    first_boots: BTreeMap<(NodeId, NodeId, RequestId), u64>,
}

impl ForwardDeliveries {
    /// Records that `message` reaches the process of node `to` with the boot number `boot`. Returns
    /// whether it is a forwarded request that an earlier process of that node has received.
    pub fn is_repeated_after_restart(
        &mut self,
        from: NodeId,
        (to, boot): (NodeId, u64),
        message: &PeerMessage,
    ) -> bool {
        if let PeerMessage::Relayed(relayed) = message {
            return relayed.to == to
                && self.is_repeated_after_restart(relayed.from, (to, boot), &relayed.message);
        }
        let PeerMessage::Forward { id, .. } = message else {
            return false;
        };
        let is_one_way = without_core_index(*id) == RequestId(0);
        !is_one_way && *self.first_boots.entry((from, to, *id)).or_insert(boot) != boot
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::api::request::{LocalRequest, Request};

    /// Delivers a request with each id at each boot number, and returns which were repeated.
    fn repeated(deliveries: [(u64, u64); 3]) -> [bool; 3] {
        let mut record = ForwardDeliveries::default();
        deliveries.map(|(id, boot)| {
            let message = PeerMessage::Forward {
                id: RequestId(id),
                deadline_ms: 1_000,
                request: Box::new(Request::Local(LocalRequest::Groups)),
            };
            record.is_repeated_after_restart(NodeId(1), (NodeId(2), boot), &message)
        })
    }

    #[test]
    fn duplicate_reaches_only_the_process_that_received_the_first_copy() {
        assert_eq!(repeated([(7, 1), (7, 1), (7, 2)]), [false, false, true]);
    }

    #[test]
    fn other_requests_and_one_way_requests_reach_a_restarted_process() {
        assert_eq!(repeated([(0, 1), (0, 2), (7, 2)]), [false; 3]);
    }
}
