//! Digests: what two zones compare to know that they hold the same.
//!
//! A digest covers the key, and the dots and contents of its siblings. Contexts are left out, because they differ
//! between zones for as long as replication is incomplete; and a key without a live sibling has no digest, because
//! zones drop its tombstones at different times.

use crate::{Content, SiblingSet, Tally};

/// The same for hashes of contents alone.
const CONTENT_KEY: &[u8; 32] = b"meridian digest of what is shown";

/// Tells these hashes from all others that blake3 is used for.
const DIGEST_KEY: &[u8; 32] = b"meridian digest of a sibling set";

impl SiblingSet {
    /// The digest of `key` with these siblings; none when no sibling is live.
    pub fn digest(&self, key: &[u8]) -> Option<[u8; 16]> {
        if !self.has_live() {
            return None;
        }
        let mut hasher = blake3::Hasher::new_keyed(DIGEST_KEY);
        update_sized(&mut hasher, key);
        for sibling in self.siblings() {
            hasher.update(&sibling.dot.incarnation.raw().to_be_bytes());
            hasher.update(&sibling.dot.counter.to_be_bytes());
            match &sibling.content {
                Content::Value(value) => update_sized(hasher.update(&[1]), value),
                Content::Tombstone => {
                    hasher.update(&[0]);
                }
                Content::ValueOver(value, seen) => {
                    update_sized(hasher.update(&[2]), value);
                    update_tally(&mut hasher, seen);
                }
                Content::TombstoneOver(seen) => update_tally(hasher.update(&[3]), seen),
                Content::Count(count) => update_tally(hasher.update(&[4]), count),
                Content::CountEnded(count) => update_tally(hasher.update(&[5]), count),
                Content::Map(map) => update_sized(hasher.update(&[6]), map.text()),
                // They stand in no set.
                Content::Add(_)
                | Content::AddAndExpire(_)
                | Content::Same
                | Content::Fields(_)
                | Content::Nothing => {}
            }
        }
        let mut digest = [0; 16];
        hasher.finalize_xof().fill(&mut digest);
        Some(digest)
    }
}

/// A digest of what readers find under a key, whoever wrote it and whatever its dots: of each version the value (none: deleted) and
/// when it expires, in milliseconds since 1970 (0: never). The order does not matter. Digests of several keys add up, modulo 2^128.
pub fn content_digest(key: &[u8], mut versions: Vec<(Option<&[u8]>, u64)>) -> u128 {
    versions.sort_unstable();
    let mut hasher = blake3::Hasher::new_keyed(CONTENT_KEY);
    update_sized(&mut hasher, key);
    for (value, expires_at_ms) in versions {
        hasher.update(&[u8::from(value.is_some())]);
        update_sized(&mut hasher, value.unwrap_or_default());
        hasher.update(&expires_at_ms.to_be_bytes());
    }
    let mut digest = [0; 16];
    hasher.finalize_xof().fill(&mut digest);
    u128::from_be_bytes(digest)
}

fn update_tally(hasher: &mut blake3::Hasher, tally: &Tally) {
    let mut bytes = Vec::with_capacity(tally.size_bytes());
    tally.encode(&mut bytes);
    update_sized(hasher, &bytes);
}

/// The length goes first, so that no two inputs run together.
fn update_sized(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_be_bytes());
    hasher.update(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_are_told_apart_and_their_order_is_not() {
        let (ada, eve): (Option<&[u8]>, Option<&[u8]>) = (Some(b"Ada"), Some(b"Eve"));
        let both = content_digest(b"k", vec![(ada, 0), (eve, 9)]);
        assert_eq!(both, content_digest(b"k", vec![(eve, 9), (ada, 0)]));
        let others = [
            content_digest(b"l", vec![(ada, 0), (eve, 9)]),
            content_digest(b"k", vec![(ada, 0), (eve, 8)]),
            content_digest(b"k", vec![(ada, 0), (None, 9)]),
            content_digest(b"k", vec![(ada, 0)]),
            content_digest(b"k", vec![(ada, 0), (Some(b""), 9)]),
        ];
        assert!(!others.contains(&both));
        assert_ne!(others.get(2), others.get(4), "deleted is not empty");
    }
}
