//! The arguments of a command, and the positions of the keys among them.

use bytes::Bytes;

use crate::protocol::arguments::parse_integer;

/// The arguments of a command, with the command name at index 0. Their number has already been
/// checked against the command's arity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandArgs<'a>(pub(crate) &'a [Bytes]);

impl<'a> CommandArgs<'a> {
    /// Returns the argument at `index`, which the arity should guarantee to exist. Returns an empty
    /// string if the index is out of range.
    pub(crate) fn at(self, index: usize) -> &'a Bytes {
        static EMPTY: Bytes = Bytes::new();
        self.0.get(index).unwrap_or(&EMPTY)
    }

    pub(crate) fn key(self) -> &'a Bytes {
        self.at(1)
    }

    /// Returns the arguments from `index` onwards.
    pub(crate) fn tail(self, index: usize) -> &'a [Bytes] {
        self.0.get(index..).unwrap_or_default()
    }
}

/// Specifies which of the arguments after the command name are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeySpec {
    None,
    First,
    FirstTwo,
    All,
    /// Keys and values alternate, as in `MSET`.
    Pairs,
    /// All but the last, which is a timeout.
    AllButLast,
    /// The first argument is the number of keys that follow it.
    Counted,
    /// A key, and then the keys of `Counted`.
    FirstAndCounted,
}

impl KeySpec {
    pub(crate) fn extract(self, args: &[Bytes]) -> impl Iterator<Item = &Bytes> + Clone {
        let counted = |index: usize| {
            let count = args.get(index).and_then(|count| parse_integer(count).ok());
            count.map_or(0, |count| usize::try_from(count).unwrap_or(0))
        };
        let (start, count, step) = match self {
            Self::None => (1, 0, 1),
            Self::First => (1, 1, 1),
            Self::FirstTwo => (1, 2, 1),
            Self::All => (1, usize::MAX, 1),
            Self::Pairs => (1, usize::MAX, 2),
            Self::AllButLast => (1, args.len().saturating_sub(2), 1),
            Self::Counted => (2, counted(1), 1),
            Self::FirstAndCounted => (3, counted(2), 1),
        };

        let first = args.get(1).filter(|_| self == Self::FirstAndCounted);
        let others = args.iter().skip(start).step_by(step).take(count);
        first.into_iter().chain(others)
    }
}
