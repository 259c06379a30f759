//! The watch RPC of the mock node. In this mock, a revision is the number of changes so far.

use std::iter::zip;

use futures::{StreamExt as _, stream};
use meridian_client::proto::kv::v1 as kv;
use meridian_client::proto::kv::v1::kv_server::Kv;

use super::{MockNode, MockNodeState};

impl MockNodeState {
    /// Returns a watch stream that yields all changes after the position `from` in one message, and
    /// then stays open without further messages.
    pub(super) fn changes_after(&self, from: &[u8]) -> <MockNode as Kv>::WatchStream {
        let from = from
            .first()
            .map_or(self.changes.len(), |from| (*from).into());
        let changes = self.changes.iter().skip(from);
        let events = zip(from + 1.., changes).map(|(number, (key, value))| kv::WatchEvent {
            key: (*key).into(),
            value: (*value).into(),
            zone: "a".to_owned(),
            revision: revision(number),
            ..kv::WatchEvent::default()
        });
        let message = kv::WatchResponse {
            events: events.collect(),
            revision: revision(self.changes.len()),
            ..kv::WatchResponse::default()
        };
        Box::pin(stream::iter([Ok(message)]).chain(stream::pending()))
    }
}

fn revision(changes: usize) -> tonic::codegen::Bytes {
    vec![u8::try_from(changes).unwrap()].into()
}
