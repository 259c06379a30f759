//! Finds the multi-shard transactions that may have survived a recovery only in part, because the
//! logs of their shards end at different moments.
//!
//! Each write of a transaction carries the op id and the number of written shards. The search uses the
//! recent writes that shards keep for watches.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::parent_key;
use meridian_storage::Read;

use crate::api::quorum_recovery::{RecentTransactions, TransactionTrace};
use crate::error::Error;
use crate::limits::RESOLUTION_MS_MAX;
use crate::shard::Shard;
use crate::store::keys::OutboxKey;
use crate::store::record;

/// Maximum number of transactions that one shard reports, which bounds the response.
const TRANSACTIONS_PER_SHARD_MAX: usize = 256;

/// A transaction that wrote to fewer surviving shards than took part in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialTransaction {
    /// The random part of the transaction's op id.
    pub op_id: u128,
    /// The time at which the first surviving part was committed.
    pub at_ms: u64,
    /// The number of shards that took part.
    pub shards: u16,
    /// One key from each shard in which the transaction's writes have survived.
    pub surviving_keys: Vec<Bytes>,
}

/// Returns the last multi-shard transactions that wrote to a recovered shard.
pub(crate) fn recent_transactions(
    read: &dyn Read,
    shard: &Shard,
) -> Result<RecentTransactions, Error> {
    let meta = shard.meta();
    let mut recent = RecentTransactions::default();
    // The current incarnation has the parts that were resolved after the recovery.
    for incarnation in std::iter::once(&meta.incarnation).chain(&meta.former_incarnations) {
        let (from, to) = OutboxKey::range(shard.group().into(), *incarnation, 1, u64::MAX);
        let (mut oldest_ms, mut outcome) = (None, Ok(()));
        let mut is_cut_off = meta.outbox_floor.get(*incarnation) > 0;
        read.scan_back(&from, &to, &mut |key, stored| {
            match record_write(&mut recent, key, stored) {
                Ok(at_ms) => {
                    if *incarnation != meta.incarnation {
                        recent.end_ms = recent.end_ms.max(at_ms);
                    }
                    oldest_ms = Some(at_ms);
                }
                Err(error) => outcome = Err(error),
            }
            let is_full = recent.parts.len() >= TRANSACTIONS_PER_SHARD_MAX;
            is_cut_off |= is_full;
            if is_full || outcome.is_err() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        outcome?;
        if is_cut_off {
            recent.since_ms = recent.since_ms.max(oldest_ms.unwrap_or(meta.hlc.wall_ms()));
        }
    }
    Ok(recent)
}

/// Adds an outbox record to `recent` if it belongs to a multi-shard transaction. Returns its time.
fn record_write(recent: &mut RecentTransactions, key: &[u8], stored: &[u8]) -> Result<u64, Error> {
    let effect = OutboxKey::decode_record(key, stored)?.effect;
    let format = stored.first().copied().unwrap_or_default();
    let (header, _) = record::parse_frame(stored, format)
        .map_err(|error| crate::store::keys::corruption_error(key, error))?;
    let at_ms = header.hlc.wall_ms();
    if let Some(tag) = effect.transaction.filter(|tag| tag.parts > 1) {
        let key = Bytes::copy_from_slice(parent_key(&effect.key));
        recent.parts.insert(
            tag.id,
            TransactionTrace {
                shards: tag.parts,
                at_ms,
                key,
            },
        );
    }
    Ok(at_ms)
}

/// Returns the transactions near the end of a shard's log that have writes in too few `shards`,
/// oldest first.
pub(super) fn find_partial(shards: &[&RecentTransactions]) -> Vec<PartialTransaction> {
    let mut found: BTreeMap<u128, PartialTransaction> = BTreeMap::new();
    for (op_id, part) in shards.iter().flat_map(|shard| &shard.parts) {
        let transaction = found.entry(*op_id).or_insert(PartialTransaction {
            op_id: *op_id,
            at_ms: part.at_ms,
            shards: part.shards,
            surviving_keys: Vec::new(),
        });
        transaction.at_ms = transaction.at_ms.min(part.at_ms);
        transaction.surviving_keys.push(part.key.clone());
    }
    let mut suspects = BTreeSet::new();
    for one in shards {
        for other in shards {
            suspects.extend(possibly_lost_in(other, one));
        }
    }
    let is_partial = |transaction: &PartialTransaction| {
        transaction.surviving_keys.len() < usize::from(transaction.shards)
            && suspects.contains(&transaction.op_id)
    };
    let mut partial: Vec<PartialTransaction> = found.into_values().filter(is_partial).collect();
    partial.sort_by_key(|transaction| transaction.at_ms);
    partial
}

/// Returns whether the lists of all `shards` begin well before the first of them ends. Otherwise they may lack
/// a partial transaction.
pub(super) fn reach_back_far_enough(shards: &[&RecentTransactions]) -> bool {
    let since_ms = shards.iter().map(|shard| shard.since_ms).max().unwrap_or(0);
    since_ms == 0
        || shards
            .iter()
            .all(|shard| since_ms + RESOLUTION_MS_MAX < shard.end_ms)
}

/// Returns the transactions of `one` whose part in `other`, if they had one, may be lost.
///
/// The clocks of two shards can differ by any amount. The transactions that both have therefore show
/// how far the list of `other` reaches, in terms of the clock of `one`.
fn possibly_lost_in(other: &RecentTransactions, one: &RecentTransactions) -> Vec<u128> {
    let (shared, missing): (Vec<_>, Vec<_>) = one
        .parts
        .iter()
        .partition(|(op_id, _)| other.parts.contains_key(op_id));
    let times = || shared.iter().map(|(_, part)| part.at_ms);
    let is_cut_off = other.since_ms > 0;
    let may_be_lost = |at_ms: u64| match times().min().zip(times().max()) {
        Some((first_ms, _)) if is_cut_off && at_ms < first_ms => false,
        Some((_, last_ms)) => last_ms <= at_ms.saturating_add(RESOLUTION_MS_MAX),
        None => !is_cut_off || other.since_ms < at_ms || other.end_ms <= at_ms,
    };
    let lost = missing.iter().filter(|(_, part)| may_be_lost(part.at_ms));
    lost.map(|(op_id, _)| **op_id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a shard with parts of the two-shard transactions `ids`. An id is also the time.
    fn shard(since_ms: u64, end_ms: u64, ids: &[u64]) -> RecentTransactions {
        let part = |id: &u64| {
            (
                u128::from(*id),
                TransactionTrace {
                    shards: 2,
                    at_ms: *id,
                    key: Bytes::new(),
                },
            )
        };
        RecentTransactions {
            since_ms,
            end_ms,
            parts: ids.iter().map(part).collect(),
        }
    }

    fn partial(one: &RecentTransactions, other: &RecentTransactions) -> Vec<u128> {
        find_partial(&[one, other])
            .iter()
            .map(|found| found.op_id)
            .collect()
    }

    #[test]
    fn transaction_after_the_end_of_another_shard_is_partial() {
        assert_eq!(
            partial(&shard(0, 30, &[10, 30]), &shard(0, 10, &[10])),
            [30]
        );
    }

    #[test]
    fn transaction_before_the_start_or_long_before_the_end_of_another_shard_is_not_listed() {
        assert_eq!(
            partial(&shard(0, 30, &[10, 30]), &shard(20, 30, &[30])),
            [0; 0]
        );
        assert_eq!(
            partial(
                &shard(0, 60_000, &[10, 60_000]),
                &shard(0, 60_000, &[60_000])
            ),
            [0; 0]
        );
    }

    #[test]
    fn list_that_begins_shortly_before_the_end_of_another_may_lack_transactions() {
        let other = shard(0, 60_000, &[]);
        assert!(reach_back_far_enough(&[
            &shard(20_000, 70_000, &[]),
            &other
        ]));
        assert!(!reach_back_far_enough(&[
            &shard(55_000, 70_000, &[]),
            &other
        ]));
    }

    #[test]
    fn shard_whose_clock_is_ahead_does_not_hide_a_partial_transaction() {
        assert_eq!(
            partial(&shard(0, 30, &[10, 30]), &shard(0, 60_000, &[10])),
            [30]
        );
        assert_eq!(partial(&shard(0, 30, &[30]), &shard(0, 60_000, &[])), [30]);
    }
}
