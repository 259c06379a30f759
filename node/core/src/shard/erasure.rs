//! Removes the traces that an erasure has found in a shard. Each removal is one that the shard would also make
//! by itself or for a client: a delete, the end of a lease, or the trimming of a log.
//!
//! Invariant: a trace of another prefix is left alone, except that a log can only be trimmed from its start.

use bytes::Bytes;
use meridian_causal::{Content, Incarnation, SiblingSet, Subkey, VersionVector, parent_key};
use meridian_storage::Read;

use super::applier::Applier;
use super::indexes::maintenance::delete_obsolete;
use crate::api::erasure::{Removal, Trace};
use crate::api::request::Response;
use crate::api::write::{ProposalWaiter, WriteIntent};
use crate::error::Error;
use crate::limits::SUBKEYS_SWEPT_MAX;
use crate::store::keys::{
    LeasedKey, LocalChangeKey, LogEntryOpsKey, LoggedWriteKey, RecoveredWriteKey, ShardPrefix,
    StoredResult, SubkeySummary, VersionKey,
};
use crate::store::txn_records::IntentWrite;

/// Applies [`Op::Erase`](crate::log::command::Op::Erase).
pub(super) fn apply(
    applier: &mut Applier<'_, '_, '_>,
    removal: &Removal,
    waiter: ProposalWaiter,
) -> Result<(), Error> {
    // A quarantine needs the outbox, and a successor may already have copied a sealed shard.
    let is_frozen = applier.meta.is_sealed() || applier.meta.quarantined.is_some();
    if !is_frozen && !removal.prefix.is_empty() {
        for trace in &removal.traces {
            remove(applier, &removal.prefix, trace)?;
        }
    }

    let response = Response::Erased(applier.header.index);
    applier.applied.transactions.push((waiter, Ok(response)));
    Ok(())
}

fn remove(applier: &mut Applier<'_, '_, '_>, prefix: &[u8], trace: &Trace) -> Result<(), Error> {
    match trace {
        Trace::Live(name) if parent_key(name).starts_with(prefix) => delete(applier, name),
        Trace::Lease(lease) if lease.name.starts_with(prefix) => {
            applier.end_leases(std::slice::from_ref(lease), None)
        }
        Trace::Attachment(lease, key) if key.starts_with(prefix) => {
            if !applier.load_key(key)?.set.has_live() {
                let store_key = LeasedKey::encode(applier.prefix, lease, key);
                applier.work.delete(store_key);
            }
            Ok(())
        }
        Trace::Recovered(key) if key.starts_with(prefix) => unlist_recovered(applier, key),
        Trace::IndexEntry(id, position) => delete_obsolete(applier, prefix, (*id, position)),
        Trace::Live(_) | Trace::Lease(_) | Trace::Attachment(..) | Trace::Recovered(_) => Ok(()),

        Trace::Write(dot) => {
            applier.trim_outbox(&VersionVector::from_iter([(dot.incarnation, dot.counter)]))
        }
        Trace::Expiry(change) => trim_expiries(applier, *change),
        Trace::Inheritance => applier.restart_history(None),
        Trace::Deletion(index) => applier.truncate_deletion_log(*index),
        Trace::Results(index) => discard_results(applier, prefix, *index),
        Trace::LoggedWrite(writer, slot) => clear_logged_key(applier, prefix, (*writer, *slot)),
    }
}

/// Returns whether the record `name` has data that only a delete of that name removes. The delete of a key
/// covers its visible subkeys, and a sweep follows a clear.
pub(crate) fn needs_delete(
    read: &dyn Read,
    shard: ShardPrefix,
    name: &[u8],
    (set, subkeys): (&SiblingSet, Option<SubkeySummary>),
) -> Result<bool, Error> {
    let Some(subkey) = Subkey::parse(name) else {
        // Another clear would start the recount again.
        let counted = subkeys.filter(|subkeys| !subkeys.is_recounting);
        return Ok(set.has_live() || SubkeySummary::has_visible_fields(counted));
    };
    if !set.has_live() {
        return Ok(false);
    }

    let store_key = VersionKey::encode(shard, subkey.key);
    let Some(parent) = read.get_without_values(&store_key)? else {
        return Ok(true);
    };
    let collection = VersionKey::collection_state(&store_key, &parent)?;
    let subkeys = VersionKey::subkey_summary(&store_key, &parent)?;
    Ok(!SubkeySummary::has_visible_fields(subkeys)
        && collection.is_none_or(|collection| collection.clears.is_empty()))
}

/// Deletes all versions of a key or subkey, as a client's delete without a context does.
fn delete(applier: &mut Applier<'_, '_, '_>, name: &Bytes) -> Result<(), Error> {
    // The delete of a map takes a write for each field. The next round finds what does not fit.
    if applier.applied.effects.len() >= SUBKEYS_SWEPT_MAX
        || !applier.can_write_key(parent_key(name))
    {
        return Ok(());
    }
    let state = applier.load_key(name)?;
    if !needs_delete(
        applier.work,
        applier.prefix,
        name,
        (&state.set, state.subkeys),
    )? {
        return Ok(());
    }

    let content = Content::Tombstone;
    let planned = applier.plan_write(name, &state, &WriteIntent::Blind, &content)?;
    let Ok(replaced) = planned else {
        unreachable!("a delete without a context has no condition, and adds no sibling");
    };
    let write = IntentWrite {
        key: name.clone(),
        content,
        replaced,
        expires_at_ms: None,
    };
    applier.apply_map_write(&write, state, None, None).map(drop)
}

fn trim_expiries(applier: &mut Applier<'_, '_, '_>, change: u64) -> Result<(), Error> {
    let store_key = LocalChangeKey::encode(applier.prefix, change);
    let Some(record) = applier.get(&store_key)? else {
        return Ok(());
    };
    let (header, _) = LocalChangeKey::decode_record(&store_key, &record)?;
    applier.compact_changes(change, header.hlc.wall_ms())
}

/// Keeps the op ids of the log entry `index`, so that a retry still takes no effect.
fn discard_results(
    applier: &mut Applier<'_, '_, '_>,
    prefix: &[u8],
    index: u64,
) -> Result<(), Error> {
    let store_key = LogEntryOpsKey::encode(applier.prefix, index);
    let Some(old) = applier.get(&store_key)? else {
        return Ok(());
    };

    let (header, mut order) = LogEntryOpsKey::decode_record(&store_key, &old)?;
    for (_, record) in &mut order.operations {
        if record.may_have_result_of(prefix) {
            (record.result, record.key_start) = (StoredResult::None, Bytes::new());
        }
    }

    let new = LogEntryOpsKey::encode_record(header, &order);
    applier.op_index.resize_record(old.len(), new.len());
    applier.work.put(store_key, new);
    Ok(())
}

/// Keeps the write in the transaction log, so that its transaction does not appear torn.
fn clear_logged_key(
    applier: &mut Applier<'_, '_, '_>,
    prefix: &[u8],
    (writer, slot): (Incarnation, u64),
) -> Result<(), Error> {
    let store_key = LoggedWriteKey::encode(applier.prefix, writer, slot);
    let Some(record) = applier.get(&store_key)? else {
        return Ok(());
    };

    let (header, mut write) = LoggedWriteKey::decode_record(&store_key, &record)?;
    if write.key.starts_with(prefix) {
        write.key = Bytes::new();
        let record = LoggedWriteKey::encode_record(header, &write);
        applier.work.put(store_key, record);
    }
    Ok(())
}

fn unlist_recovered(applier: &mut Applier<'_, '_, '_>, key: &[u8]) -> Result<(), Error> {
    let store_key = RecoveredWriteKey::encode(applier.prefix, key);
    if applier.get(&store_key)?.is_some()
        && let Some(base) = &mut applier.meta.promotion_base
    {
        base.counts.keys = base.counts.keys.strict_sub(1);
        applier.work.delete(store_key);
        applier.save_recovered_counts();
    }
    Ok(())
}
