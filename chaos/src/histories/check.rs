//! Checks a recorded history of operations: detects which workload produced it, and runs the
//! matching checker.

use std::fmt;
use std::str::FromStr;

use meridian_sim::serializability::{self, Finding};

use super::transactions::{self, KeyType};
use super::{HistoryError, bank_transfers, jepsen_log, registers, set_additions};

/// The kind of operations that the clients in a history performed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Puts, gets, compare-and-sets and deletes of single keys.
    Register,
    /// Transactions that append to lists and read them.
    Append,
    /// Transactions that write registers and read them.
    RegisterTxns,
    /// Transfers between accounts, and reads of all of them.
    Bank,
    /// Additions to a set, followed by a final read of the set.
    Set,
}

impl Workload {
    /// Every workload, with its name on the command line and in reports.
    pub const ALL: [(&'static str, Self); 5] = [
        ("register", Self::Register),
        ("append", Self::Append),
        ("rw", Self::RegisterTxns),
        ("bank", Self::Bank),
        ("set", Self::Set),
    ];

    /// Detects the workload from the text of a history.
    pub fn detect(text: &str) -> Self {
        let has_function = |function: &str| text.contains(&format!(":f :{function}"));
        if text.trim_start().starts_with("{\"") {
            Self::Register
        } else if has_function(bank_transfers::TRANSFER) {
            Self::Bank
        } else if has_function(set_additions::ADD) {
            Self::Set
        } else {
            match KeyType::detect(text) {
                KeyType::Lists => Self::Append,
                KeyType::Registers => Self::RegisterTxns,
            }
        }
    }
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.iter().find(|(name, _)| *name == text);
        let found = found.map(|(_, workload)| *workload);
        found.ok_or_else(|| {
            format!("unknown workload {text:?}, expected register, append, rw, bank or set")
        })
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = Self::ALL.iter().find(|(_, workload)| workload == self);
        f.write_str(found.map_or("", |(name, _)| *name))
    }
}

/// The result of checking a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryCheckResult {
    /// The number of operations that were checked.
    pub operations: usize,
    /// The anomalies that were found.
    pub findings: Vec<Finding>,
    /// One message for each part of the history on which the check was inconclusive, with the
    /// reason.
    pub undecided: Vec<String>,
}

/// Parses a history of `workload` and checks it.
pub fn check_history(workload: Workload, text: &str) -> Result<HistoryCheckResult, HistoryError> {
    match workload {
        Workload::Register => Ok(check_registers(&registers::read(text)?)),
        Workload::Append => check_txns(text, KeyType::Lists),
        Workload::RegisterTxns => check_txns(text, KeyType::Registers),
        Workload::Bank => {
            let entries = jepsen_log::read(text)?;
            Ok(HistoryCheckResult {
                operations: entries.len(),
                findings: bank_transfers::check(&entries),
                undecided: Vec::new(),
            })
        }
        Workload::Set => Ok(check_set(&jepsen_log::read(text)?)),
    }
}

fn check_txns(text: &str, keys: KeyType) -> Result<HistoryCheckResult, HistoryError> {
    let txns = transactions::read(text, Some(keys))?;
    Ok(HistoryCheckResult {
        operations: txns.len(),
        findings: serializability::find_anomalies(&txns),
        undecided: Vec::new(),
    })
}

/// Checks single-key operations for linearizability.
pub fn check_registers(records: &[registers::RegisterRecord]) -> HistoryCheckResult {
    let result = registers::check(records);
    let undecided = result.undecided.iter();
    let undecided = undecided
        .map(|key| format!("the linearizability check of key {key:?} exceeded its search limit"));
    HistoryCheckResult {
        operations: records.len(),
        undecided: undecided.collect(),
        findings: result.findings,
    }
}

/// Checks a history of the set workload.
pub fn check_set(entries: &[jepsen_log::JepsenOperation]) -> HistoryCheckResult {
    let findings = set_additions::check(entries);
    let undecided = match &findings {
        Some(_) => Vec::new(),
        None => vec!["the history has no successful read of the set".to_owned()],
    };
    HistoryCheckResult {
        operations: entries.len(),
        findings: findings.unwrap_or_default(),
        undecided,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_is_detected_from_the_history() {
        let line = |function: &str, value: &str| {
            format!(
                "{{:type :invoke, :f :{function}, :value {value}, :process 0, :time 1, :index 0}}"
            )
        };
        let cases = [
            ("{\"client\":0}".to_owned(), Workload::Register),
            (line("txn", "[[:r 1 nil] [:append 1 1]]"), Workload::Append),
            (line("txn", "[[:r 1 nil] [:w 1 1]]"), Workload::RegisterTxns),
            (line("transfer", "{}"), Workload::Bank),
            (line("add", "1"), Workload::Set),
        ];
        for (text, workload) in cases {
            assert_eq!(Workload::detect(&text), workload, "{text}");
            assert_eq!(workload.to_string().parse(), Ok(workload));
        }
        assert!("lists".parse::<Workload>().is_err());
    }

    #[test]
    fn checker_of_the_detected_workload_finds_an_anomaly() {
        let text = "{:type :invoke, :f :txn, :value [[:w 1 1] [:r 1 nil]], :process 0, :time 1, :index 0}\n\
                    {:type :ok, :f :txn, :value [[:w 1 1] [:r 1 2]], :process 0, :time 2, :index 1}";
        let result = check_history(Workload::detect(text), text).unwrap();
        assert_eq!(result.operations, 1);
        assert_eq!(result.findings.first().unwrap().anomaly.name(), "internal");
    }
}
