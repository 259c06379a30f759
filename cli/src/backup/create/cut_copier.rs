//! Copies a cut (a snapshot of all shards of a keyspace at one point in time) to a backup
//! destination.
//!
//! Invariant: all shards of a cut come from the same view. If a view is lost, the next attempt
//! builds incrementally on the shards that were completely copied from it, but never uses them as
//! they are. Otherwise, one shard could contain a write while another is missing the write that
//! caused it.

use az::SaturatingAs;
use futures::{StreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::{BackupId, ShardManifest};
use meridian_client::Client;
use meridian_client::proto::admin::v1 as wire;

use super::layer_merging::LAYERS_PER_INCREMENT;
use super::shard_copier::{ShardCopier, ShardCopyError};
use crate::backup::SHARD_CONCURRENCY;
use crate::backup::cluster::ClusterOverview;
use crate::backup::dest::BackupDestination;
use crate::backup::shard_reader::ShardReader;
use crate::backup::view_reader::ViewReader;
use crate::backup::zone_nodes::ZoneNodes;
use crate::exit::Failure;

/// Maximum number of views to open for the backup of one keyspace. A view is lost when any node
/// that holds a part of it fails.
const VIEWS_MAX: u32 = 10;

pub(super) struct CutCopier<'a> {
    pub(super) dest: &'a BackupDestination,
    pub(super) bar: &'a ProgressBar,
    pub(super) client: &'a Client,
    pub(super) keyspace: &'a wire::Keyspace,
    pub(super) id: BackupId,
    /// Whether to read each stored shard back and compare its checksum with that of the data on the
    /// nodes (`--check`).
    pub(super) check: bool,
}

pub(super) struct CopiedCut {
    pub(super) time_ms: u64,
    /// A time after the snapshot was taken.
    pub(super) end_ms: u64,
    pub(super) shards: Vec<ShardManifest>,
}

impl CutCopier<'_> {
    /// Takes a point-in-time snapshot of the keyspace and copies it to the backup destination.
    /// `bases` contains an earlier backup of each shard to build on, if there is one.
    pub(super) async fn run(
        &self,
        mut bases: Vec<Option<ShardManifest>>,
    ) -> Result<CopiedCut, Failure> {
        let nodes = ZoneNodes::new(&self.client.admin(), &self.client.zone());
        for attempt in 0..VIEWS_MAX {
            let time_ms = self.client.time_ms().await?;
            let view = self.client.view().await?;
            let end_ms = self.client.time_ms().await?;
            let shards = self.current_shard_count().await?;
            bases.resize(shards.saturating_as::<usize>(), None);
            // Only a shard that an earlier attempt has extended can be out of room here.
            for base in &mut bases {
                base.take_if(|base| base.first_layer_to_merge(LAYERS_PER_INCREMENT).is_some());
            }
            let reader = ViewReader {
                nodes: &nodes,
                keyspace: self.keyspace,
                view: Some(view.token()),
            };
            let copier = ShardCopier {
                dest: self.dest,
                bar: self.bar,
                reader,
                id: self.id,
                attempt,
            };
            let copied = tokio::select! {
                copied = self.copy_shards(&copier, &bases) => copied,
                () = reader.keep_open(shards) => unreachable!("the snapshot keep-alive loop never returns"),
            };
            if let Err(error) = view.close().await {
                self.bar.println(format!(
                    "note: could not release the backup's read snapshot, so it stays open until it times out: {error}"
                ));
            }
            let mut is_complete = true;
            for (base, copied) in bases.iter_mut().zip(copied) {
                match copied {
                    Ok(shard) => *base = Some(shard),
                    Err(ShardCopyError::ViewLost) => is_complete = false,
                    Err(ShardCopyError::Failed(failure)) => return Err(failure),
                }
            }
            if is_complete {
                let shards = bases.into_iter().flatten().collect();
                return Ok(CopiedCut {
                    time_ms,
                    end_ms,
                    shards,
                });
            }
        }
        Err(Failure::other(format!(
            "cannot back up keyspace {}: the backup was interrupted {VIEWS_MAX} times in a row because the nodes lost the snapshot \
             that it was reading; check `kv status` for nodes that are restarting, down or low on disk space",
            self.keyspace.name
        )))
    }

    /// Copies whatever the replicas or mirrors in the client's zone have, without a view.
    pub(super) async fn run_stale(&self) -> Result<CopiedCut, Failure> {
        let nodes = ZoneNodes::new(&self.client.admin(), &self.client.zone());
        let time_ms = self.client.time_ms().await?;
        let reader = ViewReader {
            nodes: &nodes,
            keyspace: self.keyspace,
            view: None,
        };
        let copier = ShardCopier {
            dest: self.dest,
            bar: self.bar,
            reader,
            id: self.id,
            attempt: 0,
        };
        let count = self.current_shard_count().await?;
        let bases: Vec<_> = (0..count).map(|_| None).collect();
        let copied: Result<Vec<_>, _> = self
            .copy_shards(&copier, &bases)
            .await
            .into_iter()
            .collect();
        match copied {
            Ok(shards) if self.current_shard_count().await? == count => Ok(CopiedCut {
                time_ms,
                end_ms: self.client.time_ms().await?,
                shards,
            }),
            Err(ShardCopyError::Failed(failure)) => Err(failure),
            Ok(_) | Err(ShardCopyError::ViewLost) => Err(Failure::other(format!(
                "the replicas of keyspace {} changed while they were read; run the command again",
                self.keyspace.name
            ))),
        }
    }

    /// Returns the keyspace's shard count, which a split may have raised since the backup started.
    async fn current_shard_count(&self) -> Result<u32, Failure> {
        let cluster = ClusterOverview::fetch(&self.client.admin()).await?;
        let current = cluster.keyspace(&self.keyspace.name);
        Ok(current
            .unwrap_or(self.keyspace)
            .shards
            .max(self.keyspace.shards))
    }

    async fn copy_shards(
        &self,
        copier: &ShardCopier<'_>,
        bases: &[Option<ShardManifest>],
    ) -> Vec<Result<ShardManifest, ShardCopyError>> {
        let copied = (0..).zip(bases).map(|(shard, base)| async move {
            if shard == 0 {
                copier.reader.confirm_shard_count(bases.len()).await?;
            }
            let copied = copier.copy(shard, base.as_ref()).await?;
            if self.check {
                return self.check_shard(copier, shard, copied).await;
            }
            Ok(copied)
        });
        stream::iter(copied)
            .buffered(SHARD_CONCURRENCY)
            .collect()
            .await
    }

    /// Reads a shard back from the backup destination, and compares its checksum with the one that
    /// the nodes compute for the same snapshot.
    async fn check_shard(
        &self,
        copier: &ShardCopier<'_>,
        number: u32,
        mut shard: ShardManifest,
    ) -> Result<ShardManifest, ShardCopyError> {
        let expected = copier.reader.digest(number).await?;
        let stored = ShardReader::new(self.dest, &shard).read_stats().await?;
        if expected != stored.digest {
            let keyspace = &self.keyspace.name;
            return Err(ShardCopyError::Failed(Failure::other(format!(
                "the backup of shard {number} of keyspace {keyspace} does not match the cluster: the cluster's data has checksum \
                 {expected}, but the backup has checksum {}",
                stored.digest
            ))));
        }
        shard.digest = Some(expected);
        Ok(shard)
    }
}
