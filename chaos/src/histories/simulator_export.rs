//! Exports the histories of simulated runs in formats that external checkers read.
//!
//! A run mixes several kinds of operations, but a history contains only one kind: the single-key
//! (register) operations of each zone, the transactions on lists, or the transactions on registers.
//! Zones share none of these keys, so the combined history of all zones is strictly serializable if
//! each zone's history is. If a mirror of a `snapshot` keyspace was promoted to be its home zone,
//! the history ends at the promotion, because later operations form a separate history.

use meridian_causal::{Content, SiblingSet};
use meridian_core::api::request::{ReadLevel, ReadResult};
use meridian_sim::history::{ClientAction, Operation, OperationOutcome};
use meridian_sim::keyspace_history::is_in_first_era;
use meridian_sim::run::RunReport;
use meridian_sim::serializability::{MicroOp, Txn};
use meridian_sim::transact::anomaly_checks;
use meridian_sim::transact::program::TxnProgram;

use super::check::Workload;
use super::registers::{RecordStatus, RegisterOp, RegisterRecord};
use super::{registers, transactions};

/// The size of each zone's range of key numbers. A zone's keys start at a multiple of this value.
const KEYS_PER_ZONE: u64 = 1_000_000;

/// The prefix of the keys that simulated clients use as registers, with single-key puts, gets and
/// deletes.
pub(crate) const REGISTER_PREFIX: &[u8] = b"r/";

/// Writes the operations of a simulated run that belong to `workload` as a history file. Returns an
/// error with the reason if the simulator does not record that workload.
pub fn write(
    report: &RunReport,
    workload: Workload,
    out: &mut dyn std::io::Write,
) -> std::io::Result<()> {
    match workload {
        Workload::Register => {
            registers::write(&register_records(report, ReadLevel::Linearizable), out)
        }
        Workload::Append | Workload::RegisterTxns => {
            transactions::write(&collect_txns(report, workload), out)
        }
        Workload::Bank | Workload::Set => Err(std::io::Error::new(
            std::io::ErrorKind::InvalidInput,
            "the simulator can write histories only for --workload register, append or rw",
        )),
    }
}

/// Returns the register operations of a run: all writes, and the reads at `read_level`.
pub(crate) fn register_records(report: &RunReport, read_level: ReadLevel) -> Vec<RegisterRecord> {
    let operations = report.history.operations.iter();
    let record = |operation: &Operation| {
        let mut record = register_record(operation, read_level)?;
        if !is_in_first_era(operation.keyspace, report.first_promoted) {
            // The outcome is unknown, because an earlier attempt may have taken effect before the
            // promotion.
            (record.status, record.returned) = (RecordStatus::Info, None);
        }
        Some(record)
            .filter(|record| record.op != RegisterOp::Get || record.status != RecordStatus::Info)
    };
    operations.filter_map(record).collect()
}

fn register_record(operation: &Operation, read_level: ReadLevel) -> Option<RegisterRecord> {
    let key = operation
        .key()
        .filter(|key| key.starts_with(REGISTER_PREFIX))?;
    let (op, value) = match &operation.action {
        ClientAction::Write { content, .. } => match content {
            Content::Value(value) => (RegisterOp::Put, Some(lossy_string(value))),
            Content::Tombstone => (RegisterOp::Del, None),
            Content::Counter(_)
            | Content::CounterExpired(_)
            | Content::ValueWithReset(..)
            | Content::TombstoneWithReset(_)
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::SetExpiry
            | Content::TtlChange(_)
            | Content::Fields(_)
            | Content::Members(_)
            | Content::Map(_)
            | Content::Clear(_)
            | Content::Nothing => return None,
        },
        ClientAction::Get { level, .. } if *level == read_level => (RegisterOp::Get, None),
        ClientAction::Get { .. } | ClientAction::Scan { .. } | ClientAction::Visit { .. } => {
            return None;
        }
    };
    let (status, read_value) = match &operation.outcome {
        OperationOutcome::Info => (RecordStatus::Info, None),
        OperationOutcome::Fail(_) => (RecordStatus::Fail, None),
        OperationOutcome::Written(_) => (RecordStatus::Ok, None),
        OperationOutcome::Read(ReadResult::Key(set)) => (RecordStatus::Ok, Some(first_value(set))),
        OperationOutcome::Read(_) => (RecordStatus::Ok, None),
    };
    Some(RegisterRecord {
        client: u64::try_from(operation.client).unwrap_or(0),
        op,
        key: lossy_string(key),
        value,
        expected: None,
        call: operation.call_ns,
        returned: operation.return_ns.filter(|_| status != RecordStatus::Info),
        status,
        found: read_value.as_ref().map(Option::is_some),
        output: read_value.flatten(),
    })
}

fn first_value(set: &SiblingSet) -> Option<String> {
    let versions = set.versions();
    let value = versions
        .iter()
        .find_map(meridian_causal::GroupedVersion::value);
    value.as_ref().map(lossy_string)
}

fn lossy_string(bytes: &bytes::Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn collect_txns(report: &RunReport, workload: Workload) -> Vec<Txn> {
    let is_in_workload = |record: &anomaly_checks::TxnRecord| match record.program {
        TxnProgram::Lists(..) => workload == Workload::Append,
        TxnProgram::Registers(..) | TxnProgram::Swap { .. } => workload == Workload::RegisterTxns,
        TxnProgram::Transfer { .. }
        | TxnProgram::Audit(_)
        | TxnProgram::Withdraw { .. }
        | TxnProgram::ReadPair(..)
        | TxnProgram::Claim { .. }
        | TxnProgram::ScanGroup(_)
        | TxnProgram::ForkWrite { .. }
        | TxnProgram::ForkRead(..) => false,
    };
    let to_txn = |record: &anomaly_checks::TxnRecord| {
        let key_offset = u64::try_from(record.key_zone).unwrap_or(0) * KEYS_PER_ZONE;
        let mut txn = record.to_txn()?;
        for op in &mut txn.ops {
            let (MicroOp::Append { key, .. }
            | MicroOp::ReadList { key, .. }
            | MicroOp::Write { key, .. }
            | MicroOp::ReadRegister { key, .. }) = op;
            *key += key_offset;
        }
        Some(txn)
    };
    let records = report.records.iter();
    let records = records
        .filter_map(|candidate| anomaly_checks::in_first_era(candidate, report.first_promoted));
    let records = records.filter(|candidate| is_in_workload(candidate));
    records.filter_map(|candidate| to_txn(&candidate)).collect()
}
