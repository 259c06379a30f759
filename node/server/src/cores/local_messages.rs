//! Delivers messages between the cores of this node, directly to their inboxes and never over the
//! network.
//!
//! As on a link, messages that do not fit are dropped, because a core thread must never block.

use std::sync::atomic::Ordering;

use meridian_core::api::core_routing;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::catalog::Catalog;

use super::{Cores, Inbox, InboxItem};
use meridian_core::api::message_size::estimate_size;

impl Cores {
    /// Delivers messages that this node addressed to itself to their destination cores.
    pub(super) fn deliver_local(&self, messages: Vec<PeerMessage>) {
        let batches = group_by_core(
            messages,
            &self.context.cluster.catalog(),
            self.inboxes.len(),
        );
        for (inbox, (batch, bytes)) in self.inboxes.iter().zip(batches) {
            self.deliver_local_to(inbox, batch, bytes);
        }
    }

    fn deliver_local_to(&self, inbox: &Inbox, messages: Vec<PeerMessage>, bytes: usize) {
        if messages.is_empty() {
            return;
        }
        let queued_bytes = &inbox.depth.peer_bytes;
        if queued_bytes.load(Ordering::Relaxed) > self.context.inbox_bytes {
            self.context.metrics.record_dropped_in(messages.len());
            return;
        }
        queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let from = self.context.cluster.local.id;
        let work = InboxItem::Peer {
            from,
            messages,
            bytes,
        };
        if inbox.send(work).is_err() {
            // The thread has exited, so nothing is waiting for these messages.
            queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// Groups messages by destination core. Returns, for each of the `cores` cores, its messages and
/// their approximate size in bytes. Request ids in the messages are translated to the ids that the
/// destination core uses.
fn group_by_core(
    messages: Vec<PeerMessage>,
    catalog: &Catalog,
    cores: usize,
) -> Vec<(Vec<PeerMessage>, usize)> {
    let mut batches: Vec<(Vec<PeerMessage>, usize)> = Vec::new();
    batches.resize_with(cores, Default::default);
    for message in messages {
        let size = estimate_size(&message);
        let (index, message) = core_routing::incoming(message, catalog, cores);
        if let Some((batch, bytes)) = batches.get_mut(index) {
            batch.push(message);
            *bytes += size;
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use meridian_core::Error;
    use meridian_core::api::request::{Request, ShardRequest};
    use meridian_core::ids::{KeyspaceId, RequestId, ShardId};

    use super::*;

    fn forward(shard: u16) -> PeerMessage {
        PeerMessage::Forward {
            id: RequestId(77),
            deadline_ms: 1,
            request: Box::new(Request::Shard(ShardRequest::Lag {
                keyspace: KeyspaceId(1),
                shard: ShardId(shard),
            })),
        }
    }

    #[test]
    fn request_reaches_another_core_and_its_response_returns() {
        let catalog = Catalog::default();
        let requests = group_by_core(vec![core_routing::outgoing(forward(6), 2)], &catalog, 4);
        let sizes: Vec<_> = requests.iter().map(|(batch, _)| batch.len()).collect();
        assert_eq!(sizes, [0, 0, 1, 0]);

        let requests = group_by_core(vec![core_routing::outgoing(forward(5), 2)], &catalog, 4);
        let (batch, bytes) = requests.into_iter().nth(1).unwrap();
        assert!(bytes > 0);
        let Some(PeerMessage::Forward { id, .. }) = batch.into_iter().next() else {
            panic!("another message")
        };
        let result = Box::new(Err(Error::NoQuorum));
        let responses = group_by_core(
            vec![PeerMessage::ForwardResponse { id, result }],
            &catalog,
            4,
        );
        let (batch, _) = responses.into_iter().nth(2).unwrap();
        let id = RequestId(77);
        assert!(
            matches!(batch.as_slice(), [PeerMessage::ForwardResponse { id: returned, .. }] if *returned == id)
        );
    }

    #[test]
    fn message_without_a_destination_core_is_dropped() {
        assert!(group_by_core(vec![forward(1)], &Catalog::default(), 0).is_empty());
    }
}
