//! Op ids (idempotency keys). Every retry of an operation carries the same op id, so the operation
//! takes effect only once.
//!
//! An op id can be parsed from two forms of text. The compact form, which [`OpId`] displays as, is
//! `stamp-id`: a decimal number and 32 lower-case hex digits. Any other text chosen by the caller
//! is hashed, and has no timestamp of its own.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Maximum length of an op id's text. Longer text is assumed to be a value passed in the wrong
/// field.
pub const OP_ID_TEXT_BYTES_MAX: usize = 128;

/// The idempotency key that identifies an operation across all its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OpId {
    /// The time at which the id was issued, in milliseconds. Shards discard old op ids, and use
    /// this timestamp to recognize an id that is older than those they still remember.
    pub stamp_ms: u64,
    /// The unique part of the op id: a random number, or the hash of the text that the caller chose
    /// as its idempotency key.
    pub id: u128,
}

/// The reason why a string is not a valid op id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpIdError {
    /// The string is empty.
    #[error("op id is empty")]
    Empty,
    /// The string is longer than [`OP_ID_TEXT_BYTES_MAX`] bytes.
    #[error("op id is {bytes} bytes long, which exceeds the limit of {OP_ID_TEXT_BYTES_MAX} bytes")]
    TooLong {
        /// The length of the string.
        bytes: usize,
    },
}

impl OpId {
    const ID_DIGITS: usize = 32;

    /// Derives an op id from the caller's own `text`. The same text always gives the same `id`.
    pub fn from_text(text: &str, stamp_ms: u64) -> Self {
        let mut id = [0; 16];
        blake3::Hasher::new()
            .update(text.as_bytes())
            .finalize_xof()
            .fill(&mut id);
        Self {
            stamp_ms,
            id: u128::from_be_bytes(id),
        }
    }

    /// Parses an op id in the form `stamp-id`. Accepts only the exact output of `Display`, so that
    /// each op id has one representation.
    fn from_compact(text: &str) -> Option<Self> {
        let (stamp, id) = text.split_once('-')?;
        if id.len() != Self::ID_DIGITS {
            return None;
        }
        let op_id = Self {
            stamp_ms: stamp.parse().ok()?,
            id: u128::from_str_radix(id, 16).ok()?,
        };
        (op_id.to_string() == text).then_some(op_id)
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:032x}", self.stamp_ms, self.id)
    }
}

impl FromStr for OpId {
    type Err = OpIdError;

    fn from_str(text: &str) -> Result<Self, OpIdError> {
        match text.len() {
            0 => Err(OpIdError::Empty),
            bytes if bytes > OP_ID_TEXT_BYTES_MAX => Err(OpIdError::TooLong { bytes }),
            _ => Ok(Self::from_compact(text).unwrap_or_else(|| Self::from_text(text, 0))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn custom_text_is_hashed_and_has_no_timestamp() {
        let named: OpId = "order-17".parse().unwrap();
        assert_eq!(named, OpId::from_text("order-17", 0));
        assert_ne!(named, "order-18".parse().unwrap());
        assert_eq!(OpId::from_text("order-17", 5).id, named.id);
    }

    #[test]
    fn non_canonical_compact_form_is_a_different_op_id() {
        let op_id = OpId {
            stamp_ms: 171,
            id: 0xa7,
        };
        let text = op_id.to_string();
        assert_eq!(text, "171-000000000000000000000000000000a7");
        for other in [
            text.to_uppercase(),
            format!("0{text}"),
            format!("+{text}"),
            format!("{text}0"),
        ] {
            assert_ne!(other.parse::<OpId>().unwrap(), op_id, "{other}");
        }
    }

    #[test]
    fn empty_and_oversized_texts_are_rejected() {
        assert_eq!("".parse::<OpId>(), Err(OpIdError::Empty));
        assert!("x".repeat(128).parse::<OpId>().is_ok());
        assert_eq!(
            "x".repeat(129).parse::<OpId>(),
            Err(OpIdError::TooLong { bytes: 129 })
        );
    }

    proptest! {
        #[test]
        fn compact_form_round_trips(stamp_ms: u64, id: u128) {
            let op_id = OpId { stamp_ms, id };
            prop_assert_eq!(op_id.to_string().parse(), Ok(op_id));
        }

        #[test]
        fn parsing_arbitrary_text_never_panics(text in ".{0,200}") {
            prop_assert_eq!(text.parse::<OpId>().is_ok(), (1..=OP_ID_TEXT_BYTES_MAX).contains(&text.len()));
        }
    }
}
