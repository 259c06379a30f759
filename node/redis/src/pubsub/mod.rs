//! `PUBLISH`, `SUBSCRIBE` and related commands, implemented on top of the node's `meridian_node_server::redis_state::pubsub`
//! module.
//!
//! ```text
//! publisher      buffers the messages of a transaction, and sends them after the commit
//! subscriptions  the subscriptions of one connection, and message delivery to it
//! commands       SUBSCRIBE, UNSUBSCRIBE, their pattern variants, and PUBSUB
//! permissions    authorizes access to a channel like access to a key of the same name
//! ```
//!
//! Invariant: a subscriber receives the messages of a channel only after the confirmation of its
//! subscribe command, and before the confirmation of its unsubscribe command.

mod commands;
mod permissions;
mod publisher;
mod subscriptions;

pub(super) use publisher::{Publisher, send_messages};
pub(super) use subscriptions::SessionSubscriptions;
