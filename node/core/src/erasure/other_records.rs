//! Finds the records of a prefix that outlive its keys: the history, the logs for backups and recoveries, and the
//! results for retries.

use bytes::Bytes;
use meridian_causal::{Dot, VersionVector, parent_key};
use meridian_storage::{Read, prefix_end};

use super::survey::{ShardSurvey, visit};
use crate::api::erasure::Trace;
use crate::error::Error;
use crate::store::keys::{
    DeletionLogKey, InheritedPageKey, LocalChangeKey, LogEntryOpsKey, LoggedWriteKey, OpIdRecord,
    OpIdSummary, OutboxKey, RecordKind, RecoveredWriteKey, ShardPrefix, corruption_error,
    kind_range,
};

pub(super) fn find(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    survey: &mut ShardSurvey,
) -> Result<(), Error> {
    let mut add = |trace| {
        survey.other_records += 1;
        survey.list(trace);
    };
    find_history(read, shard, prefix, &mut add)?;
    find_logged_keys(read, shard, prefix, &mut add)?;
    find_results(read, shard, prefix, &mut add)
}

fn find_history(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    add: &mut dyn FnMut(Trace),
) -> Result<(), Error> {
    let is_erased = |name: &[u8]| parent_key(name).starts_with(prefix);

    let mut writes = VersionVector::new();
    visit(
        read,
        &kind_range(RecordKind::Outbox, shard),
        |store_key, record| {
            if is_erased(&OutboxKey::decode_record(store_key, record)?.effect.key) {
                let dot = OutboxKey::dot(store_key)?;
                writes.advance(dot.incarnation, dot.counter);
            }
            Ok(())
        },
    )?;
    for (writer, counter) in writes.iter() {
        add(Trace::Write(Dot::new(writer, counter)));
    }

    let mut expiry = None;
    visit(
        read,
        &kind_range(RecordKind::Change, shard),
        |store_key, record| {
            if is_erased(&LocalChangeKey::decode_record(store_key, record)?.1.key) {
                expiry = Some(Trace::Expiry(LocalChangeKey::number(store_key)?));
            }
            Ok(())
        },
    )?;

    let mut inheritance = None;
    visit(
        read,
        &InheritedPageKey::range(shard, 0),
        |store_key, record| {
            let (_, entries) = InheritedPageKey::decode_record(store_key, record)?;
            if entries.iter().any(|entry| is_erased(&entry.change.key)) {
                inheritance = Some(Trace::Inheritance);
            }
            Ok(())
        },
    )?;
    expiry.into_iter().chain(inheritance).for_each(add);
    Ok(())
}

fn find_logged_keys(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    add: &mut dyn FnMut(Trace),
) -> Result<(), Error> {
    let mut deletion = None;
    visit(
        read,
        &kind_range(RecordKind::DeletionLog, shard),
        |store_key, _| {
            if DeletionLogKey::user_key(store_key)?.starts_with(prefix) {
                deletion = Some(Trace::Deletion(DeletionLogKey::index(store_key)?));
            }
            Ok(())
        },
    )?;
    deletion.into_iter().for_each(&mut *add);

    visit(
        read,
        &kind_range(RecordKind::TransactionLog, shard),
        |store_key, record| {
            if let Some((writer, slot)) = LoggedWriteKey::slot(store_key)
                && LoggedWriteKey::decode_record(store_key, record)?
                    .1
                    .key
                    .starts_with(prefix)
            {
                add(Trace::LoggedWrite(writer, slot));
            }
            Ok(())
        },
    )?;

    let from = RecoveredWriteKey::encode(shard, prefix);
    visit(read, &(from.clone(), prefix_end(&from)), |store_key, _| {
        let key = RecoveredWriteKey::user_key(store_key)?;
        add(Trace::Recovered(Bytes::copy_from_slice(key)));
        Ok(())
    })
}

fn find_results(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    add: &mut dyn FnMut(Trace),
) -> Result<(), Error> {
    visit(
        read,
        &kind_range(RecordKind::OpOrder, shard),
        |store_key, record| {
            let damaged = |error| corruption_error(store_key, error);
            for (_, bytes) in LogEntryOpsKey::parse_record(store_key, record)?
                .1
                .operations
            {
                // Most operations have no result, and their summary needs no allocation.
                if OpIdSummary::decode(bytes).map_err(damaged)?.has_result
                    && OpIdRecord::decode(bytes)
                        .map_err(damaged)?
                        .may_have_result_of(prefix)
                {
                    add(Trace::Results(LogEntryOpsKey::index(store_key)?));
                    break;
                }
            }
            Ok(())
        },
    )
}
