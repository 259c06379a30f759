//! Copies one shard from a keyspace's snapshot to a backup destination, either in full or as the
//! changes since an earlier copy.

use std::collections::BTreeSet;

use bytes::Bytes;
use indicatif::ProgressBar;
use meridian_backup::{BackupId, LogPosition, ShardManifest, paths};
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Error, reason};

use super::layer_writer::LayerWriter;
use crate::backup::dest::BackupDestination;
use crate::backup::view_reader::ViewReader;
use crate::exit::Failure;

/// Limit on the total size of the deleted keys in an incremental backup of a shard. Above it, the
/// shard is copied in full. The nodes' own limit on the deleted keys that they track is lower.
const DELETED_BYTES_MAX: usize = 64 << 20;

/// The reason why a shard could not be copied.
pub(super) enum ShardCopyError {
    /// The nodes lost the view that was being copied, so the caller must open a new one.
    ViewLost,
    Failed(Failure),
}

impl From<Failure> for ShardCopyError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Error> for ShardCopyError {
    fn from(error: Error) -> Self {
        if error.reason() == reason::VIEW_LOST {
            return Self::ViewLost;
        }
        Self::Failed(error.into())
    }
}

/// Copies shards from an open view of a keyspace to a backup destination.
pub(super) struct ShardCopier<'a> {
    pub(super) dest: &'a BackupDestination,
    pub(super) bar: &'a ProgressBar,
    pub(super) reader: ViewReader<'a>,
    pub(super) id: BackupId,
    /// The number of earlier attempts to copy this keyspace, each of which lost its read snapshot.
    pub(super) attempt: u32,
}

impl ShardCopier<'_> {
    /// Copies a shard to the backup destination. If there is a `base` (an earlier backup of the
    /// shard), only the changes since then are read, unless the nodes cannot determine them.
    pub(super) async fn copy(
        &self,
        shard: u32,
        base: Option<&ShardManifest>,
    ) -> Result<ShardManifest, ShardCopyError> {
        let since = base.and_then(|base| base.place.to_wire());
        let deleted = match since {
            Some(_) => self.deleted_keys(shard, since).await?,
            None => None,
        };
        let since = since.filter(|_| deleted.is_some());
        let mut changed = self.layer_writer(shard, 1);
        let mut from = Bytes::new();
        let (position, is_full) = loop {
            let page = self
                .reader
                .read_page(shard, wire::Want::Entries, since, from)
                .await?;
            changed.add(page.entries).await?;
            if page.next.is_empty() {
                break (page.place.unwrap_or_default(), page.full);
            }
            from = page.next;
        };
        let (changed, stats) = changed.finish().await?;
        let mut copied = ShardManifest {
            // Without a view, the pages have no common position on which a later backup could build.
            place: self
                .reader
                .view
                .map(|_| LogPosition::from(&position))
                .unwrap_or_default(),
            digest: Some(stats.digest),
            layers: Vec::new(),
        };
        if let Some(base) = base.filter(|_| since.is_some() && !is_full) {
            copied.layers.clone_from(&base.layers);
            copied
                .layers
                .extend(self.write_deletions(shard, deleted).await?);
            let is_unchanged = copied.layers.len() == base.layers.len() && changed.is_none();
            copied.digest = base.digest.filter(|_| is_unchanged);
        }
        copied.layers.extend(changed);
        Ok(copied)
    }

    /// Returns the keys deleted since the log position `since`, or `None` if the nodes do not know
    /// all of them or they exceed `DELETED_BYTES_MAX`.
    async fn deleted_keys(
        &self,
        shard: u32,
        since: Option<wire::LogPlace>,
    ) -> Result<Option<BTreeSet<Bytes>>, ShardCopyError> {
        let (mut deleted, mut bytes) = (BTreeSet::new(), 0);
        let mut from = Bytes::new();
        loop {
            let page = self
                .reader
                .read_page(shard, wire::Want::Gone, since, from)
                .await?;
            for entry in page.entries {
                bytes += entry.key.len();
                deleted.insert(entry.key);
            }
            if page.full || bytes > DELETED_BYTES_MAX {
                return Ok(None);
            }
            if page.next.is_empty() {
                return Ok(Some(deleted));
            }
            from = page.next;
        }
    }

    async fn write_deletions(
        &self,
        shard: u32,
        deleted: Option<BTreeSet<Bytes>>,
    ) -> Result<Option<meridian_backup::BackupLayer>, Failure> {
        let entries = deleted.into_iter().flatten().map(|key| wire::BackupEntry {
            key,
            ..wire::BackupEntry::default()
        });
        let mut writer = self.layer_writer(shard, 0);
        writer.add(entries.collect()).await?;
        Ok(writer.finish().await?.0)
    }

    fn layer_writer(&self, shard: u32, offset: u32) -> LayerWriter<'_> {
        // Layer 0 is that of `layer_merging`.
        let number = 1 + 2 * self.attempt + offset;
        let path = paths::layer(self.id, &self.reader.keyspace.name, shard, number);
        LayerWriter::new(self.dest, self.bar, path)
    }
}
