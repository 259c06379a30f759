//! Anti-entropy: catching up by comparing key ranges, when the sender no longer keeps the effects that are missing (rule 11).
//!
//! Read `receiver`, which drives it, then `sender`, which answers from a view of its shard.

mod receiver;
mod sender;

pub(super) use receiver::AntiEntropy;
