//! Reads the changes to a shard between an earlier view and the one being read, for incremental
//! backups.
//!
//! Each record has the log index of its last change, and the shard logs which keys were removed
//! (`shard::deletion_log`). If the earlier view belongs to a different log or is too old, the
//! changes cannot be determined, and the response contains the shard's entire contents.
//!
//! Versions that are attached to a lease are omitted, because they would never be deleted after a
//! restore.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{
    CausalContext, Incarnation, OpId, Sibling, SiblingSet, Subkey, SubkeyKind, VersionVector,
    content_digest, field_digest,
};
use meridian_storage::Read;

use crate::api::backup::{BackupPage, BackupQuery, BackupSelection, ChangedKey, LogPosition};
use crate::api::field_selection::FieldSelection;
use crate::api::request::ReadResult;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{BACKUP_PAGE_BYTES, BACKUP_PAGE_VISITS, PAGE_READ_BYTES_MAX};
use crate::shard::leases;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::store::keys::successor;
use crate::store::keys::{DeletionLogKey, ShardMetaKey, ShardPrefix, VersionKey};
use crate::store::meta::ShardMeta;

/// The approximate size of a sibling apart from its content.
const SIBLING_OVERHEAD_BYTES: usize = 64;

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
    let position = LogPosition {
        log: meta.incarnation,
        index: meta.applied,
    };
    build_page(read, place, request, position, since)
}

/// Returns one page of the whole content of a mirror's shard, which has no log position.
pub(crate) fn read_mirror_page(
    read: &dyn Read,
    place: ShardPrefix,
    request: &BackupQuery,
) -> Result<ReadResult, Error> {
    let position = LogPosition {
        log: Incarnation::from_raw(0),
        index: 0,
    };
    build_page(read, place, request, position, None)
}

fn build_page(
    read: &dyn Read,
    place: ShardPrefix,
    request: &BackupQuery,
    position: LogPosition,
    since: Option<LogPosition>,
) -> Result<ReadResult, Error> {
    let mut page = BackupPage {
        position,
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
    let mut bytes = 0;
    visit_entries(
        LogicalKeyReader::as_logged(read, place),
        since,
        from,
        page,
        &mut |page, entry| {
            // A full backup omits keys that have no live version.
            if since > 0 || entry.leased > 0 || entry.set.has_live() {
                let siblings = entry.set.siblings().iter();
                bytes += entry.key.len()
                    + siblings
                        .map(|sibling| SIBLING_OVERHEAD_BYTES + sibling.content.size_bytes())
                        .sum::<usize>();
                page.keys.push(entry);
            }
            bytes >= BACKUP_PAGE_BYTES
        },
    )
}

fn add_digest(
    read: &dyn Read,
    place: ShardPrefix,
    from: &[u8],
    page: &mut BackupPage,
) -> Result<(), Error> {
    visit_entries(
        LogicalKeyReader::as_logged(read, place),
        0,
        from,
        page,
        &mut |page, entry| {
            let (sum, keys) = page.digest;
            if let Some(part) = entry.map_part() {
                let digests = part
                    .fields()
                    .iter()
                    .map(|field| field_digest(&entry.key, &field.name, &field.value));
                page.digest = (digests.fold(sum, u128::wrapping_add), keys);
            } else if entry.set.has_live() {
                page.digest = (sum.wrapping_add(key_digest(&entry)), keys + 1);
            }
            false
        },
    )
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

/// A callback that receives an entry of a page, and returns whether the page is full.
type EntryVisitor<'v> = dyn FnMut(&mut BackupPage, ChangedKey) -> bool + 'v;

/// Visits the keys that have changed after the log index `since`, until the page is full or the visit
/// limit is reached, and sets `page.next` to the cursor at which to continue.
///
/// A map that is too large for one entry is followed by pages with its fields. Their cursors are the
/// names of subkeys, which no key can have.
fn visit_entries(
    reader: LogicalKeyReader<'_>,
    since: u64,
    from: &[u8],
    page: &mut BackupPage,
    visit: &mut EntryVisitor<'_>,
) -> Result<(), Error> {
    if let Some(Subkey {
        key,
        kind: SubkeyKind::Field(first),
    }) = Subkey::parse(from)
    {
        let selection = FieldSelection::Page {
            from: Bytes::copy_from_slice(first),
            limit: BACKUP_PAGE_VISITS,
        };
        let set = reader.load_stamped(key, Some(&selection))?.1.only_map();
        let next = set.map_extent().and_then(|extent| extent.next.as_ref());
        page.next = Some(next.map_or_else(
            || successor(key).into(),
            |name| {
                Subkey {
                    key,
                    kind: SubkeyKind::Field(name),
                }
                .name()
            },
        ));
        // Without a view, the map may have been replaced by a small one since its first entry was read.
        let set = if set.map_extent().is_some() {
            set
        } else {
            set.with_selected_fields(|name| name >= first, None)
        };
        if set.map().is_some_and(|map| !map.fields().is_empty()) {
            visit(
                page,
                ChangedKey {
                    key: Bytes::copy_from_slice(key),
                    set,
                    leased: 0,
                },
            );
        }
        return Ok(());
    }
    let leased = leases::all_attached_keys(reader.read, reader.prefix)?;
    let (mut visits, mut read_bytes, mut is_full) = (0, 0, false);
    reader.scan((from, None), &mut |stored, record| {
        let key = VersionKey::user_key(stored)?;
        if is_full || visits >= BACKUP_PAGE_VISITS || read_bytes >= PAGE_READ_BYTES_MAX {
            page.next = Some(Bytes::copy_from_slice(key));
            return Ok(ControlFlow::Break(()));
        }
        visits += 1;
        read_bytes += record.len();
        if since > 0 && VersionKey::header(stored, record)?.index <= since {
            return Ok(ControlFlow::Continue(()));
        }
        let subkeys =
            VersionKey::subkey_summary(stored, record)?.map_or(0, |summary| summary.records);
        visits += usize::try_from(subkeys).unwrap_or(BACKUP_PAGE_VISITS);
        let entry = without_leased(reader, stored, record, &leased)?;
        let has_parts = entry.set.has_oversized_map();
        is_full = visit(page, entry);
        if has_parts {
            page.next = Some(
                Subkey {
                    key,
                    kind: SubkeyKind::Field(&[]),
                }
                .name(),
            );
            return Ok(ControlFlow::Break(()));
        }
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
    let set = reader.load_scanned(stored, record, None)?;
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
        leased: omitted.saturating_as::<u32>(),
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
