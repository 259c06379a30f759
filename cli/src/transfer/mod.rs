//! The `kv import` and `kv export` commands, which copy records between a keyspace and a file.

mod choosing;
mod export;
mod import;
mod pace;
mod preview;
mod records;
mod resume;
mod sending;
mod siblings;
mod source;
mod tally;
mod target;

#[cfg(test)]
mod round_trip;

pub(crate) use export::run as export;
pub(crate) use import::run as import;

use std::path::Path;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::args::{Form, Format};
use crate::out::Out;

/// Returns the export format that the file's extension implies, if any.
fn format_of(file: &Path) -> Option<Format> {
    match extension(file)?.as_str() {
        "jsonl" | "ndjson" => Some(Format::Jsonl),
        "tsv" | "tab" => Some(Format::Tsv),
        "csv" => Some(Format::Csv),
        _ => None,
    }
}

/// Returns the import format that the file's extension implies, if any. A trailing `.gz` is
/// ignored.
fn form_of(file: &Path) -> Option<Form> {
    let is_packed = extension(file).is_some_and(|last| last == "gz");
    let file = if is_packed {
        Path::new(file.file_stem()?)
    } else {
        file
    };
    Some(match format_of(file)? {
        Format::Jsonl => Form::Jsonl,
        Format::Json => Form::Json,
        Format::Tsv => Form::Tsv,
        Format::Csv => Form::Csv,
    })
}

fn extension(file: &Path) -> Option<String> {
    Some(file.extension()?.to_str()?.to_ascii_lowercase())
}

/// Creates a progress bar if the total size is known, and a spinner with a record count otherwise.
/// Either is hidden if progress output is disabled.
fn progress_bar(out: &Out, bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match bytes {
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{bar:40} {percent}% {msg} {binary_bytes_per_sec} {eta}",
        ),
        None => (ProgressBar::no_length(), "{spinner} {msg}"),
    };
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
    fn the_name_tells_the_form_however_it_is_written() {
        assert_eq!(format_of(Path::new("a.TSV")), Some(Format::Tsv));
        assert_eq!(format_of(Path::new("a.csv")), Some(Format::Csv));
        assert_eq!(form_of(Path::new("b/a.csv.gz")), Some(Form::Csv));
        for content in ["-", "a.json", "a.txt", "a.gz", "/dev/fd/63"] {
            assert_eq!(form_of(Path::new(content)), None);
        }
    }
}
