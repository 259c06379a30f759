//! Checks whether the values that a mirror returned could have existed at a single point in time.
//! The writers use two patterns that make this decidable.
//!
//! *Chain*: a writer writes the number 1 to the keys 0, 1, …, each after the previous write is
//! acknowledged. It then writes the number 2 to all of them, and so on. At any point in time, the
//! keys before some index have a number n, and the remaining keys have n - 1. The number 0 means
//! that the key does not exist. In a mixture of two snapshots, some key has a number that is too
//! small or too large for its index.
//!
//! *Batch*: a transaction writes one number to a key in every shard. At any point in time, all
//! these keys have the same number.

use std::collections::BTreeMap;

use meridian_client::proto::routing::shard_of;

/// The number that is stored in each of one writer's keys, by key index.
pub(super) type NumbersByIndex = BTreeMap<usize, u64>;

/// The numbers that are stored in every writer's keys, by writer name. These are either the
/// contents that a mirror returned or the last values that were written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyspaceContents(pub(super) BTreeMap<String, NumbersByIndex>);

/// The name prefix of chain writers, which update their keys one by one in a fixed order. `BATCH`
/// is that of batch writers, which update all their keys in one transaction.
pub(super) const CHAIN: &str = "chain";
pub(super) const BATCH: &str = "batch";

/// Returns the key with the given index among the keys of the writer `name`.
pub(super) fn indexed_key(name: &str, index: usize) -> String {
    format!("{name}/{index:04}")
}

/// Returns the key that the batch writer `name`, which writes one key per shard, uses in `shard`.
/// The index of that key is the shard number.
pub(super) fn batch_key(name: &str, shard: u32, shards: u32) -> String {
    let mut keys = (0_u32..).map(|salt| format!("{name}/{shard:04}.{salt}"));
    keys.find(|key| shard_of(key.as_bytes(), shards) == shard)
        .unwrap_or_default()
}

impl KeyspaceContents {
    /// Parses and records a key and its value. The value is a number followed by padding.
    pub(super) fn record(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let unknown = || {
            format!(
                "read key {:?} with a value that no client wrote",
                String::from_utf8_lossy(key)
            )
        };
        let text = std::str::from_utf8(key).map_err(|_other| unknown())?;
        let (name, index) = text.split_once('/').ok_or_else(unknown)?;
        let index = index.split('.').next().unwrap_or_default();
        let index = index.parse().map_err(|_other| unknown())?;
        let digits = value.iter().take_while(|byte| byte.is_ascii_digit());
        let digits = digits.map(|digit| u64::from(*digit - b'0'));
        let number = digits.fold(0_u64, |sum, digit| {
            sum.saturating_mul(10).saturating_add(digit)
        });
        let numbers = self.0.entry(name.to_owned()).or_default();
        numbers.insert(index, number);
        Ok(())
    }

    /// Returns a message for each writer whose keys have values that cannot have existed at one
    /// point in time. A chain writer updates `keys` keys in order, and a batch writer updates
    /// `shards` keys in one transaction.
    pub(super) fn find_inconsistencies(&self, keys: usize, shards: usize) -> Vec<String> {
        let mut messages = Vec::new();
        for (name, numbers) in &self.0 {
            let is_invalid = if name.starts_with(CHAIN) {
                !is_valid_chain(numbers, keys)
            } else {
                !is_valid_batch(numbers, shards)
            };
            if is_invalid {
                messages.push(format!(
                    "a mirror returned an inconsistent snapshot: the values of the {name} keys never existed at the same time: {:?}",
                    run_lengths(numbers)
                ));
            }
        }
        messages
    }
}

fn to_dense(numbers: &NumbersByIndex, keys: usize) -> Vec<u64> {
    let number = |index| numbers.get(&index).copied().unwrap_or(0);
    (0..keys).map(number).collect()
}

fn is_valid_chain(numbers: &NumbersByIndex, keys: usize) -> bool {
    let dense = to_dense(numbers, keys);
    let is_non_increasing = dense.is_sorted_by(|before, after| before >= after);
    let (first, last) = (dense.first(), dense.last());
    is_non_increasing
        && first
            .zip(last)
            .is_none_or(|(first, last)| first - last <= 1)
        && numbers.len() <= keys
}

fn is_valid_batch(numbers: &NumbersByIndex, shards: usize) -> bool {
    let dense = to_dense(numbers, shards);
    dense.windows(2).all(|pair| pair.first() == pair.last()) && numbers.len() <= shards
}

/// Run-length encodes the numbers: returns each number with the count of consecutive keys that have
/// it.
fn run_lengths(numbers: &NumbersByIndex) -> Vec<(u64, usize)> {
    let mut runs: Vec<(u64, usize)> = Vec::new();
    for number in numbers.values() {
        match runs.last_mut() {
            Some((last, count)) if last == number => *count += 1,
            Some(_) | None => runs.push((*number, 1)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_inconsistent(name: &str, numbers: &[u64]) -> bool {
        let mut contents = KeyspaceContents::default();
        for (index, number) in numbers
            .iter()
            .enumerate()
            .filter(|(_, number)| **number > 0)
        {
            let value = format!("{number}xxx");
            contents
                .record(indexed_key(name, index).as_bytes(), value.as_bytes())
                .unwrap();
        }
        !contents.find_inconsistencies(4, 4).is_empty()
    }

    #[test]
    fn chain_is_consistent_at_any_point_of_a_round() {
        for numbers in [[0, 0, 0, 0], [1, 1, 0, 0], [7, 7, 7, 7], [12, 11, 11, 11]] {
            assert!(!is_inconsistent("chain-1", &numbers), "{numbers:?}");
        }
    }

    #[test]
    fn chain_with_keys_from_two_points_in_time_is_inconsistent() {
        for numbers in [
            [1, 0, 1, 0],
            [6, 7, 7, 7],
            [9, 8, 8, 7],
            [9, 9, 9, 7],
            [2, 2, 0, 2],
        ] {
            assert!(is_inconsistent("chain-1", &numbers), "{numbers:?}");
        }
    }

    #[test]
    fn batch_must_be_visible_completely_or_not_at_all() {
        assert!(!is_inconsistent("batch-1", &[0, 0, 0, 0]));
        assert!(!is_inconsistent("batch-1", &[5, 5, 5, 5]));
        for numbers in [[5, 5, 4, 5], [5, 0, 5, 5], [1, 0, 0, 0]] {
            assert!(is_inconsistent("batch-1", &numbers), "{numbers:?}");
        }
    }

    #[test]
    fn batch_has_one_key_per_shard_indexed_by_shard_number() {
        let mut contents = KeyspaceContents::default();
        for shard in 0..8 {
            let key = batch_key("batch-0", shard, 8);
            assert_eq!(shard_of(key.as_bytes(), 8), shard);
            contents.record(key.as_bytes(), b"3").unwrap();
        }
        assert_eq!(contents.find_inconsistencies(4, 8), Vec::<String>::new());
    }

    #[test]
    fn key_that_no_client_wrote_is_an_error() {
        let mut contents = KeyspaceContents::default();
        assert!(contents.record(b"probe", b"1").is_err());
        assert!(contents.record(b"chain-1/x", b"1").is_err());
        assert!(contents.record(&[0xff], b"1").is_err());
    }
}
