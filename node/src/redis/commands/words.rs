//! The words of a command, and which of them are keys.

use bytes::Bytes;

/// The words of a command, the name first: as many as its arity says.
#[derive(Clone, Copy, Debug)]
pub(in crate::redis) struct Words<'a>(pub(in crate::redis) &'a [Bytes]);

impl<'a> Words<'a> {
    /// One of those that the arity promises; empty past them.
    pub(in crate::redis) fn at(self, at: usize) -> &'a Bytes {
        static NONE: Bytes = Bytes::new();
        self.0.get(at).unwrap_or(&NONE)
    }

    pub(in crate::redis) fn key(self) -> &'a Bytes {
        self.at(1)
    }

    /// Those from there on.
    pub(in crate::redis) fn from(self, at: usize) -> &'a [Bytes] {
        self.0.get(at..).unwrap_or_default()
    }
}

/// Where the keys stand among the words, of which the name is the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::redis) enum Keys {
    None,
    First,
    FirstTwo,
    All,
    /// Each with its value.
    Pairs,
}

impl Keys {
    pub(in crate::redis) fn of(self, words: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let (count, step) = match self {
            Self::None => (0, 1),
            Self::First => (1, 1),
            Self::FirstTwo => (2, 1),
            Self::All => (usize::MAX, 1),
            Self::Pairs => (usize::MAX, 2),
        };
        words.iter().skip(1).step_by(step).take(count)
    }
}
