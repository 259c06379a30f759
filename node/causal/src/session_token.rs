//! Session tokens, which let a client carry a record of the writes that it has read or made in a
//! keyspace.
//!
//! A token contains one version vector per shard, which covers every write that the session has
//! read or made there. A replica that has received all of a shard's vector never returns data older
//! than the session has already seen (protocol rule 28).
//!
//! Like context tokens, session tokens carry a MAC under a secret that is stored in the cluster's
//! metadata. A forged token could otherwise make every read wait forever, or control which writes
//! are requested from another zone.
//!
//! Format: a version byte; in version 2, the keyspace's shard count; the number of entries; for each
//! shard in ascending order, its number and its length-prefixed vector; and 16 bytes of keyed BLAKE3.
//! Shards with an empty vector are omitted. Version 1 refers to the shards with which the keyspace
//! was created, and is used until they are split.

use std::collections::BTreeMap;

use bytes::Bytes;
use constant_time_eq::constant_time_eq_16;

use crate::codec::{CanonicalReader, put_len};
use crate::context_token::{TOKEN_SIZE_BYTES_MAX, TokenError, TokenKey, TokenScope};
use crate::{CausalContext, DecodeError, Dot, Incarnation, VersionVector};

const TOKEN_VERSION: u8 = 1;
const SPLIT_TOKEN_VERSION: u8 = 2;
const MAC_BYTES: usize = 16;
const DOMAIN: &[u8] = b"meridian session token";

/// The writes that a session has read or made, as one version vector per shard.
///
/// Invariant: no vector is empty, so that equal sessions have equal bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionVector {
    shards: BTreeMap<u16, VersionVector>,
    /// The keyspace's shard count, if it differs from the one at the keyspace's creation.
    split_count: Option<u16>,
}

impl SessionVector {
    /// Creates a session that has seen no writes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the session's vector for `shard`, which is empty if the session has seen no writes
    /// there.
    pub fn for_shard(&self, shard: u16) -> VersionVector {
        self.shards.get(&shard).cloned().unwrap_or_default()
    }

    /// Returns the shard count that the session refers to, in a keyspace that was created with
    /// `original` shards.
    pub fn shard_count(&self, original: u16) -> u16 {
        self.split_count.unwrap_or(original)
    }

    /// Converts the session to a keyspace that was created with `original` shards and now has `shards`.
    /// Each child shard gets the vector of its parent. Has no effect unless the count grows.
    pub fn split(&mut self, original: u16, shards: u16) {
        let parents = self.shard_count(original);
        if shards <= parents {
            return;
        }
        let inherited = |child: u16| {
            Some((
                child,
                self.shards.get(&child.checked_rem(parents)?)?.clone(),
            ))
        };
        self.shards = (0..shards).filter_map(inherited).collect();
        self.split_count = Some(shards);
    }

    /// Records that the session has seen every write of `shard` that `seen` covers.
    pub fn join(&mut self, shard: u16, seen: &VersionVector) {
        if !seen.is_empty() {
            self.shards.entry(shard).or_default().join(seen);
        }
    }

    /// Records that this session has seen every write that `other` has seen. Both must refer to the
    /// same shard count.
    pub fn absorb(&mut self, other: &Self) {
        for (shard, seen) in &other.shards {
            self.join(*shard, seen);
        }
    }

    /// Records that the session received `context` for a key in `shard`.
    pub fn join_context(&mut self, shard: u16, context: &CausalContext) {
        self.join(shard, context.vector());
        for dot in context.dots() {
            self.join_dot(shard, *dot);
        }
    }

    /// Records that the session has read or made the write `dot`.
    pub fn join_dot(&mut self, shard: u16, dot: Dot) {
        let seen = self.shards.entry(shard).or_default();
        seen.advance(dot.incarnation, dot.counter);
    }

    /// Removes the version vector entries for which `keep`, given the shard and the writer id,
    /// returns `false`.
    pub fn retain(&mut self, keep: impl Fn(u16, Incarnation) -> bool) {
        for (shard, seen) in &mut self.shards {
            let kept = seen
                .iter()
                .filter(|(incarnation, _)| keep(*shard, *incarnation));
            *seen = kept.collect();
        }
        self.shards.retain(|_, seen| !seen.is_empty());
    }

    /// Encodes the session as an authenticated token for a client. [`SessionVector::open`] rejects
    /// tokens larger than [`TOKEN_SIZE_BYTES_MAX`].
    pub fn seal(&self, key: &TokenKey, scope: TokenScope) -> Bytes {
        let mut token = match self.split_count {
            Some(count) => [&[SPLIT_TOKEN_VERSION][..], &count.to_be_bytes()].concat(),
            None => vec![TOKEN_VERSION],
        };
        put_len(&mut token, self.shards.len());
        for (shard, seen) in &self.shards {
            let mut vector = Vec::with_capacity(32);
            seen.encode(&mut vector);
            token.extend_from_slice(&shard.to_be_bytes());
            put_len(&mut token, vector.len());
            token.extend_from_slice(&vector);
        }
        let code = compute_mac(key, scope, &token);
        token.extend_from_slice(&code);
        token.into()
    }

    /// Verifies with the secret `key` that `token` was issued for the cluster and keyspace in
    /// `scope`, and decodes the session.
    pub fn open(key: &TokenKey, scope: TokenScope, token: &[u8]) -> Result<Self, TokenError> {
        let bytes = token.len();
        if bytes > TOKEN_SIZE_BYTES_MAX {
            return Err(TokenError::TooLarge { bytes });
        }
        let (signed, claimed) = token
            .split_last_chunk::<MAC_BYTES>()
            .ok_or(TokenError::TooShort { bytes })?;
        let (version, body) = signed.split_first().ok_or(TokenError::TooShort { bytes })?;
        if ![TOKEN_VERSION, SPLIT_TOKEN_VERSION].contains(version) {
            return Err(TokenError::Version { found: *version });
        }
        if !constant_time_eq_16(claimed, &compute_mac(key, scope, signed)) {
            return Err(TokenError::NotAuthentic);
        }
        Ok(Self::decode(*version, body)?)
    }

    fn decode(version: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(body);
        let has_count = version == SPLIT_TOKEN_VERSION;
        let split_count = has_count
            .then(|| reader.array().map(u16::from_be_bytes))
            .transpose()?;
        let mut shards = BTreeMap::new();
        let mut previous = None;
        for _ in 0..reader.item_count(SHARD_BYTES_MIN)? {
            let shard = u16::from_be_bytes(reader.array()?);
            let len = reader.item_count(1)?;
            let seen = VersionVector::decode(reader.take(len)?)?;
            if previous.replace(shard) >= Some(shard) || seen.is_empty() {
                return Err(DecodeError::Malformed(
                    "the session token is malformed: its list of shards is out of order or has an empty entry",
                ));
            }
            shards.insert(shard, seen);
        }
        reader.finish()?;
        Ok(Self {
            shards,
            split_count,
        })
    }
}

/// Minimum encoded size of one shard's entry in a session token: the shard number, a length, and a
/// version vector with one entry.
const SHARD_BYTES_MIN: usize = 12;

/// Computes the token's MAC. Fixed-size fields are hashed first, so that the boundaries between
/// inputs are unambiguous.
fn compute_mac(key: &TokenKey, scope: TokenScope, signed: &[u8]) -> [u8; MAC_BYTES] {
    let mut hasher = blake3::Hasher::new_keyed(key.as_bytes());
    hasher.update(DOMAIN);
    hasher.update(&scope.cluster.to_be_bytes());
    hasher.update(&scope.keyspace.to_be_bytes());
    hasher.update(signed);
    let mut mac = [0; MAC_BYTES];
    hasher.finalize_xof().fill(&mut mac);
    mac
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ZoneId;
    use proptest::prelude::*;

    const KEY: TokenKey = TokenKey::new([7; 32]);
    const SCOPE: TokenScope = TokenScope {
        cluster: 1,
        keyspace: 2,
    };

    fn dot(zone: u16, counter: u64) -> Dot {
        Dot::new(Incarnation::new(ZoneId(zone), 9), counter)
    }

    fn session(dots: &[(u16, u16, u64)]) -> SessionVector {
        let mut session = SessionVector::new();
        for (shard, zone, counter) in dots {
            session.join_dot(*shard, dot(*zone, *counter));
        }
        session
    }

    #[test]
    fn token_opens_only_with_its_own_scope_and_secret() {
        let session = session(&[(0, 1, 5), (3, 2, 7)]);
        let token = session.seal(&KEY, SCOPE);
        assert_eq!(SessionVector::open(&KEY, SCOPE, &token), Ok(session));
        let other_scope = TokenScope {
            keyspace: 3,
            ..SCOPE
        };
        let rejected = Err(TokenError::NotAuthentic);
        assert_eq!(SessionVector::open(&KEY, other_scope, &token), rejected);
        assert_eq!(
            SessionVector::open(&TokenKey::new([8; 32]), SCOPE, &token),
            rejected
        );
    }

    #[test]
    fn context_token_is_rejected_as_a_session_token() {
        let token =
            crate::context_token::seal(&KEY, SCOPE, b"k", &CausalContext::from_dot(dot(1, 1)));
        assert!(SessionVector::open(&KEY, SCOPE, &token).is_err());
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_rejected() {
        let token = session(&[(0, 1, 5), (3, 2, 7)]).seal(&KEY, SCOPE).to_vec();
        for bit in 0..token.len() * 8 {
            let mut forged = token.clone();
            forged[bit / 8] ^= 1 << (bit % 8);
            assert!(SessionVector::open(&KEY, SCOPE, &forged).is_err());
        }
        for end in 0..token.len() {
            assert!(SessionVector::open(&KEY, SCOPE, &token[..end]).is_err());
        }
    }

    #[test]
    fn oversized_token_is_rejected_before_decoding() {
        let bytes = TOKEN_SIZE_BYTES_MAX + 1;
        assert_eq!(
            SessionVector::open(&KEY, SCOPE, &vec![1; bytes]),
            Err(TokenError::TooLarge { bytes })
        );
    }

    #[test]
    fn session_keeps_the_highest_sequence_numbers_per_shard() {
        let mut seen = session(&[(1, 1, 5)]);
        seen.join_dot(1, dot(1, 3));
        seen.join_context(2, &CausalContext::from_dot(dot(2, 8)));
        assert_eq!(seen, session(&[(1, 1, 5), (2, 2, 8)]));
        assert!(seen.for_shard(7).is_empty());
        seen.retain(|shard, _| shard == 2);
        assert_eq!(seen, session(&[(2, 2, 8)]));
    }

    proptest! {
        #[test]
        fn tokens_round_trip(dots in prop::collection::vec((0..9u16, 0..4u16, 1..99u64), 0..20)) {
            let session = session(&dots);
            prop_assert_eq!(SessionVector::open(&KEY, SCOPE, &session.seal(&KEY, SCOPE)), Ok(session));
        }
    }
}
