//! Generates the values for puts.
//!
//! Each value is different and incompressible, because a store may deduplicate identical values.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};

/// Number of offsets at which a generated value can start, in the random buffer from which all
/// values are sliced.
const OFFSETS: usize = 4 << 20;

/// Distance between the start offsets of consecutive values in the random buffer from which they
/// are sliced. It is coprime with `OFFSETS`.
const STEP: usize = 4_099;

/// A generator of values, each of which is a different slice of one random buffer. Clones share the
/// position in the buffer.
#[derive(Clone)]
pub(crate) struct ValueGenerator {
    source: Bytes,
    len: usize,
    offset: Rc<Cell<usize>>,
}

impl ValueGenerator {
    /// Creates a generator of values that are `len` bytes long.
    pub(crate) fn new(len: usize) -> Self {
        let mut source = vec![0; OFFSETS + len];
        SmallRng::seed_from_u64(7).fill_bytes(&mut source);
        Self {
            source: Bytes::from(source),
            len,
            offset: Rc::default(),
        }
    }

    /// Returns the next value.
    pub(crate) fn next(&self) -> Bytes {
        let offset = self.offset.get();
        self.offset.set((offset + STEP) % OFFSETS);
        self.source.slice(offset..offset + self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_distinct() {
        let values = ValueGenerator::new(16);
        let distinct: std::collections::BTreeSet<Bytes> =
            (0..1_000).map(|_| values.next()).collect();
        assert_eq!(distinct.len(), 1_000);
    }
}
