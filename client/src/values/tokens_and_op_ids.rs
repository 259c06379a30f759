//! The tokens that nodes issue (causal contexts and session tokens), op ids, and
//! their text forms.
//!
//! The tokens are opaque to the client. Their text form is URL-safe base64.

use std::cell::Cell;
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use thiserror::Error;

/// The error returned when a string cannot be parsed as a causal context, session token, watch
/// revision or op id.
#[derive(Clone, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The token is not URL-safe base64.
    ///
    /// The message omits the input, because a token may be read from a file, and that file could be
    /// a private key given by mistake.
    #[error(
        "invalid token: the {} characters given are not URL-safe base64; pass the context token, session token or watch revision \
         exactly as it was returned",
        .0.chars().count()
    )]
    NotBase64(String),
    /// The string is not a valid op id, which is a Unix timestamp in milliseconds, a hyphen and 32
    /// hexadecimal digits.
    #[error(
        "invalid op id {0:?}: expected a Unix timestamp in milliseconds, a hyphen and 32 hexadecimal digits"
    )]
    NotOpId(String),
}

impl fmt::Debug for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenError({self})")
    }
}

pub(super) fn encode_token(token: &[u8]) -> String {
    BASE64.encode(token)
}

pub(super) fn decode_token(text: &str) -> Result<Bytes, TokenError> {
    match BASE64.decode(text.trim_end_matches('=')) {
        Ok(bytes) => Ok(bytes.into()),
        Err(_reason) => Err(TokenError::NotBase64(text.to_owned())),
    }
}

macro_rules! token {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
        pub struct $name(Bytes);

        impl $name {
            /// Returns the bytes of the token as a node issued them.
            pub const fn as_bytes(&self) -> &Bytes {
                &self.0
            }

            /// Returns whether the token is empty, which is the default.
            pub const fn is_empty(&self) -> bool {
                self.0.is_empty()
            }
        }

        impl From<Bytes> for $name {
            fn from(bytes: Bytes) -> Self {
                Self(bytes)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&encode_token(&self.0))
            }
        }

        impl FromStr for $name {
            type Err = TokenError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                decode_token(text).map(Self)
            }
        }
    };
}

token! {
    /// A causal context: an opaque token that identifies the versions of a key that a read
    /// returned.
    ///
    /// A write that carries the context replaces exactly those versions. Use `to_string` and
    /// `parse` to convert it to and from text.
    Context
}

token! {
    /// An opaque token that records the reads and writes of a [`Session`](crate::Session), so that
    /// another process can continue it.
    ///
    /// Use `to_string` and `parse` to convert it to and from text.
    SessionToken
}

impl SessionToken {
    /// Returns the placeholder token that the first request of a new session sends. The node
    /// responds with a real session token.
    pub const fn begin() -> Self {
        Self(Bytes::from_static(&[0]))
    }
}

/// An idempotency key. All attempts of one write carry the same op id, so that the write is applied
/// at most once in a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OpId {
    /// The cluster's time when the op id was created, as reported by a node, in milliseconds since
    /// the Unix epoch.
    pub stamp_ms: u64,
    /// A unique number. [`OpId::fresh`] combines 80 random bits per thread with a sequence number,
    /// but any unique value works.
    pub id: u128,
}

/// Number of low bits of a generated `OpId::id` that hold a per-process sequence number. A process
/// cannot exhaust them.
const SEQUENCE_BITS: u32 = 48;

/// Returns the random part of the op ids that this thread generates. It stays the same until the
/// process forks.
///
/// The function avoids `rand::random`, whose state a fork copies, and avoids locks, which a fork
/// could copy in the locked state.
fn thread_random_bits() -> u128 {
    thread_local!(static CHOSEN: Cell<Option<(u32, u128)>> = const { Cell::new(None) });
    let pid = std::process::id();
    let chosen = CHOSEN.get().filter(|(owner_pid, _)| *owner_pid == pid);
    let chosen = chosen.unwrap_or_else(|| (pid, StdRng::from_os_rng().random()));
    CHOSEN.set(Some(chosen));
    chosen.1
}

impl OpId {
    /// Creates a unique op id with the given timestamp, which can come from
    /// [`Client::time_ms`](crate::Client::time_ms).
    ///
    /// Ids from one thread differ only in their sequence number, so batches of records compress
    /// well. Ids from different threads or forked processes differ in 80 random bits.
    pub fn fresh(stamp_ms: u64) -> Self {
        static NEXT_SEQUENCE: AtomicU64 = AtomicU64::new(0);
        let sequence = NEXT_SEQUENCE.fetch_add(1, Ordering::Relaxed);
        Self {
            stamp_ms,
            id: (thread_random_bits() << SEQUENCE_BITS) | u128::from(sequence),
        }
    }

    /// Returns the op id, changed so that `shard` of `shards` decides its transaction.
    pub(crate) fn for_shard(self, shard: u32, shards: u32) -> Self {
        Self {
            id: meridian_proto::routing::op_id_for_shard(self.id, shard, shards),
            ..self
        }
    }

    pub(crate) fn to_wire(self) -> wire::OpId {
        wire::OpId {
            stamp_ms: self.stamp_ms,
            id: Bytes::copy_from_slice(&self.id.to_be_bytes()),
        }
    }

    /// Converts a protobuf op id. Returns `None` unless its id is 16 bytes long.
    pub fn from_wire(op_id: &wire::OpId) -> Option<Self> {
        let id = <[u8; 16]>::try_from(op_id.id.as_ref()).ok()?;
        Some(Self {
            stamp_ms: op_id.stamp_ms,
            id: u128::from_be_bytes(id),
        })
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:032x}", self.stamp_ms, self.id)
    }
}

impl FromStr for OpId {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_op_id(text).ok_or_else(|| TokenError::NotOpId(text.to_owned()))
    }
}

fn parse_op_id(text: &str) -> Option<OpId> {
    let (stamp, id) = text.split_once('-')?;
    let digits_only = id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !digits_only {
        return None;
    }
    Some(OpId {
        stamp_ms: stamp.parse().ok()?,
        id: u128::from_str_radix(id, 16).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn op_id_round_trips_through_text_and_protobuf() {
        let op_id = OpId::fresh(1_700_000_000_123);
        assert_eq!(op_id.to_string().parse(), Ok(op_id));
        assert_eq!(OpId::from_wire(&op_id.to_wire()), Some(op_id));
    }

    #[test]
    fn fresh_op_ids_differ_only_in_sequence_number() {
        let (one, two) = (OpId::fresh(7).id, OpId::fresh(7).id);
        assert!(one < two);
        assert_eq!(one >> SEQUENCE_BITS, two >> SEQUENCE_BITS);
    }

    #[test]
    fn malformed_op_ids_are_rejected() {
        for text in [
            "",
            "1",
            "1-",
            "x-00000000000000000000000000000000",
            "1-0",
            "1-+0000000000000000000000000000000",
        ] {
            assert!(text.parse::<OpId>().is_err(), "{text:?}");
        }
        let short = wire::OpId {
            stamp_ms: 1,
            id: Bytes::from_static(b"short"),
        };
        assert_eq!(OpId::from_wire(&short), None);
    }

    #[test]
    fn context_round_trips_through_text_and_invalid_text_is_rejected() {
        let context = Context::from(Bytes::from_static(&[0, 255, 62, 63]));
        assert_eq!(context.to_string().parse(), Ok(context));
        assert!("not base64!".parse::<Context>().is_err());
    }
}
