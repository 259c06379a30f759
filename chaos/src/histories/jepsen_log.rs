//! Jepsen's history format, which has two lines per operation: the invocation and the completion.
//!
//! Lines are sorted by time and numbered. Each worker (a client that runs one operation at a time)
//! appears under a process number. A process that does not learn the outcome of its operation is
//! considered crashed. Its worker continues under a new process number, the old one plus the number
//! of workers, so two workers never share a number.

use std::collections::BTreeMap;
use std::io::{self, Write};

use meridian_sim::serializability::OperationStatus;

use super::HistoryError;
use super::edn::Edn;

/// One operation of a Jepsen history, from its invocation to its completion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JepsenOperation {
    /// The Jepsen process number of the client that invoked the operation.
    pub process: u64,
    /// The time of the invocation.
    pub invoke_ns: u64,
    /// The time at which the response arrived or the client gave up. `None` if neither happened.
    pub complete_ns: Option<u64>,
    /// The outcome of the operation.
    pub status: OperationStatus,
    /// The line number of the invocation, or 0 if the entry was not read from a file.
    pub line: usize,
    /// The operation's function name (the `:f` field), such as `txn`, `transfer`, `read` or `add`.
    pub function: String,
    /// The operation's arguments: the `:value` field of its invocation line.
    pub request: Edn,
    /// The `:value` field of the completion line: the request with the results of its reads filled
    /// in.
    pub response: Edn,
}

/// The Jepsen process number under which a worker currently runs. The number changes after each
/// operation with an unknown outcome.
#[derive(Clone, Copy, Debug)]
pub struct JepsenProcess {
    number: u64,
    workers: u64,
}

impl JepsenProcess {
    /// Returns the process under which the client `worker` starts, out of `workers` clients that
    /// are numbered from 0.
    pub const fn first(worker: u64, workers: u64) -> Self {
        Self {
            number: worker,
            workers,
        }
    }

    /// Returns the process number.
    pub const fn number(self) -> u64 {
        self.number
    }

    /// Returns the process under which the client continues after an operation ended with `status`:
    /// a new one if the outcome is unknown, and otherwise the same.
    #[must_use]
    pub const fn after(self, status: OperationStatus) -> Self {
        match status {
            OperationStatus::Ok | OperationStatus::Fail => self,
            OperationStatus::Info => Self {
                number: self.number + self.workers,
                workers: self.workers,
            },
        }
    }
}

const fn type_name(status: OperationStatus) -> &'static str {
    match status {
        OperationStatus::Ok => "ok",
        OperationStatus::Fail => "fail",
        OperationStatus::Info => "info",
    }
}

/// Writes `entries` as invocation and completion lines, sorted by time.
pub fn write(entries: &[JepsenOperation], out: &mut dyn Write) -> io::Result<()> {
    let mut sorted: Vec<&JepsenOperation> = entries.iter().collect();
    sorted.sort_by_key(|entry| (entry.invoke_ns, entry.complete_ns, entry.process));
    let mut lines: Vec<(u64, u8, (&JepsenOperation, bool))> = Vec::new();
    for entry in sorted {
        lines.push((entry.invoke_ns, 1, (entry, true)));
        if let Some(time) = entry.complete_ns {
            // At equal times, completions sort before invocations. The exception is an operation
            // that completes at the time of its own invocation.
            let rank = u8::from(time == entry.invoke_ns);
            lines.push((time, rank, (entry, false)));
        }
    }
    lines.sort_by_key(|(time, rank, _)| (*time, *rank));
    for (index, (time, _, (entry, is_invoke))) in (0..).zip(lines) {
        writeln!(out, "{}", event_to_edn(entry, is_invoke, time, index))?;
    }
    out.flush()
}

fn event_to_edn(entry: &JepsenOperation, is_invoke: bool, time: u64, index: u64) -> Edn {
    let (kind, value) = match (is_invoke, entry.status) {
        (true, _) => ("invoke", &entry.request),
        (false, OperationStatus::Ok) => ("ok", &entry.response),
        (false, status) => (type_name(status), &entry.request),
    };
    let field = |name: &str, value: Edn| (Edn::keyword(name), value);
    Edn::Map(vec![
        field("type", Edn::keyword(kind)),
        field("f", Edn::keyword(&entry.function)),
        field("value", value.clone()),
        field("process", Edn::int(entry.process)),
        field("time", Edn::int(time)),
        field("index", Edn::int(index)),
    ])
}

/// Parses a history in Jepsen's format into operations.
///
/// An operation that was invoked but never completed has an unknown outcome. Lines whose `:process`
/// is not a number, such as those of Jepsen's nemesis, are skipped.
pub fn read(text: &str) -> Result<Vec<JepsenOperation>, HistoryError> {
    let mut pending: BTreeMap<u64, usize> = BTreeMap::new();
    let mut entries: Vec<JepsenOperation> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        if line.trim().is_empty() {
            continue;
        }
        let error_at_line = |message: &str| HistoryError::at(number, message);
        let map = Edn::parse(line).map_err(|message| HistoryError::at(number, message))?;
        let Some(process) = map
            .get("process")
            .ok_or_else(|| error_at_line("the event has no :process field"))?
            .as_u64()
        else {
            continue;
        };
        let kind = map
            .get("type")
            .and_then(Edn::as_keyword)
            .ok_or_else(|| error_at_line("the event has no :type field"))?;
        let time = map
            .get("time")
            .and_then(Edn::as_u64)
            .ok_or_else(|| error_at_line("the event has no :time field"))?;
        let value = map.get("value").cloned().unwrap_or(Edn::Nil);
        if kind == "invoke" {
            let function = map
                .get("f")
                .and_then(Edn::as_keyword)
                .ok_or_else(|| error_at_line("the event has no :f field"))?;
            if pending.insert(process, entries.len()).is_some() {
                return Err(error_at_line(
                    "this event's :process invokes an operation before its previous one has completed",
                ));
            }
            entries.push(JepsenOperation {
                line: number,
                ..pending_entry(process, time, function, value)
            });
            continue;
        }
        let index = pending.remove(&process);
        let entry = index.and_then(|index| entries.get_mut(index));
        let entry = entry.ok_or_else(|| {
            error_at_line("this event completes an operation that its :process did not invoke")
        })?;
        entry.status = parse_status(kind)
            .ok_or_else(|| error_at_line("unknown :type, expected :invoke, :ok, :fail or :info"))?;
        entry.complete_ns = Some(time);
        entry.response = value;
        if time < entry.invoke_ns {
            return Err(error_at_line(
                "the operation completes before it was invoked",
            ));
        }
    }
    Ok(entries)
}

fn pending_entry(process: u64, time: u64, function: &str, value: Edn) -> JepsenOperation {
    JepsenOperation {
        process,
        invoke_ns: time,
        complete_ns: None,
        status: OperationStatus::Info,
        line: 0,
        function: function.to_owned(),
        request: value.clone(),
        response: value,
    }
}

fn parse_status(kind: &str) -> Option<OperationStatus> {
    [
        OperationStatus::Ok,
        OperationStatus::Fail,
        OperationStatus::Info,
    ]
    .into_iter()
    .find(|status| type_name(*status) == kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(process: u64, times: (u64, Option<u64>), status: OperationStatus) -> JepsenOperation {
        JepsenOperation {
            process,
            invoke_ns: times.0,
            complete_ns: times.1,
            status,
            line: 0,
            function: "read".to_owned(),
            request: Edn::Nil,
            response: Edn::Int(1),
        }
    }

    fn write_to_string(entries: &[JepsenOperation]) -> String {
        let mut out = Vec::new();
        write(entries, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn lines_are_sorted_by_time_and_numbered() {
        let entries = [
            entry(0, (5, Some(9)), OperationStatus::Ok),
            entry(1, (6, Some(7)), OperationStatus::Fail),
            entry(2, (8, None), OperationStatus::Info),
        ];
        let expected = [
            "{:type :invoke, :f :read, :value nil, :process 0, :time 5, :index 0}",
            "{:type :invoke, :f :read, :value nil, :process 1, :time 6, :index 1}",
            "{:type :fail, :f :read, :value nil, :process 1, :time 7, :index 2}",
            "{:type :invoke, :f :read, :value nil, :process 2, :time 8, :index 3}",
            "{:type :ok, :f :read, :value 1, :process 0, :time 9, :index 4}",
        ];
        assert_eq!(
            write_to_string(&entries).lines().collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn entries_round_trip() {
        let mut entries = vec![
            entry(0, (5, Some(5)), OperationStatus::Ok),
            entry(0, (5, Some(9)), OperationStatus::Ok),
            entry(1, (6, None), OperationStatus::Info),
        ];
        entries[2].response = Edn::Nil;
        let read = read(&write_to_string(&entries)).unwrap();
        let read: Vec<JepsenOperation> = read
            .into_iter()
            .map(|entry| JepsenOperation { line: 0, ..entry })
            .collect();
        assert_eq!(read, entries);
    }

    #[test]
    fn error_reports_the_invalid_line() {
        let ok = "{:type :ok, :f :read, :value 1, :process 0, :time 9, :index 0}";
        assert_eq!(read(ok).unwrap_err().line, 1);
        let invoke = "{:type :invoke, :f :read, :value nil, :process 0, :time 10, :index 0}";
        assert_eq!(read(&format!("{invoke}\n{invoke}")).unwrap_err().line, 2);
        assert_eq!(
            read(&format!("{invoke}\n{ok}")).unwrap_err().message,
            "the operation completes before it was invoked"
        );
        assert_eq!(read("\n{:type").unwrap_err().line, 2);
    }

    #[test]
    fn worker_gets_a_unique_process_number_after_an_unknown_outcome() {
        let process = JepsenProcess::first(1, 4);
        assert_eq!(process.after(OperationStatus::Ok).number(), 1);
        assert_eq!(
            process
                .after(OperationStatus::Info)
                .after(OperationStatus::Info)
                .number(),
            9
        );
    }
}
