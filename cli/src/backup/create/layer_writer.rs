//! Writes one layer of a shard's backup (a full copy or incremental changes) to a backup
//! destination, as a sequence of data files.

use indicatif::ProgressBar;
use meridian_backup::{BackupLayer, EncodedObject, EntryStats, ObjectEncoder, ObjectRef};
use meridian_client::proto::admin::v1::BackupEntry;

use crate::backup::dest::BackupDestination;
use crate::exit::Failure;

pub(super) struct LayerWriter<'a> {
    dest: &'a BackupDestination,
    bar: &'a ProgressBar,
    /// The path prefix of the data files that are written. Each file's number is appended to it.
    path_prefix: String,
    encoder: ObjectEncoder,
    objects: Vec<ObjectRef>,
    stats: EntryStats,
}

impl<'a> LayerWriter<'a> {
    pub(super) fn new(
        dest: &'a BackupDestination,
        bar: &'a ProgressBar,
        path_prefix: String,
    ) -> Self {
        Self {
            dest,
            bar,
            path_prefix,
            encoder: ObjectEncoder::default(),
            objects: Vec::new(),
            stats: EntryStats::default(),
        }
    }

    /// Appends `entries`, which must be in key order, and stores each data file that becomes full.
    pub(super) async fn add(&mut self, entries: Vec<BackupEntry>) -> Result<(), Failure> {
        for entry in &entries {
            self.stats.add(entry);
            if let Some(full) = self.encoder.add(entry)? {
                self.store(full).await?;
            }
        }
        self.bar.inc(
            u64::try_from(entries.iter().filter(|entry| !entry.continues).count()).unwrap_or(0),
        );
        Ok(())
    }

    /// Stores the last data file. Returns the manifest's description of the layer that was written,
    /// or `None` if it is empty, and the statistics of its entries.
    pub(super) async fn finish(mut self) -> Result<(Option<BackupLayer>, EntryStats), Failure> {
        if let Some(last) = std::mem::take(&mut self.encoder).finish()? {
            self.store(last).await?;
        }
        let layer = BackupLayer {
            counts: self.stats.counts,
            objects: self.objects,
        };
        Ok((
            Some(layer).filter(|layer| !layer.objects.is_empty()),
            self.stats,
        ))
    }

    async fn store(&mut self, encoded: EncodedObject) -> Result<(), Failure> {
        let encoded = EncodedObject::new(self.dest.encrypt(encoded.bytes)?);
        let path = format!("{}{}", self.path_prefix, self.objects.len());
        self.dest.put(&path, encoded.bytes.clone()).await?;
        self.objects.push(encoded.stored_at(path));
        Ok(())
    }
}
