//! Checks the results of simulated transactions against strict serializability.
//!
//! Transactions on lists and registers are passed to the dependency cycle checker. The other
//! workloads each have a known state that no reader may ever observe:
//! * bank accounts: a wrong total;
//! * pairs of balances: a negative sum (write skew);
//! * key groups that may hold only one key: several keys (phantoms);
//! * groups of write-once keys: two readers that see the writes in opposite orders (long forks).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::SiblingSet;
use meridian_core::ids::KeyspaceId;

use super::execution::TxnRead;
use super::program::{self, ACCOUNTS, KeyAccess, OPENING_BALANCE, TxnProgram};
use super::value_encoding;
use crate::keyspace_history::is_in_first_era;
use crate::serializability::{self, MicroOp, OperationStatus, Txn, bank, long_fork, write_skew};
use crate::violation::{CheckerResult, Violation};

/// The record of a finished transaction.
#[derive(Clone, Debug)]
pub struct TxnRecord {
    /// The zero-based index of the zone whose keys the transaction used. This is the client's zone,
    /// or one zone shared by all clients if all zones form one linearizable store.
    pub key_zone: usize,
    /// The zero-based index of the zone in which the transaction ran.
    pub client_zone: usize,
    /// The logical process id under which the client appears in the transaction history.
    pub process: u64,
    /// The time at which the transaction started.
    pub invoke_ns: u64,
    /// The time at which the client received the final response.
    pub complete_ns: Option<u64>,
    /// The outcome of the transaction.
    pub status: OperationStatus,
    /// The operations that the transaction was to perform.
    pub program: TxnProgram,
    /// The results of the transaction's reads.
    pub reads: Vec<TxnRead>,
    /// Whether all conditions (comparisons) of the transaction held.
    pub succeeded: bool,
    /// The oldest keyspace in which the transaction may have taken effect, and the newest keyspace
    /// that it was sent to. They can differ because a change of the replication policy replaces the
    /// keyspace with a new one.
    pub keyspaces: (KeyspaceId, KeyspaceId),
}

/// Returns the number that identifies list `key` to the serializability checker. Lists have even
/// numbers, and registers have odd numbers.
const fn list_number(key: u64) -> u64 {
    key * 2
}

const fn register_number(key: u64) -> u64 {
    key * 2 + 1
}

impl TxnRecord {
    fn sibling_set(&self, key: &[u8]) -> Option<&SiblingSet> {
        let read = self.reads.iter().find(|read| read.key == key);
        read.map(|read| &read.set)
    }

    fn register_read(&self, key: u64) -> MicroOp {
        let set = self.sibling_set(&program::register_key(self.key_zone, key));
        MicroOp::ReadRegister {
            key: register_number(key),
            value: set.map(value_encoding::decode_register),
        }
    }

    fn list_read(&self, key: u64) -> MicroOp {
        let set = self.sibling_set(&program::list_key(self.key_zone, key));
        MicroOp::ReadList {
            key: list_number(key),
            list: set.map(value_encoding::decode_list),
        }
    }

    /// Returns the transaction's operations on lists and registers.
    pub fn ops(&self) -> Vec<MicroOp> {
        let step = |step: &KeyAccess, is_list: bool| match (step.write, is_list) {
            (None, true) => self.list_read(step.key),
            (None, false) => self.register_read(step.key),
            (Some(value), true) => MicroOp::Append {
                key: list_number(step.key),
                value,
            },
            (Some(value), false) => MicroOp::Write {
                key: register_number(step.key),
                value,
            },
        };
        match &self.program {
            TxnProgram::Lists(_, steps) => steps.iter().map(|one| step(one, true)).collect(),
            TxnProgram::Registers(_, steps) => steps.iter().map(|one| step(one, false)).collect(),
            TxnProgram::Swap {
                key,
                expected,
                other,
                writes: [first, second],
            } => {
                if self.status == OperationStatus::Ok && !self.succeeded {
                    return vec![self.register_read(*key), self.register_read(*other)];
                }
                let read = MicroOp::ReadRegister {
                    key: register_number(*key),
                    value: (self.status == OperationStatus::Ok).then_some(Some(*expected)),
                };
                let write = |key, value| MicroOp::Write {
                    key: register_number(key),
                    value,
                };
                vec![read, write(*key, *first), write(*other, *second)]
            }
            TxnProgram::Transfer { .. }
            | TxnProgram::Audit(_)
            | TxnProgram::Withdraw { .. }
            | TxnProgram::ReadPair(..)
            | TxnProgram::Claim { .. }
            | TxnProgram::ScanGroup(_)
            | TxnProgram::ForkWrite { .. }
            | TxnProgram::ForkRead(..) => Vec::new(),
        }
    }

    /// Converts the record to the form that the serializability checker takes. Returns `None` if it
    /// has no operations on lists or registers.
    pub fn to_txn(&self) -> Option<Txn> {
        let ops = self.ops();
        (!ops.is_empty()).then_some(Txn {
            process: self.process,
            invoke_ns: self.invoke_ns,
            complete_ns: self.complete_ns,
            status: self.status,
            ops,
        })
    }

    fn succeeded_at(&self) -> Option<u64> {
        self.complete_ns
            .filter(|_| self.status == OperationStatus::Ok)
    }
}

/// Checks the transactions of a run for strict serializability. `records` contains the transactions
/// of all zones.
///
/// If a mirror was promoted to be the home zone, only the transactions on the keyspaces from before
/// that failover are checked. The promoted keyspace starts from a snapshot, and later receives the
/// writes that the snapshot was missing as siblings of its own writes.
///
/// The same happens to the writes of a zone that has lost its only disk, until it has recovered all
/// data from the other zones. Those zones are listed in `wiped_zones` and are skipped.
pub fn check_transactions(
    records: &[TxnRecord],
    first_promoted: Option<KeyspaceId>,
    wiped_zones: &BTreeSet<usize>,
) -> CheckerResult {
    let checked = records
        .iter()
        .filter_map(|one| in_first_era(one, first_promoted));
    let checked: Vec<Cow<'_, TxnRecord>> = checked.collect();
    let checked: Vec<&TxnRecord> = checked.iter().map(Cow::as_ref).collect();
    let zones = checked
        .iter()
        .map(|record| record.key_zone)
        .max()
        .unwrap_or(0);
    for zone in (0..=zones).filter(|zone| !wiped_zones.contains(zone)) {
        let in_zone: Vec<&TxnRecord> = checked
            .iter()
            .copied()
            .filter(|one| one.key_zone == zone)
            .collect();
        check_no_siblings(&in_zone)?;
        let txns: Vec<Txn> = in_zone.iter().filter_map(|one| one.to_txn()).collect();
        serializability::check(&txns)?;
        check_bank(&in_zone)?;
        serializability::findings_to_result(write_skew::find_anomalies(&pair_reads(&in_zone)))?;
        check_claims(&in_zone)?;
        serializability::findings_to_result(long_fork::find_anomalies(&fork_reads(&in_zone)))?;
    }
    Ok(())
}

/// Returns the transaction as it applies to the keyspaces from before the first failover, or `None`
/// if it does not involve them. `first_promoted` is the keyspace which that failover created from a
/// mirror.
///
/// A transaction that read from a later keyspace and was then sent to an earlier one may have taken
/// effect in the earlier one. It is returned with an unknown outcome and without reads.
pub fn in_first_era(
    record: &TxnRecord,
    first_promoted: Option<KeyspaceId>,
) -> Option<Cow<'_, TxnRecord>> {
    let (oldest, newest) = record.keyspaces;
    if is_in_first_era(newest, first_promoted) {
        return Some(Cow::Borrowed(record));
    }
    is_in_first_era(oldest, first_promoted).then(|| {
        Cow::Owned(TxnRecord {
            complete_ns: None,
            status: OperationStatus::Info,
            reads: Vec::new(),
            ..record.clone()
        })
    })
}

/// Checks that no transaction read a key with siblings. Only one zone writes these keys, so they
/// can never be in conflict.
fn check_no_siblings(records: &[&TxnRecord]) -> CheckerResult {
    for record in records {
        for read in &record.reads {
            let versions = read.set.live_versions();
            if versions > 1 {
                let at = record.complete_ns.unwrap_or(record.invoke_ns);
                let message = format!(
                    "a transaction read key {:?} with {versions} conflicting values written in the same zone",
                    read.key
                );
                return Err(Violation::new("siblings", at, message));
            }
        }
    }
    Ok(())
}

fn check_bank(records: &[&TxnRecord]) -> CheckerResult {
    let opening: bank::InitialBalances = (0..ACCOUNTS)
        .map(|number| (number, OPENING_BALANCE))
        .collect();
    let read = |record: &&TxnRecord| {
        let complete_ns = record.succeeded_at()?;
        let TxnProgram::Audit(_) = record.program else {
            return None;
        };
        let balances = (0..ACCOUNTS).filter_map(|number| {
            let set = record.sibling_set(&program::account_key(record.key_zone, number))?;
            Some((number, value_encoding::decode_balance(set)))
        });
        Some(bank::BankRead {
            complete_ns,
            balances: balances.collect(),
        })
    };
    let reads: Vec<bank::BankRead> = records.iter().filter_map(read).collect();
    serializability::findings_to_result(bank::check_reads(&opening, &reads))
}

/// Returns the reads of both balances of an account pair in the write-skew workload. Every
/// transaction that read both must have observed a state that existed, even if the transaction then
/// had no effect.
fn pair_reads(records: &[&TxnRecord]) -> Vec<write_skew::PairRead> {
    let read = |record: &&TxnRecord| {
        let (TxnProgram::Withdraw { pair, .. } | TxnProgram::ReadPair(pair, _)) = record.program
        else {
            return None;
        };
        let side = |side| record.sibling_set(&program::pair_key(record.key_zone, pair, side));
        Some(write_skew::PairRead {
            complete_ns: record.succeeded_at()?,
            pair,
            x: value_encoding::decode_balance(side(0)?),
            y: value_encoding::decode_balance(side(1)?),
        })
    };
    records.iter().filter_map(read).collect()
}

/// Checks for phantoms: a transaction inserts a key into a key group only if the group is empty, so
/// no scan may find more than one key in a group.
fn check_claims(records: &[&TxnRecord]) -> CheckerResult {
    for record in records {
        let (TxnProgram::Claim { group, .. } | TxnProgram::ScanGroup(group)) = record.program
        else {
            continue;
        };
        let Some(at) = record.succeeded_at() else {
            continue;
        };
        if record.reads.len() > 1 {
            let names: Vec<String> = record
                .reads
                .iter()
                .map(|read| String::from_utf8_lossy(&read.key).into_owned())
                .collect();
            let message = format!(
                "phantom read: at most one key of key set {group} may exist at a time, but a read in zone {} found several: {}",
                record.key_zone + 1,
                names.join(", ")
            );
            return Err(Violation::new("G2-phantom", at, message));
        }
    }
    Ok(())
}

fn fork_reads(records: &[&TxnRecord]) -> Vec<long_fork::KeyGroupRead> {
    let read = |record: &&TxnRecord| {
        let TxnProgram::ForkRead(group, _) = record.program else {
            return None;
        };
        let written = record.program.read_keys(record.key_zone);
        let written = (0..).zip(written).filter(|(_, key)| {
            let set = record.sibling_set(key);
            set.is_some_and(SiblingSet::has_live)
        });
        Some(long_fork::KeyGroupRead {
            invoke_ns: record.invoke_ns,
            complete_ns: record.succeeded_at()?,
            group,
            written: written.map(|(number, _)| number).collect(),
        })
    };
    records.iter().filter_map(read).collect()
}

/// Returns the number of transactions with each status.
pub fn count_by_status(records: &[TxnRecord]) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for record in records {
        let name = match record.status {
            OperationStatus::Ok => "ok",
            OperationStatus::Fail => "fail",
            OperationStatus::Info => "info",
        };
        *counts.entry(name).or_default() += 1;
    }
    counts
}
