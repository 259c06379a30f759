//! Loads the data of a backup into hidden keyspaces.
//!
//! Invariant: a load succeeds only if the data that was read matches the manifest.

use az::SaturatingAs;
use indicatif::ProgressBar;
use meridian_backup::{ContentDigest, EntryStats, KeyspaceManifest};
use meridian_client::proto::admin::v1::BackupEntry;

use super::hidden_keyspace::HiddenKeyspace;
use super::keyspace_loader::{KeyspaceLoader, LoadOptions, ShardSource};
use super::load_stats::LoadStats;
use super::plans::RestorePlan;
use super::target_cluster::TargetCluster;
use crate::backup::dest::BackupDestination;
use crate::backup::shard_reader::{ShardReader, digest_mismatch};
use crate::exit::Failure;

/// A restored keyspace that has received all its data, but is still hidden from clients.
pub(in crate::backup) struct LoadedKeyspace<'a> {
    pub(in crate::backup) from: &'a KeyspaceManifest,
    pub(in crate::backup) hidden: HiddenKeyspace,
    pub(in crate::backup) stats: LoadStats,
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
        let stats = loader
            .load(|shard| Ok(BackupShard::open(dest, from, shard)))
            .await?;
        loaded.push(LoadedKeyspace {
            from,
            hidden,
            stats,
        });
    }
    Ok(loaded)
}

/// Reads one shard of a backup, and checks it against the manifest.
struct BackupShard<'a> {
    keyspace: &'a str,
    number: u32,
    reader: ShardReader<'a>,
    expected: Option<ContentDigest>,
    stats: EntryStats,
}

impl<'a> BackupShard<'a> {
    fn open(dest: &'a BackupDestination, from: &'a KeyspaceManifest, number: u32) -> Self {
        let shard = from.shards.get(number.saturating_as::<usize>());
        let shard = shard.expect("the keyspace has as many shards as its backup");
        Self {
            keyspace: &from.name,
            number,
            reader: ShardReader::new(dest, shard),
            expected: shard.digest,
            stats: EntryStats::default(),
        }
    }
}

impl ShardSource for BackupShard<'_> {
    async fn next(&mut self) -> Result<Option<BackupEntry>, Failure> {
        let entry = self.reader.next().await?;
        Ok(entry.inspect(|entry| self.stats.add(entry)))
    }

    fn finish(self) -> Result<EntryStats, Failure> {
        if self
            .expected
            .is_some_and(|digest| digest != self.stats.digest)
        {
            return Err(digest_mismatch(self.keyspace, self.number));
        }
        Ok(self.stats)
    }
}
