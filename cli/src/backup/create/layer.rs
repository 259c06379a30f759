//! Writes one layer of a shard to a backup destination, as a sequence of objects.

use indicatif::ProgressBar;
use meridian_backup::{Layer, Object, Packed, Packer, Tally};
use meridian_client::proto::admin::v1::BackupEntry;

use super::super::dest::Dest;
use crate::exit::Failure;

pub(super) struct LayerWriter<'a> {
    dest: &'a Dest,
    bar: &'a ProgressBar,
    /// The path prefix of the layer's objects. Each object's number is appended to it.
    path: String,
    packer: Packer,
    objects: Vec<Object>,
    tally: Tally,
}

impl<'a> LayerWriter<'a> {
    pub(super) fn new(dest: &'a Dest, bar: &'a ProgressBar, path: String) -> Self {
        Self {
            dest,
            bar,
            path,
            packer: Packer::default(),
            objects: Vec::new(),
            tally: Tally::default(),
        }
    }

    /// Appends `entries`, which must be in key order, and stores each object that becomes full.
    pub(super) async fn add(&mut self, entries: Vec<BackupEntry>) -> Result<(), Failure> {
        for entry in &entries {
            self.tally.add(entry);
            if let Some(full) = self.packer.add(entry)? {
                self.store(full).await?;
            }
        }
        self.bar.inc(u64::try_from(entries.len()).unwrap_or(0));
        Ok(())
    }

    /// Stores the last object. Returns the layer, or `None` if it is empty, and the statistics of
    /// its entries.
    pub(super) async fn finish(mut self) -> Result<(Option<Layer>, Tally), Failure> {
        if let Some(last) = std::mem::take(&mut self.packer).finish()? {
            self.store(last).await?;
        }
        let layer = Layer {
            counts: self.tally.counts,
            objects: self.objects,
        };
        Ok((
            Some(layer).filter(|layer| !layer.objects.is_empty()),
            self.tally,
        ))
    }

    async fn store(&mut self, packed: Packed) -> Result<(), Failure> {
        let path = format!("{}{}", self.path, self.objects.len());
        self.dest.put(&path, packed.bytes.clone()).await?;
        self.objects.push(packed.stored_at(path));
        Ok(())
    }
}
