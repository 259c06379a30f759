//! Makes the records of a salvaged store consistent, so that its groups recover like those of a rolled-back one.
//!
//! The storage layer has saved what it could, and reports what it could not ([`JournalLoss`]):
//!
//! | Loss | Treatment |
//! |---|---|
//! | The store has returned to an earlier state. | Every replica holds its vote, or is quarantined. Keys that a later load had ingested are deleted. |
//! | Raft entries, outbox records or staged pages are missing or have returned. | Logs are emptied. A replica with an incomplete state needs a Raft snapshot. A group's only voter drops its outbox instead, so the other zones fall back to anti-entropy. |
//! | Value files are missing, also because they were collected after the state to which the store has returned. | Logs are emptied. A replica or mirror with a damaged value is copied again, unless it is its group's only voter. |

use std::ops::ControlFlow;

use meridian_causal::Hlc;
use meridian_storage::{Batch, Durability, Engine, JournalLoss, Read};

use crate::config::InjectedBugs;
use crate::consensus::log::GroupLog;
use crate::consensus::log::salvage::SalvagedLog;
use crate::control::ControlState;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::shard::load_meta;
use crate::store::keys::mirror::{decode_shard_prefix, mirror_shard_ranges};
use crate::store::keys::raft_log::{RaftEntryKey, RaftStateKey};
use crate::store::keys::{
    MirrorShardKey, OutboxKey, RecordKind, ShardMetaKey, ShardPrefix, StagedPageKey,
    WitnessIndexKey, group_state_ranges, kind_range,
};
use crate::store::meta::{ShardMeta, StagedPages};
use crate::store::record;

/// Returns whether the stored state of a replica is in use. A Raft snapshot replaces an incomplete one, which serves
/// nothing and may be ahead of that snapshot.
pub fn has_complete_state(read: &dyn Read, group: GroupId) -> Result<bool, Error> {
    GroupLog::is_stored_complete(group, read)
}

/// The number of deletions after which a batch is written, which bounds its memory.
const BATCH_DELETIONS_MAX: usize = 100_000;

/// The state in which a salvage has left this node's replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SalvagedShard {
    /// The replica's group.
    pub group: GroupId,
    /// The timestamp of the last command that the replica has applied.
    pub kept_through: Hlc,
    /// Whether the group has no other voter from which later writes could return.
    pub is_only_voter: bool,
}

/// Prepares the salvaged store of `node` for its next start. This is not atomic, so it must work on a copy.
pub fn prepare(
    engine: &dyn Engine,
    node: NodeId,
    loss: &JournalLoss,
    lacks_value_files: bool,
) -> Result<Vec<SalvagedShard>, Error> {
    let (mut batch, mut shards) = (Batch::new(), Vec::new());
    for mut log in stored_logs(engine)? {
        let (group, is_only_voter) = (log.group(), log.is_only_voter(node));
        let mut meta = load_meta(engine, group)?;
        let mut has_lost_state = loss.is_rolled_back;
        let has_damaged_log =
            lacks_value_files && has_damaged_value(engine, &[RaftEntryKey::all(group)])?;
        if loss.has_stream_gaps || has_damaged_log {
            has_lost_state |= repair_streams(engine, node, &mut log, meta.as_mut(), &mut batch)?;
        }
        if lacks_value_files
            && !is_only_voter
            && has_damaged_value(engine, &group_state_ranges(group))?
        {
            log.require_snapshot();
            has_lost_state = true;
        }

        if has_lost_state {
            log.hold_vote();
        }
        log.save(&mut batch);
        shards.extend(meta.map(|meta| SalvagedShard {
            group,
            kept_through: meta.hlc,
            is_only_voter,
        }));
    }
    engine.write(&batch, Durability::Synced)?;

    if loss.is_rolled_back {
        delete_later_loads(engine)?;
    }
    delete_incomplete_mirrors(engine, lacks_value_files)?;
    Ok(shards)
}

fn stored_logs(read: &dyn Read) -> Result<Vec<SalvagedLog>, Error> {
    let ((from, to), mut logs) = (RaftStateKey::all(), Vec::new());
    read.scan(&from, &to, &mut |key, record| {
        logs.push(SalvagedLog::decode(key, record));
        ControlFlow::Continue(())
    })?;
    logs.into_iter().collect()
}

fn has_damaged_value(read: &dyn Read, ranges: &[(Vec<u8>, Vec<u8>)]) -> Result<bool, Error> {
    let mut is_found = false;
    for (from, to) in ranges {
        read.scan_partial(from, to, &mut |_, _, is_damaged| {
            is_found |= is_damaged;
            if is_found {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
    }
    Ok(is_found)
}

/// Removes the stream records of a replica that cannot be trusted. Returns whether it may have lost state that it
/// has acknowledged.
fn repair_streams(
    read: &dyn Read,
    node: NodeId,
    log: &mut SalvagedLog,
    meta: Option<&mut ShardMeta>,
    batch: &mut Batch,
) -> Result<bool, Error> {
    let (group, is_only_voter) = (log.group(), log.is_only_voter(node));
    let applied = if group == GroupId::CONTROL {
        ControlState::load(read, InjectedBugs::default())?.map_or(0, |control| control.applied())
    } else {
        meta.as_ref().map_or(0, |meta| meta.applied)
    };
    let mut has_lost_state =
        !is_only_voter || log.has_commits_after(applied.max(log.start_index()));
    log.drop_entries(applied, node, read, batch)?;

    // A witness has nothing but its log, so it returns to the start of that.
    let witness_key = WitnessIndexKey::encode(group);
    if read.get(&witness_key)?.is_some() {
        batch.put(
            witness_key,
            WitnessIndexKey::encode_record(log.start_index()),
        );
    }
    let Some(meta) = meta else {
        return Ok(has_lost_state);
    };

    let has_outbox = check_outbox(read, group.into(), meta, batch)?;
    let has_pages = check_staged_pages(read, group.into(), &meta.staged, batch)?;
    let is_complete = has_outbox && has_pages;
    if !is_only_voter && !is_complete {
        log.require_snapshot();
        return Ok(true);
    }
    if !has_outbox {
        drop_outbox(group.into(), meta, batch);
    }
    if !has_pages {
        drop_staged_pages(group.into(), &mut meta.staged, batch);
        has_lost_state = true;
    }
    batch.put(
        ShardMetaKey::encode(group),
        ShardMetaKey::encode_record(meta),
    );
    Ok(has_lost_state)
}

/// Deletes the records of a stream that `is_expected` rejects, and returns the number of the others.
fn retain_records(
    read: &dyn Read,
    (from, to): (Vec<u8>, Vec<u8>),
    batch: &mut Batch,
    is_expected: impl Fn(&[u8]) -> bool,
) -> Result<u64, Error> {
    let mut count = 0;
    read.scan_partial(&from, &to, &mut |key, _, _| {
        if is_expected(key) {
            count += 1;
        } else {
            batch.delete(key.to_vec());
        }
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// Deletes the trimmed writes that have returned to the outbox, and returns whether it has all the others.
fn check_outbox(
    read: &dyn Read,
    shard: ShardPrefix,
    meta: &ShardMeta,
    batch: &mut Batch,
) -> Result<bool, Error> {
    let found = retain_records(read, kind_range(RecordKind::Outbox, shard), batch, |key| {
        OutboxKey::dot(key)
            .is_ok_and(|dot| meta.received.covers(dot) && !meta.outbox_floor.covers(dot))
    })?;
    let counts = meta
        .received
        .iter()
        .map(|(incarnation, _)| meta.outbox_range(incarnation))
        .map(|(floor, last)| last - floor);
    Ok(found == counts.sum::<u64>())
}

/// Like [`check_outbox`], for the pages of a bulk copy.
fn check_staged_pages(
    read: &dyn Read,
    shard: ShardPrefix,
    staged: &StagedPages,
    batch: &mut Batch,
) -> Result<bool, Error> {
    let [first, end] = [staged.first, staged.first + staged.pages]
        .map(|number| StagedPageKey::encode(shard, number));
    let range = kind_range(RecordKind::StagedPage, shard);
    let found = retain_records(read, range, batch, |key| {
        first.as_slice() <= key && key < end.as_slice()
    })?;
    Ok(found == staged.pages)
}

/// Trims the whole outbox. Watchers read their history from it, so they must read the keys again.
fn drop_outbox(shard: ShardPrefix, meta: &mut ShardMeta, batch: &mut Batch) {
    for (from, to) in [RecordKind::Outbox, RecordKind::Change].map(|kind| kind_range(kind, shard)) {
        batch.delete_range(from, to);
    }

    meta.outbox_floor = meta.received.clone();
    meta.outbox_bytes = 0;
    for totals in meta.outbox_totals.values_mut() {
        totals.trimmed = totals.appended;
    }
    meta.changes += 1;
    meta.changes_floor = meta.changes;
}

fn drop_staged_pages(shard: ShardPrefix, staged: &mut StagedPages, batch: &mut Batch) {
    let (from, to) = kind_range(RecordKind::StagedPage, shard);
    batch.delete_range(from, to);
    *staged = StagedPages {
        first: staged.first + staged.pages,
        ..StagedPages::default()
    };
}

/// Deletes the keys of the loads that the store no longer records. They bypass the journal, so they have survived
/// the rollback.
fn delete_later_loads(engine: &dyn Engine) -> Result<(), Error> {
    for shard in shards_with(engine, RecordKind::Version)? {
        let applied = ShardMetaKey::load_latest(engine, shard)?.map_or(0, |meta| meta.applied);
        let (mut from, to) = kind_range(RecordKind::Version, shard);
        while let Some(next) = delete_records_ahead(engine, &from, &to, applied)? {
            from = next;
        }
    }
    Ok(())
}

/// Deletes the mirrored shards that come from a later load, or have a damaged value. They are then copied again.
fn delete_incomplete_mirrors(engine: &dyn Engine, lacks_value_files: bool) -> Result<(), Error> {
    let mut batch = Batch::new();
    for shard in shards_with(engine, RecordKind::MirrorVersion)? {
        let is_damaged =
            lacks_value_files && has_damaged_value(engine, &mirror_shard_ranges(shard))?;
        if is_damaged || engine.get(&MirrorShardKey::encode(shard))?.is_none() {
            for (from, to) in mirror_shard_ranges(shard) {
                batch.delete_range(from, to);
            }
        }
    }
    Ok(engine.write(&batch, Durability::Synced)?)
}

/// Deletes one batch of the records in a range that are ahead of `applied`. Returns the key from which to continue.
fn delete_records_ahead(
    engine: &dyn Engine,
    from: &[u8],
    to: &[u8],
    applied: u64,
) -> Result<Option<Vec<u8>>, Error> {
    let (mut batch, mut next) = (Batch::new(), None);
    engine.scan_partial(from, to, &mut |key, stored, _| {
        if batch.len() == BATCH_DELETIONS_MAX {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        if record::is_ahead_of(stored, applied) {
            batch.delete(key.to_vec());
        }
        ControlFlow::Continue(())
    })?;

    engine.write(&batch, Durability::Synced)?;
    Ok(next)
}

/// Returns the shards that have records of `kind`.
fn shards_with(read: &dyn Read, kind: RecordKind) -> Result<Vec<ShardPrefix>, Error> {
    let (mut from, mut shards) = (vec![kind.number()], Vec::new());
    loop {
        let mut first = None;
        read.scan_partial(&from, &[kind.number() + 1], &mut |key, _, _| {
            first = Some(decode_shard_prefix(key));
            ControlFlow::Break(())
        })?;
        let Some(shard) = first.transpose()? else {
            return Ok(shards);
        };

        (_, from) = kind_range(kind, shard);
        shards.push(shard);
    }
}
