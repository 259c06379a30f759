//! Prints a preview of an import: the first records, the detected format, and the options that
//! select that format.

use meridian_client::DEFAULT_KEYSPACE;
use serde_json::{Map, Value, json};

use super::records::Record;
use super::source::{Findings, Source};
use crate::app::App;
use crate::exit::{Done, Outcome};
use crate::human;
use crate::json::{set_bytes, time};

/// Number of records in the short preview that is printed before an import starts, and with each
/// proposal.
const SHOWN_FIRST: usize = 3;
const KEY_CHARS_MAX: usize = 40;

/// Prints the full preview for `--preview`. Sends nothing to the cluster.
pub(super) fn show(app: &mut App<'_>, source: &Source) -> Outcome {
    let findings = &source.findings;
    if app.out.json {
        app.out.object(&Value::Object(summary(source)))?;
        return Ok(Done::AsAsked);
    }
    app.out.line(&format!(
        "reading the file with these options: {}",
        source.options()
    ))?;
    for line in table(&findings.first) {
        app.out.line(&line)?;
    }
    for line in notes(findings) {
        app.out.line(&line)?;
    }
    let keyspace = app.settings.keyspace.as_deref();
    let keyspace = keyspace.unwrap_or(DEFAULT_KEYSPACE);
    app.out.hint(&format!(
        "nothing was imported; run the command without --preview to import into keyspace {keyspace}"
    ));
    Ok(Done::AsAsked)
}

/// Returns the full preview as a JSON object, for `--json`.
pub(super) fn summary(source: &Source) -> Map<String, Value> {
    let findings = &source.findings;
    let of_whole = |number: u64| json!(findings.is_whole.then_some(number));
    let fields = [
        ("format", source.shape.form().into()),
        ("options", source.options().into()),
        ("records", findings.first.iter().map(object).collect()),
        ("count", of_whole(findings.records)),
        ("bytes", of_whole(findings.bytes)),
        ("repeated", findings.repeated.into()),
        ("passed_over", findings.passed.into()),
        ("failed", findings.broken.into()),
    ];
    fields
        .map(|(name, value)| (name.to_owned(), value))
        .into_iter()
        .collect()
}

/// Returns the lines of a short preview, with enough detail to distinguish one proposal from
/// another.
pub(super) fn glimpse(findings: &Findings) -> Vec<String> {
    let first = findings.first.get(..SHOWN_FIRST);
    let mut lines = table(first.unwrap_or(&findings.first));
    lines.push(format!("  {}", notes(findings).join("; ")));
    lines
}

/// Prints a short preview before an import starts, if progress output is enabled. The warning about
/// duplicate keys does not depend on that setting.
pub(super) fn announce(app: &mut App<'_>, source: &Source) {
    let findings = &source.findings;
    if app.out.progress {
        app.out.hint(&format!(
            "reading the file with these options: {}",
            source.options()
        ));
        let first = findings.first.get(..SHOWN_FIRST);
        for line in table(first.unwrap_or(&findings.first)) {
            app.out.hint(&line);
        }
    }
    if findings.repeated > 0 {
        app.out.hint(&repeated(findings));
    }
}

fn notes(findings: &Findings) -> Vec<String> {
    let (records, bytes) = (human::records(findings.records), findings.bytes);
    let mut notes = vec![if findings.is_whole {
        format!("{records}, {bytes} bytes")
    } else {
        format!("at least {records} (the preview read only the beginning of the input stream)")
    }];
    if findings.repeated > 0 {
        notes.push(repeated(findings));
    }
    if findings.passed > 0 {
        notes.push(format!(
            "{} would be skipped (marked as deleted, or with a null value)",
            human::counted(findings.passed, "other record", "other records")
        ));
    }
    if findings.broken > 0 {
        notes.push(format!(
            "{} cannot be read and would be reported as failed",
            human::records(findings.broken)
        ));
    }
    notes
}

fn repeated(findings: &Findings) -> String {
    let repeated = human::counted(findings.repeated, "record repeats", "records repeat");
    format!("{repeated} the key of an earlier record; the last value of each key is kept")
}

fn table(records: &[Record]) -> Vec<String> {
    if records.is_empty() {
        return Vec::new();
    }
    let rows: Vec<_> = records.iter().map(row).collect();
    let table = human::table(["key", "value", "bytes", "expires"], &rows);
    table.lines().map(|line| format!("  {line}")).collect()
}

fn row(record: &Record) -> [String; 4] {
    let key = human::line(&record.key);
    let mut short: String = key.chars().take(KEY_CHARS_MAX).collect();
    if short.len() < key.len() {
        short.push('…');
    }
    [
        short,
        human::short(&record.value),
        record.value.len().to_string(),
        expiry(record),
    ]
}

fn expiry(record: &Record) -> String {
    match record.expires_at_ms.map(time) {
        None => "never".to_owned(),
        Some(time) if time.is_empty() => "after the year 9999".to_owned(),
        Some(time) => time,
    }
}

fn object(record: &Record) -> Value {
    let mut object = Map::new();
    set_bytes(&mut object, "key", &record.key);
    set_bytes(&mut object, "value", &record.value);
    object.insert("value_bytes".to_owned(), record.value.len().into());
    object.insert(
        "expires_at".to_owned(),
        record.expires_at_ms.map(time).into(),
    );
    Value::Object(object)
}
