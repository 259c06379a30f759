//! The end of an attempt, and its relation to other attempts with the same op id.

use meridian_proto::kv::v1 as wire;

use super::{Txn, TxnState};
use crate::transaction::one_shot::Action;
use crate::transaction::options::OPERATIONS_MAX;
use crate::transaction::outcome::{Committed, TransactionOutcome};
use crate::transaction::read_set::read_conflict_error;
use crate::values::error::{Effect, Error};
use crate::values::options::WriteLevel;
use crate::values::tokens_and_op_ids::OpId;

/// The most that a node stores of the reads of a transaction.
const STORED_READS_BYTES_MAX: usize = 256 << 10;

impl Txn {
    /// Applies all buffered writes atomically. Fails with `CONFLICT`, without effect, if any data
    /// that was read has changed.
    ///
    /// A transaction without writes needs no commit request, because its reads were consistent when
    /// the last one was served.
    ///
    /// If the error's effect is unknown, the transaction may have been committed. [`Error::op_id`]
    /// then identifies the commit.
    pub async fn commit(self) -> Result<Committed<()>, Error> {
        let transact = match self.prepare_commit().await {
            Ok(transact) => transact,
            Err(error) => return Err(Box::pin(self.explain(error)).await),
        };
        let earlier = self.state().earlier;
        if transact.then.is_empty() {
            if let Some(op_id) = earlier.guarded_op_id() {
                Box::pin(self.client.check_uncommitted(op_id)).await?;
            }
            return Ok(committed(None));
        }

        // The request has no `otherwise` actions, so an earlier attempt must have executed the `then` actions.
        let outcome = self.client.transact_wire(transact).await?;
        match earlier.guarded_op_id() {
            Some(op_id) if outcome.repeated => Err(Error::already_applied(op_id)),
            _ if outcome.succeeded || outcome.repeated => Ok(committed(Some(outcome))),
            _ => Err(read_conflict_error()),
        }
    }

    /// Makes the remaining reads, marks the transaction as ended and returns the commit request.
    async fn prepare_commit(&self) -> Result<wire::Transact, Error> {
        let keys = self.lock_if_active()?.writes.keys_with_kept_ttl();
        for key in keys {
            Box::pin(self.read_stored(key)).await?;
        }
        let unreserved = {
            let state = self.lock_if_active()?;
            state.contention.unreserved(&state.writes)
        };
        for key in unreserved {
            Box::pin(self.get_in_turn(&key)).await?;
        }

        let needs_validation = self.lock_if_active()?.reads.has_unvalidated_reads();
        let transact = self.lock_if_active()?.finish();
        if transact.then.is_empty() && needs_validation {
            self.validate_reads(transact.compare.clone()).await?;
        }
        Ok(transact)
    }

    /// Sets the number of zones that must have all writes of the transaction before its commit is
    /// acknowledged. See [`Transaction::level`](crate::Transaction::level).
    pub fn set_level(&self, level: WriteLevel) {
        self.state().level = level;
    }

    /// Sets the op id of the commit, to retry a transaction whose outcome is unknown ([`Error::op_id`]). If that one has
    /// committed, the first read or the commit fails with `ALREADY_APPLIED`. The retry may write other keys.
    pub fn set_op_id(&self, op_id: OpId) {
        let mut state = self.state();
        (state.contention.op_id, state.earlier.op_id) = (Some(op_id), Some(op_id));
    }

    /// Stores the keys that the transaction reads with its op id. A repeat then commits as
    /// [`repeated`](TransactionOutcome::repeated), and its results have the first call's reads, up to 256 KiB.
    ///
    /// Use it only if the writes do not depend on the reads, and discard what a repeat has read.
    pub fn return_first_reads(&self) {
        self.state().earlier.returns_first_reads = true;
    }

    /// Fails with `ALREADY_APPLIED` if a transaction has committed with the [op id](Txn::set_op_id). The first read does so
    /// by itself.
    pub async fn check_op_id(&self) -> Result<(), Error> {
        let earlier = self.state().earlier;
        if let Some(op_id) = earlier.guarded_op_id().filter(|_| !earlier.is_looked_up) {
            self.client.check_uncommitted(op_id).await?;
            self.state().earlier.is_looked_up = true;
        }
        Ok(())
    }

    /// Makes this attempt continue `lost`, which has failed with `CONFLICT`. It then takes turns with other clients at the
    /// keys that may have caused that. [`Client::txn`](crate::Client::txn) does so by itself.
    pub fn continue_from(&self, lost: &Self) {
        let contention = {
            let mut state = lost.state();
            state.contention.end_turns(false);
            state.contention.after_loss(&state.reads, &state.writes)
        };
        self.state().contention = contention;
    }

    /// Aborts the transaction and discards its buffered writes.
    pub fn abort(self) {
        self.state().end(ended_error());
    }

    /// Like [`Txn::abort`], but fails with `ALREADY_APPLIED` if a transaction has committed with the
    /// [op id](Txn::set_op_id). The reason to abort may then be the effect of that one.
    pub async fn abort_checked(self) -> Result<(), Error> {
        let op_id = self.state().earlier.op_id;
        self.state().end(ended_error());
        match op_id {
            Some(op_id) => self.client.check_uncommitted(op_id).await,
            None => Ok(()),
        }
    }

    /// Returns the error to report for an attempt that has failed before its commit.
    pub(in crate::transaction) async fn explain(&self, error: Error) -> Error {
        let op_id = self.state().earlier.op_id;
        match op_id.filter(|_| error.effect() == Effect::None) {
            Some(op_id) => self
                .client
                .check_uncommitted(op_id)
                .await
                .err()
                .unwrap_or(error),
            None => error,
        }
    }

    /// Corrects the effect of a read's error, if an earlier call may have committed.
    pub(super) fn reviewed<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        result.map_err(|error| error.for_retry_of(self.state().earlier.op_id))
    }
}

impl TxnState {
    /// Marks the transaction as ended and returns the commit request.
    fn finish(&mut self) -> wire::Transact {
        self.end_error = Some(ended_error());
        let (compare, mut then) = (self.reads.comparisons(), self.writes.actions(&self.reads));
        self.contention.end_turns(!then.is_empty());
        if self.earlier.returns_first_reads && !then.is_empty() {
            then.extend(
                self.reads_to_store(OPERATIONS_MAX.saturating_sub(compare.len() + then.len())),
            );
        }

        wire::Transact {
            compare,
            then,
            otherwise: Vec::new(),
            op_id: self.contention.op_id.map(OpId::to_wire),
        }
        .with_level(self.level.to_wire())
    }

    /// Returns a get for each key that was read as one value, or none if they are too many or too large.
    fn reads_to_store(&self, count_max: usize) -> Vec<wire::Action> {
        // The commit returns a collection that it changes without its members.
        let keeps_members =
            |key: &&bytes::Bytes| !self.writes.member_ops(key).is_ok_and(|ops| !ops.is_empty());
        let keys = self.reads.keys().filter(keeps_members);
        let entries: Vec<_> = keys.filter_map(|key| self.reads.entry(key)).collect();

        let values = entries
            .iter()
            .flat_map(|entry| entry.values().chain([&entry.key]));
        let fits = entries.len() <= count_max
            && values.map(bytes::Bytes::len).sum::<usize>() <= STORED_READS_BYTES_MAX;
        let gets = entries
            .iter()
            .map(|entry| Action::Get(entry.key.clone()).to_wire());
        gets.filter(|_| fits).collect()
    }
}

fn ended_error() -> Error {
    Error::invalid(
        "the transaction has ended (commit or abort was already called): start a new transaction",
    )
}

const fn committed(outcome: Option<TransactionOutcome>) -> Committed<()> {
    Committed {
        value: (),
        outcome,
        attempts: 1,
    }
}
