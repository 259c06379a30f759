//! Reads the keys of a prefix from a backup, each as readers saw it, for `kv restore --into`.

use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use meridian_backup::{BackupId, KeyspaceManifest};
use meridian_client::proto::admin::v1::{BackupEntry, BackupVersion, Policy};

use super::backup_shard::BackupShard;
use super::key_filter::KeyFilter;
use super::plans;
use super::version_filter::{ConflictMode, FilterStats, TtlPolicy, VersionFilter};
use crate::args::RestoreArgs;
use crate::backup::SHARD_CONCURRENCY;
use crate::backup::dest::BackupDestination;
use crate::backup::show::warnings;
use crate::exit::Failure;
use crate::output_streams::OutputStreams;

/// A key of a backup.
pub(crate) struct BackedUpKey {
    pub(crate) key: Bytes,
    /// The live versions, each with all its fields. There are none if they have expired.
    pub(crate) versions: Vec<BackupVersion>,
    /// Whether the backup has omitted a version that was attached to a lease.
    pub(crate) was_leased: bool,
}

/// The selected keys of one keyspace in a backup.
pub(crate) struct BackedUpPrefix {
    dest: BackupDestination,
    pub(crate) backup: BackupId,
    pub(crate) from: KeyspaceManifest,
    pub(crate) keys: KeyFilter,
    /// The time between the backup and `--at`.
    pub(crate) gap: Option<Duration>,
    versions: VersionFilter,
}

impl BackedUpPrefix {
    /// Selects the backup for a restore into a keyspace with the policy `target`, at the cluster time `now_ms`.
    pub(crate) async fn open(
        out: &mut OutputStreams,
        args: &RestoreArgs,
        target: &Policy,
        now_ms: u64,
    ) -> Result<Self, Failure> {
        let dest = BackupDestination::open_for_read(&args.dest).await?;
        let manifest = plans::select_backup(out, &dest, args).await?;
        let from = plans::single_keyspace(args, &manifest)?.clone();
        let original: Policy = from.settings.clone().into();

        let is_new_zone = |zone: &&String| !original.zones.contains(zone);
        if let Some(zone) = target.zones.iter().find(is_new_zone)
            && from.has_strict_zones()
            && args.strict_zones != Some(false)
        {
            return Err(Failure::usage(format!(
                "nothing was restored because keyspace {} has strict zones in the backup, which do not include {zone}; to allow \
                 that zone, add --strict-zones off",
                from.name
            )));
        }
        for warning in warnings(&from) {
            out.note(&warning);
        }

        // A version that had lost before the backup must not return as a sibling.
        let conflicts = match ConflictMode::of(&original) {
            ConflictMode::Newest => ConflictMode::Newest,
            ConflictMode::Siblings => ConflictMode::of(target),
        };
        Ok(Self {
            dest,
            backup: manifest.id,
            gap: args.at.at.and_then(|at| at.gap(&from)),
            from,
            keys: KeyFilter::of(args),
            versions: VersionFilter {
                now_ms,
                ttl_policy: TtlPolicy::of(args.keep_expired),
                conflicts,
                zones: original.zones,
                fallback_zone: String::new(),
            },
        })
    }

    /// Reads the keys in any order. The stream ends without an error only if the backup matches its manifest.
    pub(crate) fn read(&self) -> impl Stream<Item = Result<BackedUpKey, Failure>> {
        let shards = (0..self.from.shards.len().saturating_as::<u32>()).map(move |number| {
            let shard = BackupShard::open(&self.dest, &self.from, number, &self.keys);
            Box::pin(stream::try_unfold(
                (shard, None),
                move |(mut shard, mut held)| async move {
                    let entry = next_whole_entry(&mut shard, &mut held).await?;
                    Ok(entry.map(|entry| (self.to_key(entry), (shard, held))))
                },
            ))
        });
        stream::iter(shards).flatten_unordered(SHARD_CONCURRENCY)
    }

    fn to_key(&self, entry: BackupEntry) -> BackedUpKey {
        let (key, was_leased) = (entry.key.clone(), entry.leased > 0);
        let mut versions = self.versions.apply(entry, &mut FilterStats::default());
        if versions.len() > 1 {
            versions = self.versions.visible(&versions);
        }
        versions.retain(|version| !version.deleted);
        BackedUpKey {
            key,
            versions,
            was_leased,
        }
    }
}

/// Returns the next entry, joined with those that continue it. `held` is the one that was read ahead.
async fn next_whole_entry(
    shard: &mut BackupShard<'_>,
    held: &mut Option<BackupEntry>,
) -> Result<Option<BackupEntry>, Failure> {
    while let Some(entry) = shard.next().await? {
        if entry.continues {
            let mut versions = held.iter_mut().flat_map(|first| &mut first.versions);
            if let Some(map) = versions.find(|version| version.large_map) {
                map.fields
                    .extend(entry.versions.into_iter().flat_map(|part| part.fields));
            }
        } else if let Some(whole) = held.replace(entry) {
            return Ok(Some(whole));
        }
    }
    shard.finish()?;
    Ok(held.take())
}
