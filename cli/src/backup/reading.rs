//! What a shard of a backup holds: its layers, read as one.

use std::collections::VecDeque;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::{Counts, Frames, Keyspace, Merge, Object, Shard, Step, Tally};
use meridian_client::proto::admin::v1::BackupEntry;

use super::dest::Dest;
use super::{SHARDS_AT_ONCE, damaged};
use crate::exit::Failure;

/// See the module. Holds one object of each layer in memory.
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

    /// The next key; `None` after the last one.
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

    /// Reads all of it, and counts.
    pub(super) async fn tally(mut self) -> Result<Tally, Failure> {
        let mut tally = Tally::default();
        while let Some(entry) = self.next().await? {
            tally.add(&entry);
        }
        Ok(tally)
    }
}

/// Reads every object that a keyspace needs, and counts what it holds.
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

/// A shard whose objects are all as they were written, and are not what the manifest says.
pub(super) fn differs(keyspace: &str, shard: u32) -> Failure {
    Failure::other(format!(
        "the backup data of shard {shard} of keyspace {keyspace} does not match the checksum in the backup's manifest; select \
         another backup with --at ID"
    ))
}

impl Layer {
    /// The entries of the next frame, and where they lie.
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
