//! Compares today's types and encoders with the checked-in samples.
//!
//! Nothing rewrites the sample files. A failure prints the line to add or replace only if that line
//! belongs to the unreleased level, and a digest covers all released lines.

mod causal_values;
mod generator;
mod message_levels;
mod records;
mod sample_file;
mod types;

use super::samples::TYPE_SAMPLES;
use sample_file::released_digest;

/// The samples of stored records, and of other encodings that are not plain postcard.
const RECORD_SAMPLES: &str = include_str!("../../../tests/formats/records.txt");

/// The digest of the levels and bytes of all released samples. It changes only together with
/// `RELEASED_LEVELS`.
const RELEASED_DIGEST: &str = "2870cdf5d2169d0f8010e3ee29dfd90ba1f7f383a9b946d95128579bcde0a2aa";

#[test]
fn released_samples_are_unchanged() {
    assert_eq!(
        released_digest(&format!("{TYPE_SAMPLES}{RECORD_SAMPLES}")),
        RELEASED_DIGEST,
        "a released sample in node/core/tests/formats/ was changed, added or removed. Existing clusters store and send those \
         bytes, so restore the line. The digest changes only when a level is released."
    );
}
