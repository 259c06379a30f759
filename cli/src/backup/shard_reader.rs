//! Reads a shard from a backup by merging its layers: the full copy and the incremental changes on
//! top of it.

use std::collections::VecDeque;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::{
    EntryCounts, EntryStats, FrameReader, KeyspaceManifest, LayerMerger, MergeStep, ObjectRef,
    ShardManifest,
};
use meridian_client::proto::admin::v1::BackupEntry;

use super::dest::BackupDestination;
use super::{SHARD_CONCURRENCY, file_error};
use crate::exit::Failure;

/// Reads the entries of one shard of a backup in key order, merging its layers (the full copy and
/// the incremental changes). Keeps one data file per layer in memory.
pub(super) struct ShardReader<'a> {
    dest: &'a BackupDestination,
    merger: LayerMerger,
    layers: Vec<LayerReader>,
}

struct LayerReader {
    objects: VecDeque<ObjectRef>,
    current: Option<(FrameReader, String)>,
}

impl<'a> ShardReader<'a> {
    pub(super) fn new(dest: &'a BackupDestination, shard: &ShardManifest) -> Self {
        Self::from_layer(dest, shard, 0)
    }

    /// Reads only the layers from index `first` on. Unless that is 0, deleted keys are returned too.
    pub(super) fn from_layer(
        dest: &'a BackupDestination,
        shard: &ShardManifest,
        first: usize,
    ) -> Self {
        let layers = shard.layers.iter().skip(first).map(|layer| LayerReader {
            objects: layer.objects.clone().into(),
            current: None,
        });
        Self {
            dest,
            merger: if first == 0 {
                LayerMerger::new(layers.len())
            } else {
                LayerMerger::for_increments(layers.len())
            },
            layers: layers.collect(),
        }
    }

    /// Returns the entry of the next key, or `None` after the last key.
    pub(super) async fn next(&mut self) -> Result<Option<BackupEntry>, Failure> {
        loop {
            let layer_index = match self.merger.step() {
                MergeStep::Entry(entry) => return Ok(Some(entry)),
                MergeStep::Done => return Ok(None),
                MergeStep::NeedsEntries(layer) => layer,
            };
            let layer = self.layers.get_mut(layer_index);
            let (path, entries) = match layer {
                Some(layer) => layer.next_frame(self.dest).await?,
                None => (String::new(), None),
            };
            let fed = self.merger.feed(layer_index, entries);
            fed.map_err(|error| file_error(&path, &error))?;
        }
    }

    /// Reads all remaining entries of the shard, and returns their counts and checksum.
    pub(super) async fn read_stats(mut self) -> Result<EntryStats, Failure> {
        let mut stats = EntryStats::default();
        while let Some(entry) = self.next().await? {
            stats.add(&entry);
        }
        Ok(stats)
    }
}

/// Reads and verifies every data file that the backup of `keyspace` needs. Returns the counts of
/// its keys and versions.
pub(super) async fn verify(
    dest: &BackupDestination,
    keyspace: &KeyspaceManifest,
    bar: &ProgressBar,
) -> Result<EntryCounts, Failure> {
    let shards = (0..)
        .zip(&keyspace.shards)
        .map(|(number, shard)| async move {
            let stats = ShardReader::new(dest, shard).read_stats().await?;
            bar.inc(stats.counts.keys);
            if shard.digest.is_some_and(|digest| digest != stats.digest) {
                return Err(digest_mismatch(&keyspace.name, number));
            }
            Ok(stats.counts)
        });
    let shards = stream::iter(shards).buffer_unordered(SHARD_CONCURRENCY);
    let sum = |total: EntryCounts, counts| async move { Ok(total.combine(counts)) };
    shards.try_fold(EntryCounts::default(), sum).await
}

/// Returns the error for a shard whose data files are all intact, but whose merged contents do not
/// match the shard's checksum in the manifest.
pub(super) fn digest_mismatch(keyspace: &str, shard: u32) -> Failure {
    Failure::other(format!(
        "the backup data of shard {shard} of keyspace {keyspace} does not match the checksum in the backup's manifest; select \
         another backup with --at ID"
    ))
}

impl LayerReader {
    /// Reads the next compressed block (zstd frame) from this layer's data files. Returns the path
    /// of the current file and the block's entries, which are `None` after the last file.
    async fn next_frame(
        &mut self,
        dest: &BackupDestination,
    ) -> Result<(String, Option<Vec<BackupEntry>>), Failure> {
        loop {
            if let Some((frames, path)) = &mut self.current {
                let entries = frames.next_frame();
                let entries = entries.map_err(|error| file_error(path, &error))?;
                if entries.is_some() {
                    return Ok((path.clone(), entries));
                }
            }
            let Some(object) = self.objects.pop_front() else {
                return Ok((String::new(), None));
            };
            let bytes = dest.get(&object.path).await?;
            let frames = FrameReader::open_with(&object, bytes, |stored| dest.decrypt(stored));
            let frames = frames.map_err(|error| file_error(&object.path, &error))?;
            self.current = Some((frames, object.path));
        }
    }
}
