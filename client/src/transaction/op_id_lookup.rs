//! Keeps the retry of a transaction from reporting a result that its body has computed from the effect of the first call.
//!
//! The op id that a caller has supplied is looked up before the first read, and again when the transaction ends, because
//! the first call may still have been in flight. A generated op id needs neither.

use meridian_proto::kv::v1 as wire;

use crate::calls::client::Client;
use crate::reason;
use crate::values::error::Error;
use crate::values::tokens_and_op_ids::OpId;

/// What an attempt knows about an earlier call of its transaction.
#[derive(Clone, Copy, Default)]
pub(super) struct EarlierCall {
    /// The op id, if the caller has supplied it.
    pub(super) op_id: Option<OpId>,
    /// Whether this attempt has looked it up.
    pub(super) is_looked_up: bool,
    /// Whether the commit stores the reads, and a repeat returns them.
    pub(super) returns_first_reads: bool,
}

impl EarlierCall {
    /// Returns the op id whose repeat must fail.
    pub(super) fn guarded_op_id(self) -> Option<OpId> {
        self.op_id.filter(|_| !self.returns_first_reads)
    }
}

impl Client {
    /// Fails with `ALREADY_APPLIED` if a transaction has committed with `op_id`.
    pub(super) async fn check_uncommitted(&self, op_id: OpId) -> Result<(), Error> {
        let lookup = wire::Transact {
            op_id: Some(op_id.to_wire()),
            ..wire::Transact::default()
        };
        match self.transact_wire(lookup).await {
            Ok(outcome) if outcome.repeated => Err(Error::already_applied(op_id)),
            Ok(_) => Ok(()),
            // A node of the previous release recognizes a repeat only at its commit.
            Err(error)
                if error.reason() == reason::INVALID_ARGUMENT && !error.is_zone_not_served() =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}
