//! The register workload: puts, gets, compare-and-sets and deletes on a few keys.
//!
//! The client library retries an operation with the same op id, so one history record covers all
//! attempts. A compare-and-set expects the value that its client read last. Other clients may have
//! replaced that value since, so some compare-and-sets succeed and some fail.

use std::collections::BTreeMap;

use meridian_client::{Error, Intent, ReadLevel, ReadOptions, WriteOptions, Written};
use meridian_sim::rng::RandomDraws;
use meridian_sim::serializability::OperationStatus;
use rand::rngs::SmallRng;

use super::session::{WorkloadSession, write_status};
use super::workers::{self, Worker};
use crate::histories::registers::{RecordStatus, RegisterOp, RegisterRecord};

/// The minimum number of keys if `--keys` is not given. With many clients, the default grows to one
/// key per `CLIENTS_PER_KEY` clients, because with more concurrent writers per key the
/// linearizability checker cannot reach a result.
const DEFAULT_KEYS_MIN: u64 = 5;
const CLIENTS_PER_KEY: u64 = 2;
/// The number of reads per ten operations in the default operation mix.
const READS_IN_TEN: u64 = 4;

struct RegisterWorker {
    session: WorkloadSession,
    number: u64,
    rng: SmallRng,
    sequence: u64,
    /// The read level of this client's gets.
    level: ReadLevel,
    /// The value that this client read last, by key.
    last_read: BTreeMap<u64, String>,
}

/// Runs the workload until the session is stopped, and returns all operations. Gets use the read
/// level `level`.
pub async fn drive(
    session: &WorkloadSession,
    level: ReadLevel,
) -> Result<Vec<RegisterRecord>, String> {
    let workers = (0..session.settings.clients).map(|number| RegisterWorker {
        session: session.for_client(number),
        number,
        rng: session.streams().stream("register", number),
        sequence: 0,
        level,
        last_read: BTreeMap::new(),
    });
    workers::run(session, workers.collect()).await
}

impl Worker for RegisterWorker {
    type Record = RegisterRecord;

    async fn step(&mut self) -> (RegisterRecord, OperationStatus) {
        let settings = &self.session.settings;
        let keys = DEFAULT_KEYS_MIN.max(settings.clients / CLIENTS_PER_KEY);
        let key = self.rng.between(0, settings.keys.unwrap_or(keys).max(1));
        let mut record = self.next_operation(key);
        let name = self.session.key("r", &record.key);
        record.call = self.session.now_ns();
        let status = match record.op {
            RegisterOp::Get => self.get(key, name, &mut record).await,
            RegisterOp::Put | RegisterOp::Cas | RegisterOp::Del => self.write(name, &record).await,
        };
        record.returned = Some(self.session.now_ns());
        record.status = match status {
            OperationStatus::Ok => RecordStatus::Ok,
            OperationStatus::Fail => RecordStatus::Fail,
            OperationStatus::Info => RecordStatus::Info,
        };
        (record, status)
    }
}

impl RegisterWorker {
    /// Draws a number below ten that selects the next operation. A number below [`READS_IN_TEN`]
    /// selects a read.
    fn draw_op_number(&mut self) -> u64 {
        match self.session.settings.writes_percent {
            None => self.rng.between(0, 10),
            Some(writes) if self.rng.between(0, 100) < writes => self.rng.between(READS_IN_TEN, 10),
            Some(_) => 0,
        }
    }

    fn next_operation(&mut self, key: u64) -> RegisterRecord {
        let expected = self.last_read.get(&key).cloned();
        let op = match (self.draw_op_number(), &expected) {
            (0..READS_IN_TEN, _) => RegisterOp::Get,
            (4..=5, Some(_)) => RegisterOp::Cas,
            (9, _) => RegisterOp::Del,
            (_, _) => RegisterOp::Put,
        };
        self.sequence += 1;
        let is_write = matches!(op, RegisterOp::Put | RegisterOp::Cas);
        RegisterRecord {
            client: self.number,
            op,
            key: format!("r{key}"),
            value: is_write.then(|| format!("{}.{}", self.number, self.sequence)),
            expected: expected.filter(|_| op == RegisterOp::Cas),
            call: 0,
            returned: None,
            status: RecordStatus::Info,
            output: None,
            found: None,
        }
    }

    /// Reads a key and stores the result in `record`. A read has no effect, so a read without a
    /// response is recorded as failed.
    async fn get(
        &mut self,
        key: u64,
        name: String,
        record: &mut RegisterRecord,
    ) -> OperationStatus {
        let options = ReadOptions::level(self.level);
        let read = self.session.client.get(name, &options).await;
        let outcome = read.as_ref().map(meridian_client::Versions::in_conflict);
        self.session.record_sample(false, record.call, outcome);
        let Ok(versions) = read else {
            return OperationStatus::Fail;
        };
        let value = self.session.single_value(&versions);
        record.found = Some(value.is_some());
        match &value {
            Some(value) => self.last_read.insert(key, value.clone()),
            None => self.last_read.remove(&key),
        };
        record.output = value;
        OperationStatus::Ok
    }

    async fn write(&self, name: String, record: &RegisterRecord) -> OperationStatus {
        let result = self.send(name, record).await;
        let outcome = result.as_ref().map(|_receipt| false);
        self.session.record_sample(true, record.call, outcome);
        match result {
            Ok(_receipt) => OperationStatus::Ok,
            Err(error) => write_status(&error),
        }
    }

    async fn send(&self, name: String, record: &RegisterRecord) -> Result<Written, Error> {
        let value = record.value.clone().unwrap_or_default();
        let intent = match &record.expected {
            Some(expected) => Intent::IfValue(expected.clone().into()),
            None => Intent::Overwrite,
        };
        let options = WriteOptions {
            intent,
            ..WriteOptions::default()
        };
        match record.op {
            RegisterOp::Del => self.session.client.delete(name, &options).await,
            RegisterOp::Put | RegisterOp::Cas | RegisterOp::Get => {
                self.session.client.put(name, value, &options).await
            }
        }
    }
}
