//! Loads the data of a backup into a hidden keyspace, which does not serve requests yet.
//!
//! Invariant: a load succeeds only once every zone has received every version, and the data that
//! was read matches the manifest.

use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::{ContentDigest, EntryStats, KeyspaceManifest, ShardManifest};
use meridian_client::proto::admin::v1 as wire;

use super::plans::RestorePlan;
use super::target_cluster::TargetCluster;
pub(in crate::backup) use super::version_filter::TtlPolicy;
use super::version_filter::{ConflictMode, FilterStats, VersionFilter};
use super::zone_sender::{LoadTarget, ZoneSender};
use crate::backup::dest::BackupDestination;
use crate::backup::shard_reader::{ShardReader, digest_mismatch};
use crate::backup::zone_nodes::ZoneNodes;
use crate::backup::{SHARD_CONCURRENCY, cluster};
use crate::exit::Failure;

/// A restored keyspace that has received all its data, but is still hidden from clients.
pub(in crate::backup) struct LoadedKeyspace<'a> {
    pub(in crate::backup) from: &'a KeyspaceManifest,
    pub(in crate::backup) name: String,
    pub(in crate::backup) keyspace: u64,
    /// The change to the replication policy that must wait until the restored keyspace is available
    /// to clients, if any. It enables last-writer-wins, which earlier releases cannot do during a
    /// restore.
    pub(in crate::backup) deferred_policy: Option<wire::Policy>,
    pub(in crate::backup) stats: LoadStats,
}

/// Counts and digests of the data that a restore loaded into a keyspace.
#[derive(Clone, Debug, Default)]
pub(in crate::backup) struct LoadStats {
    /// The counts and the digest of the entries as stored in the backup.
    pub(in crate::backup) source: EntryStats,
    /// The digest of the versions that were written to the cluster.
    pub(in crate::backup) digest: ContentDigest,
    /// The number of keys that are visible to readers. `visible_digest` covers the versions that
    /// reads return.
    pub(in crate::backup) keys: u64,
    pub(in crate::backup) visible_digest: ContentDigest,
    pub(in crate::backup) filtered: FilterStats,
}

impl LoadStats {
    /// Returns the versions of `entry` that are restored, and adds them to the counts and digests.
    fn filter_entry(
        &mut self,
        filter: &VersionFilter,
        entry: wire::BackupEntry,
    ) -> Vec<wire::BackupVersion> {
        let key = entry.key.clone();
        if entry.continues {
            // The map's first entry has counted it, if it has expired.
            let versions = filter.apply(entry, &mut FilterStats::default());
            self.digest = self
                .digest
                .combine(ContentDigest::for_fields(&key, &versions));
            return versions;
        }
        let versions = filter.apply(entry, &mut self.filtered);
        if !versions.is_empty() {
            self.digest = self.digest.combine(ContentDigest::for_key(&key, &versions));
            let visible = filter.visible(&versions);
            self.keys += u64::from(!visible.is_empty());
            self.visible_digest = self.visible_digest.combine(visible_digest(&key, &visible));
        }
        versions
    }

    fn combine(mut self, other: Self) -> Self {
        self.source = self.source.combine(other.source);
        self.keys += other.keys;
        self.digest = self.digest.combine(other.digest);
        self.visible_digest = self.visible_digest.combine(other.visible_digest);
        self.filtered.add(other.filtered);
        self
    }
}

/// Creates a keyspace for each of `plans`, hidden from clients, and loads its data from the backup.
///
/// The id of each keyspace is appended to `started` as soon as it is created, so that the caller
/// can clean up after an error or cancellation.
pub(in crate::backup) async fn load<'a>(
    dest: &BackupDestination,
    target_cluster: &TargetCluster,
    bar: &ProgressBar,
    plans: &[RestorePlan<'a>],
    ttl_policy: TtlPolicy,
    started: &mut Vec<u64>,
) -> Result<Vec<LoadedKeyspace<'a>>, Failure> {
    let mut loaded = Vec::new();
    for plan in plans {
        bar.set_message(plan.name.clone());
        let created = Box::pin(target_cluster.begin_restore(plan)).await?;
        started.push(created.keyspace);
        let keyspace = created.keyspace;
        let conflicts =
            ConflictMode::from_policies(&plan.policy, &created.policy.clone().unwrap_or_default());
        let (target, filter) = prepare_load(target_cluster, created, ttl_policy, conflicts).await?;
        let loader = KeyspaceLoader {
            dest,
            bar,
            target: &target,
            filter: &filter,
        };
        loaded.push(LoadedKeyspace {
            from: plan.from,
            name: plan.name.clone(),
            keyspace,
            deferred_policy: (conflicts == ConflictMode::NewestDeferred).then(|| wire::Policy {
                conflicts: plan.policy.conflicts.clone(),
                keep_losers_ms: plan.policy.keep_losers_ms,
                ..wire::Policy::default()
            }),
            stats: loader.load_keyspace(plan.from).await?,
        });
    }
    Ok(loaded)
}

/// Returns the digest of the versions that a read of `key` returns, for checking a restored
/// keyspace against its backup. Expiry times are excluded, because that check does not get them
/// from its reads.
pub(in crate::backup) fn visible_digest(
    key: &[u8],
    versions: &[wire::BackupVersion],
) -> ContentDigest {
    if versions.is_empty() {
        return ContentDigest::default();
    }
    let without_ttl = versions.iter().map(|version| wire::BackupVersion {
        expires_at_ms: 0,
        ..version.clone()
    });
    ContentDigest::for_key(key, &without_ttl.collect::<Vec<_>>())
}

/// Prepares to load a newly created keyspace. Returns the zones that must receive the backup's
/// data, and the filter that selects the versions to restore.
async fn prepare_load(
    target_cluster: &TargetCluster,
    created: wire::RestoreBeginResponse,
    ttl_policy: TtlPolicy,
    conflicts: ConflictMode,
) -> Result<(LoadTarget, VersionFilter), Failure> {
    let policy = created.policy.unwrap_or_default();
    let zone = cluster::preferred_zone(&policy, &target_cluster.client.zone());
    // Only `async` keyspaces have a separate writable group in each zone. In the other modes, one
    // group receives all versions, whichever zone they are sent to.
    let others = policy.zones.iter();
    let others = others.filter(|other| policy.mode == "async" && **other != zone);
    let zones = std::iter::once(&zone).chain(others);
    let zones = zones.map(|zone| ZoneNodes::new(&target_cluster.client.admin(), zone));
    let now_ms = target_cluster.client.time_ms().await?;
    let target = LoadTarget {
        keyspace: created.keyspace,
        zones: zones.collect(),
        nonce: rand::random(),
        op_floor_ms: now_ms,
    };
    let filter = VersionFilter {
        now_ms,
        ttl_policy,
        conflicts,
        zones: target_cluster.cluster.zones.clone(),
        fallback_zone: zone,
    };
    Ok((target, filter))
}

struct KeyspaceLoader<'a> {
    dest: &'a BackupDestination,
    bar: &'a ProgressBar,
    target: &'a LoadTarget,
    filter: &'a VersionFilter,
}

impl KeyspaceLoader<'_> {
    async fn load_keyspace(&self, from: &KeyspaceManifest) -> Result<LoadStats, Failure> {
        let shards = (0..).zip(&from.shards);
        let loads = shards.map(|(number, shard)| self.load_shard(from, number, shard));
        let loads = stream::iter(loads).buffer_unordered(SHARD_CONCURRENCY);
        let sum = |total: LoadStats, stats| async move { Ok(total.combine(stats)) };
        loads.try_fold(LoadStats::default(), sum).await
    }

    async fn load_shard(
        &self,
        from: &KeyspaceManifest,
        number: u32,
        shard: &ShardManifest,
    ) -> Result<LoadStats, Failure> {
        let mut reader = ShardReader::new(self.dest, shard);
        let mut stats = LoadStats::default();
        let mut senders = ZoneSender::for_each_zone(self.target, number);
        while let Some(entry) = reader.next().await? {
            stats.source.add(&entry);
            self.bar.inc(u64::from(!entry.continues));
            let key = entry.key.clone();
            let versions = stats.filter_entry(self.filter, entry);
            for sender in &mut senders {
                sender.push(&key, &versions);
            }
            if senders.iter().any(ZoneSender::has_full_batch) {
                try_join_all(senders.iter_mut().map(ZoneSender::send)).await?;
            }
        }
        if shard
            .digest
            .is_some_and(|digest| digest != stats.source.digest)
        {
            return Err(digest_mismatch(&from.name, number));
        }
        try_join_all(senders.iter_mut().map(ZoneSender::finish)).await?;
        Ok(stats)
    }
}
