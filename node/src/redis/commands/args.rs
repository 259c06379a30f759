//! The arguments of a command, and the positions of the keys among them.

use bytes::Bytes;

/// The arguments of a command, with the command name at index 0. Their number has already been
/// checked against the command's arity.
#[derive(Clone, Copy, Debug)]
pub(in crate::redis) struct CommandArgs<'a>(pub(in crate::redis) &'a [Bytes]);

impl<'a> CommandArgs<'a> {
    /// Returns the argument at `index`, which the arity should guarantee to exist. Returns an empty
    /// string if the index is out of range.
    pub(in crate::redis) fn at(self, index: usize) -> &'a Bytes {
        static EMPTY: Bytes = Bytes::new();
        self.0.get(index).unwrap_or(&EMPTY)
    }

    pub(in crate::redis) fn key(self) -> &'a Bytes {
        self.at(1)
    }

    /// Returns the arguments from `index` onwards.
    pub(in crate::redis) fn tail(self, index: usize) -> &'a [Bytes] {
        self.0.get(index..).unwrap_or_default()
    }
}

/// Specifies which of the arguments after the command name are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::redis) enum KeySpec {
    None,
    First,
    FirstTwo,
    All,
    /// Keys and values alternate, as in `MSET`.
    Pairs,
    /// All but the last, which is a timeout.
    AllButLast,
}

impl KeySpec {
    pub(in crate::redis) fn extract(self, args: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let (count, step) = match self {
            Self::None => (0, 1),
            Self::First => (1, 1),
            Self::FirstTwo => (2, 1),
            Self::All => (usize::MAX, 1),
            Self::Pairs => (usize::MAX, 2),
            Self::AllButLast => (args.len().saturating_sub(2), 1),
        };
        args.iter().skip(1).step_by(step).take(count)
    }
}
