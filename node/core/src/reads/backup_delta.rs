//! Reads the changes to a shard between an earlier snapshot (view) and the one being read, for
//! incremental backups.
//!
//! Each record has the log index of its last change, and the shard logs which keys were removed
//! (`shard::deletion_log`). If the earlier view belongs to a different log or is too old, the
//! changes cannot be determined, and the response contains the shard's entire contents.
//!
//! Versions that are attached to a lease are omitted, because they would never be deleted after a
//! restore.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{CausalContext, OpId, Sibling, SiblingSet, VersionVector, content_digest};
use meridian_storage::Read;

use crate::api::backup::{BackupPage, BackupQuery, BackupSelection, ChangedKey, LogPosition};
use crate::api::request::ReadResult;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{BACKUP_PAGE_BYTES, BACKUP_PAGE_VISITS};
use crate::shard::leases;
use crate::shard::records::key_reader::{LogicalKeyReader, map_bytes};
use crate::store::keys::{DeletionLogKey, ShardMetaKey, ShardPrefix, VersionKey};
use crate::store::meta::ShardMeta;

/// Returns one page of the data that a backup requested: changed entries, removed keys or a digest.
pub(super) fn read_page(
    read: &dyn Read,
    place: ShardPrefix,
    request: &BackupQuery,
) -> Result<ReadResult, Error> {
    let meta = ShardMetaKey::load_latest(read, place)?.ok_or(Error::ViewLost)?;
    let since = request
        .since
        .filter(|since| can_compute_delta(&meta, *since));
    let mut page = BackupPage {
        position: LogPosition {
            log: meta.incarnation,
            index: meta.applied,
        },
        full: since.is_none(),
        keys: Vec::new(),
        digest: (0, 0),
        next: None,
    };
    let since = since.map_or(0, |since| since.index);
    match request.selection {
        BackupSelection::KeepAlive | BackupSelection::RequireEarlierRead => {}
        BackupSelection::RemovedKeys if page.full => {}
        BackupSelection::RemovedKeys => {
            add_removed_keys(read, place, since, &request.from, &mut page)?;
        }
        BackupSelection::Entries => add_entries(read, place, since, &request.from, &mut page)?,
        BackupSelection::Digest => add_digest(read, place, &request.from, &mut page)?,
    }
    Ok(ReadResult::BackupDelta(Box::new(page)))
}

/// Returns whether the shard can determine all of its changes after the log position `since`.
fn can_compute_delta(meta: &ShardMeta, since: LogPosition) -> bool {
    let same = since.log == meta.incarnation && since.index <= meta.applied;
    same && meta.feature_level >= FeatureLevel::BACKUPS && since.index >= meta.deletion_log.floor
}

fn add_entries(
    read: &dyn Read,
    place: ShardPrefix,
    since: u64,
    from: &[u8],
    page: &mut BackupPage,
) -> Result<(), Error> {
    let leased = leases::all_attached_keys(read, place)?;
    let mut bytes = 0;
    visit_records(read, place, from, page, &mut |page, stored, record| {
        if since > 0 && VersionKey::header(stored, record)?.index <= since {
            return Ok(ControlFlow::Continue(()));
        }
        let entry = without_leased(
            LogicalKeyReader::as_logged(read, place),
            stored,
            record,
            &leased,
        )?;
        // A full backup omits keys that have no live version.
        if since > 0 || entry.leased > 0 || entry.set.has_live() {
            bytes += record.len() + map_bytes(&entry.set);
            page.keys.push(entry);
        }
        Ok(if bytes >= BACKUP_PAGE_BYTES {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })
}

fn add_digest(
    read: &dyn Read,
    place: ShardPrefix,
    from: &[u8],
    page: &mut BackupPage,
) -> Result<(), Error> {
    let leased = leases::all_attached_keys(read, place)?;
    visit_records(read, place, from, page, &mut |page, stored, record| {
        let entry = without_leased(
            LogicalKeyReader::as_logged(read, place),
            stored,
            record,
            &leased,
        )?;
        if entry.set.has_live() {
            let (sum, keys) = page.digest;
            page.digest = (sum.wrapping_add(key_digest(&entry)), keys + 1);
        }
        Ok(ControlFlow::Continue(()))
    })
}

fn key_digest(entry: &ChangedKey) -> u128 {
    let versions = entry.set.versions();
    let visible = versions.iter().map(|version| {
        let value = version.value();
        let expires_at_ms = version.expires_at_ms().filter(|_| version.is_live());
        (value, expires_at_ms.unwrap_or(0))
    });
    let visible: Vec<(Option<Bytes>, u64)> = visible.collect();
    let visible = visible
        .iter()
        .map(|(value, expiry_ms)| (value.as_deref(), *expiry_ms));
    content_digest(&entry.key, visible.collect())
}

type BackupRecordVisitor<'v> =
    dyn FnMut(&mut BackupPage, &[u8], &[u8]) -> Result<ControlFlow<()>, Error> + 'v;

/// Visits records until the page is full or the visit limit is reached, and sets `page.next` to the
/// key at which to continue.
fn visit_records(
    read: &dyn Read,
    place: ShardPrefix,
    from: &[u8],
    page: &mut BackupPage,
    visit: &mut BackupRecordVisitor<'_>,
) -> Result<(), Error> {
    let (mut visits, mut is_full) = (0, false);
    LogicalKeyReader::as_logged(read, place).scan((from, None), &mut |stored, record| {
        if is_full || visits >= BACKUP_PAGE_VISITS {
            page.next = Some(Bytes::copy_from_slice(VersionKey::user_key(stored)?));
            return Ok(ControlFlow::Break(()));
        }
        let parts = VersionKey::subkey_summary(stored, record)?.map_or(0, |parts| parts.records);
        visits += 1 + usize::try_from(parts).unwrap_or(BACKUP_PAGE_VISITS);
        is_full = visit(page, stored, record)?.is_break();
        Ok(ControlFlow::Continue(()))
    })
}

/// Returns a record's key and siblings, without the live siblings that are attached to a lease.
fn without_leased(
    reader: LogicalKeyReader<'_>,
    stored: &[u8],
    record: &[u8],
    leased: &BTreeMap<Bytes, Vec<OpId>>,
) -> Result<ChangedKey, Error> {
    let set = reader.load_scanned(stored, record)?;
    let key = Bytes::copy_from_slice(VersionKey::user_key(stored)?);
    let Some(ops) = leased.get(&key) else {
        let leased = 0;
        return Ok(ChangedKey { key, set, leased });
    };
    let is_leased = |sibling: &&Sibling| {
        let has_lease_op = sibling.op_id.is_some_and(|op_id| ops.contains(&op_id));
        sibling.is_live() && has_lease_op
    };
    let (replaced, received) = (CausalContext::new(), VersionVector::new());
    let mut kept = SiblingSet::new();
    for sibling in set.siblings().iter().filter(|sibling| !is_leased(sibling)) {
        kept.apply(sibling.clone(), &replaced, &received);
    }
    let omitted = set.siblings().len() - kept.siblings().len();
    Ok(ChangedKey {
        key,
        set: kept,
        leased: u32::try_from(omitted).unwrap_or(u32::MAX),
    })
}

/// Adds the keys that were removed after the log index `since` to the page, in order of removal.
fn add_removed_keys(
    read: &dyn Read,
    place: ShardPrefix,
    since: u64,
    from: &[u8],
    page: &mut BackupPage,
) -> Result<(), Error> {
    let (first, end) = if from.is_empty() {
        DeletionLogKey::range_after(place, since)
    } else {
        DeletionLogKey::range_from(place, from)
    };
    let mut outcome = Ok(());
    read.scan(&first, &end, &mut |stored, _| {
        if page.keys.len() >= BACKUP_PAGE_VISITS {
            outcome = DeletionLogKey::cursor(stored)
                .map(|next| page.next = Some(Bytes::copy_from_slice(next)));
            return ControlFlow::Break(());
        }
        match DeletionLogKey::user_key(stored) {
            Ok(key) => {
                page.keys.push(ChangedKey {
                    key: Bytes::copy_from_slice(key),
                    set: SiblingSet::new(),
                    leased: 0,
                });
                ControlFlow::Continue(())
            }
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        }
    })?;
    outcome
}
