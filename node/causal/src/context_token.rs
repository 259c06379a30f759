//! Context tokens: causal contexts in the authenticated form that clients receive.
//!
//! A context from another zone may legitimately be ahead of the writes that this zone has received,
//! so it cannot be validated against local state. A forged context, however, would erase writes
//! that no client has read. A token therefore carries a MAC over the cluster, keyspace, key and
//! context, under a secret that is stored in the cluster's metadata. The token is not encrypted; it
//! is opaque only by contract.
//!
//! Format: a version byte, the context, and 16 bytes of keyed BLAKE3. Session tokens
//! (`session_token`) use a different MAC domain.

use std::fmt;

use bytes::Bytes;
use constant_time_eq::constant_time_eq_16;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{CausalContext, DecodeError};

/// Maximum size of a context or session token that is accepted. It fits tens of thousands of
/// individual write ids. A context only grows that large if its writer has made as many conflicting
/// writes without reading the key, and the writer must then read it.
pub const TOKEN_SIZE_BYTES_MAX: usize = 64 << 10;

const TOKEN_VERSION: u8 = 1;
const MAC_BYTES: usize = 16;
const DOMAIN: &[u8] = b"meridian context token";

/// The secret that authenticates the context and session tokens given to clients. All zones of a
/// cluster share it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenKey([u8; 32]);

impl TokenKey {
    /// Creates a key from `bytes`, which must be random.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the secret bytes, so that they can be stored in the cluster's metadata and
    /// distributed to other nodes.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(secret)")
    }
}

/// The cluster and keyspace that a token is bound to. A context token is also bound to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenScope {
    /// The cluster that issued the token.
    pub cluster: u128,
    /// The keyspace's id. A keyspace that is dropped and recreated under the same name does not
    /// accept the old tokens.
    pub keyspace: u32,
}

/// The reason why a token was rejected. A request that fails with one of these errors has no
/// effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The token is longer than [`TOKEN_SIZE_BYTES_MAX`] bytes.
    #[error("token is {bytes} bytes long, which exceeds the limit of {TOKEN_SIZE_BYTES_MAX} bytes")]
    TooLarge {
        /// The length of the token.
        bytes: usize,
    },
    /// The token is too short to contain a version and a MAC.
    #[error("invalid token: {bytes} bytes is too short; pass the token exactly as it was returned")]
    TooShort {
        /// The length of the token.
        bytes: usize,
    },
    /// The token has a format version that this release does not support.
    #[error(
        "unsupported token version {found} (expected {TOKEN_VERSION}); pass the token exactly as it was returned"
    )]
    Version {
        /// The version byte of the token.
        found: u8,
    },
    /// The token was modified or truncated, or was issued for another key, keyspace or cluster.
    #[error("invalid token: it was modified, or was issued for another key, keyspace or cluster")]
    NotAuthentic,
    /// The token is authentic but cannot be decoded, which indicates a bug in the issuer.
    #[error("cannot decode the context token (returned by an earlier read of the key): {0}")]
    Malformed(#[from] DecodeError),
}

/// Encodes `context` as an authenticated token for the key `key_bytes`. [`open`] rejects the token
/// if it is larger than [`TOKEN_SIZE_BYTES_MAX`] bytes.
pub fn seal(key: &TokenKey, scope: TokenScope, key_bytes: &[u8], context: &CausalContext) -> Bytes {
    let mut token = Vec::with_capacity(64);
    token.push(TOKEN_VERSION);
    context.encode(&mut token);
    let code = compute_mac(key, scope, key_bytes, &token);
    token.extend_from_slice(&code);
    token.into()
}

/// Verifies that `token` was issued for the key `key_bytes` in the cluster and keyspace of `scope`,
/// and decodes its causal context.
pub fn open(
    key: &TokenKey,
    scope: TokenScope,
    key_bytes: &[u8],
    token: &[u8],
) -> Result<CausalContext, TokenError> {
    let bytes = token.len();
    if bytes > TOKEN_SIZE_BYTES_MAX {
        return Err(TokenError::TooLarge { bytes });
    }
    let (signed, claimed) = token
        .split_last_chunk::<MAC_BYTES>()
        .ok_or(TokenError::TooShort { bytes })?;
    let (version, body) = signed.split_first().ok_or(TokenError::TooShort { bytes })?;
    if *version != TOKEN_VERSION {
        return Err(TokenError::Version { found: *version });
    }
    if !constant_time_eq_16(claimed, &compute_mac(key, scope, key_bytes, signed)) {
        return Err(TokenError::NotAuthentic);
    }
    Ok(CausalContext::decode(body)?)
}

/// Computes the token's MAC. Fixed-size fields come first and the key is length-prefixed, so that
/// the boundaries between inputs are unambiguous.
fn compute_mac(
    key: &TokenKey,
    scope: TokenScope,
    key_bytes: &[u8],
    signed: &[u8],
) -> [u8; MAC_BYTES] {
    let mut hasher = blake3::Hasher::new_keyed(&key.0);
    hasher.update(DOMAIN);
    hasher.update(&scope.cluster.to_be_bytes());
    hasher.update(&scope.keyspace.to_be_bytes());
    hasher.update(&(key_bytes.len() as u64).to_be_bytes());
    hasher.update(key_bytes);
    hasher.update(signed);
    let mut mac = [0; MAC_BYTES];
    hasher.finalize_xof().fill(&mut mac);
    mac
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dot, Incarnation, ZoneId};
    use proptest::prelude::*;

    const KEY: TokenKey = TokenKey::new([7; 32]);
    const SCOPE: TokenScope = TokenScope {
        cluster: 1,
        keyspace: 2,
    };

    fn context(counters: impl IntoIterator<Item = u64>) -> CausalContext {
        let mut context = CausalContext::new();
        for counter in counters {
            context.insert(Dot::new(Incarnation::new(ZoneId(1), 99), counter));
        }
        context
    }

    #[test]
    fn token_round_trips() {
        let token = seal(&KEY, SCOPE, b"k", &context([1, 2, 9]));
        assert_eq!(open(&KEY, SCOPE, b"k", &token), Ok(context([1, 2, 9])));
        let empty = seal(&KEY, SCOPE, b"k", &CausalContext::new());
        assert_eq!(open(&KEY, SCOPE, b"k", &empty), Ok(CausalContext::new()));
    }

    #[test]
    fn token_is_rejected_for_another_key_keyspace_cluster_or_secret() {
        let token = seal(&KEY, SCOPE, b"k", &context([5]));
        let rejected = Err(TokenError::NotAuthentic);
        assert_eq!(open(&KEY, SCOPE, b"other", &token), rejected);
        assert_eq!(
            open(
                &KEY,
                TokenScope {
                    keyspace: 3,
                    ..SCOPE
                },
                b"k",
                &token
            ),
            rejected
        );
        assert_eq!(
            open(
                &KEY,
                TokenScope {
                    cluster: 9,
                    ..SCOPE
                },
                b"k",
                &token
            ),
            rejected
        );
        assert_eq!(open(&TokenKey::new([8; 32]), SCOPE, b"k", &token), rejected);
    }

    #[test]
    fn every_truncation_is_rejected() {
        let token = seal(&KEY, SCOPE, b"k", &context([5, 8]));
        for end in 0..token.len() {
            assert!(
                open(&KEY, SCOPE, b"k", &token[..end]).is_err(),
                "{end} bytes"
            );
        }
    }

    #[test]
    fn every_flipped_bit_is_rejected() {
        let token = seal(&KEY, SCOPE, b"k", &context([5, 8])).to_vec();
        for bit in 0..token.len() * 8 {
            let mut forged = token.clone();
            forged[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&KEY, SCOPE, b"k", &forged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn oversized_token_is_rejected_and_large_token_is_accepted() {
        let spaced = |dots: u64| seal(&KEY, SCOPE, b"k", &context((1..=dots).map(|n| n * 2)));
        let bytes = TOKEN_SIZE_BYTES_MAX + 1;
        assert_eq!(
            open(&KEY, SCOPE, b"k", &vec![1; bytes]),
            Err(TokenError::TooLarge { bytes })
        );
        assert!(open(&KEY, SCOPE, b"k", &spaced(60_000)).is_ok());
        assert!(matches!(
            open(&KEY, SCOPE, b"k", &spaced(70_000)),
            Err(TokenError::TooLarge { .. })
        ));
    }

    #[test]
    fn unsupported_version_is_reported_in_the_error() {
        let mut token = seal(&KEY, SCOPE, b"k", &context([5])).to_vec();
        token[0] = 2;
        assert_eq!(
            open(&KEY, SCOPE, b"k", &token),
            Err(TokenError::Version { found: 2 })
        );
    }

    #[test]
    fn debug_output_hides_the_secret() {
        assert_eq!(format!("{KEY:?}"), "TokenKey(secret)");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            prop_assert!(open(&KEY, SCOPE, b"k", &bytes).is_err());
        }
    }
}
