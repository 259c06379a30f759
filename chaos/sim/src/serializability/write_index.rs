//! An index of the transaction that wrote each value, and of the transactions that took effect.
//!
//! A transaction with an unknown outcome took effect if one of its values was read. Otherwise it is
//! left out of the dependency graph. Values are unique per key, so a value that was read identifies
//! its writer.

use std::collections::{BTreeMap, BTreeSet};

use super::anomaly::{Anomaly, Finding};
use super::history_model::{OperationStatus, Txn};

/// The transaction that wrote a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValueWriter {
    /// The index of the transaction in the history.
    pub(super) txn: usize,
    /// Whether the value is the last one that the transaction wrote to the key.
    pub(super) is_last: bool,
}

/// A history, indexed by the values that its transactions wrote.
#[derive(Debug)]
pub(super) struct WriteIndex<'a> {
    txns: &'a [Txn],
    sources: BTreeMap<(u64, u64), ValueWriter>,
    observed: BTreeSet<usize>,
}

impl<'a> WriteIndex<'a> {
    /// Indexes the writes of a history. Also returns a finding for each value that was written to a
    /// key twice.
    pub(super) fn new(txns: &'a [Txn]) -> (Self, Vec<Finding>) {
        let mut index = Self {
            txns,
            sources: BTreeMap::new(),
            observed: BTreeSet::new(),
        };
        let findings = (0..txns.len()).flat_map(|number| index.add_txn(number));
        let findings = findings.collect::<Vec<_>>();
        (index, findings)
    }

    fn add_txn(&mut self, number: usize) -> Vec<Finding> {
        let mut last: BTreeMap<u64, u64> = BTreeMap::new();
        let mut findings = Vec::new();
        let ops = self.txns.get(number).map(|txn| txn.ops.as_slice());
        for op in ops.unwrap_or_default() {
            let Some(value) = op.written() else {
                continue;
            };
            let source = ValueWriter {
                txn: number,
                is_last: true,
            };
            if let Some(first) = self.sources.insert((op.key(), value), source) {
                findings.push(self.reused_value_finding(first.txn, number, op.key(), value));
            }
            let before = last.insert(op.key(), value);
            if let Some(earlier) = before.and_then(|value| self.sources.get_mut(&(op.key(), value)))
            {
                earlier.is_last = false;
            }
        }
        findings
    }

    fn reused_value_finding(&self, first: usize, second: usize, key: u64, value: u64) -> Finding {
        let message = format!(
            "invalid history: written values must be unique, but {value} was written to key {key} twice"
        );
        self.finding(Anomaly::ReusedValue, &[first, second], message)
    }

    /// Returns the transaction that wrote `value` to `key`.
    pub(super) fn source(&self, key: u64, value: u64) -> Option<ValueWriter> {
        self.sources.get(&(key, value)).copied()
    }

    /// Records that a value was read, which proves that its writer took effect if the writer's
    /// outcome was unknown.
    pub(super) fn record_read(&mut self, key: u64, value: u64) {
        if let Some(source) = self.source(key, value)
            && self.status(source.txn) == Some(OperationStatus::Info)
        {
            self.observed.insert(source.txn);
        }
    }

    /// Returns the outcome of a transaction.
    pub(super) fn status(&self, number: usize) -> Option<OperationStatus> {
        self.txns.get(number).map(|txn| txn.status)
    }

    /// Returns whether a transaction certainly took effect.
    pub(super) fn is_effective(&self, number: usize) -> bool {
        self.status(number) == Some(OperationStatus::Ok) || self.observed.contains(&number)
    }

    /// Iterates over the transactions that certainly took effect.
    pub(super) fn effective_txns(&self) -> impl Iterator<Item = (usize, &'a Txn)> {
        let all = self.txns.iter().enumerate();
        all.filter(|(number, _)| self.is_effective(*number))
    }

    /// Returns the time at which a transaction started.
    pub(super) fn invoked_ns(&self, number: usize) -> u64 {
        self.txns.get(number).map_or(u64::MAX, |txn| txn.invoke_ns)
    }

    /// Returns the time by which a transaction had certainly taken effect, if it was acknowledged.
    pub(super) fn ended_ns(&self, number: usize) -> Option<u64> {
        self.txns.get(number).and_then(Txn::ended_ns)
    }

    /// Formats a transaction as one line of text.
    pub(super) fn describe_txn(&self, number: usize) -> String {
        let txn = self.txns.get(number);
        format!(
            "T{number} = {}",
            txn.map(Txn::to_string).unwrap_or_default()
        )
    }

    /// Returns the number of the client process that ran a transaction.
    pub(super) fn process(&self, number: usize) -> u64 {
        self.txns.get(number).map_or(0, |txn| txn.process)
    }

    /// Creates the report of an `anomaly` that involves the transactions with the indexes
    /// `numbers`, and lists those transactions in its details.
    pub(super) fn finding(&self, anomaly: Anomaly, numbers: &[usize], message: String) -> Finding {
        let completions = numbers
            .iter()
            .filter_map(|number| self.txns.get(*number)?.complete_ns);
        let details = numbers
            .iter()
            .map(|number| self.describe_txn(*number))
            .collect();
        Finding::new(anomaly, completions.max().unwrap_or_default(), message).with_details(details)
    }
}
