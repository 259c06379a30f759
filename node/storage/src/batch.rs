//! Write batches: lists of changes that an engine applies atomically.

use bytes::Bytes;

use crate::PartialRecord;

/// One change of a [`Batch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Sets the value of a key.
    Put {
        /// The key to write.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Rewrites a record some of whose large, separately stored values are corrupt, keeping its
    /// references to them. Those values must have been read under the same key, from the same
    /// engine.
    PutPartial {
        /// The key to write.
        key: Bytes,
        /// The new record.
        record: Box<PartialRecord>,
    },
    /// Removes a key if it exists.
    Delete {
        /// The key to remove.
        key: Bytes,
    },
    /// Removes every key in `[from, to)`; an empty or inverted range removes nothing.
    DeleteRange {
        /// The inclusive start of the range.
        from: Bytes,
        /// The exclusive end of the range.
        to: Bytes,
    },
}

impl Op {
    /// Returns the total size of the operation's keys and values.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Put { key, value } => key.len() + value.len(),
            Self::PutPartial { key, record } => key.len() + record.bytes.len(),
            Self::Delete { key } => key.len(),
            Self::DeleteRange { from, to } => from.len() + to.len(),
        }
    }
}

/// An ordered list of changes that is applied atomically. If several changes affect the same key,
/// the last one wins.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Batch {
    ops: Vec<Op>,
    size_bytes: usize,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty batch with capacity for `len` changes.
    pub fn with_capacity(len: usize) -> Self {
        Self {
            ops: Vec::with_capacity(len),
            size_bytes: 0,
        }
    }

    /// Sets the value of `key`.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.push(Op::Put {
            key: key.into(),
            value: value.into(),
        });
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.push(Op::Delete { key: key.into() });
    }

    /// Removes the keys in `[from, to)`.
    pub fn delete_range(&mut self, from: impl Into<Bytes>, to: impl Into<Bytes>) {
        self.push(Op::DeleteRange {
            from: from.into(),
            to: to.into(),
        });
    }

    /// Appends the changes of `other` to this batch.
    pub fn append(&mut self, mut other: Self) {
        self.size_bytes += other.size_bytes;
        self.ops.append(&mut other.ops);
    }

    /// Returns `true` if the batch contains no changes.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns the number of changes.
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Returns the total size of all keys and values, excluding encoding overhead.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Iterates over the changes in order.
    pub fn iter(&self) -> std::slice::Iter<'_, Op> {
        self.ops.iter()
    }

    /// Appends a change.
    pub fn push(&mut self, op: Op) {
        self.size_bytes += op.size_bytes();
        self.ops.push(op);
    }
}

impl<'a> IntoIterator for &'a Batch {
    type Item = &'a Op;
    type IntoIter = std::slice::Iter<'a, Op>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl IntoIterator for Batch {
    type Item = Op;
    type IntoIter = std::vec::IntoIter<Op>;

    fn into_iter(self) -> Self::IntoIter {
        self.ops.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_and_length_account_for_every_change() {
        let mut batch = Batch::new();
        assert!(batch.is_empty());
        batch.put("key", "value");
        batch.delete("k");
        batch.delete_range("a", "bc");
        assert_eq!((batch.len(), batch.size_bytes()), (3, 8 + 1 + 3));

        let mut longer = Batch::new();
        longer.put("x", "");
        longer.append(batch);
        assert_eq!((longer.len(), longer.size_bytes()), (4, 13));
        assert_eq!(
            longer.iter().next(),
            Some(&Op::Put {
                key: "x".into(),
                value: "".into()
            })
        );
    }
}
