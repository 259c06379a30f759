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
//!   These edges form the highest layer.
//!
//! The first two rules need only values. The others need real time, and only a strictly
//! serializable store guarantees them. Source: Elle (2020), section 5, where they correspond to
//! "wfr" and "linearizable" keys.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Anomaly, Finding};
use super::graph::{Builder, Kind, Layer, Link, Why};
use super::known::Known;
use super::model::{MicroOp, Status, Txn};
use super::orders::{Moments, passes};

/// The maximum number of writes that get a direct edge from a transaction that read a version and
/// replaced it. Few writes start while one version is current.
const OVERTAKEN_MAX: usize = 64;

/// The value of a register, or `None` if it is absent.
type Version = Option<u64>;

/// One transaction's reads and writes of one register.
#[derive(Clone, Copy, Debug)]
struct Access {
    txn: usize,
    /// The version before the transaction's own writes, if the transaction read it.
    read: Option<Version>,
    /// The last value that the transaction wrote.
    written: Option<u64>,
}

impl Access {
    /// Returns the register's version at the end of the transaction, as far as the transaction
    /// knows.
    fn left(&self) -> Option<Version> {
        self.written.map(Some).or(self.read)
    }

    /// Returns the first version that the transaction read, unless the transaction wrote that
    /// version itself.
    fn met(&self) -> Option<Version> {
        self.read
    }
}

/// The accesses to all registers of a history, by key.
#[derive(Debug, Default)]
pub(super) struct Registers(BTreeMap<u64, Vec<Access>>);

impl Registers {
    /// Extracts the registers from a history. Also returns the anomalies within single
    /// transactions.
    pub(super) fn new(txns: &[Txn], known: &Known<'_>) -> (Self, Vec<Finding>) {
        let mut registers = Self::default();
        let mut wrong = Vec::new();
        for (number, txn) in txns.iter().enumerate() {
            wrong.extend(registers.take(number, txn, known));
        }
        (registers, wrong)
    }

    fn take(&mut self, number: usize, txn: &Txn, known: &Known<'_>) -> Vec<Finding> {
        let mut accesses: BTreeMap<u64, Access> = BTreeMap::new();
        let mut wrong = Vec::new();
        for op in &txn.ops {
            let fresh = Access {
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
                } if txn.status == Status::Ok => {
                    let access = accesses.entry(*key).or_insert(fresh);
                    let expected = access.left().unwrap_or(*value);
                    if access.left().is_none() {
                        access.read = Some(*value);
                    }
                    if expected != *value {
                        let message = format!(
                            "T{number} read {} from key {key}, but should have read {} given its own earlier reads and writes",
                            show(*value),
                            show(expected)
                        );
                        wrong.push(known.finding(Anomaly::Internal, &[number], message));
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
        wrong
    }

    /// Records in `index` every value that was read.
    pub(super) fn see(&self, known: &mut Known<'_>) {
        for (key, accesses) in &self.0 {
            let read = accesses.iter().filter_map(|access| access.read.flatten());
            read.for_each(|value| known.see(*key, value));
        }
    }

    /// Returns the anomalies that the reads reveal without a cycle search.
    pub(super) fn check(&self, known: &Known<'_>) -> Vec<Finding> {
        let mut wrong = Vec::new();
        for (key, accesses) in &self.0 {
            for access in accesses {
                wrong.extend(check_read(*key, access, known));
            }
            wrong.extend(check_lost(*key, accesses, known));
        }
        wrong
    }

    /// Adds the edges that follow from the transactions' writes and reads.
    pub(super) fn link(&self, known: &Known<'_>, graph: &mut Builder) {
        for (key, accesses) in &self.0 {
            let accesses = accesses
                .iter()
                .filter(|access| known.is_effective(access.txn));
            let accesses: Vec<Access> = accesses.copied().collect();
            let versions = Versions::new(*key, &accesses, known, graph);
            versions.link_values(&accesses, graph);
            versions.link_overtaken(&accesses, graph);
            versions.link_real_time(&accesses, graph);
            versions.link_reads(&accesses, graph);
        }
    }
}

fn check_read(key: u64, access: &Access, known: &Known<'_>) -> Vec<Finding> {
    let Some(value) = access.read.flatten() else {
        return Vec::new();
    };
    let number = access.txn;
    let Some(source) = known.source(key, value) else {
        let message = format!("T{number} read {value} from key {key}, but no transaction wrote it");
        return vec![known.finding(Anomaly::GarbageRead, &[number], message)];
    };
    let both = [source.txn, number];
    let mut wrong = Vec::new();
    if known.status(source.txn) == Some(Status::Fail) {
        let message = format!(
            "T{number} read {value} from key {key}, which the aborted transaction T{} wrote",
            source.txn
        );
        wrong.push(known.finding(Anomaly::G1a, &both, message));
        if let Some(written) = access.written {
            let message = format!(
                "T{number} updated key {key} from {value} to {written}, but {value} came from the aborted transaction T{}",
                source.txn
            );
            wrong.push(known.finding(Anomaly::DirtyUpdate, &both, message));
        }
    } else if !source.is_last && source.txn != number {
        let message = format!(
            "T{number} read {value} from key {key}, an intermediate value that T{} overwrote before it committed",
            source.txn
        );
        wrong.push(known.finding(Anomaly::G1b, &both, message));
    }
    wrong
}

/// Detects two transactions that read the same version and both replaced it.
fn check_lost(key: u64, accesses: &[Access], known: &Known<'_>) -> Option<Finding> {
    let mut updates: BTreeMap<Version, usize> = BTreeMap::new();
    let updated = accesses
        .iter()
        .filter(|access| access.written.is_some() && known.is_effective(access.txn));
    for (read, number) in updated.filter_map(|access| Some((access.read?, access.txn))) {
        if let Some(other) = updates.insert(read, number) {
            let message = format!(
                "T{other} and T{number} both read {} from key {key} and then overwrote it",
                show(read)
            );
            return Some(known.finding(Anomaly::LostUpdate, &[other, number], message));
        }
    }
    None
}

/// The versions of one register, each with its writer and with a junction that leads to the writes
/// that replaced it.
struct Versions<'a, 'b> {
    key: u64,
    known: &'a Known<'b>,
    writers: BTreeMap<u64, usize>,
    after: BTreeMap<Version, usize>,
}

impl<'a, 'b> Versions<'a, 'b> {
    /// Adds edges from the writer and the readers of each version to the version's junction, and
    /// from each writer to its readers.
    fn new(key: u64, accesses: &[Access], known: &'a Known<'b>, graph: &mut Builder) -> Self {
        let written = accesses
            .iter()
            .filter_map(|access| Some((access.written?, access.txn)));
        let writers: BTreeMap<u64, usize> = written.collect();
        let mut versions = Self {
            key,
            known,
            writers,
            after: BTreeMap::new(),
        };
        for access in accesses {
            versions.link_access(access, graph);
        }
        versions
    }

    fn link_access(&mut self, access: &Access, graph: &mut Builder) {
        if let Some(value) = access.written {
            let relay = self.relay(Some(value), graph);
            graph.link(access.txn, self.values(Kind::Ww, relay, Some(value), None));
        }
        let Some(version) = access.read else {
            return;
        };
        if let Some(writer) = version.and_then(|value| self.writers.get(&value)) {
            graph.link(*writer, self.values(Kind::Wr, access.txn, version, None));
        }
        // A transaction that replaced the version that it read must not be ordered after itself, so
        // it gets no edge to that version's junction. Later writers follow it through the junction
        // of the version that it wrote.
        if access.written.is_none() && self.is_known(version) {
            let relay = self.relay(version, graph);
            graph.link(access.txn, self.values(Kind::Rw, relay, version, None));
        }
    }

    fn is_known(&self, version: Version) -> bool {
        version.is_none_or(|value| self.writers.contains_key(&value))
    }

    fn relay(&mut self, version: Version, graph: &mut Builder) -> usize {
        *self.after.entry(version).or_insert_with(|| graph.relay())
    }

    fn values(&self, kind: Kind, to: usize, from: Version, value: Version) -> Link {
        Link {
            to,
            kind,
            layer: Layer::Values,
            why: self.why(from, value),
        }
    }

    fn why(&self, from: Version, to: Version) -> Why {
        Why {
            key: Some(self.key),
            from,
            to,
        }
    }

    /// Adds the edges that follow from values alone: the initial version comes first, and a write
    /// follows the version that its transaction read.
    fn link_values(&self, accesses: &[Access], graph: &mut Builder) {
        for (value, writer) in &self.writers {
            if let Some(relay) = self.after.get(&None) {
                graph.link(
                    *relay,
                    passes(*writer, Layer::Values, self.why(None, Some(*value))),
                );
            }
        }
        let updates = accesses
            .iter()
            .filter_map(|access| Some((access, access.read?, access.written?)));
        for (access, read, written) in updates.filter(|(_, read, _)| read.is_some()) {
            if let Some(relay) = self.after.get(&read) {
                graph.link(
                    *relay,
                    passes(access.txn, Layer::Values, self.why(read, Some(written))),
                );
            }
        }
        self.link_updates(accesses, graph);
    }

    /// Orders a transaction that read and replaced a version before every other transaction that
    /// replaced the same version. These edges bypass the version's junction, which would lead back
    /// to the transaction itself.
    fn link_updates(&self, accesses: &[Access], graph: &mut Builder) {
        let mut updates: BTreeMap<Version, Vec<(usize, u64)>> = BTreeMap::new();
        for access in accesses {
            if let (Some(read), Some(written)) = (access.read, access.written) {
                updates.entry(read).or_default().push((access.txn, written));
            }
        }
        for (read, all) in &updates {
            for ((earlier, _), (later, written)) in all.iter().zip(all.iter().cycle().skip(1)) {
                graph.link(
                    *earlier,
                    self.values(Kind::Rw, *later, *read, Some(*written)),
                );
            }
        }
    }

    /// Orders a transaction that read and replaced a version before every writer that started once
    /// that version was known, not only before the writers that started after the transaction
    /// completed.
    fn link_overtaken(&self, accesses: &[Access], graph: &mut Builder) {
        let mut known: BTreeMap<Version, u64> = BTreeMap::from([(None, 0)]);
        for access in accesses {
            if let (Some(version), Some(end)) = (access.left(), self.known.ended_ns(access.txn)) {
                let first = known.entry(version).or_insert(end);
                *first = (*first).min(end);
            }
        }
        let begun = accesses.iter().filter_map(|access| {
            Some((
                self.known.invoked_ns(access.txn),
                access.txn,
                access.written?,
            ))
        });
        let mut begun: Vec<(u64, usize, u64)> = begun.collect();
        begun.sort_unstable();
        for access in accesses.iter().filter(|access| access.written.is_some()) {
            let Some((version, since)) = access
                .read
                .and_then(|version| Some((version, *known.get(&version)?)))
            else {
                continue;
            };
            let layer = if version.is_none() {
                Layer::Values
            } else {
                Layer::Realtime
            };
            let until = self.known.ended_ns(access.txn).unwrap_or(u64::MAX);
            let from = begun.partition_point(|(begin, _, _)| *begin <= since);
            let from = if version.is_none() { 0 } else { from };
            let writes = begun
                .iter()
                .skip(from)
                .take_while(|(begin, _, _)| *begin <= until);
            for (_, later, written) in writes.take(OVERTAKEN_MAX) {
                let link = self.values(Kind::Rw, *later, version, Some(*written));
                graph.link(access.txn, Link { layer, ..link });
            }
        }
    }

    /// Adds real-time edges: a write that started after the completion of a transaction that knew a
    /// version replaced that version or a later one.
    fn link_real_time(&self, accesses: &[Access], graph: &mut Builder) {
        let mut ends: Vec<(u64, usize)> = accesses
            .iter()
            .filter_map(|access| self.end(access))
            .collect();
        ends.sort_unstable();
        let moments = Moments::new(graph, ends.iter().map(|(end, _)| *end), Layer::Realtime);
        for ((_, after), moment) in ends.iter().zip(moments.relays()) {
            graph.link(*after, passes(moment, Layer::Realtime, Why::default()));
        }
        for access in accesses {
            let moment = moments.before(self.known.invoked_ns(access.txn));
            if let (Some(moment), Some(written)) = (moment, access.written) {
                graph.link(
                    moment,
                    passes(access.txn, Layer::Realtime, self.why(None, Some(written))),
                );
            }
        }
    }

    /// Returns the completion time of an access and the junction of its final version.
    ///
    /// Returns `None` if the version's writer started only after the access completed, because that
    /// is a different anomaly.
    fn end(&self, access: &Access) -> Option<(u64, usize)> {
        let end = self.known.ended_ns(access.txn)?;
        let version = access.left()?;
        let writer = version.and_then(|value| self.writers.get(&value));
        let is_later = writer.is_some_and(|writer| self.known.invoked_ns(*writer) > end);
        let relay = self.after.get(&version)?;
        (!is_later).then_some((end, *relay))
    }

    /// Adds real-time edges to versions that were read. Each pair of versions gets its own edge,
    /// because a later read may return the same version again.
    fn link_reads(&self, accesses: &[Access], graph: &mut Builder) {
        let mut begun: Vec<&Access> = accesses.iter().collect();
        begun.sort_by_key(|access| self.known.invoked_ns(access.txn));
        let mut ended: Vec<&Access> = accesses
            .iter()
            .filter(|access| self.known.ended_ns(access.txn).is_some())
            .collect();
        ended.sort_by_key(|access| self.known.ended_ns(access.txn));
        let mut ended = ended.into_iter().peekable();
        let mut last: Vec<&Access> = Vec::new();
        let mut pairs: BTreeSet<(Version, Version)> = BTreeSet::new();
        for access in begun {
            let begin = self.known.invoked_ns(access.txn);
            while let Some(over) = ended.next_if(|over| self.known.ended_ns(over.txn) < Some(begin))
            {
                // An access that completed before `completed` started precedes it in real time, and
                // needs no edge of its own.
                last.retain(|earlier| {
                    self.known.ended_ns(earlier.txn) >= Some(self.known.invoked_ns(over.txn))
                });
                last.push(over);
            }
            if let Some(met) = access.met() {
                pairs.extend(
                    last.iter()
                        .filter_map(|earlier| Some((earlier.left()?, met))),
                );
            }
        }
        for (earlier, later) in pairs
            .into_iter()
            .filter(|(earlier, later)| earlier != later)
        {
            self.link_pair(earlier, later, graph);
        }
    }

    fn link_pair(&self, earlier: Version, later: Version, graph: &mut Builder) {
        let writer = later.and_then(|value| self.writers.get(&value));
        if let (Some(relay), Some(writer)) = (self.after.get(&earlier), writer) {
            graph.link(
                *relay,
                passes(*writer, Layer::Reads, self.why(earlier, later)),
            );
        }
    }
}

fn show(version: Version) -> String {
    version.map_or_else(|| "nothing".to_owned(), |value| value.to_string())
}
