//! Per-key digests that two zones compare to check that they store the same data.
//!
//! A digest covers the key and the dots, TTL changes and contents of its siblings. It excludes the causal
//! context, because contexts differ between zones while replication is incomplete. A key without a
//! live sibling has no digest, because zones drop its tombstones at different times.

use crate::{Content, CounterState, SiblingSet};

/// The BLAKE3 key that separates content digests from all other hashes.
const CONTENT_KEY: &[u8; 32] = b"meridian digest of what is shown";

/// The BLAKE3 key that separates sibling set digests from all other hashes.
const DIGEST_KEY: &[u8; 32] = b"meridian digest of a sibling set";

impl SiblingSet {
    /// Returns the digest of `key` and this set's siblings, or `None` if no sibling is live.
    pub fn digest(&self, key: &[u8]) -> Option<[u8; 16]> {
        if !self.has_live() {
            return None;
        }
        let mut hasher = blake3::Hasher::new_keyed(DIGEST_KEY);
        update_sized(&mut hasher, key);
        for sibling in self.siblings() {
            for dot in sibling.dots() {
                hasher.update(&dot.incarnation.raw().to_be_bytes());
                hasher.update(&dot.counter.to_be_bytes());
            }
            match &sibling.content {
                Content::Value(value) => update_sized(hasher.update(&[1]), value),
                Content::Tombstone | Content::Clear(_) => {
                    hasher.update(&[0]);
                }
                Content::ValueWithReset(value, record) => {
                    update_sized(hasher.update(&[2]), value);
                    update_counter(&mut hasher, record);
                }
                Content::TombstoneWithReset(record) => update_counter(hasher.update(&[3]), record),
                Content::Counter(counter) => update_counter(hasher.update(&[4]), counter),
                Content::CounterExpired(counter) => update_counter(hasher.update(&[5]), counter),
                Content::Map(map) => update_sized(hasher.update(&[6]), map.text()),
                // These variants never occur in a set.
                Content::Add(_)
                | Content::AddAndExpire(_)
                | Content::SetExpiry
                | Content::Fields(_)
                | Content::Members(_)
                | Content::TtlChange(_)
                | Content::Nothing => {}
            }
        }
        let mut digest = [0; 16];
        hasher.finalize_xof().fill(&mut digest);
        Some(digest)
    }
}

/// Returns a digest of the data that readers see under `key`, independent of which writes produced
/// it.
///
/// Each version is a value (`None` for a delete) and its expiry time in Unix milliseconds (0 for
/// never). The order of the versions does not matter. Digests of several keys are combined by
/// addition modulo 2^128.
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

fn update_counter(hasher: &mut blake3::Hasher, state: &CounterState) {
    let mut bytes = Vec::with_capacity(state.size_bytes());
    state.encode(&mut bytes);
    update_sized(hasher, &bytes);
}

/// Returns the digest of one field of a map that is too large to be hashed as one value.
pub fn field_digest(key: &[u8], name: &[u8], value: &[u8]) -> u128 {
    let kind = crate::SubkeyKind::Field(name);
    content_digest(&crate::Subkey { key, kind }.name(), vec![(Some(value), 0)])
}

/// Hashes `bytes` with a length prefix, so that the boundaries between inputs are unambiguous.
fn update_sized(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_be_bytes());
    hasher.update(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_digest_depends_on_contents_but_not_on_their_order() {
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
