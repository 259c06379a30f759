//! Loads the data of a backup into hidden keyspaces.
//!
//! Invariant: a load succeeds only if the data that was read matches the manifest.

use std::sync::atomic::{AtomicU64, Ordering};

use az::SaturatingAs;
use indicatif::ProgressBar;
use meridian_backup::{EntryStats, KeyspaceManifest};
use meridian_client::proto::admin::v1::BackupEntry;

use super::backup_shard::BackupShard;
use super::hidden_keyspace::HiddenKeyspace;
use super::keyspace_loader::{KeyspaceLoader, LoadOptions, ShardSource};
use super::load_stats::LoadStats;
use super::plans::RestorePlan;
use super::target_cluster::TargetCluster;
use crate::backup::dest::BackupDestination;
use crate::exit::Failure;

/// A restored keyspace that has received all its data, but is still hidden from clients.
pub(in crate::backup) struct LoadedKeyspace<'a> {
    pub(in crate::backup) from: &'a KeyspaceManifest,
    pub(in crate::backup) hidden: HiddenKeyspace,
    pub(in crate::backup) stats: LoadStats,
    /// The number of keys that `--exclude-prefix` has left out.
    pub(in crate::backup) excluded: u64,
}

/// Creates a keyspace for each of `plans`, hidden from clients, and loads its data from the backup.
///
/// The id of each keyspace is appended to `started` as soon as it is created, so that the caller
/// can clean up after an error or cancellation.
pub(in crate::backup) async fn load<'a>(
    dest: &BackupDestination,
    target: &TargetCluster,
    bar: &ProgressBar,
    plans: &[RestorePlan<'a>],
    options: LoadOptions,
    started: &mut Vec<u64>,
) -> Result<Vec<LoadedKeyspace<'a>>, Failure> {
    let mut loaded = Vec::new();
    for plan in plans {
        let from = plan.from;
        bar.set_message(plan.name.clone());

        // With the same number of shards, each shard of the backup maps to one shard of the keyspace.
        let shards = from.shards.len().saturating_as::<u32>();
        let hidden = target.begin_restore(
            &plan.name,
            from.hash_tags,
            shards,
            &plan.policy,
            &plan.settings,
        );
        let hidden = Box::pin(hidden).await?;
        started.push(hidden.id);
        if hidden.shards != shards {
            return Err(Failure::other(format!(
                "cannot restore: the new keyspace must have {shards} shards, as in the backup, but the cluster created it with {} \
                 shards",
                hidden.shards
            )));
        }

        let loader = KeyspaceLoader::prepare(target, &hidden, options, bar).await?;
        let excluded: Vec<AtomicU64> = (0..shards).map(|_| AtomicU64::default()).collect();
        let open = |number: u32| {
            Ok(CountedShard {
                shard: BackupShard::open(dest, from, number, &plan.keys),
                excluded: excluded
                    .get(number.saturating_as::<usize>())
                    .expect("every shard has a counter"),
            })
        };
        let stats = loader.load(open).await?;
        loaded.push(LoadedKeyspace {
            from,
            hidden,
            stats,
            excluded: excluded.into_iter().map(AtomicU64::into_inner).sum(),
        });
    }
    Ok(loaded)
}

/// A shard that reports its excluded keys. It may be read more than once.
struct CountedShard<'a> {
    shard: BackupShard<'a>,
    excluded: &'a AtomicU64,
}

impl ShardSource for CountedShard<'_> {
    async fn next(&mut self) -> Result<Option<BackupEntry>, Failure> {
        self.shard.next().await
    }

    fn finish(self) -> Result<EntryStats, Failure> {
        self.excluded
            .store(self.shard.skipped_keys, Ordering::Relaxed);
        self.shard.finish()
    }
}
