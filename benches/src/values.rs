//! Generates the values for puts.
//!
//! Each value is different and incompressible, because a store may deduplicate identical values.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};

/// Number of offsets in the random buffer at which a value can start.
const PLACES: usize = 4 << 20;

/// Distance between the offsets of consecutive values. It is coprime with `OFFSETS`.
const STEP: usize = 4_099;

/// A generator of values, each of which is a different slice of one random buffer. Clones share the
/// position in the buffer.
#[derive(Clone)]
pub(crate) struct Values {
    source: Bytes,
    len: usize,
    at: Rc<Cell<usize>>,
}

impl Values {
    /// Creates a generator of values that are `len` bytes long.
    pub(crate) fn new(len: usize) -> Self {
        let mut source = vec![0; PLACES + len];
        SmallRng::seed_from_u64(7).fill_bytes(&mut source);
        Self {
            source: Bytes::from(source),
            len,
            at: Rc::default(),
        }
    }

    /// Returns the next value.
    pub(crate) fn next(&self) -> Bytes {
        let at = self.at.get();
        self.at.set((at + STEP) % PLACES);
        self.source.slice(at..at + self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_is_like_the_ones_before() {
        let values = Values::new(16);
        let some: std::collections::BTreeSet<Bytes> = (0..1_000).map(|_| values.next()).collect();
        assert_eq!(some.len(), 1_000);
    }
}
