//! Infers dependencies from list-append transactions. A read returns all earlier appends in order,
//! so the longest read of a key gives its version order.
//!
//! Source: Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental
//! Observations" (2020), section 4. This module adds one inference: an append that took effect but
//! appears in no read came after the longest read.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Anomaly, Finding};
use super::graph::{Builder, Kind, Layer, Link, Why};
use super::known::Known;
use super::model::{MicroOp, Status, Txn};
use super::orders::passes;

/// One transaction's reads of and appends to one list.
#[derive(Clone, Debug, Default)]
struct Access<'a> {
    /// The contents of the list before the transaction's own appends, if the transaction has read
    /// it.
    base: Option<&'a [u64]>,
    /// The values that the transaction appended.
    own: Vec<u64>,
}

/// All reads of and appends to one list.
#[derive(Debug, Default)]
struct List<'a> {
    /// The longest read, which gives the version order.
    order: &'a [u64],
    /// The result of each read, with its transaction.
    reads: Vec<(usize, &'a [u64])>,
    /// The contents that each acknowledged transaction found before its own appends.
    bases: Vec<(usize, &'a [u64])>,
    /// The values that each transaction appended, regardless of its outcome.
    appends: Vec<(usize, Vec<u64>)>,
}

/// The histories of all lists, by key.
#[derive(Debug, Default)]
pub(super) struct Lists<'a>(BTreeMap<u64, List<'a>>);

impl<'a> Lists<'a> {
    /// Extracts the lists from a history. Also returns the anomalies within single transactions.
    pub(super) fn new(txns: &'a [Txn], known: &Known<'_>) -> (Self, Vec<Finding>) {
        let mut lists = Self::default();
        let mut wrong = Vec::new();
        for (number, txn) in txns.iter().enumerate() {
            wrong.extend(lists.take(number, txn, known));
        }
        (lists, wrong)
    }

    fn take(&mut self, number: usize, txn: &'a Txn, known: &Known<'_>) -> Vec<Finding> {
        let mut accesses: BTreeMap<u64, Access<'a>> = BTreeMap::new();
        let mut wrong = Vec::new();
        for op in &txn.ops {
            match op {
                MicroOp::Append { key, value } => {
                    accesses.entry(*key).or_default().own.push(*value);
                }
                MicroOp::ReadList {
                    key,
                    list: Some(list),
                } if txn.status == Status::Ok => {
                    self.read(number, *key, list);
                    if !accesses.entry(*key).or_default().read(list) {
                        let message = format!(
                            "T{number} read {list:?} from key {key}, which contradicts its own earlier reads and appends"
                        );
                        wrong.push(known.finding(Anomaly::Internal, &[number], message));
                    }
                }
                MicroOp::ReadList { .. } | MicroOp::Write { .. } | MicroOp::ReadRegister { .. } => {
                }
            }
        }
        for (key, access) in accesses {
            self.note(number, key, access);
        }
        wrong
    }

    fn read(&mut self, number: usize, key: u64, read: &'a [u64]) {
        let list = self.0.entry(key).or_default();
        if read.len() > list.order.len() {
            list.order = read;
        }
        list.reads.push((number, read));
    }

    fn note(&mut self, number: usize, key: u64, access: Access<'a>) {
        let list = self.0.entry(key).or_default();
        list.bases.extend(access.base.map(|base| (number, base)));
        if !access.own.is_empty() {
            list.appends.push((number, access.own));
        }
    }

    /// Records in `index` every value that was read.
    pub(super) fn see(&self, known: &mut Known<'_>) {
        for (key, list) in &self.0 {
            let strays = list.strays().flat_map(|(_, read)| read);
            for value in list.order.iter().chain(strays) {
                known.see(*key, *value);
            }
        }
    }

    /// Returns the anomalies that the reads reveal without a cycle search.
    pub(super) fn check(&self, known: &Known<'_>) -> Vec<Finding> {
        let lists = self.0.iter();
        lists
            .flat_map(|(key, list)| list.check(*key, known))
            .collect()
    }

    /// Adds the edges that follow from the transactions' appends and reads.
    pub(super) fn link(&self, known: &Known<'_>, graph: &mut Builder) {
        for (key, list) in &self.0 {
            list.link(*key, known, graph);
        }
    }
}

impl<'a> Access<'a> {
    /// Records a read, and returns whether it is consistent with the transaction's earlier reads
    /// and appends.
    fn read(&mut self, list: &'a [u64]) -> bool {
        let Some(base) = list.strip_suffix(self.own.as_slice()) else {
            return false;
        };
        *self.base.get_or_insert(base) == base
    }
}

impl<'a> List<'a> {
    /// Iterates over the reads that are not a prefix of the longest read.
    fn strays(&self) -> impl Iterator<Item = (usize, &'a [u64])> {
        let reads = self.reads.iter().copied();
        reads.filter(|(_, read)| !self.order.starts_with(read))
    }

    /// Returns the transaction that made the longest read.
    fn reader(&self) -> usize {
        let longest = self
            .reads
            .iter()
            .find(|(_, read)| read.len() == self.order.len());
        longest.map_or(0, |(number, _)| *number)
    }

    fn check(&self, key: u64, known: &Known<'_>) -> Vec<Finding> {
        let mut wrong = Self::check_elements(key, self.reader(), self.order, known);
        if let Some((number, read)) = self.strays().next() {
            let message = format!(
                "key {key} was read in two incompatible orders: {read:?} and {:?}",
                self.order
            );
            wrong.push(known.finding(
                Anomaly::IncompatibleOrder,
                &[number, self.reader()],
                message,
            ));
            wrong.extend(Self::check_elements(key, number, read, known));
        }
        wrong.extend(self.check_ends(key, known));
        wrong.extend(self.check_lost(key, known));
        wrong
    }

    /// Detects elements of a read that no transaction appended, that appear twice, or that a failed
    /// transaction appended.
    fn check_elements(key: u64, reader: usize, read: &[u64], known: &Known<'_>) -> Vec<Finding> {
        let mut met = BTreeSet::new();
        let mut wrong = Vec::new();
        for (place, value) in read.iter().enumerate() {
            if !met.insert(*value) {
                let message =
                    format!("T{reader} read a list from key {key} that contains {value} twice");
                wrong.push(known.finding(Anomaly::DuplicateElement, &[reader], message));
            }
            let Some(source) = known.source(key, *value) else {
                let message = format!(
                    "T{reader} read {value} from key {key}, but no transaction appended it"
                );
                wrong.push(known.finding(Anomaly::GarbageRead, &[reader], message));
                continue;
            };
            if known.status(source.txn) == Some(Status::Fail) {
                let message = format!(
                    "T{reader} read {value} from key {key}, which the aborted transaction T{} appended",
                    source.txn
                );
                wrong.push(known.finding(Anomaly::G1a, &[source.txn, reader], message));
                wrong.extend(updated(key, source.txn, *value, read.get(place + 1), known));
            }
        }
        wrong
    }

    /// Detects a read that ends between two appends of another transaction (G1b).
    fn check_ends(&self, key: u64, known: &Known<'_>) -> Option<Finding> {
        let ends = self
            .bases
            .iter()
            .filter_map(|(number, base)| Some((*number, *base.last()?)));
        for (number, value) in ends {
            if let Some(source) = known
                .source(key, value)
                .filter(|source| !source.is_last && source.txn != number)
            {
                let message = format!(
                    "T{number} saw only some of T{}'s appends to key {key}: the list it read ends at {value} (intermediate read)",
                    source.txn
                );
                return Some(known.finding(Anomaly::G1b, &[source.txn, number], message));
            }
        }
        None
    }

    /// Detects two transactions that read the list at the same length and both appended to it.
    fn check_lost(&self, key: u64, known: &Known<'_>) -> Option<Finding> {
        let appended: BTreeSet<usize> = self.appends.iter().map(|(number, _)| *number).collect();
        let mut updates: BTreeMap<usize, usize> = BTreeMap::new();
        let prefixes = self
            .bases
            .iter()
            .filter(|(_, base)| self.order.starts_with(base));
        for (number, base) in prefixes.filter(|(number, _)| appended.contains(number)) {
            if let Some(other) = updates.insert(base.len(), *number) {
                let message = format!(
                    "T{other} and T{number} both read the same list of {} values from key {key} and then appended to it (lost update)",
                    base.len()
                );
                return Some(known.finding(Anomaly::LostUpdate, &[other, *number], message));
            }
        }
        None
    }

    fn link(&self, key: u64, known: &Known<'_>, graph: &mut Builder) {
        let writer = |value: u64| {
            let source = known.source(key, value)?;
            known.is_effective(source.txn).then_some(source.txn)
        };
        for (from, to) in self.order.iter().zip(self.order.iter().skip(1)) {
            if let (Some(earlier), Some(later)) = (writer(*from), writer(*to)) {
                graph.link(earlier, link(Kind::Ww, later, key, Some(*from), Some(*to)));
            }
        }
        let unread = Unread::new(key, self, known, graph);
        if let Some((last, earlier)) = self
            .order
            .last()
            .and_then(|last| Some((*last, writer(*last)?)))
        {
            unread.follow(graph, earlier, Kind::Ww, Some(last));
        }
        for (number, base) in self
            .bases
            .iter()
            .filter(|(_, base)| self.order.starts_with(base))
        {
            let last = base.last().copied();
            if let Some(earlier) = last.and_then(writer) {
                graph.link(earlier, link(Kind::Wr, *number, key, last, None));
            }
            match self.order.get(base.len()) {
                Some(next) => {
                    if let Some(later) = writer(*next) {
                        graph.link(*number, link(Kind::Rw, later, key, last, Some(*next)));
                    }
                }
                None => unread.follow(graph, *number, Kind::Rw, last),
            }
        }
    }
}

/// The appends that took effect but appear in no read. They came after the longest read.
struct Unread {
    key: u64,
    first: BTreeMap<usize, u64>,
    relay: Option<usize>,
}

impl Unread {
    fn new(key: u64, list: &List<'_>, known: &Known<'_>, graph: &mut Builder) -> Self {
        let order: BTreeSet<u64> = list.order.iter().copied().collect();
        let effective = list
            .appends
            .iter()
            .filter(|(number, _)| known.is_effective(*number));
        let first = effective.filter_map(|(number, own)| {
            let value = own.iter().find(|value| !order.contains(value))?;
            Some((*number, *value))
        });
        let first: BTreeMap<usize, u64> = first.collect();
        let relay = (!first.is_empty()).then(|| graph.relay());
        for (number, value) in &first {
            if let Some(relay) = relay {
                graph.link(
                    relay,
                    passes(*number, Layer::Values, why(key, None, Some(*value))),
                );
            }
        }
        Self { key, first, relay }
    }

    /// Orders the unread appends after the transaction `earlier`. Uses the junction, unless the
    /// junction leads back to `earlier`.
    fn follow(&self, graph: &mut Builder, earlier: usize, kind: Kind, value: Option<u64>) {
        if !self.first.contains_key(&earlier) {
            if let Some(relay) = self.relay {
                graph.link(earlier, link(kind, relay, self.key, value, None));
            }
            return;
        }
        for (later, to) in &self.first {
            graph.link(earlier, link(kind, *later, self.key, value, Some(*to)));
        }
    }
}

/// Returns a dirty-update finding if an append that took effect directly follows an append by a
/// failed transaction.
fn updated(
    key: u64,
    failed: usize,
    value: u64,
    next: Option<&u64>,
    known: &Known<'_>,
) -> Option<Finding> {
    let next = *next?;
    let later = known.source(key, next)?.txn;
    if !known.is_effective(later) {
        return None;
    }
    let message = format!(
        "T{later} appended {next} to key {key} after {value}, which the aborted transaction T{failed} appended"
    );
    Some(known.finding(Anomaly::DirtyUpdate, &[failed, later], message))
}

const fn link(kind: Kind, to: usize, key: u64, from: Option<u64>, value: Option<u64>) -> Link {
    Link {
        to,
        kind,
        layer: Layer::Values,
        why: why(key, from, value),
    }
}

const fn why(key: u64, from: Option<u64>, to: Option<u64>) -> Why {
    Why {
        key: Some(key),
        from,
        to,
    }
}
