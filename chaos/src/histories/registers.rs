//! Histories of single-key operations, stored as one JSON object per line.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};

use super::BadHistory;
use crate::serial::Status;
use crate::serial::finding::Finding;
use crate::serial::linear::{self, Action, Operation, Verdict};

/// The type of a single-key operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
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
pub enum Ended {
    /// The operation took effect.
    Ok,
    /// The operation definitely had no effect.
    Fail,
    /// The outcome is unknown: the operation may have taken effect, or may still take effect.
    Info,
}

impl Ended {
    const fn status(self) -> Status {
        match self {
            Self::Ok => Status::Ok,
            Self::Fail => Status::Fail,
            Self::Info => Status::Info,
        }
    }
}

/// One operation, including all retries by the client library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The client's number. Each client runs one operation at a time.
    pub client: u64,
    /// The type of the operation.
    pub op: Verb,
    /// The key.
    pub key: String,
    /// The value to store.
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
    pub status: Ended,
    /// The value that a read returned.
    #[serde(default)]
    pub output: Option<String>,
    /// Whether a read found a value.
    #[serde(default)]
    pub found: Option<bool>,
}

/// Writes a history, sorted by call time.
pub fn write(records: &[Record], out: &mut dyn Write) -> io::Result<()> {
    let mut sorted: Vec<&Record> = records.iter().collect();
    sorted.sort_by_key(|record| (record.call, record.client));
    for record in sorted {
        writeln!(out, "{}", serde_json::to_string(record)?)?;
    }
    out.flush()
}

/// Parses a history.
pub fn read(text: &str) -> Result<Vec<Record>, BadHistory> {
    let lines = (1..)
        .zip(text.lines())
        .filter(|(_, line)| !line.trim().is_empty());
    let records = lines.map(|(number, line)| {
        serde_json::from_str(line).map_err(|error| BadHistory::at(number, error.to_string()))
    });
    records.collect()
}

/// The result of the linearizability check of a register history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judged {
    /// The linearizability violations that were found.
    pub findings: Vec<Finding>,
    /// The keys for which the check is inconclusive because the search exceeded its limit.
    pub undecided: Vec<String>,
}

/// Assigns a numeric id to each distinct value of one key.
#[derive(Debug, Default)]
struct Values<'a>(BTreeMap<&'a str, u64>);

impl<'a> Values<'a> {
    fn number(&mut self, value: Option<&'a str>) -> Option<u64> {
        let next = u64::try_from(self.0.len()).unwrap_or(u64::MAX);
        Some(*self.0.entry(value?).or_insert(next))
    }

    fn name(&self, number: u64) -> String {
        let value = self.0.iter().find(|(_, other)| **other == number);
        value.map_or_else(String::new, |(value, _)| (*value).to_owned())
    }
}

/// Checks the operations on each key for linearizability.
pub fn check(records: &[Record]) -> Judged {
    let mut keys: BTreeMap<&str, (Values<'_>, Vec<Operation>)> = BTreeMap::new();
    for record in records {
        let (values, operations) = keys.entry(&record.key).or_default();
        operations.extend(operation(record, values));
    }
    let mut judged = Judged::default();
    for (key, (values, operations)) in &keys {
        match linear::check(key, operations, &|number| values.name(number)) {
            Verdict::Linearizable => {}
            Verdict::Not(finding) => judged.findings.push(*finding),
            Verdict::Undecided => judged.undecided.push((*key).to_owned()),
        }
    }
    judged
}

/// Converts a record to the checker's input. Returns `None` if the record is missing a field that
/// its operation type needs.
fn operation<'a>(record: &'a Record, values: &mut Values<'a>) -> Option<Operation> {
    let value = values.number(record.value.as_deref());
    let action = match record.op {
        Verb::Put => Action::Put(value?),
        Verb::Get if record.found == Some(false) => Action::Get(None),
        Verb::Get => Action::Get(values.number(record.output.as_deref())),
        Verb::Cas => Action::Cas {
            expected: values.number(record.expected.as_deref())?,
            value: value?,
        },
        Verb::Del => Action::Delete,
    };
    Some(Operation {
        call_ns: record.call,
        return_ns: record.returned.unwrap_or(u64::MAX),
        status: record.status.status(),
        action,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(op: Verb, times: (u64, u64), value: Option<&str>) -> Record {
        let is_get = op == Verb::Get;
        let value = value.map(str::to_owned);
        Record {
            client: 0,
            op,
            key: "k".to_owned(),
            value: value.clone().filter(|_| !is_get),
            expected: None,
            call: times.0,
            returned: Some(times.1),
            status: Ended::Ok,
            found: is_get.then_some(value.is_some()),
            output: value.filter(|_| is_get),
        }
    }

    #[test]
    fn a_record_has_the_fields_that_other_checkers_read() {
        let mut out = Vec::new();
        write(&[record(Verb::Get, (5, 9), Some("v"))], &mut out).unwrap();
        let expected = r#"{"client":0,"op":"get","key":"k","value":null,"expected":null,"call":5,"return":9,"status":"ok","output":"v","found":true}"#;
        assert_eq!(String::from_utf8(out).unwrap().trim_end(), expected);
    }

    #[test]
    fn what_was_written_is_read_and_a_bad_line_is_named() {
        let records = [
            record(Verb::Put, (0, 1), Some("v")),
            record(Verb::Get, (5, 9), None),
        ];
        let mut out = Vec::new();
        write(&records, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_eq!(read(&text).unwrap(), records);
        assert_eq!(read(&format!("{text}{{}}")).unwrap_err().line, 3);
    }

    #[test]
    fn a_read_of_what_was_replaced_is_found() {
        let writes = [
            record(Verb::Put, (0, 1), Some("a")),
            record(Verb::Put, (2, 3), Some("b")),
        ];
        let with = |value| {
            check(&[
                writes[0].clone(),
                writes[1].clone(),
                record(Verb::Get, (4, 5), value),
            ])
            .findings
            .len()
        };
        assert_eq!(with(Some("b")), 0);
        assert_eq!(with(Some("a")), 1);
        assert_eq!(with(None), 1);
        let found = check(&[
            writes[0].clone(),
            writes[1].clone(),
            record(Verb::Get, (4, 5), Some("a")),
        ]);
        let message = "not linearizable: no order of the operations on key \"k\" explains this operation: get of a, called at 4 ns, \
            returned at 5 ns";
        assert_eq!(found.findings[0].message, message);
        assert_eq!(
            found.findings[0].details,
            ["possible value of the key during the non-linearizable operation: b"]
        );
    }
}
