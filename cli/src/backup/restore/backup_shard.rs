//! Reads the selected keys of one shard of a backup, and checks the whole shard against the manifest.

use az::SaturatingAs;
use meridian_backup::{ContentDigest, EntryStats, KeyspaceManifest};
use meridian_client::proto::admin::v1::BackupEntry;

use super::key_filter::KeyFilter;
use crate::backup::dest::BackupDestination;
use crate::backup::shard_reader::{ShardReader, digest_mismatch};
use crate::exit::Failure;

pub(super) struct BackupShard<'a> {
    keyspace: &'a str,
    number: u32,
    reader: ShardReader<'a>,
    keys: &'a KeyFilter,
    expected: Option<ContentDigest>,
    stats: EntryStats,
    /// The number of keys that were not selected.
    pub(super) skipped_keys: u64,
}

impl<'a> BackupShard<'a> {
    pub(super) fn open(
        dest: &'a BackupDestination,
        from: &'a KeyspaceManifest,
        number: u32,
        keys: &'a KeyFilter,
    ) -> Self {
        let shard = from.shards.get(number.saturating_as::<usize>());
        let shard = shard.expect("only the shards of the backup are opened");
        Self {
            keyspace: &from.name,
            number,
            reader: ShardReader::new(dest, shard),
            keys,
            expected: shard.digest,
            stats: EntryStats::default(),
            skipped_keys: 0,
        }
    }

    /// Returns the next selected entry, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<BackupEntry>, Failure> {
        while let Some(entry) = self.reader.next().await? {
            self.stats.add(&entry);
            if self.keys.selects(&entry.key) {
                return Ok(Some(entry));
            }
            self.skipped_keys += u64::from(!entry.continues && !entry.versions.is_empty());
        }
        Ok(None)
    }

    /// Checks the entries after the last one was read, and returns the counts of all of them.
    pub(super) fn finish(&self) -> Result<EntryStats, Failure> {
        if self
            .expected
            .is_some_and(|digest| digest != self.stats.digest)
        {
            return Err(digest_mismatch(self.keyspace, self.number));
        }
        Ok(self.stats)
    }
}
