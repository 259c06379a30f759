//! Checks the results of simulated transactions against strict serializability.
//!
//! Transactions on lists and registers are passed to the dependency cycle checker. The other
//! workloads each have a known state that no reader may ever observe: bank accounts (a wrong
//! total), pairs (write skew), claimed groups (phantoms) and fork groups (long forks).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::SiblingSet;
use meridian_core::ids::KeyspaceId;

use super::attempt::Found;
use super::program::{self, ACCOUNTS, OPENING, Program, Step};
use super::values;
use crate::serial::{self, MicroOp, Status, Txn, bank, fork, skew};
use crate::sim::lineage::is_of_first_era;
use crate::sim::violation::{Checked, Violation};

/// The record of a finished transaction.
#[derive(Clone, Debug)]
pub struct Record {
    /// The zero-based index of the zone whose keys the transaction used. This is the client's zone,
    /// or one zone shared by all clients if the scenario is globally consistent.
    pub zone: usize,
    /// The zero-based index of the zone in which the transaction ran.
    pub ran_in: usize,
    /// The process id of the client.
    pub process: u64,
    /// The time at which the transaction started.
    pub invoke_ns: u64,
    /// The time at which the client received the final response.
    pub complete_ns: Option<u64>,
    /// The outcome of the transaction.
    pub status: Status,
    /// The program that the transaction ran.
    pub program: Program,
    /// The results of its reads.
    pub found: Vec<Found>,
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// Whether the commit was a retry of an attempt that had already taken effect. The results of
    /// reads inside the commit request are then unknown.
    pub repeated: bool,
    /// The oldest keyspace in which the transaction may have taken effect, and the newest keyspace
    /// that it was sent to.
    pub keyspaces: (KeyspaceId, KeyspaceId),
}

/// Returns the number of a list's key in a history. Lists have even numbers, and registers have odd
/// numbers.
const fn list_number(key: u64) -> u64 {
    key * 2
}

const fn register_number(key: u64) -> u64 {
    key * 2 + 1
}

impl Record {
    fn set(&self, key: &[u8]) -> Option<&SiblingSet> {
        let found = self.found.iter().find(|found| found.key == key);
        found.map(|found| &found.set).filter(|_| !self.repeated)
    }

    fn register(&self, key: u64) -> MicroOp {
        let set = self.set(&program::register(self.zone, key));
        MicroOp::ReadRegister {
            key: register_number(key),
            value: set.map(values::register),
        }
    }

    fn list(&self, key: u64) -> MicroOp {
        let set = self.set(&program::list(self.zone, key));
        MicroOp::ReadList {
            key: list_number(key),
            list: set.map(values::list),
        }
    }

    /// Returns the transaction's operations on lists and registers.
    pub fn ops(&self) -> Vec<MicroOp> {
        let step = |step: &Step, list: bool| match (step.write, list) {
            (None, true) => self.list(step.key),
            (None, false) => self.register(step.key),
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
            Program::Lists(_, steps) => steps.iter().map(|one| step(one, true)).collect(),
            Program::Registers(_, steps) => steps.iter().map(|one| step(one, false)).collect(),
            Program::Swap {
                key,
                expected,
                other,
                writes: [first, second],
            } => {
                if self.status == Status::Ok && !self.succeeded {
                    return vec![self.register(*key), self.register(*other)];
                }
                let read = MicroOp::ReadRegister {
                    key: register_number(*key),
                    value: (self.status == Status::Ok).then_some(Some(*expected)),
                };
                let write = |key, value| MicroOp::Write {
                    key: register_number(key),
                    value,
                };
                vec![read, write(*key, *first), write(*other, *second)]
            }
            Program::Transfer { .. }
            | Program::Audit(_)
            | Program::Withdraw { .. }
            | Program::Weigh(..)
            | Program::Claim { .. }
            | Program::Look(_)
            | Program::ForkWrite { .. }
            | Program::ForkRead(..) => Vec::new(),
        }
    }

    /// Converts the record to a transaction of a history. Returns `None` if it has no operations on
    /// lists or registers.
    pub fn txn(&self) -> Option<Txn> {
        let ops = self.ops();
        (!ops.is_empty()).then_some(Txn {
            process: self.process,
            invoke_ns: self.invoke_ns,
            complete_ns: self.complete_ns,
            status: self.status,
            ops,
        })
    }

    fn ok_at(&self) -> Option<u64> {
        self.complete_ns.filter(|_| self.status == Status::Ok)
    }
}

/// Checks the transactions of a run. `records` contains the transactions of all zones, in the order
/// in which they started.
///
/// If a mirror was promoted, only the transactions on the earlier keyspaces are checked. The
/// promoted keyspace starts from a cut, and later receives the writes that the cut was missing as
/// siblings of its own writes.
///
/// The same happens to the writes of a zone that has lost its only disk, until it has recovered all
/// data from the other zones. Those zones are listed in `wiped_zones` and are skipped.
pub fn judge(
    records: &[Record],
    promoted: Option<KeyspaceId>,
    emptied: &BTreeSet<usize>,
) -> Checked {
    let judged = records.iter().filter_map(|one| in_first_era(one, promoted));
    let judged: Vec<Cow<'_, Record>> = judged.collect();
    let judged: Vec<&Record> = judged.iter().map(Cow::as_ref).collect();
    let zones = judged.iter().map(|record| record.zone).max().unwrap_or(0);
    for zone in (0..=zones).filter(|zone| !emptied.contains(zone)) {
        let of_zone: Vec<&Record> = judged
            .iter()
            .copied()
            .filter(|one| one.zone == zone)
            .collect();
        single_versions(&of_zone)?;
        let txns: Vec<Txn> = of_zone.iter().filter_map(|one| one.txn()).collect();
        serial::check(&txns)?;
        banks(&of_zone)?;
        serial::checked(skew::findings(&pairs(&of_zone)))?;
        claims(&of_zone)?;
        serial::checked(fork::findings(&forks(&of_zone)))?;
    }
    Ok(())
}

/// Returns the transaction as it applies to the keyspaces before `first_promoted`, the first
/// keyspace that was created from a mirror.
///
/// A transaction that read from a later keyspace and was then sent to an earlier one may have taken
/// effect in the earlier one. It is returned with an unknown outcome and without reads.
pub fn in_first_era(record: &Record, promoted: Option<KeyspaceId>) -> Option<Cow<'_, Record>> {
    let (oldest, newest) = record.keyspaces;
    if is_of_first_era(newest, promoted) {
        return Some(Cow::Borrowed(record));
    }
    is_of_first_era(oldest, promoted).then(|| {
        Cow::Owned(Record {
            complete_ns: None,
            status: Status::Info,
            found: Vec::new(),
            ..record.clone()
        })
    })
}

/// Checks that no transaction read a key with siblings. Only one zone writes these keys, so they
/// can never be in conflict.
fn single_versions(records: &[&Record]) -> Checked {
    for record in records {
        for found in &record.found {
            let versions = found.set.live_versions();
            if versions > 1 {
                let at = record.complete_ns.unwrap_or(record.invoke_ns);
                let message = format!(
                    "a transaction read key {:?} with {versions} conflicting values written in the same zone",
                    found.key
                );
                return Err(Violation::new("siblings", at, message));
            }
        }
    }
    Ok(())
}

fn banks(records: &[&Record]) -> Checked {
    let opening: bank::Opening = (0..ACCOUNTS).map(|number| (number, OPENING)).collect();
    let read = |record: &&Record| {
        let complete_ns = record.ok_at()?;
        let Program::Audit(_) = record.program else {
            return None;
        };
        let balances = (0..ACCOUNTS).filter_map(|number| {
            let set = record.set(&program::account(record.zone, number))?;
            Some((number, values::balance(set)))
        });
        Some(bank::BankRead {
            complete_ns,
            balances: balances.collect(),
        })
    };
    let reads: Vec<bank::BankRead> = records.iter().filter_map(read).collect();
    serial::checked(bank::check_reads(&opening, &reads))
}

/// Returns the reads of both sides of a pair. Every transaction that read both sides must have
/// observed a state that existed, even if the transaction then had no effect.
fn pairs(records: &[&Record]) -> Vec<skew::PairRead> {
    let read = |record: &&Record| {
        let (Program::Withdraw { pair, .. } | Program::Weigh(pair, _)) = record.program else {
            return None;
        };
        let side = |side| record.set(&program::side(record.zone, pair, side));
        Some(skew::PairRead {
            complete_ns: record.ok_at()?,
            pair,
            x: values::balance(side(0)?),
            y: values::balance(side(1)?),
        })
    };
    records.iter().filter_map(read).collect()
}

/// Checks that each group is claimed under at most one name at a time.
fn claims(records: &[&Record]) -> Checked {
    for record in records {
        let (Program::Claim { group, .. } | Program::Look(group)) = record.program else {
            continue;
        };
        let Some(at) = record.ok_at() else { continue };
        if record.found.len() > 1 {
            let names: Vec<String> = record
                .found
                .iter()
                .map(|found| String::from_utf8_lossy(&found.key).into_owned())
                .collect();
            let message = format!(
                "phantom read: at most one key of key set {group} may exist at a time, but a read in zone {} found several: {}",
                record.zone + 1,
                names.join(", ")
            );
            return Err(Violation::new("G2-phantom", at, message));
        }
    }
    Ok(())
}

fn forks(records: &[&Record]) -> Vec<fork::GroupRead> {
    let read = |record: &&Record| {
        let Program::ForkRead(group, _) = record.program else {
            return None;
        };
        let written = record.program.reads(record.zone);
        let written = (0..).zip(written).filter(|(_, key)| {
            let set = record.set(key);
            set.is_some_and(SiblingSet::has_live)
        });
        Some(fork::GroupRead {
            invoke_ns: record.invoke_ns,
            complete_ns: record.ok_at()?,
            group,
            written: written.map(|(number, _)| number).collect(),
        })
    };
    records.iter().filter_map(read).collect()
}

/// Returns the number of transactions with each status.
pub fn counts(records: &[Record]) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for record in records {
        let name = match record.status {
            Status::Ok => "ok",
            Status::Fail => "fail",
            Status::Info => "info",
        };
        *counts.entry(name).or_default() += 1;
    }
    counts
}
