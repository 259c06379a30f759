//! Anti-entropy: a group catches up by comparing key ranges with a peer in another zone, when the
//! peer's outbox no longer has the missing writes (rule 11).
//!
//! `receiver` drives a round, and `sender` responds from a read-only snapshot of its shard.
//! `range_queue` selects what to fetch, `join_queue` paces the fetched data, and `completed_rounds`
//! records the rounds that have finished.

mod completed_rounds;
mod copy_sender;
mod join_queue;
mod range_queue;
mod receiver;
mod sender;

pub(super) use copy_sender::NextPage;
pub(super) use receiver::AntiEntropyReceiver;
