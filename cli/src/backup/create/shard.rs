//! Copies one shard of a cut, either in full or as the changes since a cut that the destination
//! already contains.

use std::collections::BTreeSet;

use bytes::Bytes;
use indicatif::ProgressBar;
use meridian_backup::{Id, LAYERS_MAX, Place, Shard, paths};
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Error, reason};

use super::super::dest::Dest;
use super::super::viewed::Viewed;
use super::layer::LayerWriter;
use crate::exit::Failure;

/// Limit on the total size of a shard's deleted keys. Above it, the shard is copied in full. Nodes
/// track less than this amount.
const GONE_BYTES_MAX: usize = 64 << 20;

/// The reason why a shard could not be copied.
pub(super) enum Stop {
    /// The view was lost, so the caller must open a new one.
    ViewLost,
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        if error.reason() == reason::VIEW_LOST {
            return Self::ViewLost;
        }
        Self::Failed(error.into())
    }
}

/// Copies shards from an open view of a keyspace to a backup destination.
pub(super) struct Source<'a> {
    pub(super) dest: &'a Dest,
    pub(super) bar: &'a ProgressBar,
    pub(super) viewed: Viewed<'a>,
    pub(super) id: Id,
    /// The number of views that were opened for this cut before the current one.
    pub(super) attempt: u32,
}

impl Source<'_> {
    /// Copies a shard. If there is a `base`, only the changes since the base are read, unless the
    /// nodes cannot determine them.
    pub(super) async fn copy(&self, shard: u32, base: Option<&Shard>) -> Result<Shard, Stop> {
        // An incremental copy adds up to two layers: one of deleted keys and one of changed keys.
        let base = base.filter(|base| base.layers.len() + 2 <= LAYERS_MAX);
        let since = base.and_then(|base| base.place.to_wire());
        let gone = match since {
            Some(_) => self.gone(shard, since).await?,
            None => None,
        };
        let since = since.filter(|_| gone.is_some());
        let mut changed = self.layer(shard, 1);
        let mut from = Bytes::new();
        let (place, is_full) = loop {
            let page = self
                .viewed
                .page(shard, wire::Want::Entries, since, from)
                .await?;
            changed.add(page.entries).await?;
            if page.next.is_empty() {
                break (page.place.unwrap_or_default(), page.full);
            }
            from = page.next;
        };
        let (changed, tally) = changed.finish().await?;
        let mut copied = Shard {
            place: Place::from(&place),
            digest: Some(tally.digest),
            layers: Vec::new(),
        };
        if let Some(base) = base.filter(|_| since.is_some() && !is_full) {
            copied.layers.clone_from(&base.layers);
            copied.layers.extend(self.layer_of(shard, gone).await?);
            let is_same = copied.layers.len() == base.layers.len() && changed.is_none();
            copied.digest = base.digest.filter(|_| is_same);
        }
        copied.layers.extend(changed);
        Ok(copied)
    }

    /// Returns the keys deleted since the log position `since`, or `None` if the nodes do not know
    /// all of them or they exceed `DELETED_BYTES_MAX`.
    async fn gone(
        &self,
        shard: u32,
        since: Option<wire::LogPlace>,
    ) -> Result<Option<BTreeSet<Bytes>>, Stop> {
        let (mut gone, mut bytes) = (BTreeSet::new(), 0);
        let mut from = Bytes::new();
        loop {
            let page = self
                .viewed
                .page(shard, wire::Want::Gone, since, from)
                .await?;
            for entry in page.entries {
                bytes += entry.key.len();
                gone.insert(entry.key);
            }
            if page.full || bytes > GONE_BYTES_MAX {
                return Ok(None);
            }
            if page.next.is_empty() {
                return Ok(Some(gone));
            }
            from = page.next;
        }
    }

    async fn layer_of(
        &self,
        shard: u32,
        gone: Option<BTreeSet<Bytes>>,
    ) -> Result<Option<meridian_backup::Layer>, Failure> {
        let entries = gone.into_iter().flatten().map(|key| wire::BackupEntry {
            key,
            ..wire::BackupEntry::default()
        });
        let mut layer = self.layer(shard, 0);
        layer.add(entries.collect()).await?;
        Ok(layer.finish().await?.0)
    }

    fn layer(&self, shard: u32, above: u32) -> LayerWriter<'_> {
        let number = 2 * self.attempt + above;
        let path = paths::layer(self.id, self.viewed.keyspace, shard, number);
        LayerWriter::new(self.dest, self.bar, path)
    }
}
