//! Exports the histories of simulated runs in formats that external checkers read.
//!
//! A run mixes several kinds of operations, but a history contains only one kind: the register
//! operations of each zone, the transactions on lists, or the transactions on registers. Zones
//! share none of these keys, so the combined history of all zones is strictly serializable if each
//! zone's history is. If a mirror was promoted, the history ends at the promotion, because later
//! operations form a separate history.

use meridian_causal::{Content, SiblingSet};
use meridian_core::api::request::{Answer, ReadLevel};

use super::judge::Workload;
use super::registers::{Ended, Record, Verb};
use super::{registers, transactions};
use crate::serial::{MicroOp, Txn};
use crate::sim::history::{Action, Operation, Outcome};
use crate::sim::lineage::is_of_first_era;
use crate::sim::run::Report;
use crate::sim::transact::judge;
use crate::sim::transact::program::Program;

/// The size of each zone's range of key numbers. A zone's keys start at a multiple of this value.
const KEYS_PER_ZONE: u64 = 1_000_000;

/// The prefix of all register keys.
pub(crate) const REGISTERS: &[u8] = b"r/";

/// Writes the history of one workload. Returns an error with the reason if the simulator does not
/// record that workload.
pub fn write(
    report: &Report,
    workload: Workload,
    out: &mut dyn std::io::Write,
) -> std::io::Result<()> {
    match workload {
        Workload::Register => {
            registers::write(&register_records(report, ReadLevel::Linearizable), out)
        }
        Workload::Append | Workload::Rw => transactions::write(&txns(report, workload), out),
        Workload::Bank | Workload::Set => Err(std::io::Error::new(
            std::io::ErrorKind::InvalidInput,
            "the simulator can write histories only for --workload register, append or rw",
        )),
    }
}

/// Returns the register operations of a run: all writes, and the reads at `read_level`.
pub(crate) fn register_records(report: &Report, read: ReadLevel) -> Vec<Record> {
    let operations = report.history.operations.iter();
    let record = |operation: &Operation| {
        let mut record = register_record(operation, read)?;
        if !is_of_first_era(operation.keyspace, report.promoted) {
            // The outcome is unknown, because an earlier attempt may have taken effect before the
            // promotion.
            (record.status, record.returned) = (Ended::Info, None);
        }
        Some(record).filter(|record| record.op != Verb::Get || record.status != Ended::Info)
    };
    operations.filter_map(record).collect()
}

fn register_record(operation: &Operation, read: ReadLevel) -> Option<Record> {
    let key = operation.key().filter(|key| key.starts_with(REGISTERS))?;
    let (op, value) = match &operation.action {
        Action::Write { content, .. } => match content {
            Content::Value(value) => (Verb::Put, Some(text(value))),
            Content::Tombstone => (Verb::Del, None),
            Content::Count(_)
            | Content::CountEnded(_)
            | Content::ValueOver(..)
            | Content::TombstoneOver(_)
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::Same
            | Content::Fields(_)
            | Content::Map(_)
            | Content::Nothing => return None,
        },
        Action::Get { level, .. } if *level == read => (Verb::Get, None),
        Action::Get { .. } | Action::Scan { .. } | Action::Visit { .. } => return None,
    };
    let (status, shown) = match &operation.outcome {
        Outcome::Info => (Ended::Info, None),
        Outcome::Fail(_) => (Ended::Fail, None),
        Outcome::Written(_) => (Ended::Ok, None),
        Outcome::Read(Answer::Key(set)) => (Ended::Ok, Some(value_of(set))),
        Outcome::Read(_) => (Ended::Ok, None),
    };
    Some(Record {
        client: u64::try_from(operation.client).unwrap_or(0),
        op,
        key: text(key),
        value,
        expected: None,
        call: operation.call_ns,
        returned: operation.return_ns.filter(|_| status != Ended::Info),
        status,
        found: shown.as_ref().map(Option::is_some),
        output: shown.flatten(),
    })
}

fn value_of(set: &SiblingSet) -> Option<String> {
    let versions = set.versions();
    let value = versions.iter().find_map(meridian_causal::Version::value);
    value.as_ref().map(text)
}

fn text(bytes: &bytes::Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn txns(report: &Report, workload: Workload) -> Vec<Txn> {
    let wanted = |record: &judge::Record| match record.program {
        Program::Lists(..) => workload == Workload::Append,
        Program::Registers(..) | Program::Swap { .. } => workload == Workload::Rw,
        Program::Transfer { .. }
        | Program::Audit(_)
        | Program::Withdraw { .. }
        | Program::Weigh(..)
        | Program::Claim { .. }
        | Program::Look(_)
        | Program::ForkWrite { .. }
        | Program::ForkRead(..) => false,
    };
    let numbered = |record: &judge::Record| {
        let first = u64::try_from(record.zone).unwrap_or(0) * KEYS_PER_ZONE;
        let mut txn = record.txn()?;
        for op in &mut txn.ops {
            let (MicroOp::Append { key, .. }
            | MicroOp::ReadList { key, .. }
            | MicroOp::Write { key, .. }
            | MicroOp::ReadRegister { key, .. }) = op;
            *key += first;
        }
        Some(txn)
    };
    let records = report.records.iter();
    let records = records.filter_map(|one| judge::in_first_era(one, report.promoted));
    let records = records.filter(|one| wanted(one));
    records.filter_map(|one| numbered(&one)).collect()
}
