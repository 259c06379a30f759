//! Messages that clients publish, and who has subscribed to them on this node.
//!
//! ```text
//! publisher --> subscribers of its node
//!           \-> mailbox of each link --> the other node's inbox --> its subscribers
//! ```
//!
//! What it is not: stored, acknowledged or sent again; no core sees it. Each message goes to every node, so a subscription holds from the
//! moment in which it is confirmed, without anybody else's knowing.
//!
//! Invariants: a subscription gets a message at most once, and those of one publisher in their order.

mod mailbox;
mod subscriptions;

use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub(crate) use mailbox::{Mailbox, size_bytes};
pub(crate) use subscriptions::{Subscriber, Subscriptions, Topic};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    subscriptions: RwLock<Subscriptions>,
    /// From other nodes. A link leaves it here, so that Raft's messages behind it wait for no subscriber.
    pub(crate) inbox: Mailbox,
}

impl Channels {
    pub(crate) fn subscriptions(&self) -> RwLockReadGuard<'_, Subscriptions> {
        self.subscriptions
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Nothing is delivered while they are held so.
    pub(crate) fn subscriptions_mut(&self) -> RwLockWriteGuard<'_, Subscriptions> {
        self.subscriptions
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Hands out what other nodes send, for ever.
    pub(crate) async fn deliver_inbox(&self) {
        loop {
            self.inbox.ready().await;
            for message in self.inbox.take().0 {
                self.subscriptions().deliver(&message);
                tokio::task::consume_budget().await;
            }
        }
    }
}
