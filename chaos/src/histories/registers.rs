//! Histories of single-key operations, stored as one JSON object per line.

use std::collections::BTreeMap;
use std::io::{self, Write};

use az::SaturatingAs;
use meridian_sim::serializability::OperationStatus;
use meridian_sim::serializability::anomaly::Finding;
use meridian_sim::serializability::linearizability::{
    self, LinearizabilityVerdict, RegisterAction, RegisterOperation,
};
use serde::{Deserialize, Serialize};

use super::HistoryError;

/// The type of a single-key operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RegisterOp {
    /// Stores a value.
    Put,
    /// Reads the value.
    Get,
    /// Compare-and-set: stores a value if the key has the expected value.
    Cas,
    /// Deletes the key.
    Del,
}

/// The outcome of a recorded operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordStatus {
    /// The operation took effect.
    Ok,
    /// The operation definitely had no effect.
    Fail,
    /// The outcome is unknown: the operation may have taken effect, or may still take effect.
    Info,
}

impl RecordStatus {
    const fn to_status(self) -> OperationStatus {
        match self {
            Self::Ok => OperationStatus::Ok,
            Self::Fail => OperationStatus::Fail,
            Self::Info => OperationStatus::Info,
        }
    }
}

/// One single-key operation in a history, including all its retries by the client library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterRecord {
    /// The client's number. Each client runs one operation at a time.
    pub client: u64,
    /// The type of the operation.
    pub op: RegisterOp,
    /// The key that the operation accessed.
    pub key: String,
    /// The value that a put or a compare-and-set stores.
    #[serde(default)]
    pub value: Option<String>,
    /// The value that a compare-and-set expects.
    #[serde(default)]
    pub expected: Option<String>,
    /// The time of the call, in nanoseconds.
    pub call: u64,
    /// The time at which the call returned, in nanoseconds.
    #[serde(rename = "return")]
    pub returned: Option<u64>,
    /// The outcome of the operation.
    pub status: RecordStatus,
    /// The value that a read returned.
    #[serde(default)]
    pub output: Option<String>,
    /// Whether a read found a value.
    #[serde(default)]
    pub found: Option<bool>,
}

/// Writes `records` as one JSON object per line, sorted by call time.
pub fn write(records: &[RegisterRecord], out: &mut dyn Write) -> io::Result<()> {
    let mut sorted: Vec<&RegisterRecord> = records.iter().collect();
    sorted.sort_by_key(|record| (record.call, record.client));
    for record in sorted {
        writeln!(out, "{}", serde_json::to_string(record)?)?;
    }
    out.flush()
}

/// Parses a history of single-key operations, with one JSON object per line.
pub fn read(text: &str) -> Result<Vec<RegisterRecord>, HistoryError> {
    let lines = (1..)
        .zip(text.lines())
        .filter(|(_, line)| !line.trim().is_empty());
    let records = lines.map(|(number, line)| {
        serde_json::from_str(line).map_err(|error| HistoryError::at(number, error.to_string()))
    });
    records.collect()
}

/// The result of the linearizability check of a register history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegisterCheckResult {
    /// The linearizability violations that were found.
    pub findings: Vec<Finding>,
    /// The keys for which the check is inconclusive because the search exceeded its limit.
    pub undecided: Vec<String>,
}

/// Assigns a numeric id to each distinct value of one key.
#[derive(Debug, Default)]
struct ValueIds<'a>(BTreeMap<&'a str, u64>);

impl<'a> ValueIds<'a> {
    fn intern(&mut self, value: Option<&'a str>) -> Option<u64> {
        let next = self.0.len().saturating_as::<u64>();
        Some(*self.0.entry(value?).or_insert(next))
    }

    fn resolve(&self, id: u64) -> String {
        let value = self.0.iter().find(|(_, other)| **other == id);
        value.map_or_else(String::new, |(value, _)| (*value).to_owned())
    }
}

/// Checks the operations on each key for linearizability.
pub fn check(records: &[RegisterRecord]) -> RegisterCheckResult {
    let mut keys: BTreeMap<&str, (ValueIds<'_>, Vec<RegisterOperation>)> = BTreeMap::new();
    for record in records {
        let (values, operations) = keys.entry(&record.key).or_default();
        operations.extend(to_operation(record, values));
    }
    let mut result = RegisterCheckResult::default();
    for (key, (values, operations)) in &keys {
        match linearizability::check(key, operations, &|number| values.resolve(number)) {
            LinearizabilityVerdict::Linearizable => {}
            LinearizabilityVerdict::NotLinearizable(finding) => result.findings.push(*finding),
            LinearizabilityVerdict::Undecided => result.undecided.push((*key).to_owned()),
        }
    }
    result
}

/// Converts a record to the checker's input. Returns `None` if the record is missing a field that
/// its operation type needs.
fn to_operation<'a>(
    record: &'a RegisterRecord,
    values: &mut ValueIds<'a>,
) -> Option<RegisterOperation> {
    let value = values.intern(record.value.as_deref());
    let action = match record.op {
        RegisterOp::Put => RegisterAction::Put(value?),
        RegisterOp::Get if record.found == Some(false) => RegisterAction::Get(None),
        RegisterOp::Get => RegisterAction::Get(values.intern(record.output.as_deref())),
        RegisterOp::Cas => RegisterAction::Cas {
            expected: values.intern(record.expected.as_deref())?,
            value: value?,
        },
        RegisterOp::Del => RegisterAction::Delete,
    };
    Some(RegisterOperation {
        call_ns: record.call,
        return_ns: record.returned.unwrap_or(u64::MAX),
        status: record.status.to_status(),
        action,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(op: RegisterOp, times: (u64, u64), value: Option<&str>) -> RegisterRecord {
        let is_get = op == RegisterOp::Get;
        let value = value.map(str::to_owned);
        RegisterRecord {
            client: 0,
            op,
            key: "k".to_owned(),
            value: value.clone().filter(|_| !is_get),
            expected: None,
            call: times.0,
            returned: Some(times.1),
            status: RecordStatus::Ok,
            found: is_get.then_some(value.is_some()),
            output: value.filter(|_| is_get),
        }
    }

    #[test]
    fn record_has_the_fields_that_external_checkers_read() {
        let mut out = Vec::new();
        write(&[record(RegisterOp::Get, (5, 9), Some("v"))], &mut out).unwrap();
        let expected = r#"{"client":0,"op":"get","key":"k","value":null,"expected":null,"call":5,"return":9,"status":"ok","output":"v","found":true}"#;
        assert_eq!(String::from_utf8(out).unwrap().trim_end(), expected);
    }

    #[test]
    fn records_round_trip_and_an_invalid_line_is_reported() {
        let records = [
            record(RegisterOp::Put, (0, 1), Some("v")),
            record(RegisterOp::Get, (5, 9), None),
        ];
        let mut out = Vec::new();
        write(&records, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_eq!(read(&text).unwrap(), records);
        assert_eq!(read(&format!("{text}{{}}")).unwrap_err().line, 3);
    }

    #[test]
    fn stale_read_is_detected() {
        let writes = [
            record(RegisterOp::Put, (0, 1), Some("a")),
            record(RegisterOp::Put, (2, 3), Some("b")),
        ];
        let finding_count = |value| {
            check(&[
                writes[0].clone(),
                writes[1].clone(),
                record(RegisterOp::Get, (4, 5), value),
            ])
            .findings
            .len()
        };
        assert_eq!(finding_count(Some("b")), 0);
        assert_eq!(finding_count(Some("a")), 1);
        assert_eq!(finding_count(None), 1);
        let result = check(&[
            writes[0].clone(),
            writes[1].clone(),
            record(RegisterOp::Get, (4, 5), Some("a")),
        ]);
        let message = "not linearizable: no order of the operations on key \"k\" explains this operation: get of a, called at 4 ns, \
            returned at 5 ns";
        assert_eq!(result.findings[0].message, message);
        assert_eq!(
            result.findings[0].details,
            ["possible value of the key during the non-linearizable operation: b"]
        );
    }
}
