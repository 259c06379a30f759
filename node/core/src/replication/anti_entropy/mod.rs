//! Anti-entropy: a group catches up by comparing key ranges with a peer, when the peer's outbox no
//! longer has the missing effects (rule 11).
//!
//! `receiver` drives a round, `sender` responds from a view of its shard, and `completed` records
//! the rounds that have finished.

mod completed;
mod receiver;
mod sender;

pub(super) use receiver::AntiEntropy;
