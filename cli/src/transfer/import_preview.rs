//! Prints a preview of an import: the first records, the detected format, and the options that
//! select that format.

use meridian_client::DEFAULT_KEYSPACE;
use serde_json::{Map, Value, json};

use super::records::Record;
use super::source::{ImportSource, ValidationSummary};
use crate::app::App;
use crate::exit::{CommandResult, CommandStatus};
use crate::human_format;
use crate::json::{set_bytes, time};

/// Number of records in a short preview of an import file. One is printed before an import starts,
/// and with each set of alternative parse options for a rejected file.
const SHORT_PREVIEW_RECORDS: usize = 3;
const KEY_CHARS_MAX: usize = 40;

/// Prints the full preview for `--preview`. Sends nothing to the cluster.
pub(super) fn print_full(app: &mut App<'_>, source: &ImportSource) -> CommandResult {
    let findings = &source.findings;
    if app.out.json {
        app.out.object(&Value::Object(to_json(source)))?;
        return Ok(CommandStatus::Success);
    }
    app.out.line(&format!(
        "reading the file with these options: {}",
        source.options()
    ))?;
    for line in format_table(&findings.sample) {
        app.out.line(&line)?;
    }
    for line in summary_lines(findings) {
        app.out.line(&line)?;
    }
    let keyspace = app.settings.keyspace.as_deref();
    let keyspace = keyspace.unwrap_or(DEFAULT_KEYSPACE);
    app.out.hint(&format!(
        "nothing was imported; run the command without --preview to import into keyspace {keyspace}"
    ));
    Ok(CommandStatus::Success)
}

/// Returns the full preview as a JSON object, for `--json`.
pub(super) fn to_json(source: &ImportSource) -> Map<String, Value> {
    let findings = &source.findings;
    let if_complete = |number: u64| json!(findings.is_complete.then_some(number));
    let fields = [
        ("format", source.format.name().into()),
        ("options", source.options().into()),
        (
            "records",
            findings.sample.iter().map(record_to_json).collect(),
        ),
        ("count", if_complete(findings.records)),
        ("bytes", if_complete(findings.bytes)),
        ("repeated", findings.duplicates.into()),
        ("passed_over", findings.excluded.into()),
        ("failed", findings.malformed.into()),
    ];
    fields
        .map(|(name, value)| (name.to_owned(), value))
        .into_iter()
        .collect()
}

/// Returns the lines of a short preview of an import file: its first records and a summary. This is
/// enough for the user to distinguish alternative parse options.
pub(super) fn short_preview(findings: &ValidationSummary) -> Vec<String> {
    let first = findings.sample.get(..SHORT_PREVIEW_RECORDS);
    let mut lines = format_table(first.unwrap_or(&findings.sample));
    lines.push(format!("  {}", summary_lines(findings).join("; ")));
    lines
}

/// Prints a short preview before an import starts, if progress output is enabled. The warning about
/// duplicate keys does not depend on that setting.
pub(super) fn print_intro(app: &mut App<'_>, source: &ImportSource) {
    let findings = &source.findings;
    if app.out.progress {
        app.out.hint(&format!(
            "reading the file with these options: {}",
            source.options()
        ));
        let first = findings.sample.get(..SHORT_PREVIEW_RECORDS);
        for line in format_table(first.unwrap_or(&findings.sample)) {
            app.out.hint(&line);
        }
    }
    if findings.duplicates > 0 {
        app.out
            .hint(&format!("warning: {}", duplicates_warning(findings)));
    }
}

fn summary_lines(findings: &ValidationSummary) -> Vec<String> {
    let (records, bytes) = (human_format::records(findings.records), findings.bytes);
    let mut notes = vec![if findings.is_complete {
        format!("{records}, {bytes} bytes")
    } else {
        format!("at least {records} (the preview read only the beginning of the input stream)")
    }];
    if findings.duplicates > 0 {
        notes.push(duplicates_warning(findings));
    }
    if findings.excluded > 0 {
        notes.push(format!(
            "{} would be skipped (null value, marked as deleted, or in another database)",
            human_format::pluralize(findings.excluded, "other record", "other records")
        ));
    }
    if findings.malformed > 0 {
        notes.push(format!(
            "{} cannot be read and would be reported as failed",
            human_format::records(findings.malformed)
        ));
    }
    notes
}

fn duplicates_warning(findings: &ValidationSummary) -> String {
    let repeated = human_format::pluralize(findings.duplicates, "record repeats", "records repeat");
    format!("{repeated} the key of an earlier record; the last value of each key is kept")
}

fn format_table(records: &[Record]) -> Vec<String> {
    if records.is_empty() {
        return Vec::new();
    }
    let rows: Vec<_> = records.iter().map(format_row).collect();
    let table = human_format::table(["key", "value", "bytes", "expires"], &rows);
    table.lines().map(|line| format!("  {line}")).collect()
}

fn format_row(record: &Record) -> [String; 4] {
    let key = human_format::escaped(&record.key);
    let mut short: String = key.chars().take(KEY_CHARS_MAX).collect();
    if short.len() < key.len() {
        short.push('…');
    }
    [
        short,
        human_format::short(&record.value),
        record.value.len().to_string(),
        format_expiry(record),
    ]
}

fn format_expiry(record: &Record) -> String {
    match record.expires_at_ms.map(time) {
        None => "never".to_owned(),
        Some(time) if time.is_empty() => "after the year 9999".to_owned(),
        Some(time) => time,
    }
}

fn record_to_json(record: &Record) -> Value {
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
