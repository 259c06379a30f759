//! The `append` and `rw` workloads: interactive transactions on lists and on registers. Each
//! transaction has one to four operations on a few keys, so that transactions span shards.
//!
//! A list is stored in one key, as comma-separated elements. An append reads the list and writes it
//! back in the same transaction. Transactions are not retried: each transaction in the history is
//! one attempt, and a conflict is recorded as a failure.

use std::sync::Arc;
use std::time::Duration;

use meridian_client::{Error, Txn as Attempt, TxnOptions};
use meridian_sim::rng::RandomDraws;
use meridian_sim::serializability::{MicroOp, OperationStatus, Txn};
use rand::rngs::SmallRng;

use super::key_pool::KeyPool;
use super::session::{WorkloadSession, write_status};
use super::workers::{self, Worker};
use crate::histories::jepsen_log::JepsenProcess;
use crate::histories::transactions::KeyType;

/// The default number of keys in use at any time.
const DEFAULT_KEYS: u64 = 12;
/// The maximum number of operations in a transaction.
const TXN_OPS_MAX: u64 = 4;
const TXN_DURATION_MAX: Duration = Duration::from_secs(5);

struct TxnWorker {
    session: WorkloadSession,
    keys: KeyType,
    process: JepsenProcess,
    rng: SmallRng,
    pool: Arc<KeyPool>,
}

/// Runs the transaction workload until `session` is stopped, and returns all transactions. `keys`
/// selects whether each key holds a list that is appended to, or a register that is overwritten.
pub async fn drive(session: &WorkloadSession, keys: KeyType) -> Result<Vec<Txn>, String> {
    let pool = Arc::new(KeyPool::new(session.settings.keys.unwrap_or(DEFAULT_KEYS)));
    let clients = session.settings.clients;
    let workers = (0..clients).map(|number| TxnWorker {
        session: session.for_client(number),
        keys,
        process: JepsenProcess::first(number, clients),
        rng: session.streams().stream("transactions", number),
        pool: Arc::clone(&pool),
    });
    workers::run(session, workers.collect()).await
}

impl Worker for TxnWorker {
    type Record = Txn;

    async fn step(&mut self) -> (Txn, OperationStatus) {
        let op_count = self.rng.between(1, TXN_OPS_MAX + 1);
        let mut ops: Vec<MicroOp> = (0..op_count).map(|_| self.random_op()).collect();
        let process = self.process.number();
        let invoke_ns = self.session.now_ns();
        let is_write = ops.iter().any(|op| op.written().is_some());
        let (status, outcome) = self.try_transaction(&mut ops).await;
        let outcome = outcome.as_ref().map(|()| false);
        self.session.record_sample(is_write, invoke_ns, outcome);
        if status != OperationStatus::Ok {
            for op in &mut ops {
                *op = op.without_result();
            }
        }
        let txn = Txn {
            process,
            invoke_ns,
            complete_ns: Some(self.session.now_ns()),
            status,
            ops,
        };
        self.process = self.process.after(status);
        (txn, status)
    }
}

impl TxnWorker {
    fn random_op(&mut self) -> MicroOp {
        let is_write = self.rng.chance(0.5);
        let key = self.pool.pick_key(&mut self.rng, is_write);
        match (self.keys, is_write) {
            (KeyType::Lists, true) => MicroOp::Append {
                key,
                value: self.pool.unique_value(),
            },
            (KeyType::Lists, false) => MicroOp::ReadList { key, list: None },
            (KeyType::Registers, true) => MicroOp::Write {
                key,
                value: self.pool.unique_value(),
            },
            (KeyType::Registers, false) => MicroOp::ReadRegister { key, value: None },
        }
    }

    /// Executes `ops` in one transaction and commits it. An error before the commit is a definite
    /// failure, because nothing can have taken effect yet.
    async fn try_transaction(&self, ops: &mut [MicroOp]) -> (OperationStatus, Result<(), Error>) {
        let options = TxnOptions {
            duration_max: TXN_DURATION_MAX,
            ..TxnOptions::default()
        };
        let txn = self.session.client.begin(&options);
        for op in ops {
            let executed = self.execute(&txn, op).await;
            if executed.is_err() {
                return (OperationStatus::Fail, executed);
            }
        }
        match txn.commit().await {
            Ok(_committed) => (OperationStatus::Ok, Ok(())),
            Err(error) => (write_status(&error), Err(error)),
        }
    }

    async fn execute(&self, txn: &Attempt, op: &mut MicroOp) -> Result<(), Error> {
        let name = self.session.key("t", op.key());
        match op {
            MicroOp::Write { value, .. } => txn.put(name, value.to_string()),
            MicroOp::Append { value, .. } => {
                let list = self.read_value(txn, &name).await?;
                let appended =
                    list.map_or_else(|| value.to_string(), |list| format!("{list},{value}"));
                txn.put(name, appended)
            }
            MicroOp::ReadList { list, .. } => {
                let found = self.read_value(txn, &name).await?;
                *list = Some(self.parse_numbers(found.as_deref()));
                Ok(())
            }
            MicroOp::ReadRegister { value, .. } => {
                let found = self.read_value(txn, &name).await?;
                *value = Some(self.parse_numbers(found.as_deref()).first().copied());
                Ok(())
            }
        }
    }

    async fn read_value(&self, txn: &Attempt, name: &str) -> Result<Option<String>, Error> {
        let versions = txn.get(name.to_owned()).await?;
        Ok(self.session.single_value(&versions))
    }

    fn parse_numbers(&self, text: Option<&str>) -> Vec<u64> {
        let Some(text) = text else {
            return Vec::new();
        };
        let parsed: Option<Vec<u64>> = text.split(',').map(|number| number.parse().ok()).collect();
        if parsed.is_none() {
            self.session
                .record_anomaly(format!("read a value that no client wrote: {text:?}"));
        }
        parsed.unwrap_or_default()
    }
}
