//! Infers dependencies from list-append transactions. A read returns all earlier appends in order,
//! so the longest read of a key gives its version order.
//!
//! Source: Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental
//! Observations" (2020), section 4. This module adds one inference: an append that took effect but
//! appears in no read came after the longest read.

use std::collections::{BTreeMap, BTreeSet};

use super::anomaly::{Anomaly, Finding};
use super::dependency_graph::{Edge, EdgeKind, EdgeLabel, EvidenceLayer, GraphBuilder};
use super::history_model::{MicroOp, OperationStatus, Txn};
use super::time_order::pass_through;
use super::write_index::WriteIndex;

/// One transaction's reads of and appends to one list.
#[derive(Clone, Debug, Default)]
struct ListAccess<'a> {
    /// The contents of the list before the transaction's own appends, if the transaction has read
    /// it.
    base: Option<&'a [u64]>,
    /// The values that the transaction appended.
    appended: Vec<u64>,
}

/// All reads of and appends to one list.
#[derive(Debug, Default)]
struct ListHistory<'a> {
    /// The longest list that any read returned. It gives the order in which the appends took
    /// effect.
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
pub(super) struct ListHistories<'a>(BTreeMap<u64, ListHistory<'a>>);

impl<'a> ListHistories<'a> {
    /// Groups a history's reads and appends by list. Also returns an anomaly for each read that
    /// contradicts its own transaction's earlier steps.
    pub(super) fn new(txns: &'a [Txn], index: &WriteIndex<'_>) -> (Self, Vec<Finding>) {
        let mut lists = Self::default();
        let mut findings = Vec::new();
        for (number, txn) in txns.iter().enumerate() {
            findings.extend(lists.add_txn(number, txn, index));
        }
        (lists, findings)
    }

    fn add_txn(&mut self, number: usize, txn: &'a Txn, index: &WriteIndex<'_>) -> Vec<Finding> {
        let mut accesses: BTreeMap<u64, ListAccess<'a>> = BTreeMap::new();
        let mut findings = Vec::new();
        for op in &txn.ops {
            match op {
                MicroOp::Append { key, value } => {
                    accesses.entry(*key).or_default().appended.push(*value);
                }
                MicroOp::ReadList {
                    key,
                    list: Some(list),
                } if txn.status == OperationStatus::Ok => {
                    self.add_read(number, *key, list);
                    if !accesses.entry(*key).or_default().check_read(list) {
                        let message = format!(
                            "T{number} read {list:?} from key {key}, which contradicts its own earlier reads and appends"
                        );
                        findings.push(index.finding(Anomaly::Internal, &[number], message));
                    }
                }
                MicroOp::ReadList { .. } | MicroOp::Write { .. } | MicroOp::ReadRegister { .. } => {
                }
            }
        }
        for (key, access) in accesses {
            self.add_access(number, key, access);
        }
        findings
    }

    fn add_read(&mut self, number: usize, key: u64, read: &'a [u64]) {
        let list = self.0.entry(key).or_default();
        if read.len() > list.order.len() {
            list.order = read;
        }
        list.reads.push((number, read));
    }

    fn add_access(&mut self, number: usize, key: u64, access: ListAccess<'a>) {
        let list = self.0.entry(key).or_default();
        list.bases.extend(access.base.map(|base| (number, base)));
        if !access.appended.is_empty() {
            list.appends.push((number, access.appended));
        }
    }

    /// Records in `index` every value that was read.
    pub(super) fn record_reads(&self, index: &mut WriteIndex<'_>) {
        for (key, list) in &self.0 {
            let divergent = list.divergent_reads().flat_map(|(_, read)| read);
            for value in list.order.iter().chain(divergent) {
                index.record_read(*key, *value);
            }
        }
    }

    /// Returns the anomalies that the list reads show directly, without a search for cycles in the
    /// dependency graph.
    pub(super) fn check(&self, index: &WriteIndex<'_>) -> Vec<Finding> {
        let lists = self.0.iter();
        lists
            .flat_map(|(key, list)| list.check(*key, index))
            .collect()
    }

    /// Adds to `graph` the dependencies between transactions that follow from their appends and
    /// reads.
    pub(super) fn add_edges(&self, index: &WriteIndex<'_>, graph: &mut GraphBuilder) {
        for (key, list) in &self.0 {
            list.add_edges(*key, index, graph);
        }
    }
}

impl<'a> ListAccess<'a> {
    /// Records a read, and returns whether it is consistent with the transaction's earlier reads
    /// and appends.
    fn check_read(&mut self, list: &'a [u64]) -> bool {
        let Some(base) = list.strip_suffix(self.appended.as_slice()) else {
            return false;
        };
        *self.base.get_or_insert(base) == base
    }
}

impl<'a> ListHistory<'a> {
    /// Iterates over the reads that disagree about the order of the appends, because they are not a
    /// prefix of the longest list that was read.
    fn divergent_reads(&self) -> impl Iterator<Item = (usize, &'a [u64])> {
        let reads = self.reads.iter().copied();
        reads.filter(|(_, read)| !self.order.starts_with(read))
    }

    /// Returns the transaction that read the longest version of this list.
    fn longest_reader(&self) -> usize {
        let longest = self
            .reads
            .iter()
            .find(|(_, read)| read.len() == self.order.len());
        longest.map_or(0, |(number, _)| *number)
    }

    fn check(&self, key: u64, index: &WriteIndex<'_>) -> Vec<Finding> {
        let mut findings = Self::check_elements(key, self.longest_reader(), self.order, index);
        if let Some((number, read)) = self.divergent_reads().next() {
            let message = format!(
                "key {key} was read in two incompatible orders: {read:?} and {:?}",
                self.order
            );
            findings.push(index.finding(
                Anomaly::IncompatibleOrder,
                &[number, self.longest_reader()],
                message,
            ));
            findings.extend(Self::check_elements(key, number, read, index));
        }
        findings.extend(self.check_intermediate_reads(key, index));
        findings.extend(self.check_lost_updates(key, index));
        findings
    }

    /// Detects elements of a read that no transaction appended, that appear twice, or that a failed
    /// transaction appended.
    fn check_elements(
        key: u64,
        reader: usize,
        read: &[u64],
        index: &WriteIndex<'_>,
    ) -> Vec<Finding> {
        let mut seen = BTreeSet::new();
        let mut findings = Vec::new();
        for (position, value) in read.iter().enumerate() {
            if !seen.insert(*value) {
                let message =
                    format!("T{reader} read a list from key {key} that contains {value} twice");
                findings.push(index.finding(Anomaly::DuplicateElement, &[reader], message));
            }
            let Some(source) = index.source(key, *value) else {
                let message = format!(
                    "T{reader} read {value} from key {key}, but no transaction appended it"
                );
                findings.push(index.finding(Anomaly::GarbageRead, &[reader], message));
                continue;
            };
            if index.status(source.txn) == Some(OperationStatus::Fail) {
                let message = format!(
                    "T{reader} read {value} from key {key}, which the aborted transaction T{} appended",
                    source.txn
                );
                findings.push(index.finding(Anomaly::G1a, &[source.txn, reader], message));
                findings.extend(check_dirty_update(
                    key,
                    source.txn,
                    *value,
                    read.get(position + 1),
                    index,
                ));
            }
        }
        findings
    }

    /// Detects a read that ends between two appends of another transaction (G1b).
    fn check_intermediate_reads(&self, key: u64, index: &WriteIndex<'_>) -> Option<Finding> {
        let ends = self
            .bases
            .iter()
            .filter_map(|(number, base)| Some((*number, *base.last()?)));
        for (number, value) in ends {
            if let Some(source) = index
                .source(key, value)
                .filter(|source| !source.is_last && source.txn != number)
            {
                let message = format!(
                    "T{number} saw only some of T{}'s appends to key {key}: the list it read ends at {value} (intermediate read)",
                    source.txn
                );
                return Some(index.finding(Anomaly::G1b, &[source.txn, number], message));
            }
        }
        None
    }

    /// Detects two transactions that read the list at the same length and both appended to it.
    fn check_lost_updates(&self, key: u64, index: &WriteIndex<'_>) -> Option<Finding> {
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
                return Some(index.finding(Anomaly::LostUpdate, &[other, *number], message));
            }
        }
        None
    }

    fn add_edges(&self, key: u64, index: &WriteIndex<'_>, graph: &mut GraphBuilder) {
        let writer = |value: u64| {
            let source = index.source(key, value)?;
            index.is_effective(source.txn).then_some(source.txn)
        };
        for (from, to) in self.order.iter().zip(self.order.iter().skip(1)) {
            if let (Some(earlier), Some(later)) = (writer(*from), writer(*to)) {
                graph.add_edge(
                    earlier,
                    value_edge(EdgeKind::WriteWrite, later, key, Some(*from), Some(*to)),
                );
            }
        }
        let unread = UnreadAppends::new(key, self, index, graph);
        if let Some((last, earlier)) = self
            .order
            .last()
            .and_then(|last| Some((*last, writer(*last)?)))
        {
            unread.order_after(graph, earlier, EdgeKind::WriteWrite, Some(last));
        }
        for (number, base) in self
            .bases
            .iter()
            .filter(|(_, base)| self.order.starts_with(base))
        {
            let last = base.last().copied();
            if let Some(earlier) = last.and_then(writer) {
                graph.add_edge(
                    earlier,
                    value_edge(EdgeKind::WriteRead, *number, key, last, None),
                );
            }
            match self.order.get(base.len()) {
                Some(next) => {
                    if let Some(later) = writer(*next) {
                        graph.add_edge(
                            *number,
                            value_edge(EdgeKind::ReadWrite, later, key, last, Some(*next)),
                        );
                    }
                }
                None => unread.order_after(graph, *number, EdgeKind::ReadWrite, last),
            }
        }
    }
}

/// The appends to one list that took effect but appear in no read. They must follow all elements of
/// the longest list that was read.
struct UnreadAppends {
    key: u64,
    first: BTreeMap<usize, u64>,
    junction: Option<usize>,
}

impl UnreadAppends {
    fn new(
        key: u64,
        list: &ListHistory<'_>,
        index: &WriteIndex<'_>,
        graph: &mut GraphBuilder,
    ) -> Self {
        let order: BTreeSet<u64> = list.order.iter().copied().collect();
        let effective = list
            .appends
            .iter()
            .filter(|(number, _)| index.is_effective(*number));
        let first = effective.filter_map(|(number, appended)| {
            let value = appended.iter().find(|value| !order.contains(value))?;
            Some((*number, *value))
        });
        let first: BTreeMap<usize, u64> = first.collect();
        let junction = (!first.is_empty()).then(|| graph.add_junction());
        for (number, value) in &first {
            if let Some(junction) = junction {
                graph.add_edge(
                    junction,
                    pass_through(
                        *number,
                        EvidenceLayer::Values,
                        edge_label(key, None, Some(*value)),
                    ),
                );
            }
        }
        Self {
            key,
            first,
            junction,
        }
    }

    /// Adds edges that order the appends that no read observed after the transaction `earlier`. One
    /// edge to their shared junction (an auxiliary node that leads to all of them) suffices, unless
    /// `earlier` made such an append itself.
    fn order_after(
        &self,
        graph: &mut GraphBuilder,
        earlier: usize,
        kind: EdgeKind,
        value: Option<u64>,
    ) {
        if !self.first.contains_key(&earlier) {
            if let Some(junction) = self.junction {
                graph.add_edge(earlier, value_edge(kind, junction, self.key, value, None));
            }
            return;
        }
        for (later, to) in &self.first {
            graph.add_edge(
                earlier,
                value_edge(kind, *later, self.key, value, Some(*to)),
            );
        }
    }
}

/// Returns a dirty-update finding if an append that took effect directly follows an append by a
/// failed transaction.
fn check_dirty_update(
    key: u64,
    failed: usize,
    value: u64,
    next: Option<&u64>,
    index: &WriteIndex<'_>,
) -> Option<Finding> {
    let next = *next?;
    let later = index.source(key, next)?.txn;
    if !index.is_effective(later) {
        return None;
    }
    let message = format!(
        "T{later} appended {next} to key {key} after {value}, which the aborted transaction T{failed} appended"
    );
    Some(index.finding(Anomaly::DirtyUpdate, &[failed, later], message))
}

const fn value_edge(
    kind: EdgeKind,
    to: usize,
    key: u64,
    from: Option<u64>,
    value: Option<u64>,
) -> Edge {
    Edge {
        to,
        kind,
        layer: EvidenceLayer::Values,
        label: edge_label(key, from, value),
    }
}

const fn edge_label(key: u64, from: Option<u64>, to: Option<u64>) -> EdgeLabel {
    EdgeLabel {
        key: Some(key),
        from,
        to,
    }
}
