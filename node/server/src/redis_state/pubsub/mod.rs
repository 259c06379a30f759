//! Publish/subscribe: the subscriptions on this node, and the delivery of published messages to
//! them.
//!
//! ```text
//! publisher --> subscribers of its node
//!           \-> mailbox of each link --> the other node's inbox --> its subscribers
//! ```
//!
//! Messages are not stored, acknowledged or resent, and they bypass the cores. Every message is
//! sent to every node. A subscription therefore takes effect as soon as it is confirmed, and other
//! nodes need not know about it.
//!
//! Invariants: a subscription receives a message at most once, and receives the messages of one
//! publisher in the order in which they were published.

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

mod mailbox;
mod subscriptions;

pub(crate) use mailbox::PubSubMailbox;
pub use mailbox::size_bytes;
pub(crate) use subscriptions::Subscriptions;
pub use subscriptions::{Subscriber, TopicKind, is_notification_topic};

/// A node's publish/subscribe state: its subscriptions and the messages received from other nodes.
#[derive(Debug, Default)]
pub struct PubSub {
    subscriptions: RwLock<Subscriptions>,
    /// Messages from other nodes. A link queues them here instead of delivering them, so that
    /// subscribers cannot delay the Raft messages that follow on the link.
    pub(crate) inbox: PubSubMailbox,
}

impl PubSub {
    /// Locks the subscriptions for reading.
    pub fn subscriptions(&self) -> RwLockReadGuard<'_, Subscriptions> {
        self.subscriptions.read()
    }

    /// Locks the subscriptions for writing. No message is delivered while the guard is held.
    pub fn subscriptions_mut(&self) -> RwLockWriteGuard<'_, Subscriptions> {
        self.subscriptions.write()
    }

    /// Delivers messages from other nodes to the local subscribers. Never returns.
    pub async fn deliver_inbox(&self) {
        loop {
            self.inbox.ready().await;
            for message in self.inbox.take_batch().0 {
                self.subscriptions().deliver(&message);
                tokio::task::consume_budget().await;
            }
        }
    }
}
