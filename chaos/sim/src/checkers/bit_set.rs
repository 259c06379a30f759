//! A bit set for subsets of a key's writes, such as the writes that a read had seen.

/// A set of integers below a bound that is fixed at creation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BitSet(Vec<u64>);

impl BitSet {
    /// Creates an empty set that can contain the integers below `len`.
    pub(super) fn new(len: usize) -> Self {
        Self(vec![0; len.div_ceil(64)])
    }

    /// Adds `number` to the set.
    pub(super) fn insert(&mut self, number: usize) {
        if let Some(word) = self.0.get_mut(number / 64) {
            *word |= 1 << (number % 64);
        }
    }

    /// Removes `number` from the set.
    pub(super) fn remove(&mut self, number: usize) {
        if let Some(word) = self.0.get_mut(number / 64) {
            *word &= !(1 << (number % 64));
        }
    }

    /// Returns whether the set contains `number`.
    pub(super) fn contains(&self, number: usize) -> bool {
        self.0
            .get(number / 64)
            .is_some_and(|word| word & (1 << (number % 64)) != 0)
    }

    /// Adds every element of `other` to the set.
    pub(super) fn union_with(&mut self, other: &Self) {
        for (word, theirs) in self.0.iter_mut().zip(&other.0) {
            *word |= theirs;
        }
    }

    /// Returns the elements of this set that are not in `other`.
    pub(super) fn minus(&self, other: &Self) -> Self {
        Self(
            self.0
                .iter()
                .zip(&other.0)
                .map(|(ours, theirs)| ours & !theirs)
                .collect(),
        )
    }

    /// Returns the intersection of this set and `other`.
    pub(super) fn intersect(&self, other: &Self) -> Self {
        Self(
            self.0
                .iter()
                .zip(&other.0)
                .map(|(ours, theirs)| ours & theirs)
                .collect(),
        )
    }

    /// Returns the smallest element.
    pub(super) fn first(&self) -> Option<usize> {
        self.iter().next()
    }

    /// Returns the number of elements.
    pub(super) fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// Iterates over the elements in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = usize> + '_ {
        self.0.iter().enumerate().flat_map(|(index, word)| {
            let mut rest = *word;
            std::iter::from_fn(move || {
                let bit = usize::try_from(rest.trailing_zeros())
                    .ok()
                    .filter(|bit| *bit < 64)?;
                rest &= rest - 1;
                Some(index * 64 + bit)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_operations_work_across_word_boundaries() {
        let mut a = BitSet::new(130);
        for number in [0, 63, 64, 129] {
            a.insert(number);
        }
        let mut b = a.clone();
        b.remove(64);
        assert_eq!(a.minus(&b).iter().collect::<Vec<_>>(), vec![64]);
        assert_eq!((a.len(), b.len(), a.intersect(&b).len()), (4, 3, 3));
        assert!(a.contains(129) && !b.contains(64) && a.first() == Some(0));
        b.union_with(&a);
        assert_eq!(a, b);
    }
}
