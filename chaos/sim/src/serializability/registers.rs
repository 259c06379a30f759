//! Infers dependencies from transactions on registers.
//!
//! A read returns only one version, so the version order is inferred from rules that must hold if
//! the transactions took effect one at a time:
//!
//! * Every version follows the initial version.
//! * A transaction's write follows the version of the key that the transaction read.
//! * If a transaction started after another had completed, its write follows the version that the
//!   other transaction read or wrote.
//! * A version that was read after another version had been read or written follows that version.
//!   The cycle search uses these edges (`EvidenceLayer::Reads`) last.
//!
//! The first two rules need only values. The others need real time, and only a strictly
//! serializable store guarantees them. Source: Elle (2020), section 5, where they correspond to
//! "wfr" (writes follow reads) and "linearizable" keys.

use std::collections::{BTreeMap, BTreeSet};

use super::anomaly::{Anomaly, Finding};
use super::dependency_graph::{Edge, EdgeKind, EdgeLabel, EvidenceLayer, GraphBuilder};
use super::history_model::{MicroOp, OperationStatus, Txn};
use super::time_order::{JunctionTimeline, pass_through};
use super::write_index::WriteIndex;

/// The maximum number of concurrent writers that `add_overtaking_edges` orders after one
/// read-modify-write transaction, each with its own edge. The limit is rarely reached, because few
/// writes start while one version is current.
const OVERTAKING_WRITES_MAX: usize = 64;

/// The value of a register, or `None` if it is absent.
type RegisterVersion = Option<u64>;

/// One transaction's reads and writes of one register.
#[derive(Clone, Copy, Debug)]
struct RegisterAccess {
    txn: usize,
    /// The version that the transaction read before its own writes to the register, or `None` if it
    /// made no such read.
    read: Option<RegisterVersion>,
    /// The last value that the transaction wrote.
    written: Option<u64>,
}

impl RegisterAccess {
    /// Returns the register's version at the end of the transaction, as far as the transaction
    /// knows.
    fn final_version(&self) -> Option<RegisterVersion> {
        self.written.map(Some).or(self.read)
    }

    /// Returns the first version that the transaction read, unless the transaction wrote that
    /// version itself.
    fn first_read(&self) -> Option<RegisterVersion> {
        self.read
    }
}

/// The accesses to all registers of a history, by key.
#[derive(Debug, Default)]
pub(super) struct RegisterHistories(BTreeMap<u64, Vec<RegisterAccess>>);

impl RegisterHistories {
    /// Groups a history's reads and writes by register. Also returns an anomaly for each read that
    /// contradicts its own transaction's earlier steps.
    pub(super) fn new(txns: &[Txn], index: &WriteIndex<'_>) -> (Self, Vec<Finding>) {
        let mut registers = Self::default();
        let mut findings = Vec::new();
        for (number, txn) in txns.iter().enumerate() {
            findings.extend(registers.add_txn(number, txn, index));
        }
        (registers, findings)
    }

    fn add_txn(&mut self, number: usize, txn: &Txn, index: &WriteIndex<'_>) -> Vec<Finding> {
        let mut accesses: BTreeMap<u64, RegisterAccess> = BTreeMap::new();
        let mut findings = Vec::new();
        for op in &txn.ops {
            let fresh = RegisterAccess {
                txn: number,
                read: None,
                written: None,
            };
            match op {
                MicroOp::Write { key, value } => {
                    accesses.entry(*key).or_insert(fresh).written = Some(*value);
                }
                MicroOp::ReadRegister {
                    key,
                    value: Some(value),
                } if txn.status == OperationStatus::Ok => {
                    let access = accesses.entry(*key).or_insert(fresh);
                    let expected = access.final_version().unwrap_or(*value);
                    if access.final_version().is_none() {
                        access.read = Some(*value);
                    }
                    if expected != *value {
                        let message = format!(
                            "T{number} read {} from key {key}, but should have read {} given its own earlier reads and writes",
                            format_version(*value),
                            format_version(expected)
                        );
                        findings.push(index.finding(Anomaly::Internal, &[number], message));
                    }
                }
                MicroOp::ReadRegister { .. }
                | MicroOp::Append { .. }
                | MicroOp::ReadList { .. } => {}
            }
        }
        for (key, access) in accesses {
            self.0.entry(key).or_default().push(access);
        }
        findings
    }

    /// Records in `index` every value that was read.
    pub(super) fn record_reads(&self, index: &mut WriteIndex<'_>) {
        for (key, accesses) in &self.0 {
            let read = accesses.iter().filter_map(|access| access.read.flatten());
            read.for_each(|value| index.record_read(*key, value));
        }
    }

    /// Returns the anomalies that the register reads show directly, without a search for cycles in
    /// the dependency graph.
    pub(super) fn check(&self, index: &WriteIndex<'_>) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (key, accesses) in &self.0 {
            for access in accesses {
                findings.extend(check_read(*key, access, index));
            }
            findings.extend(check_lost_updates(*key, accesses, index));
        }
        findings
    }

    /// Adds to `graph` the dependencies between transactions that follow from their writes and
    /// reads of registers.
    pub(super) fn add_edges(&self, index: &WriteIndex<'_>, graph: &mut GraphBuilder) {
        for (key, accesses) in &self.0 {
            let accesses = accesses
                .iter()
                .filter(|access| index.is_effective(access.txn));
            let accesses: Vec<RegisterAccess> = accesses.copied().collect();
            let versions = VersionOrder::new(*key, &accesses, index, graph);
            versions.add_value_edges(&accesses, graph);
            versions.add_overtaking_edges(&accesses, graph);
            versions.add_real_time_edges(&accesses, graph);
            versions.add_read_edges(&accesses, graph);
        }
    }
}

fn check_read(key: u64, access: &RegisterAccess, index: &WriteIndex<'_>) -> Vec<Finding> {
    let Some(value) = access.read.flatten() else {
        return Vec::new();
    };
    let number = access.txn;
    let Some(source) = index.source(key, value) else {
        let message = format!("T{number} read {value} from key {key}, but no transaction wrote it");
        return vec![index.finding(Anomaly::GarbageRead, &[number], message)];
    };
    let both = [source.txn, number];
    let mut findings = Vec::new();
    if index.status(source.txn) == Some(OperationStatus::Fail) {
        let message = format!(
            "T{number} read {value} from key {key}, which the aborted transaction T{} wrote",
            source.txn
        );
        findings.push(index.finding(Anomaly::G1a, &both, message));
        if let Some(written) = access.written {
            let message = format!(
                "T{number} updated key {key} from {value} to {written}, but {value} came from the aborted transaction T{}",
                source.txn
            );
            findings.push(index.finding(Anomaly::DirtyUpdate, &both, message));
        }
    } else if !source.is_last && source.txn != number {
        let message = format!(
            "T{number} read {value} from key {key}, an intermediate value that T{} overwrote before it committed",
            source.txn
        );
        findings.push(index.finding(Anomaly::G1b, &both, message));
    }
    findings
}

/// Detects two transactions that read the same version and both replaced it.
fn check_lost_updates(
    key: u64,
    accesses: &[RegisterAccess],
    index: &WriteIndex<'_>,
) -> Option<Finding> {
    let mut updates: BTreeMap<RegisterVersion, usize> = BTreeMap::new();
    let updated = accesses
        .iter()
        .filter(|access| access.written.is_some() && index.is_effective(access.txn));
    for (read, number) in updated.filter_map(|access| Some((access.read?, access.txn))) {
        if let Some(other) = updates.insert(read, number) {
            let message = format!(
                "T{other} and T{number} both read {} from key {key} and then overwrote it",
                format_version(read)
            );
            return Some(index.finding(Anomaly::LostUpdate, &[other, number], message));
        }
    }
    None
}

/// Infers the order of one register's versions. For each version, it holds the writer and a
/// junction: an auxiliary graph node that leads to the writes that replaced the version.
struct VersionOrder<'a, 'b> {
    key: u64,
    index: &'a WriteIndex<'b>,
    writers: BTreeMap<u64, usize>,
    junctions: BTreeMap<RegisterVersion, usize>,
}

impl<'a, 'b> VersionOrder<'a, 'b> {
    /// Indexes the versions of the register `key`. Adds edges from each writer to its readers, and
    /// from the writer and the readers of each version to that version's junction (the auxiliary
    /// node that precedes all later writes).
    fn new(
        key: u64,
        accesses: &[RegisterAccess],
        index: &'a WriteIndex<'b>,
        graph: &mut GraphBuilder,
    ) -> Self {
        let written = accesses
            .iter()
            .filter_map(|access| Some((access.written?, access.txn)));
        let writers: BTreeMap<u64, usize> = written.collect();
        let mut versions = Self {
            key,
            index,
            writers,
            junctions: BTreeMap::new(),
        };
        for access in accesses {
            versions.add_access_edges(access, graph);
        }
        versions
    }

    fn add_access_edges(&mut self, access: &RegisterAccess, graph: &mut GraphBuilder) {
        if let Some(value) = access.written {
            let junction = self.junction(Some(value), graph);
            graph.add_edge(
                access.txn,
                self.value_edge(EdgeKind::WriteWrite, junction, Some(value), None),
            );
        }
        let Some(version) = access.read else {
            return;
        };
        if let Some(writer) = version.and_then(|value| self.writers.get(&value)) {
            graph.add_edge(
                *writer,
                self.value_edge(EdgeKind::WriteRead, access.txn, version, None),
            );
        }
        // A transaction that replaced the version that it read must not be ordered after itself, so
        // it gets no edge to that version's junction. Later writers follow it through the junction
        // of the version that it wrote.
        if access.written.is_none() && self.is_known(version) {
            let junction = self.junction(version, graph);
            graph.add_edge(
                access.txn,
                self.value_edge(EdgeKind::ReadWrite, junction, version, None),
            );
        }
    }

    fn is_known(&self, version: RegisterVersion) -> bool {
        version.is_none_or(|value| self.writers.contains_key(&value))
    }

    fn junction(&mut self, version: RegisterVersion, graph: &mut GraphBuilder) -> usize {
        *self
            .junctions
            .entry(version)
            .or_insert_with(|| graph.add_junction())
    }

    fn value_edge(
        &self,
        kind: EdgeKind,
        to: usize,
        from: RegisterVersion,
        value: RegisterVersion,
    ) -> Edge {
        Edge {
            to,
            kind,
            layer: EvidenceLayer::Values,
            label: self.label(from, value),
        }
    }

    fn label(&self, from: RegisterVersion, to: RegisterVersion) -> EdgeLabel {
        EdgeLabel {
            key: Some(self.key),
            from,
            to,
        }
    }

    /// Adds the edges that follow from values alone: the initial version comes first, and a write
    /// follows the version that its transaction read.
    fn add_value_edges(&self, accesses: &[RegisterAccess], graph: &mut GraphBuilder) {
        for (value, writer) in &self.writers {
            if let Some(junction) = self.junctions.get(&None) {
                graph.add_edge(
                    *junction,
                    pass_through(
                        *writer,
                        EvidenceLayer::Values,
                        self.label(None, Some(*value)),
                    ),
                );
            }
        }
        let updates = accesses
            .iter()
            .filter_map(|access| Some((access, access.read?, access.written?)));
        for (access, read, written) in updates.filter(|(_, read, _)| read.is_some()) {
            if let Some(junction) = self.junctions.get(&read) {
                graph.add_edge(
                    *junction,
                    pass_through(
                        access.txn,
                        EvidenceLayer::Values,
                        self.label(read, Some(written)),
                    ),
                );
            }
        }
        self.add_update_edges(accesses, graph);
    }

    /// Orders a transaction that read and replaced a version before every other transaction that
    /// replaced the same version. These edges are direct, because the auxiliary junction node that
    /// precedes all writes after that version would lead back to the transaction itself.
    fn add_update_edges(&self, accesses: &[RegisterAccess], graph: &mut GraphBuilder) {
        let mut updates: BTreeMap<RegisterVersion, Vec<(usize, u64)>> = BTreeMap::new();
        for access in accesses {
            if let (Some(read), Some(written)) = (access.read, access.written) {
                updates.entry(read).or_default().push((access.txn, written));
            }
        }
        for (read, all) in &updates {
            for ((earlier, _), (later, written)) in all.iter().zip(all.iter().cycle().skip(1)) {
                graph.add_edge(
                    *earlier,
                    self.value_edge(EdgeKind::ReadWrite, *later, *read, Some(*written)),
                );
            }
        }
    }

    /// Orders each read-modify-write transaction before the concurrent writers that started after
    /// the version that it read was known to exist, because another transaction had read or written
    /// it and completed. Real-time order alone covers only the writers that started after the
    /// read-modify-write completed.
    fn add_overtaking_edges(&self, accesses: &[RegisterAccess], graph: &mut GraphBuilder) {
        let mut known_since: BTreeMap<RegisterVersion, u64> = BTreeMap::from([(None, 0)]);
        for access in accesses {
            if let (Some(version), Some(end)) =
                (access.final_version(), self.index.ended_ns(access.txn))
            {
                let first = known_since.entry(version).or_insert(end);
                *first = (*first).min(end);
            }
        }
        let started = accesses.iter().filter_map(|access| {
            Some((
                self.index.invoked_ns(access.txn),
                access.txn,
                access.written?,
            ))
        });
        let mut started: Vec<(u64, usize, u64)> = started.collect();
        started.sort_unstable();
        for access in accesses.iter().filter(|access| access.written.is_some()) {
            let Some((version, since)) = access
                .read
                .and_then(|version| Some((version, *known_since.get(&version)?)))
            else {
                continue;
            };
            let layer = if version.is_none() {
                EvidenceLayer::Values
            } else {
                EvidenceLayer::Realtime
            };
            let until = self.index.ended_ns(access.txn).unwrap_or(u64::MAX);
            let from = started.partition_point(|(start, _, _)| *start <= since);
            let from = if version.is_none() { 0 } else { from };
            let writes = started
                .iter()
                .skip(from)
                .take_while(|(start, _, _)| *start <= until);
            for (_, later, written) in writes.take(OVERTAKING_WRITES_MAX) {
                let edge = self.value_edge(EdgeKind::ReadWrite, *later, version, Some(*written));
                graph.add_edge(access.txn, Edge { layer, ..edge });
            }
        }
    }

    /// Adds the edges that follow from real time: if a transaction read or wrote a version and then
    /// completed, every write that started later follows that version.
    fn add_real_time_edges(&self, accesses: &[RegisterAccess], graph: &mut GraphBuilder) {
        let mut ends: Vec<(u64, usize)> = accesses
            .iter()
            .filter_map(|access| self.completion(access))
            .collect();
        ends.sort_unstable();
        let timeline = JunctionTimeline::new(
            graph,
            ends.iter().map(|(end, _)| *end),
            EvidenceLayer::Realtime,
        );
        for ((_, junction), time_node) in ends.iter().zip(timeline.junctions()) {
            graph.add_edge(
                *junction,
                pass_through(time_node, EvidenceLayer::Realtime, EdgeLabel::default()),
            );
        }
        for access in accesses {
            let time_node = timeline.junction_before(self.index.invoked_ns(access.txn));
            if let (Some(time_node), Some(written)) = (time_node, access.written) {
                graph.add_edge(
                    time_node,
                    pass_through(
                        access.txn,
                        EvidenceLayer::Realtime,
                        self.label(None, Some(written)),
                    ),
                );
            }
        }
    }

    /// Returns when the transaction of `access` completed, and the junction of the last version
    /// that it read or wrote.
    ///
    /// Returns `None` if the version's writer started only after the access completed, because that
    /// is a different anomaly.
    fn completion(&self, access: &RegisterAccess) -> Option<(u64, usize)> {
        let end = self.index.ended_ns(access.txn)?;
        let version = access.final_version()?;
        let writer = version.and_then(|value| self.writers.get(&value));
        let is_later = writer.is_some_and(|writer| self.index.invoked_ns(*writer) > end);
        let junction = self.junctions.get(&version)?;
        (!is_later).then_some((end, *junction))
    }

    /// Adds the edges that follow from the timing of reads: the version that a transaction read
    /// follows any other version that an already completed transaction read or wrote. Each pair of
    /// versions gets its own edge, because a later read may return the same version again.
    fn add_read_edges(&self, accesses: &[RegisterAccess], graph: &mut GraphBuilder) {
        let mut started: Vec<&RegisterAccess> = accesses.iter().collect();
        started.sort_by_key(|access| self.index.invoked_ns(access.txn));
        let mut ended: Vec<&RegisterAccess> = accesses
            .iter()
            .filter(|access| self.index.ended_ns(access.txn).is_some())
            .collect();
        ended.sort_by_key(|access| self.index.ended_ns(access.txn));
        let mut ended = ended.into_iter().peekable();
        let mut last: Vec<&RegisterAccess> = Vec::new();
        let mut pairs: BTreeSet<(RegisterVersion, RegisterVersion)> = BTreeSet::new();
        for access in started {
            let start = self.index.invoked_ns(access.txn);
            while let Some(completed) =
                ended.next_if(|completed| self.index.ended_ns(completed.txn) < Some(start))
            {
                // An access that completed before `completed` started precedes it in real time, and
                // needs no edge of its own.
                last.retain(|earlier| {
                    self.index.ended_ns(earlier.txn) >= Some(self.index.invoked_ns(completed.txn))
                });
                last.push(completed);
            }
            if let Some(read_version) = access.first_read() {
                pairs.extend(
                    last.iter()
                        .filter_map(|earlier| Some((earlier.final_version()?, read_version))),
                );
            }
        }
        for (earlier, later) in pairs
            .into_iter()
            .filter(|(earlier, later)| earlier != later)
        {
            self.add_pair_edge(earlier, later, graph);
        }
    }

    fn add_pair_edge(
        &self,
        earlier: RegisterVersion,
        later: RegisterVersion,
        graph: &mut GraphBuilder,
    ) {
        let writer = later.and_then(|value| self.writers.get(&value));
        if let (Some(junction), Some(writer)) = (self.junctions.get(&earlier), writer) {
            graph.add_edge(
                *junction,
                pass_through(*writer, EvidenceLayer::Reads, self.label(earlier, later)),
            );
        }
    }
}

fn format_version(version: RegisterVersion) -> String {
    version.map_or_else(|| "nothing".to_owned(), |value| value.to_string())
}
