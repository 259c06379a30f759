//! Result types of transactions.

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use crate::values::error::Error;
use crate::values::results::{Receipt, ServedBy, Versions};
use crate::values::tokens_and_op_ids::OpId;

/// The result of an executed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionOutcome {
    /// True if all comparisons were true and the `then` actions were executed, false if the
    /// `otherwise` actions were executed.
    pub succeeded: bool,
    /// One result per executed action. After a retry of a transaction that had already committed
    /// (`repeated`), the list is empty if the transaction has no reads, or if they were not stored.
    pub results: Vec<ActionOutcome>,
    /// The number of shards that took part in the transaction.
    pub parts: u32,
    /// The replication mode of the keyspace at the time of the commit: `async`, `sync` or
    /// `snapshot`.
    pub mode: String,
    /// The zones in which the transaction is durable.
    pub zones: Vec<String>,
    /// Whether the transaction was committed by only a majority of zones because some were
    /// unavailable, although the keyspace normally waits for all of them (`--ack all`).
    pub degraded: bool,
    /// The op id of the transaction.
    pub op_id: Option<OpId>,
    /// Whether an earlier attempt had already been committed. The `results` are then those of that
    /// attempt.
    pub repeated: bool,
    /// The node that served the transaction.
    pub served_by: ServedBy,
}

/// The result of one [`Action`](crate::Action) of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActionOutcome {
    /// The result of a read, which does not include the transaction's own writes.
    Got(Versions),
    /// The result of a write.
    Written {
        /// The key that was written.
        key: Bytes,
        /// The acknowledgement of the write. Its `dot` (the write's unique id) is empty if the key
        /// is in another shard, which assigns the id only after the commit.
        receipt: Receipt,
    },
}

/// The result of a committed interactive transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed<T> {
    /// The value that the transaction closure returned.
    pub value: T,
    /// The details of the commit, or `None` if the transaction wrote nothing.
    pub outcome: Option<TransactionOutcome>,
    /// The number of attempts, including the successful one.
    pub attempts: u32,
}

impl TransactionOutcome {
    pub(super) fn from_wire(
        wire: wire::TransactResponse,
        via: &wire::ServedBy,
    ) -> Result<Self, Error> {
        let served_by = wire.served_by.unwrap_or_else(|| via.clone());
        let results = wire.results.into_iter();
        Ok(Self {
            succeeded: wire.succeeded,
            results: results
                .map(|result| ActionOutcome::from_wire(result, &served_by))
                .collect::<Result<_, _>>()?,
            parts: wire.parts,
            mode: wire.mode,
            zones: wire.zones,
            degraded: wire.degraded,
            op_id: wire.op_id.as_ref().and_then(OpId::from_wire),
            repeated: wire.repeated,
            served_by: served_by.into(),
        })
    }
}

impl ActionOutcome {
    fn from_wire(wire: wire::ActionResult, served_by: &wire::ServedBy) -> Result<Self, Error> {
        use wire::action_result::Result as Wire;
        match wire.result {
            Some(Wire::Get(mut get)) => {
                get.served_by.get_or_insert_with(|| served_by.clone());
                Ok(Self::Got(Versions::from_wire(wire.key, get)))
            }
            Some(Wire::Write(receipt)) => Ok(Self::Written {
                key: wire.key,
                receipt: receipt.into(),
            }),
            None => Err(Error::bad_response(
                "invalid response from the node: one of the transaction's reads or writes has an empty result",
            )),
        }
    }
}
