//! `PUBLISH`, `SUBSCRIBE` and their kin, in front of the node's `channels`.
//!
//! ```text
//! publisher   messages of a transaction, sent when it is done    subscribed  what one connection listens to
//! commands    subscribing, its end, PUBSUB                       rights      a channel is judged as a key of its name
//! ```
//!
//! Invariant: a subscriber gets messages of a channel only between the confirmations of its subscription and of the end.

mod commands;
mod publisher;
mod rights;
mod subscribed;

pub(super) use publisher::Publisher;
pub(super) use subscribed::Subscribed;
