//! The `append` and `rw` workloads: interactive transactions on lists and on registers. Each
//! transaction has one to four operations on a few keys, so that transactions span shards.
//!
//! A list is stored in one key, as comma-separated elements. An append reads the list and writes it
//! back in the same transaction. Transactions are not retried: each transaction in the history is
//! one attempt, and a conflict is recorded as a failure.

use std::sync::Arc;
use std::time::Duration;

use meridian_client::{Error, Txn as Attempt, TxnOptions};
use rand::rngs::SmallRng;

use super::crew::{self, Worker};
use super::pool::Pool;
use super::session::{Session, status_of};
use crate::histories::journal::Process;
use crate::histories::transactions::Keys;
use crate::serial::{MicroOp, Status, Txn};
use crate::sim::rng::Draw;

/// The default number of keys in use at any time.
const KEYS: u64 = 12;
/// The maximum number of operations in a transaction.
const STEPS_MAX: u64 = 4;
const DURATION_MAX: Duration = Duration::from_secs(5);

struct Client {
    session: Session,
    keys: Keys,
    process: Process,
    rng: SmallRng,
    pool: Arc<Pool>,
}

/// Runs the workload until the session is stopped, and returns all transactions. `keys` selects
/// lists or registers.
pub async fn drive(session: &Session, keys: Keys) -> Result<Vec<Txn>, String> {
    let pool = Arc::new(Pool::new(session.settings.keys.unwrap_or(KEYS)));
    let clients = session.settings.clients;
    let workers = (0..clients).map(|number| Client {
        session: session.at(number),
        keys,
        process: Process::first(number, clients),
        rng: session.streams().stream("transactions", number),
        pool: Arc::clone(&pool),
    });
    crew::run(session, workers.collect()).await
}

impl Worker for Client {
    type Record = Txn;

    async fn step(&mut self) -> (Txn, Status) {
        let steps = self.rng.between(1, STEPS_MAX + 1);
        let mut ops: Vec<MicroOp> = (0..steps).map(|_| self.ask()).collect();
        let process = self.process.number();
        let invoke_ns = self.session.now_ns();
        let is_write = ops.iter().any(|op| op.written().is_some());
        let (status, ended) = self.attempt(&mut ops).await;
        let ended = ended.as_ref().map(|()| false);
        self.session.tried(is_write, invoke_ns, ended);
        if status != Status::Ok {
            for op in &mut ops {
                *op = op.asked();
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

impl Client {
    fn ask(&mut self) -> MicroOp {
        let is_write = self.rng.chance(0.5);
        let key = self.pool.key(&mut self.rng, is_write);
        match (self.keys, is_write) {
            (Keys::Lists, true) => MicroOp::Append {
                key,
                value: self.pool.value(),
            },
            (Keys::Lists, false) => MicroOp::ReadList { key, list: None },
            (Keys::Registers, true) => MicroOp::Write {
                key,
                value: self.pool.value(),
            },
            (Keys::Registers, false) => MicroOp::ReadRegister { key, value: None },
        }
    }

    /// Executes `ops` in one transaction and commits it. An error before the commit is a definite
    /// failure, because nothing can have taken effect yet.
    async fn attempt(&self, ops: &mut [MicroOp]) -> (Status, Result<(), Error>) {
        let options = TxnOptions {
            duration_max: DURATION_MAX,
            ..TxnOptions::default()
        };
        let txn = self.session.client.begin(&options);
        for op in ops {
            let executed = self.execute(&txn, op).await;
            if executed.is_err() {
                return (Status::Fail, executed);
            }
        }
        match txn.commit().await {
            Ok(_committed) => (Status::Ok, Ok(())),
            Err(error) => (status_of(&error), Err(error)),
        }
    }

    async fn execute(&self, txn: &Attempt, op: &mut MicroOp) -> Result<(), Error> {
        let name = self.session.key("t", op.key());
        match op {
            MicroOp::Write { value, .. } => txn.put(name, value.to_string()),
            MicroOp::Append { value, .. } => {
                let list = self.text(txn, &name).await?;
                let longer =
                    list.map_or_else(|| value.to_string(), |list| format!("{list},{value}"));
                txn.put(name, longer)
            }
            MicroOp::ReadList { list, .. } => {
                let found = self.text(txn, &name).await?;
                *list = Some(self.numbers(found.as_deref()));
                Ok(())
            }
            MicroOp::ReadRegister { value, .. } => {
                let found = self.text(txn, &name).await?;
                *value = Some(self.numbers(found.as_deref()).first().copied());
                Ok(())
            }
        }
    }

    async fn text(&self, txn: &Attempt, name: &str) -> Result<Option<String>, Error> {
        let versions = txn.get(name.to_owned()).await?;
        Ok(self.session.value(&versions))
    }

    fn numbers(&self, text: Option<&str>) -> Vec<u64> {
        let Some(text) = text else {
            return Vec::new();
        };
        let parsed: Option<Vec<u64>> = text.split(',').map(|number| number.parse().ok()).collect();
        if parsed.is_none() {
            self.session
                .note_strange(format!("read a value that no client wrote: {text:?}"));
        }
        parsed.unwrap_or_default()
    }
}
