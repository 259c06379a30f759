//! Simulated clients that run transactions, and the checks for anomalies that they must never
//! observe.
//!
//! * `program` defines the operations of each transaction.
//! * `execution` turns a program into a sequence of requests.
//! * `read_stamps` handles the stamps (log indexes of each key's last change) with which a
//!   transaction validates its reads.
//! * `anomaly_checks` verifies the results.
//!
//! `workloads::transactions` sends the requests and receives the responses. The checkers for transaction
//! histories are in `serializability`.

pub mod anomaly_checks;
pub mod execution;
pub mod program;
pub mod read_stamps;
pub mod value_encoding;

use meridian_causal::OpId;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::rng::{MS, RandomDraws};
use crate::scenario::WorkloadProfile;
use execution::TxnExecution;
use program::TxnProgram;

/// A simulated client that runs one transaction after the other.
#[derive(Debug)]
pub struct TxnClient {
    /// The index of the client among the transaction clients of all zones.
    pub index: usize,
    /// The zero-based index of the client's zone.
    pub zone: usize,
    /// The zone whose keys the client uses. This is its own zone, or one zone shared by all clients
    /// if all zones form one linearizable store.
    pub key_zone: usize,
    /// The client's own random number generator.
    pub rng: SmallRng,
    /// The transaction in progress, if any.
    pub running: Option<TxnExecution>,
    /// The time at which the current transaction started.
    pub invoke_ns: u64,

    /// The number of the request whose response is awaited, or 0 while the client pauses.
    pub awaited_request: u32,
    /// The logical process id under which the client appears in the transaction history. As in
    /// Jepsen, it changes after each transaction with an unknown outcome.
    pub process: u64,
    values_written: u64,
    last_seen: u64,
    profile: WorkloadProfile,
}

impl TxnClient {
    /// Creates a client that has not run any transaction.
    pub fn new(
        index: usize,
        zone: usize,
        key_zone: usize,
        profile: WorkloadProfile,
        rng: SmallRng,
    ) -> Self {
        Self {
            index,
            zone,
            key_zone,
            rng,
            running: None,
            invoke_ns: 0,

            awaited_request: 0,
            process: u64::try_from(index).unwrap_or(0),
            values_written: 0,
            last_seen: 0,
            profile,
        }
    }

    /// Starts the next transaction.
    pub fn begin(&mut self, now: u64, stamp_ms: u64, shards: u16, timeout_ns: u64) {
        let index = u64::try_from(self.index).unwrap_or(0);
        let mut written = self.values_written;
        let next_value = || {
            written += 1;
            (index + 1) * 1_000_000 + written
        };
        let mut program = if self.profile.mix.is_some_and(|mix| mix.is_bank) {
            TxnProgram::draw_bank(&mut self.rng)
        } else {
            TxnProgram::draw(&mut self.rng, now, next_value)
        };
        self.values_written = written;
        if let TxnProgram::Swap { expected, .. } = &mut program {
            *expected = self.last_seen;
        }
        let op_id = OpId {
            stamp_ms,
            id: self.rng.random(),
        };
        self.invoke_ns = now;
        self.running = Some(TxnExecution::new(
            program,
            self.key_zone,
            shards,
            op_id,
            now + timeout_ns,
        ));
    }

    /// Remembers the last register value that a transaction read. The client's next
    /// compare-and-swap uses it as its expected value.
    pub fn remember_register(&mut self, txn: &TxnExecution) {
        // The reads of an earlier attempt are too old to predict the register's value.
        if txn.has_stored_reads {
            return;
        }
        let seen = txn
            .reads
            .iter()
            .filter_map(|read| value_encoding::decode_register(&read.set))
            .next_back();
        self.last_seen = seen.unwrap_or(self.last_seen);
    }

    /// Returns a random pause before the next transaction.
    pub fn think_ns(&mut self) -> u64 {
        self.rng.exponential(self.profile.txn_think_ns)
    }

    /// Returns a random delay before a request is retried.
    pub fn backoff_ns(&mut self) -> u64 {
        self.rng.between(10 * MS, 150 * MS)
    }
}
