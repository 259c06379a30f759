//! Remembers the last write of a connection, which `WAIT` refers to.
//!
//! Invariant: after a command that may have written, `WAIT` never refers only to an earlier one.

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

/// The last write of a connection.
#[derive(Debug, Default)]
pub(crate) struct LastWrite {
    write: Option<AwaitedWrite>,
    /// The databases that it has written to.
    databases: Range<usize>,
    /// The timestamp of the first transaction in those databases that no `WAIT` has confirmed. The wait for
    /// it covers the later writes too.
    unconfirmed_ms: Option<u64>,
}

impl LastWrite {
    pub(crate) fn record(&mut self, databases: Range<usize>, write: AwaitedWrite) {
        if databases != self.databases {
            (self.databases, self.unconfirmed_ms) = (databases, None);
        }
        if let AwaitedWrite::Several { stamp_ms } = write {
            self.unconfirmed_ms.get_or_insert(stamp_ms);
        }

        self.write = Some(match (write, self.unconfirmed_ms) {
            (AwaitedWrite::Unknown, _) => AwaitedWrite::Unknown,
            (_, Some(stamp_ms)) => AwaitedWrite::Several { stamp_ms },
            (write, None) => write,
        });
    }

    /// Records a command that has failed with `error`.
    pub(crate) fn record_failure(&mut self, error: &Reply) {
        if errors::is_unknown(error) {
            self.write = Some(AwaitedWrite::Unknown);
        }
    }

    /// Records that a `WAIT` has found the write in enough zones.
    pub(crate) const fn confirm(&mut self) {
        self.unconfirmed_ms = None;
    }

    pub(crate) const fn write(&self) -> Option<&AwaitedWrite> {
        self.write.as_ref()
    }

    pub(crate) fn databases(&self) -> Range<usize> {
        self.databases.clone()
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

    #[test]
    fn unconfirmed_transaction_is_awaited_with_later_writes_of_its_database() {
        let mut last = LastWrite::default();
        last.record(0..1, AwaitedWrite::Several { stamp_ms: 3 });
        last.record_failure(&Reply::error("UNKNOWN lost"));
        assert!(matches!(last.write(), Some(AwaitedWrite::Unknown)));

        last.record(0..1, written());
        assert!(matches!(
            last.write(),
            Some(AwaitedWrite::Several { stamp_ms: 3 })
        ));

        last.record(1..2, written());
        assert!(matches!(last.write(), Some(AwaitedWrite::Operation { .. })));
    }
}
