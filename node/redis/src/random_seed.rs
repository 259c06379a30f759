//! The seed of a command's random choices, such as those of `SPOP`.

use std::hash::{BuildHasher as _, RandomState};

/// Returns a number that no other call on any node is likely to return.
pub(super) fn random_seed() -> u64 {
    RandomState::new().hash_one(0)
}
