//! Finds the records of a prefix that disappear once its keys are deleted and its leases have ended. The indexes
//! of conflicts, tombstones, expiries and members follow the version records, and are not searched.

use bytes::Bytes;
use meridian_causal::{SUBKEY_PREFIX, Subkey, parent_key};
use meridian_storage::{KeyRange, Read, prefix_end};

use super::survey::{ShardSurvey, first_key, visit};
use crate::api::erasure::Trace;
use crate::api::lease::LeaseRef;
use crate::error::Error;
use crate::shard::erasure::needs_delete;
use crate::store::keys::{
    IntentKey, LeaseKey, LeasedKey, MirrorChangeKey, MirrorShardKey, MirrorVersionKey, RecordKind,
    ShardPrefix, VersionKey, kind_range,
};

/// A kind of record that is stored under the name of a key or subkey.
#[derive(Clone, Copy)]
pub(super) enum VersionKind {
    Replica,
    Mirror,
}

impl VersionKind {
    /// Returns the range of the names that begin with `prefix`.
    pub(super) fn range(self, shard: ShardPrefix, prefix: &[u8]) -> KeyRange {
        let from = match self {
            Self::Replica => VersionKey::encode(shard, prefix),
            Self::Mirror => MirrorVersionKey::open_prefix(shard, prefix),
        };
        let to = prefix_end(&from);
        (from, to)
    }

    fn name(self, store_key: &[u8]) -> Result<Vec<u8>, Error> {
        match self {
            Self::Replica => VersionKey::user_key(store_key).map(<[u8]>::to_vec),
            Self::Mirror => MirrorVersionKey::decode(store_key).map(|(name, _)| name),
        }
    }

    /// Calls `on_record` with the name, storage key and record of each key with `prefix`, and of its subkeys.
    fn visit_keys(
        self,
        read: &dyn Read,
        (shard, prefix): (ShardPrefix, &[u8]),
        mut on_record: impl FnMut(&[u8], &[u8], &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut visit_names = |start: &[u8]| {
            visit(read, &self.range(shard, start), |store_key, record| {
                let name = self.name(store_key)?;
                if parent_key(&name).starts_with(prefix) {
                    on_record(&name, store_key, record)?;
                }
                Ok(())
            })
        };
        visit_names(prefix)?;

        // Subkeys are sorted by the length of their key first, so each length has a range of its own.
        let mut rest = self.range(shard, SUBKEY_PREFIX);
        while let Some(store_key) = first_key(read, &rest)? {
            let name = self.name(&store_key)?;
            let length = name.get(..SUBKEY_PREFIX.len() + size_of::<u16>());
            let length = length.unwrap_or(&name);
            visit_names(&[length, prefix].concat())?;
            rest.0 = self.range(shard, length).1;
        }
        Ok(())
    }
}

pub(super) fn find(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    survey: &mut ShardSurvey,
) -> Result<(), Error> {
    find_versions(read, shard, prefix, survey)?;
    find_leases(read, shard, prefix, survey)?;
    survey.key_records +=
        count_mirrored(read, shard, prefix)? + count_pending(read, shard, prefix)?;
    Ok(())
}

fn find_versions(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    survey: &mut ShardSurvey,
) -> Result<(), Error> {
    VersionKind::Replica.visit_keys(read, (shard, prefix), |name, store_key, record| {
        let (_, set) = VersionKey::decode_borrowed(store_key, record)?;
        let subkeys = VersionKey::subkey_summary(store_key, record)?;
        let live = set.siblings().iter().filter(|sibling| sibling.is_live());
        let times = live.map(|sibling| sibling.written_at.wall_ms());
        survey.written_ms = times.fold(survey.written_ms, u64::max);
        survey.key_records += 1;

        if needs_delete(read, shard, name, (&set, subkeys))? {
            survey.live_keys += u64::from(Subkey::parse(name).is_none());
            survey.list(Trace::Live(Bytes::copy_from_slice(name)));
        }
        Ok(())
    })
}

fn find_leases(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    survey: &mut ShardSurvey,
) -> Result<(), Error> {
    let from = LeaseKey::encode(shard, prefix);
    visit(
        read,
        &(from.clone(), prefix_end(&from)),
        |store_key, record| {
            let name = Bytes::copy_from_slice(LeaseKey::name(store_key)?);
            let token = LeaseKey::decode_record(store_key, record)?.1.token;
            survey.key_records += 1;
            survey.list(Trace::Lease(LeaseRef { name, token }));
            Ok(())
        },
    )?;

    // Other keys that are attached to an erased lease end with it.
    visit(read, &LeasedKey::all(shard), |store_key, _| {
        let (lease, key) = LeasedKey::decode(store_key)?;
        survey.key_records += u64::from(lease.name.starts_with(prefix) || key.starts_with(prefix));
        if key.starts_with(prefix) {
            survey.list(Trace::Attachment(lease, Bytes::copy_from_slice(key)));
        }
        Ok(())
    })
}

fn count_mirrored(read: &dyn Read, shard: ShardPrefix, prefix: &[u8]) -> Result<u64, Error> {
    let store_key = MirrorShardKey::encode(shard);
    let progress = read.get(&store_key)?;
    let progress = progress.map(|record| MirrorShardKey::decode_record(&store_key, &record));
    let partial = progress.transpose()?.and_then(|progress| progress.partial);
    let mut count =
        u64::from(partial.is_some_and(|partial| parent_key(&partial.from).starts_with(prefix)));

    VersionKind::Mirror.visit_keys(read, (shard, prefix), |_, _, _| {
        count += 1;
        Ok(())
    })?;
    visit(
        read,
        &kind_range(RecordKind::MirrorChange, shard),
        |store_key, _| {
            count +=
                u64::from(parent_key(MirrorChangeKey::decode(store_key)?.1).starts_with(prefix));
            Ok(())
        },
    )?;
    Ok(count)
}

/// Counts the prepared transactions that name the prefix, and the copies in progress, which may do so.
fn count_pending(read: &dyn Read, shard: ShardPrefix, prefix: &[u8]) -> Result<u64, Error> {
    let mut count = 0;
    for kind in [RecordKind::StagedPage, RecordKind::StagedSnapshot] {
        count += u64::from(first_key(read, &kind_range(kind, shard))?.is_some());
    }

    visit(read, &IntentKey::all(shard), |store_key, record| {
        let (_, intent) = IntentKey::decode_record(store_key, record)?;
        let writes = intent.then.iter().chain(&intent.otherwise);
        let bounds = intent.ranges.iter().flat_map(|(from, to)| [from, to]);
        let reads = [&intent.reads, &intent.then_reads, &intent.otherwise_reads];
        let mut keys = writes
            .map(|write| &write.key)
            .chain(bounds)
            .chain(reads.into_iter().flatten());
        count += u64::from(keys.any(|key| key.starts_with(prefix)));
        Ok(())
    })?;
    Ok(count)
}
