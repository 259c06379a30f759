//! Merges the layers of a shard's backup (its full copy and its incremental changes) into a single
//! stream of entries, sorted by key.
//!
//! The merger does no I/O. [`LayerMerger::step`] returns the layer from which it needs more
//! entries, and the caller supplies them.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_proto::admin::v1::BackupEntry;

use crate::ReadError;

/// The result of one step of merging a shard's full and incremental backups.
#[derive(Clone, Debug, PartialEq)]
pub enum MergeStep {
    /// The next key in order, with its versions from the newest backup that contains it.
    Entry(BackupEntry),
    /// The caller must supply more entries from the input layer (full copy or incremental changes)
    /// with this index.
    NeedsEntries(usize),
    /// All keys have been returned.
    Done,
}

/// Merges the layers of a shard's backup (its full copy and its incremental changes), which are
/// indexed from oldest to newest. For each key, the entry in the newest layer wins.
#[derive(Debug)]
pub struct LayerMerger {
    layers: Vec<LayerCursor>,
    keeps_deletions: bool,
    /// The layer from which the last key was taken. The rest of a large map comes from the same one.
    source: usize,
}

#[derive(Debug, Default)]
struct LayerCursor {
    entries: VecDeque<BackupEntry>,
    last_key: Bytes,
    is_exhausted: bool,
}

impl LayerMerger {
    /// Creates a merger for a shard whose backup has `layers` layers, counting the full copy and
    /// each set of incremental changes.
    pub fn new(layers: usize) -> Self {
        let layers = (0..layers).map(|_| LayerCursor::default());
        Self {
            layers: layers.collect(),
            keeps_deletions: false,
            source: 0,
        }
    }

    /// Creates a merger for `layers` layers whose result goes on top of an earlier layer. It also
    /// returns the deleted keys, which must keep hiding that layer's entries.
    pub fn for_increments(layers: usize) -> Self {
        Self {
            keeps_deletions: true,
            ..Self::new(layers)
        }
    }

    /// Supplies the next entries of the merge input with index `layer`, in key order. `None` means
    /// that this input is exhausted.
    pub fn feed(
        &mut self,
        layer: usize,
        entries: Option<Vec<BackupEntry>>,
    ) -> Result<(), ReadError> {
        let Some(cursor) = self.layers.get_mut(layer) else {
            return Err(ReadError::Malformed(format!(
                "internal error: received data for backup number {layer}, which is not among the full and incremental backups being \
                 merged"
            )));
        };
        cursor.is_exhausted = entries.is_none();
        for entry in entries.into_iter().flatten() {
            if entry.key < cursor.last_key
                || entry.continues != (entry.key == cursor.last_key)
                || entry.key.is_empty()
            {
                return Err(ReadError::Malformed(
                    "the keys in the backup data are not in ascending order".to_owned(),
                ));
            }
            cursor.last_key = entry.key.clone();
            cursor.entries.push_back(entry);
        }
        Ok(())
    }

    /// Returns the next key's entry, or else reports that the merge needs more input or is done.
    /// Only a merger of increments returns deleted keys.
    pub fn step(&mut self) -> MergeStep {
        loop {
            let needs_more = |layer: &LayerCursor| layer.entries.is_empty() && !layer.is_exhausted;
            if let Some(layer) = self.layers.iter().position(needs_more) {
                return MergeStep::NeedsEntries(layer);
            }
            let continues =
                |layer: &LayerCursor| layer.entries.front().is_some_and(|entry| entry.continues);
            if let Some((index, layer)) = self
                .layers
                .iter_mut()
                .enumerate()
                .find(|(_, layer)| continues(layer))
            {
                match layer.entries.pop_front().filter(|_| index == self.source) {
                    Some(entry) => return MergeStep::Entry(entry),
                    None => continue,
                }
            }
            let Some(entry) = self.take_next() else {
                return MergeStep::Done;
            };
            if self.keeps_deletions || !entry.versions.is_empty() || entry.leased > 0 {
                return MergeStep::Entry(entry);
            }
        }
    }

    /// Removes the smallest key from all inputs of the merge, and returns its entry from the newest
    /// input that has one.
    fn take_next(&mut self) -> Option<BackupEntry> {
        let fronts = self.layers.iter().filter_map(|layer| layer.entries.front());
        let key = fronts.map(|entry| &entry.key).min()?.clone();
        let mut newest = None;
        for (index, layer) in self.layers.iter_mut().enumerate() {
            if let Some(entry) = layer.entries.pop_front_if(|entry| entry.key == key) {
                (newest, self.source) = (Some(entry), index);
            }
        }
        newest
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_proto::admin::v1::BackupVersion;
    use proptest::prelude::*;

    use super::*;

    /// A test model of a full or incremental backup of a shard: the value of each key, or `None`
    /// for a deletion.
    type ModelLayer = BTreeMap<u8, Option<u8>>;

    fn entries(layer: &ModelLayer) -> Vec<BackupEntry> {
        let entry = |(key, value): (&u8, &Option<u8>)| BackupEntry {
            key: vec![*key].into(),
            versions: value.iter().map(|value| version(*value)).collect(),
            leased: 0,
            continues: false,
        };
        layer.iter().map(entry).collect()
    }

    fn version(value: u8) -> BackupVersion {
        BackupVersion {
            value: vec![value].into(),
            ..BackupVersion::default()
        }
    }

    /// Returns the entries of a large map at key 1, with the given values, followed by key 2.
    fn large_map(values: &[u8]) -> Vec<BackupEntry> {
        let entry = |key: u8, value: u8, continues| BackupEntry {
            key: vec![key].into(),
            versions: vec![version(value)],
            leased: 0,
            continues,
        };
        let parts = values
            .iter()
            .enumerate()
            .map(|(index, value)| entry(1, *value, index > 0));
        parts.chain([entry(2, values[0], false)]).collect()
    }

    #[test]
    fn large_map_is_taken_entirely_from_the_newest_layer() {
        for (older, newer) in [
            (&[1, 2, 3][..], &[4, 5][..]),
            (&[1], &[4, 5]),
            (&[1, 2], &[4]),
        ] {
            let (mut merger, mut merged) = (LayerMerger::new(2), Vec::new());
            let mut layers = [large_map(older).into_iter(), large_map(newer).into_iter()];
            loop {
                match merger.step() {
                    MergeStep::NeedsEntries(layer) => merger
                        .feed(layer, layers[layer].next().map(|entry| vec![entry]))
                        .unwrap(),
                    MergeStep::Entry(entry) => merged.push(entry),
                    MergeStep::Done => break,
                }
            }
            assert_eq!(merged, large_map(newer));
        }
    }

    #[test]
    fn part_of_a_large_map_without_its_first_entry_is_rejected() {
        assert!(
            LayerMerger::new(1)
                .feed(0, Some(large_map(&[1, 2]).split_off(1)))
                .is_err()
        );
    }

    /// Merges `layers`, supplying up to `batch_size` entries at a time.
    fn merged(layers: &[ModelLayer], batch_size: usize) -> BTreeMap<u8, u8> {
        let merged = merged_by(LayerMerger::new(layers.len()), layers, batch_size);
        merged
            .into_iter()
            .map(|(key, value)| (key, value.unwrap()))
            .collect()
    }

    /// Returns whether the shard stays the same if a merger replaces all layers but the first.
    fn keeps_content(merger: fn(usize) -> LayerMerger, layers: &[ModelLayer]) -> bool {
        let increments = merged_by(merger(layers.len() - 1), &layers[1..], 3);
        merged(&[layers[0].clone(), increments], 3) == merged(layers, 3)
    }

    fn merged_by(mut merge: LayerMerger, layers: &[ModelLayer], batch_size: usize) -> ModelLayer {
        let mut rest: Vec<_> = layers
            .iter()
            .map(|layer| entries(layer).into_iter())
            .collect();
        let mut found = BTreeMap::new();
        loop {
            match merge.step() {
                MergeStep::Done => return found,
                MergeStep::NeedsEntries(layer) => {
                    let next: Vec<_> = rest[layer].by_ref().take(batch_size).collect();
                    let next = Some(next).filter(|next| !next.is_empty());
                    merge.feed(layer, next).unwrap();
                }
                MergeStep::Entry(entry) => {
                    let before = found.insert(
                        entry.key[0],
                        entry.versions.first().map(|version| version.value[0]),
                    );
                    assert_eq!(before, None, "a key comes once");
                }
            }
        }
    }

    proptest! {
        #[test]
        fn merging_layers_equals_applying_their_changes_in_order(
            layers in prop::collection::vec(prop::collection::btree_map(0..20_u8, prop::option::of(0..9_u8), 0..20), 0..6),
            at_a_time in 1..5_usize,
        ) {
            let mut held = BTreeMap::new();
            for (key, value) in layers.iter().flatten() {
                match value {
                    Some(value) => held.insert(*key, *value),
                    None => held.remove(key),
                };
            }
            prop_assert_eq!(merged(&layers, at_a_time), held);
            prop_assert!(layers.is_empty() || keeps_content(LayerMerger::for_increments, &layers));
        }
    }

    /// The ordinary merger stands in for the bug `merge-drops-deletes`.
    #[test]
    fn merge_of_increments_that_drops_deletions_is_detected() {
        let layers = [
            ModelLayer::from([(1, Some(1))]),
            ModelLayer::from([(1, None)]),
        ];
        assert!(!keeps_content(LayerMerger::new, &layers));
    }

    #[test]
    fn out_of_order_keys_are_rejected() {
        let mut merge = LayerMerger::new(1);
        let layer = ModelLayer::from([(1, None), (2, None)]);
        merge.feed(0, Some(entries(&layer))).unwrap();
        assert!(merge.feed(0, Some(entries(&layer))).is_err());
        assert!(merge.feed(7, None).is_err());
    }
}
