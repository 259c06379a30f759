//! Reads a shard from a backup by merging its layers.

use std::collections::VecDeque;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::{Counts, Frames, Keyspace, Merge, Object, Shard, Step, Tally};
use meridian_client::proto::admin::v1::BackupEntry;

use super::dest::Dest;
use super::{SHARDS_AT_ONCE, damaged};
use crate::exit::Failure;

/// Reads the entries of one shard of a backup in key order, merging its layers. Keeps one object
/// per layer in memory.
pub(super) struct Reading<'a> {
    dest: &'a Dest,
    merge: Merge,
    layers: Vec<Layer>,
}

struct Layer {
    objects: VecDeque<Object>,
    open: Option<(Frames, String)>,
}

impl<'a> Reading<'a> {
    pub(super) fn of(dest: &'a Dest, shard: &Shard) -> Self {
        let layers = shard.layers.iter().map(|layer| Layer {
            objects: layer.objects.clone().into(),
            open: None,
        });
        Self {
            dest,
            merge: Merge::new(shard.layers.len()),
            layers: layers.collect(),
        }
    }

    /// Returns the entry of the next key, or `None` after the last key.
    pub(super) async fn next(&mut self) -> Result<Option<BackupEntry>, Failure> {
        loop {
            let wanted = match self.merge.step() {
                Step::Entry(entry) => return Ok(Some(entry)),
                Step::Done => return Ok(None),
                Step::Wants(layer) => layer,
            };
            let layer = self.layers.get_mut(wanted);
            let (path, entries) = match layer {
                Some(layer) => layer.next(self.dest).await?,
                None => (String::new(), None),
            };
            let fed = self.merge.feed(wanted, entries);
            fed.map_err(|damage| damaged(&path, &damage))?;
        }
    }

    /// Reads all remaining entries, and returns their counts and digest.
    pub(super) async fn tally(mut self) -> Result<Tally, Failure> {
        let mut tally = Tally::default();
        while let Some(entry) = self.next().await? {
            tally.add(&entry);
        }
        Ok(tally)
    }
}

/// Reads and verifies every object that the backup of `keyspace` needs. Returns the counts of its
/// entries.
pub(super) async fn verify(
    dest: &Dest,
    keyspace: &Keyspace,
    bar: &ProgressBar,
) -> Result<Counts, Failure> {
    let shards = (0..)
        .zip(&keyspace.shards)
        .map(|(number, shard)| async move {
            let tally = Reading::of(dest, shard).tally().await?;
            bar.inc(tally.counts.keys);
            if shard.digest.is_some_and(|digest| digest != tally.digest) {
                return Err(differs(&keyspace.name, number));
            }
            Ok(tally.counts)
        });
    let shards = stream::iter(shards).buffer_unordered(SHARDS_AT_ONCE);
    let sum = |all: Counts, one| async move { Ok(all.and(one)) };
    shards.try_fold(Counts::default(), sum).await
}

/// Returns the error for a shard whose objects are all intact, but whose merged contents do not
/// match the digest in the manifest.
pub(super) fn differs(keyspace: &str, shard: u32) -> Failure {
    Failure::other(format!(
        "the backup data of shard {shard} of keyspace {keyspace} does not match the checksum in the backup's manifest; select \
         another backup with --at ID"
    ))
}

impl Layer {
    /// Returns the path of the current object and the entries of its next frame. The entries are
    /// `None` at the end of the layer.
    async fn next(&mut self, dest: &Dest) -> Result<(String, Option<Vec<BackupEntry>>), Failure> {
        loop {
            if let Some((frames, path)) = &mut self.open {
                let entries = frames.next_frame();
                let entries = entries.map_err(|damage| damaged(path, &damage))?;
                if entries.is_some() {
                    return Ok((path.clone(), entries));
                }
            }
            let Some(object) = self.objects.pop_front() else {
                return Ok((String::new(), None));
            };
            let bytes = dest.get(&object.path).await?;
            let frames = Frames::open(&object, bytes);
            let frames = frames.map_err(|damage| damaged(&object.path, &damage))?;
            self.open = Some((frames, object.path));
        }
    }
}
