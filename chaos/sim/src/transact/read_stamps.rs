//! Masks and unmasks the stamps with which transactions validate their reads. The stamp of a key is
//! the index of its last change in one Raft log.
//!
//! A real node masks (XORs) a stamp with the identity of that log before it sends the stamp to a
//! client, so that the stamp is valid only in that log (`node/server/src/convert/transactions/version_stamps.rs`).
//! The simulator uses this module in place of that part of the node. The logs are those that the
//! receiving node knew when the request arrived.
//!
//! The `execution` module decides which stamps are compared.

use az::SaturatingAs;
use meridian_causal::{Incarnation, ZoneId};
use meridian_core::api::request::{Query, Request, ShardRequest};
use meridian_core::api::transaction::{KeyChangeIndex, TransactionComparison};
use meridian_core::catalog::Catalog;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::program;

/// The range of log indexes during which a key had the value that a read returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnchangedLogRange {
    pub(super) log: Incarnation,
    pub(super) from: u64,
    pub(super) through: u64,
}

/// The identities of the Raft logs that serve the shards of a keyspace in one zone, indexed by
/// shard.
#[derive(Clone, Debug, Default)]
pub struct ShardLogIds(Vec<Incarnation>);

impl ShardLogIds {
    /// Looks up, in a node's cluster metadata, the id of the Raft log that serves each shard of
    /// `keyspace` in `zone`.
    pub fn from_catalog(catalog: &Catalog, keyspace: KeyspaceId, zone: ZoneId) -> Self {
        let shards = catalog.keyspaces.get(&keyspace).map_or(0, |one| one.shards);
        let log = |shard| {
            let group = catalog.serving_group(keyspace, ShardId(shard), zone);
            group.map_or(Incarnation::from_raw(0), |group| group.incarnation)
        };
        Self((0..shards).map(log).collect())
    }

    fn log_of(&self, shard: ShardId) -> Incarnation {
        let log = self.0.get(usize::from(shard.0)).copied();
        log.unwrap_or(Incarnation::from_raw(0))
    }

    /// XORs a key's stamp (the log index of its last change) with the id of the shard's Raft log,
    /// so that it is valid only in that log. This is its own inverse, so it also unmasks a stamp
    /// that a client sends back.
    pub(super) fn mask_key(&self, shard: ShardId, stamp: KeyChangeIndex) -> KeyChangeIndex {
        stamp.map(|index| index ^ self.log_of(shard).raw())
    }

    /// XORs a key range's stamp with the id of the shard's Raft log. This both masks and unmasks
    /// it.
    pub(super) fn mask_range(&self, shard: ShardId, stamp: u128) -> u128 {
        stamp ^ u128::from(self.log_of(shard).raw())
    }

    /// Returns the range of log indexes during which a key had the value that was read, or `None`
    /// if nothing is stored for the key.
    pub(super) fn span(
        &self,
        shard: ShardId,
        stamp: KeyChangeIndex,
        through: u64,
    ) -> Option<UnchangedLogRange> {
        let log = self.log_of(shard);
        let from = stamp.filter(|from| *from <= through)?;
        Some(UnchangedLogRange { log, from, through })
    }

    /// Restores the raw read stamps in a client's request, by undoing their XOR with the Raft log
    /// ids.
    pub fn unmask(&self, request: &mut Request) {
        if let Request::Shard(ShardRequest::Transact(transaction, _)) = request {
            self.unmask_all(&mut transaction.compare);
        } else if let Request::Shard(ShardRequest::Read(read)) = request
            && let Query::Validate { compare, .. } = &mut read.query
        {
            self.unmask_all(compare);
        }
    }

    fn unmask_all(&self, compares: &mut [TransactionComparison]) {
        for compare in compares {
            self.unmask_compare(compare);
        }
    }

    fn unmask_compare(&self, compare: &mut TransactionComparison) {
        let shards = self.0.len().saturating_as::<u16>();
        match compare {
            TransactionComparison::Unchanged { key, stamp } => {
                *stamp = self.mask_key(program::shard(key, shards.max(1)), *stamp);
            }
            TransactionComparison::RangeUnchanged { shard, stamp, .. } => {
                *stamp = self.mask_range(*shard, *stamp);
            }
            TransactionComparison::Absent { .. }
            | TransactionComparison::Exists { .. }
            | TransactionComparison::Value { .. }
            | TransactionComparison::Members { .. }
            | TransactionComparison::Anchor { .. }
            | TransactionComparison::Context { .. } => {}
        }
    }
}

/// Returns whether all reads were current at one point in time: the index ranges in `spans` all
/// belong to one Raft log and have an index in common.
pub(super) fn spans_overlap(spans: &[Option<UnchangedLogRange>]) -> bool {
    let Some(spans) = spans.iter().copied().collect::<Option<Vec<_>>>() else {
        return false;
    };
    let is_same_log = spans
        .windows(2)
        .all(|pair| matches!(pair, [one, other] if one.log == other.log));
    let from = spans.iter().map(|span| span.from).max();
    let through = spans.iter().map(|span| span.through).min();
    is_same_log && from <= through
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_core::api::request::{Read, ReadLevel};

    use super::*;

    fn logs(raw: u64) -> ShardLogIds {
        ShardLogIds(vec![
            Incarnation::from_raw(raw),
            Incarnation::from_raw(raw + 1),
        ])
    }

    fn validate_request(stamp: KeyChangeIndex, range: u128) -> Request {
        let key = Bytes::from_static(b"x/0/r/0");
        let range = TransactionComparison::RangeUnchanged {
            shard: ShardId(1),
            from: Bytes::new(),
            to: Bytes::new(),
            stamp: range,
        };
        Request::from(Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::Linearizable,
            query: Query::Validate {
                shard: ShardId(0),
                compare: vec![TransactionComparison::Unchanged { key, stamp }, range],
            },
            session: None,
        })
    }

    #[test]
    fn stamp_unmasks_correctly_only_in_its_own_log() {
        let (ours, others) = (logs(0x5555), logs(0x7777));
        let shard = program::shard(b"x/0/r/0", 2);
        let masked = validate_request(
            ours.mask_key(shard, Some(8)),
            ours.mask_range(ShardId(1), 9),
        );
        let (mut in_own_log, mut in_other_log) = (masked.clone(), masked);
        ours.unmask(&mut in_own_log);
        others.unmask(&mut in_other_log);
        assert_eq!(in_own_log, validate_request(Some(8), 9));
        assert_ne!(in_other_log, validate_request(Some(8), 9));
    }

    #[test]
    fn spans_of_different_logs_never_overlap() {
        let (ours, others) = (logs(0x5555), logs(0x7777));
        let one = ours.span(ShardId(0), Some(3), 8);
        assert!(spans_overlap(&[one, ours.span(ShardId(0), Some(8), 9)]));
        assert!(!spans_overlap(&[one, ours.span(ShardId(0), Some(9), 9)]));
        assert!(!spans_overlap(&[one, others.span(ShardId(0), Some(3), 8)]));
        assert!(!spans_overlap(&[one, ours.span(ShardId(0), None, 9)]));
    }
}
