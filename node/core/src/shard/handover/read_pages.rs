//! Reads a group's leases, transaction op ids and stored results in pages, for the group that
//! replaces it in a keyspace alter.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::Read;

use crate::api::alter_handover::{
    AttachedKey, HandoverPage, HandoverPageCursor, HandoverRequest, LeaseRecordCursor,
    RECORD_OVERHEAD_BYTES,
};
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::lease_transfer::LeaseTransfer;
use crate::config::BugSwitch;
use crate::error::Error;
use crate::limits::{HANDOVER_LEASE_BYTES_MAX, HANDOVER_OP_ID_BYTES_MAX, HANDOVER_OP_IDS_MAX};
use crate::shard::replication::anti_entropy;
use crate::shard::transactions::commit;
use crate::shard::{leases, load_meta};
use crate::store::keys::{LeaseKey, LeasedKey, OpIdSummary, ShardPrefix};

/// Reads the page of leases and op id records that a replacing group
/// requested during a keyspace alter. `read` must not change during the call.
pub(crate) fn read_page(read: &dyn Read, request: &HandoverRequest) -> Result<HandoverPage, Error> {
    let (source, prefix) = (request.source, ShardPrefix::from(request.source));
    let meta = load_meta(read, source)?.ok_or(Error::NotLeader { leader: None })?;
    let from = if request.from.incarnation == Some(meta.incarnation) {
        request.from.clone()
    } else {
        HandoverPageCursor {
            leases: request
                .from
                .leases
                .as_ref()
                .map(|_| LeaseRecordCursor::START),
            ..HandoverPageCursor::default()
        }
    };
    let sends_results = meta.feature_level >= FeatureLevel::STORED_RESULTS;
    let is_wanted = |record: &OpIdSummary| {
        commit::is_transaction(record) || (sends_results && record.has_result)
    };
    let op_ids = anti_entropy::read_op_ids_matching(
        read,
        source,
        &from.operations,
        &is_wanted,
        HANDOVER_OP_IDS_MAX,
        HANDOVER_OP_ID_BYTES_MAX,
    )?;
    let has_backlog = !op_ids.next.is_empty();
    let mut page = HandoverPage {
        next: HandoverPageCursor {
            incarnation: Some(meta.incarnation),
            operations: if has_backlog {
                op_ids.next
            } else {
                anti_entropy::position_after(meta.applied)
            },
            leases: from.leases,
        },
        has_backlog,
        op_floor_ms: meta.op_floor_ms,
        // A split may send a record with an inexact key hash to the wrong child.
        ops_lost_before_ms: meta.ops_lost_before_ms.max(meta.inexact_hashes_before_ms),
        increment_floor_ms: meta.increment_floor_ms,
        last_token: leases::token_at(read, prefix, source.epoch, meta.last_fencing_token)?,
        operations: op_ids.operations,
        ..HandoverPage::default()
    };
    if meta.is_sealed() && meta.sealed_round == request.round && !has_backlog {
        read_leases(read, prefix, request.transfer, &mut page)?;
    }
    Ok(page)
}

/// Returns the hash of the key that a page's op id record belongs to. The record of a transaction
/// does not identify its keys.
pub(crate) fn written_key_hash(record: &[u8], ignores_transactions: BugSwitch) -> Option<u64> {
    let record = OpIdSummary::decode(record).ok()?;
    (!commit::is_transaction(&record) || ignores_transactions.is_on()).then_some(record.key_hash)
}

/// Adds the next leases and their attached keys to `page`, and advances the position at which the
/// following page continues.
fn read_leases(
    read: &dyn Read,
    prefix: ShardPrefix,
    transfer: LeaseTransfer,
    page: &mut HandoverPage,
) -> Result<(), Error> {
    let mut budget = HANDOVER_LEASE_BYTES_MAX;
    let position = &mut page.next.leases;
    if transfer == LeaseTransfer::Skip {
        *position = Some(LeaseRecordCursor::End);
    }
    if let Some(LeaseRecordCursor::Leases(from)) = position {
        let rest = scan_with_budget(
            read,
            LeaseKey::all(prefix),
            from,
            &mut budget,
            |store_key, record| {
                let name = Bytes::copy_from_slice(LeaseKey::name(store_key)?);
                page.leases
                    .push((name, LeaseKey::decode_record(store_key, record)?.1));
                Ok(())
            },
        )?;
        // If the successor does not keep the leases, this group deleted their attached keys when it
        // was sealed.
        *position = Some(match rest {
            Some(rest) => LeaseRecordCursor::Leases(rest),
            None if transfer == LeaseTransfer::Keep => {
                LeaseRecordCursor::AttachedKeys(Bytes::new())
            }
            None => LeaseRecordCursor::End,
        });
    }
    if let Some(LeaseRecordCursor::AttachedKeys(from)) = position {
        let rest = scan_with_budget(
            read,
            LeasedKey::all(prefix),
            from,
            &mut budget,
            |store_key, record| {
                let (lease, key) = LeasedKey::decode(store_key)?;
                page.attached_keys.push(AttachedKey {
                    lease,
                    key: Bytes::copy_from_slice(key),
                    op_id: LeasedKey::decode_record(store_key, record)?,
                });
                Ok(())
            },
        )?;
        *position = Some(rest.map_or(LeaseRecordCursor::End, LeaseRecordCursor::AttachedKeys));
    }
    Ok(())
}

/// Visits the records of a range from the stored key `from` on, until the byte budget is used up.
/// Returns the first key not visited.
fn scan_with_budget(
    read: &dyn Read,
    (start, end): (Vec<u8>, Vec<u8>),
    from: &[u8],
    budget: &mut usize,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<Option<Bytes>, Error> {
    let mut outcome = Ok(None);
    read.scan(
        from.max(start.as_slice()),
        &end,
        &mut |store_key, record| {
            outcome = if *budget == 0 {
                Ok(Some(Bytes::copy_from_slice(store_key)))
            } else {
                *budget = budget.saturating_sub(store_key.len() + RECORD_OVERHEAD_BYTES);
                visit(store_key, record).map(|()| None)
            };
            if matches!(outcome, Ok(None)) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        },
    )?;
    outcome
}
