//! The checked-in samples of every stored and transmitted format, and the feature level that a
//! message requires according to them. Only tests and the simulator compile this module.
//!
//! A round trip through today's types cannot notice that two variants were swapped. The tests in
//! this module therefore compare the types with the bytes in `node/core/tests/formats/`. See
//! `docs/internals/compatibility.md`.

mod message_level;
mod samples;
#[cfg(test)]
mod tests;
mod tokens;

pub use message_level::{MessageLevel, VariantLevels};

use crate::catalog::feature_level::FeatureLevel;

/// The newest feature level of each release, oldest first.
pub const RELEASED_LEVELS: [FeatureLevel; 7] = [
    FeatureLevel(0),
    FeatureLevel(4),
    FeatureLevel(9),
    FeatureLevel(10),
    FeatureLevel(11),
    FeatureLevel(12),
    FeatureLevel(13),
];
