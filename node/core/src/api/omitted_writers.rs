//! Keeps a watcher's cursor small, although every alter adds writers to its shard.
//!
//! The cursor omits the former writers of which it has passed every write, and keeps the XOR of their hashes. A group finds
//! them again among the writers that it knows and the cursor does not name, by Gaussian elimination over GF(2). The others
//! are newer than the cursor. Neither the catalog nor the shard has to remember the order of the writers.

use az::{SaturatingAs, WrappingAs};
use meridian_causal::{Incarnation, VersionVector};
use serde::{Deserialize, Serialize};

/// A digest has this many bits more than it has writers. Each writer that is newer than the cursor uses up one, and the rest
/// exclude a wrong solution.
const SPARE_BITS: u32 = 56;

/// The spare bits that must remain.
const SPARE_BITS_MIN: u32 = 20;

/// The most writers that a digest stands for. A cursor names any further ones.
pub const OMITTED_WRITERS_MAX: usize = (u128::BITS - SPARE_BITS) as usize;

/// A set of writers that a cursor does not name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedWriters {
    count: u8,
    digest: u128,
    /// The low bits of the sum of their counters.
    writes: [u8; 2],
}

impl OmittedWriters {
    /// Summarizes up to [`OMITTED_WRITERS_MAX`] writers.
    pub fn of(writers: &VersionVector) -> Self {
        assert!(
            writers.len() <= OMITTED_WRITERS_MAX,
            "{} writers do not fit into a digest",
            writers.len()
        );
        let count = writers.len().saturating_as();
        let counters = writers.iter().map(|(_, counter)| counter);
        Self {
            count,
            digest: writers
                .iter()
                .fold(0, |digest, (writer, _)| digest ^ hash(writer, count)),
            writes: counters
                .fold(0, u64::wrapping_add)
                .wrapping_as::<u16>()
                .to_be_bytes(),
        }
    }

    /// Returns the omitted writers with their counters, if they are all among `candidates`.
    pub fn find(self, candidates: &VersionVector) -> Option<VersionVector> {
        let newer = candidates.len().checked_sub(self.count.into())?;
        if newer > (SPARE_BITS - SPARE_BITS_MIN).saturating_as() {
            return None;
        }

        // Each row is a sum of hashes, with the set of candidates that it sums. No two rows have the same highest bit.
        let mut rows: Vec<(u128, u128)> = Vec::with_capacity(candidates.len());
        let reduce = |rows: &[(u128, u128)], start: (u128, u128)| {
            rows.iter().fold(start, |sum, row| {
                if sum.0 ^ row.0 < sum.0 {
                    (sum.0 ^ row.0, sum.1 ^ row.1)
                } else {
                    sum
                }
            })
        };
        for (index, (writer, _)) in candidates.iter().enumerate() {
            rows.push(reduce(&rows, (hash(writer, self.count), 1 << index)));
        }

        let (rest, chosen) = reduce(&rows, (self.digest, 0));
        let found = candidates.iter().enumerate();
        let found = found.filter(|(index, _)| chosen >> index & 1 == 1);
        let found: VersionVector = found.map(|(_, entry)| entry).collect();
        (rest == 0 && found.len() == usize::from(self.count)).then_some(found)
    }
}

fn hash(writer: Incarnation, count: u8) -> u128 {
    let mut bytes = [0; 16];
    blake3::Hasher::new()
        .update(&writer.raw().to_be_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    u128::from_be_bytes(bytes) >> (u128::BITS - SPARE_BITS).saturating_sub(count.into())
}

#[cfg(test)]
mod tests {
    use meridian_causal::ZoneId;

    use super::*;

    fn writers(nonces: impl Iterator<Item = u64>) -> VersionVector {
        nonces
            .map(|nonce| (Incarnation::new(ZoneId(1), nonce), nonce + 1))
            .collect()
    }

    #[test]
    fn omitted_writers_are_found_among_newer_ones() {
        for count in [2, 3, 30, OMITTED_WRITERS_MAX as u64] {
            let omitted = writers((0..count).map(|number| number * 2));
            let mut candidates = writers((0..36).map(|number| number * 2 + 1));
            candidates.join(&omitted);

            let summary = OmittedWriters::of(&omitted);
            assert_eq!(summary.find(&omitted).as_ref(), Some(&omitted));
            assert_eq!(summary.find(&candidates), Some(omitted));
        }
    }

    #[test]
    fn nothing_is_found_if_a_writer_is_missing_or_too_many_are_newer() {
        let summary = OmittedWriters::of(&writers(0..3));
        for candidates in [1..3, 1..9, 0..40] {
            assert_eq!(summary.find(&writers(candidates)), None);
        }
    }
}
