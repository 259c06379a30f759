//! Prints the results of `kv txn`, as text or as JSON.

use std::io;

use meridian_client::{ActionOutcome, Committed, Entry, TransactionOutcome};
use serde_json::{Value, json};

use super::execute::StepResult;
use crate::output_streams::OutputStreams;
use crate::{human_format, json};

/// Prints the result of one operation of a transaction script.
pub(super) fn print_step(out: &mut OutputStreams, result: &StepResult) -> io::Result<()> {
    match result {
        StepResult::Key(versions) if out.json => out.object(&json::versions(versions)),
        StepResult::Key(entry) => print_entry(out, entry),
        StepResult::Keys(entries) => {
            let lines = entries.iter().map(|entry| {
                if out.json {
                    format!("{}\n", json::entry(entry))
                } else {
                    format!("{}\n", human_format::entry(entry))
                }
            });
            let lines: String = lines.collect();
            out.text(&lines)
        }
        StepResult::Write => Ok(()),
    }
}

/// Prints the result of a `get`. A key that is absent or in conflict is printed too, so that the
/// output has one result per read, in order.
fn print_entry(out: &mut OutputStreams, entry: &Entry) -> io::Result<()> {
    match entry.value() {
        Some(value) => out.result(&human_format::text(value), &human_format::origin(entry)),
        None => out.line(&human_format::versions(entry)),
    }
}

pub(super) fn print_committed<T>(
    out: &mut OutputStreams,
    committed: &Committed<T>,
) -> io::Result<()> {
    let attempts = committed.attempts;
    let Some(outcome) = &committed.outcome else {
        if out.json {
            return out.object(&json!({"committed": true, "attempts": attempts}));
        }
        return out.line("ok   nothing was written");
    };
    if out.json {
        let mut object = outcome_json(outcome);
        set_field(&mut object, "committed", true.into());
        set_field(&mut object, "attempts", attempts.into());
        set_field(&mut object, "repeated", outcome.repeated.into());
        return out.object(&object);
    }
    let attempt_note = match attempts {
        1 => String::new(),
        attempts => format!("   attempt {attempts}"),
    };
    out.line(&format!("{}{attempt_note}", success_line(outcome)))
}

pub(super) fn print_aborted(out: &mut OutputStreams) -> io::Result<()> {
    if out.json {
        out.object(&json!({"committed": false}))
    } else {
        out.line("aborted")
    }
}

/// Prints the outcome of a transaction that was given as JSON and sent as a single request: whether
/// its `then` or `else` branch ran, and the result of each operation.
pub(super) fn print_outcome(
    out: &mut OutputStreams,
    outcome: &TransactionOutcome,
) -> io::Result<()> {
    if out.json {
        let mut object = outcome_json(outcome);
        set_field(&mut object, "succeeded", outcome.succeeded.into());
        set_field(&mut object, "repeated", outcome.repeated.into());
        set_field(
            &mut object,
            "results",
            outcome.results.iter().map(action_json).collect(),
        );
        return out.object(&object);
    }
    let branch = if outcome.succeeded { "then" } else { "else" };
    out.line(&format!("{branch}: {}", success_line(outcome)))?;
    if outcome.repeated {
        let missing = if outcome.results.is_empty() {
            ". The results of its operations are no longer available"
        } else {
            ""
        };
        out.note(&format!(
            "an earlier attempt with this op id already committed the transaction{missing}"
        ));
    }
    outcome
        .results
        .iter()
        .try_for_each(|action| print_action(out, action))
}

fn outcome_json(outcome: &TransactionOutcome) -> Value {
    json!({
        "parts": outcome.parts,
        "mode": outcome.mode,
        "zones": outcome.zones,
        "degraded": outcome.degraded,
        "op_id": outcome.op_id.map(|op_id| op_id.to_string()),
        "served_by": {"zone": outcome.served_by.zone, "node": outcome.served_by.node},
    })
}

fn set_field(object: &mut Value, name: &str, value: Value) {
    if let Value::Object(object) = object {
        object.insert(name.to_owned(), value);
    }
}

fn action_json(result: &ActionOutcome) -> Value {
    match result {
        ActionOutcome::Got(versions) => json::versions(&versions.clone().into()),
        ActionOutcome::Written { key, receipt } => json::txn_write(key, receipt),
    }
}

fn success_line(outcome: &TransactionOutcome) -> String {
    let degraded = if outcome.degraded { " DEGRADED" } else { "" };
    let zones = outcome.zones.join(", ");
    let shards = match outcome.parts {
        1 => "1 shard".to_owned(),
        parts => format!("{parts} shards"),
    };
    format!("ok{degraded}   durable in {zones}   {shards}")
}

fn print_action(out: &mut OutputStreams, result: &ActionOutcome) -> io::Result<()> {
    match result {
        ActionOutcome::Got(versions) => print_entry(out, &versions.clone().into()),
        ActionOutcome::Written { key, receipt } if receipt.dot.is_empty() => {
            out.line(&format!("{}: written", human_format::text(key)))
        }
        ActionOutcome::Written { key, receipt } => out.line(&format!(
            "{}: written   [{}]",
            human_format::text(key),
            receipt.dot
        )),
    }
}
