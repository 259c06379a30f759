//! A sorted set of keys that finds a key's rank, and the key with a rank.

use bytes::Bytes;

/// The number of keys from which a chunk is split. It balances the cost of an insertion into one
/// chunk with that of summing the lengths of all.
const CHUNK_KEYS_MAX: usize = 512;

/// Invariant: no chunk is empty, and their concatenation is sorted and distinct.
#[derive(Debug, Default)]
pub(super) struct RankedSet {
    chunks: Vec<Vec<Bytes>>,
    len: usize,
}

impl RankedSet {
    pub(super) const fn len(&self) -> u64 {
        self.len as u64
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.find(key).1.is_ok()
    }

    /// Returns the number of keys that are less than `key`.
    pub(super) fn rank(&self, key: &[u8]) -> u64 {
        let (chunk, Ok(index) | Err(index)) = self.find(key);
        let before: usize = self.chunks.iter().take(chunk).map(Vec::len).sum();
        (before + index) as u64
    }

    /// Returns the keys from `rank` on.
    pub(super) fn iter_from(&self, rank: u64) -> impl Iterator<Item = &Bytes> {
        let mut skipped = usize::try_from(rank).unwrap_or(usize::MAX);
        self.chunks.iter().flat_map(move |chunk| {
            let rest = chunk.get(skipped..).unwrap_or_default();
            skipped = skipped.saturating_sub(chunk.len());
            rest
        })
    }

    pub(super) fn insert(&mut self, key: Bytes) {
        let (position, Err(index)) = self.find(&key) else {
            return;
        };
        self.len += 1;

        let Some(chunk) = self.chunks.get_mut(position) else {
            return self.chunks.push(vec![key]);
        };
        chunk.insert(index, key);
        if chunk.len() >= CHUNK_KEYS_MAX {
            let upper = chunk.split_off(CHUNK_KEYS_MAX / 2);
            self.chunks.insert(position + 1, upper);
        }
    }

    /// Returns whether the set had `key`.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        let (position, found) = self.find(key);
        let Some((chunk, index)) = self.chunks.get_mut(position).zip(found.ok()) else {
            return false;
        };

        chunk.remove(index);
        if chunk.is_empty() {
            self.chunks.remove(position);
        }
        self.len -= 1;
        true
    }

    /// Returns the chunk in which `key` belongs, and the result of a search in it.
    fn find(&self, key: &[u8]) -> (usize, Result<usize, usize>) {
        let starts_before = |chunk: &Vec<Bytes>| chunk.first().is_some_and(|first| first <= key);
        let position = self.chunks.partition_point(starts_before).saturating_sub(1);
        let search = |chunk: &Vec<Bytes>| chunk.binary_search_by(|other| other[..].cmp(key));
        (position, self.chunks.get(position).map_or(Err(0), search))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ranks_agree_with_a_sorted_set_while_chunks_split_and_empty() {
        let key = |number: u32| Bytes::from((number * 7919 % 3001).to_be_bytes().to_vec());
        let (mut set, mut model) = (RankedSet::default(), BTreeSet::new());

        for step in 0..7000 {
            if step < 2500 || step % 7 == 0 {
                set.insert(key(step));
                model.insert(key(step));
            } else {
                assert_eq!(set.remove(&key(step)), model.remove(&key(step)));
            }

            let probe = key(step + 1234);
            let rank = model.range(..probe.clone()).count() as u64;
            assert_eq!((set.rank(&probe), set.len()), (rank, model.len() as u64));
            assert_eq!(set.contains(&probe), model.contains(&probe));
            assert!(set.iter_from(rank).take(2).eq(model.range(probe..).take(2)));
        }
        assert!(set.iter_from(0).eq(&model));
        assert_eq!(set.iter_from(u64::MAX).next(), None);
    }
}
