//! The `kv import` and `kv export` commands, which copy records between a keyspace and a file,
//! or from a running Redis, and `kv restore --into`, which copies them from a backup.

mod create;
mod create_hint;
mod earlier_keys;
mod export;
mod export_destination;
mod flow_control;
mod format_prompt;
mod import;
mod import_preview;
mod import_run;
mod import_stats;
mod import_writes;
mod live_records;
mod prefix_restore;
mod records;
mod redis;
mod resume;
mod sibling_tracker;
mod source;
mod table_hazards;

#[cfg(test)]
mod round_trip_tests;

pub(crate) use export::run as export;
pub(crate) use import::run as import;
pub(crate) use prefix_restore::run as restore_prefix;

use std::path::Path;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::args::{ExportFormat, ImportFormat};
use crate::output_streams::OutputStreams;

/// Returns the export format that the file's extension implies, if any.
fn export_format_for(file: &Path) -> Option<ExportFormat> {
    match extension(file)?.as_str() {
        "jsonl" | "ndjson" => Some(ExportFormat::Jsonl),
        "tsv" | "tab" => Some(ExportFormat::Tsv),
        "csv" => Some(ExportFormat::Csv),
        _ => None,
    }
}

/// Returns the import format that the file's extension implies, if any. A trailing `.gz` is
/// ignored.
fn import_format_for(file: &Path) -> Option<ImportFormat> {
    let is_gzipped = extension(file).is_some_and(|last| last == "gz");
    let file = if is_gzipped {
        Path::new(file.file_stem()?)
    } else {
        file
    };
    Some(match export_format_for(file)? {
        ExportFormat::Jsonl => ImportFormat::Jsonl,
        ExportFormat::Json => ImportFormat::Json,
        ExportFormat::Tsv => ImportFormat::Tsv,
        ExportFormat::Csv => ImportFormat::Csv,
    })
}

fn extension(file: &Path) -> Option<String> {
    Some(file.extension()?.to_str()?.to_ascii_lowercase())
}

/// Creates a progress bar if the total size is known, and a spinner with a record count otherwise.
/// Either is hidden if progress output is disabled.
fn progress_bar(out: &OutputStreams, bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match bytes {
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{bar:40} {percent}% {msg} {binary_bytes_per_sec} {eta}",
        ),
        None => (ProgressBar::no_length(), "{spinner} {msg}"),
    };
    styled(out, bar, template)
}

/// Creates a progress bar that counts up to about `keys` keys.
fn key_progress_bar(out: &OutputStreams, keys: u64) -> ProgressBar {
    styled(
        out,
        ProgressBar::new(keys),
        "{bar:40} {percent}% {msg} {eta}",
    )
}

fn styled(out: &OutputStreams, bar: ProgressBar, template: &str) -> ProgressBar {
    if !out.progress {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extension_determines_the_format_regardless_of_case() {
        assert_eq!(
            export_format_for(Path::new("a.TSV")),
            Some(ExportFormat::Tsv)
        );
        assert_eq!(
            export_format_for(Path::new("a.csv")),
            Some(ExportFormat::Csv)
        );
        assert_eq!(
            import_format_for(Path::new("b/a.csv.gz")),
            Some(ImportFormat::Csv)
        );
        for name in ["-", "a.json", "a.txt", "a.gz", "/dev/fd/63"] {
            assert_eq!(import_format_for(Path::new(name)), None);
        }
    }
}
