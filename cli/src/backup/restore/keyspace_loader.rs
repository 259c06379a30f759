//! Loads sorted entries into the shards of a hidden keyspace. They come from a backup or from an import.
//!
//! Invariant: a load succeeds only once every zone has stored every version and still has every shard,
//! and every source has passed its own final check.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::EntryStats;
use meridian_client::proto::admin::v1::BackupEntry;

use super::hidden_keyspace::HiddenKeyspace;
use super::load_stats::LoadStats;
use super::load_target::LoadTarget;
use super::shard_sender::ShardSender;
use super::target_cluster::TargetCluster;
use super::version_filter::{TtlPolicy, VersionFilter};
use super::zone_sender::SendError;
use crate::backup::SHARD_CONCURRENCY;
use crate::exit::Failure;

/// How often one shard is read. A zone that keeps losing it has a fault that further attempts will not outlast.
const SHARD_READS_MAX: u32 = 3;

/// The shards that are checked at once at the end of a load. A check carries no data, and costs one round trip.
const CONFIRM_CONCURRENCY: usize = 64;

/// The entries of one shard, in ascending order of their keys.
pub(crate) trait ShardSource {
    /// Returns the next entry, or `None` after the last one.
    async fn next(&mut self) -> Result<Option<BackupEntry>, Failure>;

    /// Checks the entries after the last one was read, and returns the counts that a backup records.
    fn finish(self) -> Result<EntryStats, Failure>;
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadOptions {
    /// The name of the operation in messages: "restore" or "import".
    pub(crate) operation: &'static str,
    pub(crate) ttl_policy: TtlPolicy,
    /// Whether to compute the digests of the loaded data, which cost two hashes per key.
    pub(crate) has_digests: bool,
}

pub(crate) struct KeyspaceLoader<'a> {
    bar: &'a ProgressBar,
    shards: u32,
    target: LoadTarget,
    filter: VersionFilter,
    has_digests: bool,
}

impl<'a> KeyspaceLoader<'a> {
    /// Prepares to load `keyspace`. `bar` will count the keys.
    pub(crate) async fn prepare(
        cluster: &TargetCluster,
        keyspace: &HiddenKeyspace,
        options: LoadOptions,
        bar: &'a ProgressBar,
    ) -> Result<Self, Failure> {
        let now_ms = cluster.client.time_ms().await?;
        let zones = keyspace.receiving_zones(&cluster.client.zone());
        let admin = cluster.client.admin();
        let target = LoadTarget::new(&admin, keyspace.id, &zones, now_ms, options.operation);

        Ok(Self {
            bar,
            shards: keyspace.shards,
            target,
            filter: VersionFilter {
                now_ms,
                ttl_policy: options.ttl_policy,
                conflicts: keyspace.conflicts,
                zones: cluster.cluster.zones.clone(),
                fallback_zone: zones.into_iter().next().unwrap_or_default(),
            },
            has_digests: options.has_digests,
        })
    }

    /// Returns the cluster's time at the start of the load.
    pub(crate) const fn started_at_ms(&self) -> u64 {
        self.filter.now_ms
    }

    /// Loads every shard from the source that `open` returns for it. `open` is called again if a zone
    /// loses the shard, and must then return the same entries, because versions are identified by number.
    pub(crate) async fn load<S: ShardSource>(
        &self,
        open: impl Fn(u32) -> Result<S, Failure>,
    ) -> Result<LoadStats, Failure> {
        let loads = (0..self.shards).map(|shard| self.load_shard(shard, &open));
        let loads = stream::iter(loads).buffer_unordered(SHARD_CONCURRENCY);
        let sum = |total: LoadStats, stats| async move { Ok(total.combine(stats)) };
        let stats = loads.try_fold(LoadStats::default(), sum).await?;

        // The cluster learns of a lost disk only when its node returns, which may be after the publication.
        let checks = (0..self.shards).map(|shard| ShardSender::new(&self.target, shard).confirm());
        let checks = stream::iter(checks).buffer_unordered(CONFIRM_CONCURRENCY);
        checks.try_collect::<()>().await?;
        Ok(stats)
    }

    async fn load_shard<S: ShardSource>(
        &self,
        shard: u32,
        open: impl Fn(u32) -> Result<S, Failure>,
    ) -> Result<LoadStats, Failure> {
        let mut reads = 0;
        loop {
            let mut counted_keys = 0;
            let zone = match self
                .send_shard(shard, open(shard)?, &mut counted_keys)
                .await
            {
                Ok(stats) => return Ok(stats),
                Err(SendError::Failed(failure)) => return Err(failure),
                Err(SendError::VersionsLost { zone }) => zone,
            };

            reads += 1;
            if reads == SHARD_READS_MAX {
                let operation = self.target.operation;
                return Err(Failure::other(format!(
                    "the {operation} was abandoned: zone {zone} lost the data of shard {shard} {reads} times; check `kv status` \
                     for nodes that have lost their disks, and {operation} again"
                )));
            }
            self.bar.set_position(self.bar.position() - counted_keys);
        }
    }

    /// Sends all entries of `source`. `counted_keys` is this attempt's share of the progress bar.
    async fn send_shard(
        &self,
        shard: u32,
        mut source: impl ShardSource,
        counted_keys: &mut u64,
    ) -> Result<LoadStats, SendError> {
        let mut stats = LoadStats::default();
        let mut sender = ShardSender::new(&self.target, shard);
        let mut keys = 0;
        let mut count = |keys| self.bar.inc(keys - std::mem::replace(counted_keys, keys));

        while let Some(entry) = source.next().await? {
            keys += u64::from(!entry.continues);
            let entry = stats.filter_entry(&self.filter, entry);
            if self.has_digests {
                stats.add_digests(&self.filter, &entry);
            }

            sender.push(entry);
            if sender.has_full_batch() {
                count(keys);
                sender.send().await?;
            }
        }

        count(keys);
        stats.source = source.finish()?;
        sender.finish().await?;
        Ok(stats)
    }
}
