//! One-shot transactions, which are sent as a single request: comparisons, the actions to run if
//! they all hold, and the actions to run otherwise.

use std::time::Instant;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;
use wire::operation::Operation;
use wire::outcome::Outcome;

use super::buffered_write::BufferedWrite;
use super::conflict_retry::{is_conflict, wait_before_restart};
use super::options::TxnOptions;
use super::outcome::TransactionOutcome;
use super::ttl_change::TtlChange;
use crate::calls::client::{Client, wrong_result_type};
use crate::keys::key_operations::copy_bytes;
use crate::values::error::Error;
use crate::values::options::{Intent, WriteLevel};
use crate::values::tokens_and_op_ids::{Context, OpId};

/// A condition on one key in a [`Transaction`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Compare {
    /// Requires that the key does not exist.
    Absent(Bytes),
    /// Requires that the key exists.
    Exists(Bytes),
    /// Requires that the key has exactly one version, with the given value.
    Value {
        /// The key to check.
        key: Bytes,
        /// The expected value.
        value: Bytes,
    },
    /// Requires that a causal context covers every sibling of the key, which means that the key has
    /// no newer version.
    Context {
        /// The key to check.
        key: Bytes,
        /// A context returned by a read or write of the same key.
        context: Context,
    },
}

impl Compare {
    /// Returns the condition that the key does not exist.
    pub fn absent(key: impl Into<Bytes>) -> Self {
        Self::Absent(key.into())
    }

    /// Returns the condition that the key exists.
    pub fn exists(key: impl Into<Bytes>) -> Self {
        Self::Exists(key.into())
    }

    /// Returns the condition that the key has exactly one version, with this value.
    pub fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::Value {
            key: key.into(),
            value: value.into(),
        }
    }

    /// Returns the condition that `context` covers every sibling of the key.
    pub fn context(key: impl Into<Bytes>, context: Context) -> Self {
        Self::Context {
            key: key.into(),
            context,
        }
    }

    fn to_wire(&self) -> wire::Compare {
        use wire::compare::Compare as Wire;
        let compare = match self.clone() {
            Self::Absent(key) => Wire::Absent(key),
            Self::Exists(key) => Wire::Exists(key),
            Self::Value { key, value } => Wire::Value(wire::ValueIs { key, value }),
            Self::Context { key, context } => Wire::Context(wire::ContextIs {
                key,
                context: context.as_bytes().clone(),
            }),
        };
        wire::Compare {
            compare: Some(compare),
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            Self::Absent(key) | Self::Exists(key) => key.len(),
            Self::Value { key, value } => key.len() + value.len(),
            Self::Context { key, context } => key.len() + context.as_bytes().len(),
        }
    }
}

/// A read or write of one key in a [`Transaction`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reads a key. The result does not include the transaction's own writes.
    Get(Bytes),
    /// Stores a value.
    Put {
        /// The key to write.
        key: Bytes,
        /// The value to store.
        value: Bytes,
        /// Selects the versions to replace, or sets a condition for the write. If the condition is
        /// not met, the whole transaction is rejected.
        intent: Intent,
    },
    /// Deletes a key.
    Delete {
        /// The key to delete.
        key: Bytes,
        /// Selects the versions to delete, or sets a condition for the delete. If the condition is
        /// not met, the whole transaction is rejected.
        intent: Intent,
    },
}

impl Action {
    /// Returns an action that reads a key.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self::Get(key.into())
    }

    /// Returns an action that stores a value unconditionally.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::Put {
            key: key.into(),
            value: value.into(),
            intent: Intent::Blind,
        }
    }

    /// Returns an action that deletes a key unconditionally.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::Delete {
            key: key.into(),
            intent: Intent::Blind,
        }
    }

    pub(super) fn to_wire(&self) -> wire::Action {
        use wire::action::Action as Wire;
        let action = match self.clone() {
            Self::Get(key) => Wire::Get(wire::Get {
                key,
                ..wire::Get::default()
            }),
            Self::Put { key, value, intent } => {
                let intent = intent.to_wire();
                Wire::Put(wire::Put {
                    key,
                    value,
                    intent: intent.intent,
                    context: intent.context,
                    expected: intent.expected,
                    ..wire::Put::default()
                })
            }
            Self::Delete { key, intent } => {
                let intent = intent.to_wire();
                Wire::Delete(wire::Delete {
                    key,
                    intent: intent.intent,
                    context: intent.context,
                    expected: intent.expected,
                    ..wire::Delete::default()
                })
            }
        };
        wire::Action {
            action: Some(action),
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            Self::Get(key) => key.len(),
            Self::Put { key, value, intent } => key.len() + value.len() + intent.size_bytes(),
            Self::Delete { key, intent } => key.len() + intent.size_bytes(),
        }
    }
}

/// A one-shot transaction, similar to etcd's `Txn`. Execute it with [`Client::transact`].
///
/// If all comparisons are true, the `then` actions are executed atomically. If any is false, the
/// `otherwise` actions are executed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    compare: Vec<Compare>,
    then: Vec<Action>,
    otherwise: Vec<Action>,
    /// The counter increments, as key and amount, to execute if all comparisons are true.
    adds: Vec<(Bytes, i64)>,
    op_id: Option<OpId>,
    options: TxnOptions,
    level: WriteLevel,
}

impl Transaction {
    /// Creates an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a comparison that must be true for the `then` actions to be executed.
    #[must_use]
    pub fn when(mut self, compare: Compare) -> Self {
        self.compare.push(compare);
        self
    }

    /// Adds an action to execute if all comparisons are true. Each key may be written at most once.
    #[must_use]
    pub fn then(mut self, action: Action) -> Self {
        self.then.push(action);
        self
    }

    /// Adds `by` to a counter if all comparisons are true. Adds are executed after the other `then`
    /// actions.
    #[must_use]
    pub fn then_add(mut self, key: impl AsRef<[u8]>, by: i64) -> Self {
        self.adds.push((copy_bytes(key), by));
        self
    }

    /// Adds an action to execute if a comparison is false. Without such actions, a false comparison
    /// fails with `CONFLICT`.
    #[must_use]
    pub fn otherwise(mut self, action: Action) -> Self {
        self.otherwise.push(action);
        self
    }

    /// Sets the op id, to retry an earlier transaction whose outcome is unknown.
    #[must_use]
    pub const fn op_id(mut self, op_id: OpId) -> Self {
        self.op_id = Some(op_id);
        self
    }

    /// Sets the number of zones that must have all writes of the transaction before it is acknowledged.
    /// `LEVEL_NOT_REACHED` means that it has committed, and that fewer zones confirmed it in time.
    #[must_use]
    pub const fn level(mut self, level: WriteLevel) -> Self {
        self.level = level;
        self
    }

    /// Sets the size limits of the transaction. `duration_max` and `attempts_max` are ignored.
    #[must_use]
    pub const fn options(mut self, options: TxnOptions) -> Self {
        self.options = options;
        self
    }

    fn check_limits(&self) -> Result<(), Error> {
        let actions = || self.then.iter().chain(&self.otherwise);
        let bytes = self.compare.iter().map(Compare::size_bytes).sum::<usize>()
            + actions().map(Action::size_bytes).sum::<usize>()
            + self.adds.iter().map(|(key, _)| key.len()).sum::<usize>();
        let operations = self.compare.len() + actions().count() + self.adds.len();
        self.options.check(operations, bytes)
    }

    pub(crate) fn to_wire(&self) -> wire::Transact {
        let actions = |list: &[Action]| list.iter().map(Action::to_wire).collect();
        let mut then: Vec<wire::Action> = actions(&self.then);
        then.extend(self.adds.iter().map(|(key, by)| {
            BufferedWrite::Add(*by, TtlChange::Keep).to_action(
                key.clone(),
                wire::Intent::Blind,
                None,
            )
        }));
        wire::Transact {
            compare: self.compare.iter().map(Compare::to_wire).collect(),
            then,
            otherwise: actions(&self.otherwise),
            op_id: self.op_id.map(OpId::to_wire),
        }
        .with_level(self.level.to_wire())
    }
}

impl Client {
    /// Executes a one-shot transaction atomically. If an attempt gets no response, it is retried
    /// with the same op id.
    ///
    /// A transaction without comparisons is also retried after `CONFLICT`, within the default
    /// limits of [`TxnOptions`], because the only possible cause is a concurrent transaction. With
    /// comparisons, `CONFLICT` is returned to the caller, because it can mean that a comparison was
    /// false.
    pub async fn transact(&self, transaction: Transaction) -> Result<TransactionOutcome, Error> {
        transaction.check_limits()?;
        let wire = transaction.to_wire();
        if !wire.compare.is_empty() {
            return self.transact_wire(wire).await;
        }
        self.transact_until_unlocked(wire).await
    }

    /// Deletes all versions of a key that this zone has, and returns whether the key existed.
    ///
    /// It is a transaction, so it fails over to another zone only in a `sync` keyspace.
    pub async fn delete_if_exists(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = copy_bytes(key);
        let delete = Action::Delete {
            key: key.clone(),
            intent: Intent::Overwrite,
        };
        let transaction = Transaction::new()
            .when(Compare::Exists(key.clone()))
            .then(delete)
            .otherwise(Action::Get(key));
        Ok(self
            .transact_until_unlocked(transaction.to_wire())
            .await?
            .succeeded)
    }

    /// Executes a transaction that only the lock of another transaction can fail with `CONFLICT`, and retries it in that case.
    async fn transact_until_unlocked(
        &self,
        wire: wire::Transact,
    ) -> Result<TransactionOutcome, Error> {
        let options = TxnOptions::default();
        let deadline = Instant::now() + options.duration_max;
        let mut attempts = 1;
        loop {
            match self.transact_wire(wire.clone()).await {
                Err(error) if is_conflict(&error) => {
                    attempts = wait_before_restart(error, attempts, &options, deadline).await?;
                }
                result => return result,
            }
        }
    }

    pub(super) async fn transact_wire(
        &self,
        transact: wire::Transact,
    ) -> Result<TransactionOutcome, Error> {
        // A new op id names a shard of the transaction only if the client knows the number of shards.
        let is_op_id_new = transact.op_id.is_none();
        if is_op_id_new
            && self
                .inner()
                .routes()
                .shard_count(self.keyspace_name())
                .is_none()
            && let Err(error) = Box::pin(self.inner().refresh()).await
        {
            tracing::debug!(%error, "failed to refresh the cluster topology");
        }

        let operation = Operation::Transact(transact);
        let (outcome, via) = self.operate_with_node(operation).await?;
        match outcome {
            Outcome::Transact(response) => {
                if is_op_id_new && is_decided_elsewhere(&response) {
                    self.inner().refresh_after_wrong_hint();
                }
                TransactionOutcome::from_wire(response, &via)
            }
            Outcome::Get(_)
            | Outcome::Write(_)
            | Outcome::Scan(_)
            | Outcome::Validate(_)
            | Outcome::Error(_) => Err(wrong_result_type()),
        }
    }
}

/// Returns whether a transaction has written, but not in its anchor. The keyspace may then have been split.
fn is_decided_elsewhere(response: &wire::TransactResponse) -> bool {
    let mut receipts = response
        .results
        .iter()
        .filter_map(|result| match &result.result {
            Some(wire::action_result::Result::Write(receipt)) => Some(receipt),
            Some(wire::action_result::Result::Get(_)) | None => None,
        });
    receipts.next().is_some_and(|first| first.dot.is_none())
}
