//! Tests with random histories.
//!
//! A model store executes the transactions one at a time, while their invocations and completions
//! overlap in any way that clients could observe. Such histories must pass. After a value in them
//! is changed, most of them must fail.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;

use super::*;
use crate::rng::{RandomDraws, RngStreams};
use crate::serializability::find_anomalies;

/// An in-memory reference store that executes transactions one at a time. It keeps lists and
/// registers under separate keys.
#[derive(Default)]
struct ModelStore {
    lists: BTreeMap<u64, Vec<u64>>,
    registers: BTreeMap<u64, u64>,
}

impl ModelStore {
    fn execute(&mut self, op: &mut MicroOp) {
        match op {
            MicroOp::Append { key, value } => self.lists.entry(*key).or_default().push(*value),
            MicroOp::ReadList { key, list } => {
                *list = Some(self.lists.get(key).cloned().unwrap_or_default());
            }
            MicroOp::Write { key, value } => {
                self.registers.insert(*key, *value);
            }
            MicroOp::ReadRegister { key, value } => *value = Some(self.registers.get(key).copied()),
        }
    }
}

/// Whether the keys of a generated history hold append-only lists or single-value registers.
#[derive(Clone, Copy, PartialEq)]
enum KeyType {
    Lists,
    Registers,
}

struct HistoryGenerator {
    rng: SmallRng,
    key_type: KeyType,
    keys: u64,
    store: ModelStore,
    now: u64,
    value: u64,
    next_process: u64,
    txns: Vec<Txn>,
}

impl HistoryGenerator {
    fn new(seed: u64, key_type: KeyType, keys: u64) -> Self {
        Self {
            rng: RngStreams::new(seed).stream("serial", 0),
            key_type,
            keys,
            store: ModelStore::default(),
            now: 0,
            value: 0,
            next_process: 0,
            txns: Vec::new(),
        }
    }

    fn random_op(&mut self) -> MicroOp {
        let is_read = self.rng.chance(0.5);
        self.value += 1;
        let (key, value) = (self.rng.between(0, self.keys), self.value);
        match (self.key_type, is_read) {
            (KeyType::Lists, false) => MicroOp::Append { key, value },
            (KeyType::Lists, true) => MicroOp::ReadList { key, list: None },
            (KeyType::Registers, false) => MicroOp::Write { key, value },
            (KeyType::Registers, true) => MicroOp::ReadRegister { key, value: None },
        }
    }

    fn begin(&mut self, process: u64) -> Txn {
        let ops = self.rng.between(1, 5);
        Txn {
            process,
            invoke_ns: self.now,
            complete_ns: None,
            status: OperationStatus::Info,
            ops: (0..ops).map(|_| self.random_op()).collect(),
        }
    }

    /// Decides at random whether the transaction takes effect and which outcome its client
    /// receives, and executes it if it takes effect.
    fn decide_outcome(&mut self, txn: &mut Txn) {
        let is_failed = self.rng.chance(0.05);
        let is_unknown = self.rng.chance(0.05);
        let is_effective = !is_failed && (!is_unknown || self.rng.chance(0.5));
        let requested = txn.ops.clone();
        if is_effective {
            txn.ops.iter_mut().for_each(|op| self.store.execute(op));
        }
        txn.status = match (is_failed, is_unknown) {
            (true, _) => OperationStatus::Fail,
            (false, true) => OperationStatus::Info,
            (false, false) => OperationStatus::Ok,
        };
        if txn.status != OperationStatus::Ok {
            txn.ops = requested;
        }
    }

    /// Generates a history. In each step, a random process starts a transaction, executes it, or
    /// receives its response.
    fn run(mut self, processes: usize, txns: usize) -> Vec<Txn> {
        let mut running: Vec<(u64, Option<(Txn, bool)>)> = (0..processes as u64)
            .map(|process| (process, None))
            .collect();
        self.next_process = processes as u64;
        while self.txns.len() < txns {
            self.now += self.rng.between(0, 3);
            let position = self.rng.index(running.len());
            let (process, state) = &mut running[position];
            *state = match state.take() {
                None => Some((self.begin(*process), false)),
                Some((mut txn, false)) => {
                    self.decide_outcome(&mut txn);
                    Some((txn, true))
                }
                Some((mut txn, true)) => {
                    txn.complete_ns = Some(self.now);
                    if txn.status == OperationStatus::Info {
                        *process = self.next_process;
                        self.next_process += 1;
                    }
                    self.txns.push(txn);
                    None
                }
            };
        }
        let open = running.into_iter().filter_map(|(_, state)| state);
        let open = open.map(|(txn, _)| Txn {
            ops: txn.ops.iter().map(MicroOp::without_result).collect(),
            ..with_status(OperationStatus::Info, txn)
        });
        self.txns.extend(open);
        self.txns
    }
}

fn history(seed: u64, key_type: KeyType, txns: usize) -> Vec<Txn> {
    HistoryGenerator::new(seed, key_type, 3 + seed % 8).run(8, txns)
}

#[test]
fn histories_of_serial_executions_pass() {
    for key_type in [KeyType::Lists, KeyType::Registers] {
        for seed in 0..150 {
            let found = find_anomalies(&history(seed, key_type, 200));
            assert!(found.is_empty(), "seed {seed}: {}", found[0]);
        }
    }
}

/// Makes a read of one transaction stale by replacing its result with that of an earlier read of
/// the same key. Returns whether the history changed.
fn make_stale(txns: &mut [Txn], rng: &mut SmallRng) -> bool {
    let acked: Vec<usize> = (0..txns.len())
        .filter(|at| txns[*at].status == OperationStatus::Ok)
        .collect();
    let target = *rng.pick(&acked).unwrap();
    for op in 0..txns[target].ops.len() {
        let current = txns[target].ops[op].clone();
        let is_first_access = !txns[target].ops[..op]
            .iter()
            .any(|earlier| earlier.key() == current.key());
        if is_first_access && current.written().is_none() {
            let begin = txns[target].invoke_ns;
            let earlier = txns
                .iter()
                .filter(|txn| txn.status == OperationStatus::Ok && txn.complete_ns < Some(begin));
            let other = earlier.flat_map(|txn| txn.ops.iter()).find(|old| {
                old.written().is_none() && old.key() == current.key() && **old != current
            });
            if let Some(old) = other.cloned() {
                txns[target].ops[op] = old;
                return true;
            }
        }
    }
    false
}

/// Simulates the loss of an acknowledged append by removing its value from every read. Returns
/// whether the history changed.
fn drop_write(txns: &mut [Txn], rng: &mut SmallRng) -> bool {
    let mut read: Vec<(u64, u64)> = Vec::new();
    for op in txns.iter().flat_map(|txn| &txn.ops) {
        if let MicroOp::ReadList {
            key,
            list: Some(list),
        } = op
        {
            read.extend(list.iter().map(|value| (*key, *value)));
        }
    }
    let Some((lost, value)) = rng.pick(&read).copied() else {
        return false;
    };
    for op in txns.iter_mut().flat_map(|txn| &mut txn.ops) {
        if let MicroOp::ReadList {
            key,
            list: Some(list),
        } = op
            && *key == lost
        {
            list.retain(|other| *other != value);
        }
    }
    true
}

/// Swaps two adjacent values in the longest read of a list, and in no other read. Returns whether
/// the history changed.
fn swap_values(txns: &mut [Txn], rng: &mut SmallRng) -> bool {
    let key = rng.between(0, 3);
    let reads = txns.iter_mut().flat_map(|txn| &mut txn.ops);
    let lists = reads.filter_map(|op| match op {
        MicroOp::ReadList {
            key: read_key,
            list: Some(list),
        } if *read_key == key && list.len() > 2 => Some(list),
        MicroOp::ReadList { .. }
        | MicroOp::Append { .. }
        | MicroOp::Write { .. }
        | MicroOp::ReadRegister { .. } => None,
    });
    let Some(longest) = lists.max_by_key(|list| list.len()) else {
        return false;
    };
    let position = rng.index(longest.len() - 1);
    longest.swap(position, position + 1);
    true
}

/// Returns the percentage of histories changed by `mutate` in which the checker finds an anomaly.
fn detection_percent(key_type: KeyType, mutate: fn(&mut [Txn], &mut SmallRng) -> bool) -> usize {
    let mut changed = 0;
    let mut detected = 0;
    for seed in 0..100 {
        let mut txns = history(seed, key_type, 150);
        let mut rng = RngStreams::new(seed).stream("change", 0);
        if mutate(&mut txns, &mut rng) {
            changed += 1;
            detected += usize::from(!find_anomalies(&txns).is_empty());
        }
    }
    assert!(changed > 50, "{changed} histories could be changed");
    detected * 100 / changed
}

#[test]
fn most_mutations_of_valid_histories_are_detected() {
    let rates = [
        detection_percent(KeyType::Lists, make_stale),
        detection_percent(KeyType::Registers, make_stale),
        detection_percent(KeyType::Lists, drop_write),
        detection_percent(KeyType::Lists, swap_values),
    ];
    assert!(
        rates.iter().all(|rate| *rate >= 80),
        "{rates:?} of a hundred"
    );
}

#[test]
fn large_valid_histories_pass() {
    for key_type in [KeyType::Lists, KeyType::Registers] {
        let txns = HistoryGenerator::new(1, key_type, 1_000).run(32, 20_000);
        assert!(find_anomalies(&txns).is_empty());
    }
}

#[test]
fn one_stale_read_in_a_large_history_is_detected() {
    let mut txns = HistoryGenerator::new(2, KeyType::Registers, 20).run(16, 5_000);
    let mut rng = RngStreams::new(2).stream("change", 0);
    while !make_stale(&mut txns, &mut rng) {}
    assert!(!find_anomalies(&txns).is_empty());
}
