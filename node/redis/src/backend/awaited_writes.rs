//! Remembers the writes of a connection, which `WAIT` refers to.
//!
//! Invariant: `WAIT` counts a zone only if it has every acknowledged write of the connection, in every database.

use std::collections::BTreeMap;
use std::ops::Range;

use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;

use super::OpResult;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// A write that `WAIT` can wait for. `stamp_ms` is the timestamp of its op id.
#[derive(Clone, Debug)]
pub(crate) enum AwaitedWrite {
    /// A single write that `WAIT` can resend without applying it twice. It is stored with its op id
    /// and without its value.
    Operation { op: Box<ShardOp>, stamp_ms: u64 },
    /// A transaction, or another command with several writes.
    Several { stamp_ms: u64 },
    /// A write that may still be applied, so no zone is known to have it.
    Unknown,
}

impl AwaitedWrite {
    pub(super) const fn stamp_ms(&self) -> Option<u64> {
        match self {
            Self::Operation { stamp_ms, .. } | Self::Several { stamp_ms } => Some(*stamp_ms),
            Self::Unknown => None,
        }
    }

    /// Returns the write that `op` performed according to `result`, or `None` if it wrote nothing.
    pub(crate) fn from_result(op: &ShardOp, result: &OpResult) -> Option<Self> {
        let several = |op_id: Option<&kv::OpId>| {
            let stamp_ms = op_id.map(|op_id| op_id.stamp_ms);
            stamp_ms.map_or(Self::Unknown, |stamp_ms| Self::Several { stamp_ms })
        };
        match result {
            Ok(WireResponse::Write(write)) => {
                let op_id = write.receipt.as_ref()?.op_id.clone()?;
                Some(Self::Operation {
                    stamp_ms: op_id.stamp_ms,
                    op: Box::new(op.with_op_id(Some(op_id)).without_value()),
                })
            }
            Ok(WireResponse::Transact(done)) if done.succeeded => {
                Some(several(done.op_id.as_ref()))
            }
            Ok(WireResponse::Get(_) | WireResponse::Transact(_) | WireResponse::Validate(_)) => {
                None
            }
            Err(error) if error.effect() == kv::Effect::None => None,
            Err(error) if error.effect() == kv::Effect::Applied => {
                Some(several(error.op_id.as_ref()))
            }
            Err(_) => Some(Self::Unknown),
        }
    }
}

/// The writes of a connection to one database.
#[derive(Clone, Debug, Default)]
pub(crate) struct DatabaseWrites {
    /// The writes that no `WAIT` has found in another zone.
    pub(crate) unconfirmed: Option<AwaitedWrite>,
    /// The number of other zones that are known to have all earlier writes, if there are any.
    pub(crate) confirmed_zones: Option<usize>,
}

/// The writes of a connection.
#[derive(Debug, Default)]
pub(crate) struct ConnectionWrites {
    databases: BTreeMap<usize, DatabaseWrites>,
    /// Whether the last write may still be applied.
    is_last_unknown: bool,
}

impl ConnectionWrites {
    pub(crate) fn record(&mut self, databases: Range<usize>, write: &AwaitedWrite) {
        self.is_last_unknown = matches!(write, AwaitedWrite::Unknown);
        for database in databases.filter(|_| !self.is_last_unknown) {
            let unconfirmed = &mut self.databases.entry(database).or_default().unconfirmed;
            let since_ms = unconfirmed.as_ref().and_then(AwaitedWrite::stamp_ms);
            let several = since_ms.map(|stamp_ms| AwaitedWrite::Several { stamp_ms });
            *unconfirmed = Some(several.unwrap_or_else(|| write.clone()));
        }
    }

    /// Records a command that has failed with `error`.
    pub(crate) fn record_failure(&mut self, error: &Reply) {
        self.is_last_unknown |= errors::is_unknown(error);
    }

    /// Records that a `WAIT` has found all writes to `database` in this many other zones.
    pub(crate) fn confirm(&mut self, database: usize, zones: usize) {
        if let Some(writes) = self.databases.get_mut(&database).filter(|_| zones > 0) {
            (writes.unconfirmed, writes.confirmed_zones) = (None, Some(zones));
        }
    }

    /// Returns the writes to each database that `WAIT` must ask about. Without any, that is the `selected` one.
    pub(crate) fn awaited(&self, selected: usize) -> Vec<(usize, DatabaseWrites)> {
        if self.is_last_unknown || self.databases.is_empty() {
            let writes = DatabaseWrites {
                unconfirmed: self.is_last_unknown.then_some(AwaitedWrite::Unknown),
                confirmed_zones: None,
            };
            return vec![(selected, writes)];
        }
        self.databases.clone().into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::kv::v1::operation::Operation;

    use super::*;

    fn op_id() -> kv::OpId {
        kv::OpId {
            stamp_ms: 7,
            id: vec![9; 16].into(),
        }
    }

    fn put() -> ShardOp {
        ShardOp::Client(Operation::Put(kv::Put {
            key: "k".into(),
            value: vec![1; 1 << 20].into(),
            ..kv::Put::default()
        }))
    }

    fn written() -> AwaitedWrite {
        let result = Ok(WireResponse::Write(kv::WriteResponse {
            receipt: Some(kv::Receipt {
                op_id: Some(op_id()),
                ..kv::Receipt::default()
            }),
            ..kv::WriteResponse::default()
        }));
        AwaitedWrite::from_result(&put(), &result).unwrap()
    }

    #[test]
    fn last_write_is_stored_without_its_value_and_cannot_apply_again() {
        let AwaitedWrite::Operation { op, .. } = written() else {
            unreachable!("one write")
        };
        let ShardOp::Client(Operation::Put(kept)) = *op else {
            unreachable!("of the same kind")
        };
        assert_eq!((kept.key, kept.op_id), ("k".into(), Some(op_id())));
        assert!(kept.value.is_empty());
        assert_eq!(kept.intent, i32::from(kv::Intent::IfValue));
        assert_eq!(kept.expected, vec![9; 16]);
    }

    #[test]
    fn only_a_failure_without_effect_leaves_the_last_write_unchanged() {
        let failed = |effect: kv::Effect| {
            let error = kv::Error {
                effect: effect.into(),
                op_id: Some(op_id()),
                ..kv::Error::default()
            };
            AwaitedWrite::from_result(&put(), &Err(Box::new(error)))
        };

        assert!(failed(kv::Effect::None).is_none());
        assert!(matches!(
            failed(kv::Effect::Unknown),
            Some(AwaitedWrite::Unknown)
        ));
        assert!(matches!(
            failed(kv::Effect::Applied),
            Some(AwaitedWrite::Several { stamp_ms: 7 })
        ));
    }

    fn unconfirmed(writes: &ConnectionWrites) -> Vec<Option<AwaitedWrite>> {
        let awaited = writes.awaited(0).into_iter();
        awaited.map(|(_, writes)| writes.unconfirmed).collect()
    }

    #[test]
    fn earlier_writes_of_every_database_are_awaited_until_they_are_confirmed() {
        let mut writes = ConnectionWrites::default();
        for database in [0, 0, 1] {
            writes.record(database..database + 1, &written());
        }
        writes.confirm(0, 0);
        assert!(matches!(
            unconfirmed(&writes)[..],
            [
                Some(AwaitedWrite::Several { stamp_ms: 7 }),
                Some(AwaitedWrite::Operation { .. })
            ]
        ));

        writes.confirm(0, 1);
        assert!(matches!(unconfirmed(&writes)[..], [None, Some(_)]));
    }

    #[test]
    fn write_with_an_unknown_outcome_hides_the_earlier_ones_only_until_the_next() {
        let mut writes = ConnectionWrites::default();
        writes.record(0..1, &AwaitedWrite::Several { stamp_ms: 3 });
        writes.record_failure(&Reply::error("UNKNOWN lost"));
        assert!(matches!(
            unconfirmed(&writes)[..],
            [Some(AwaitedWrite::Unknown)]
        ));

        writes.record(0..1, &written());
        assert!(matches!(
            unconfirmed(&writes)[..],
            [Some(AwaitedWrite::Several { stamp_ms: 3 })]
        ));
    }
}
