//! Detects the format of an import file, whichever program wrote it, and parses its records on a
//! dedicated thread.
//!
//! ```text
//! bytes -> decompressed bytes -> text -> format -> records
//! ```
//!
//! Each step is decided once, either by conclusive evidence in the file or by a command-line
//! option. The bytes come from a file, or from a stream that is buffered until it ends (`input`).
//! The first pass determines the file type and the encoding (`byte_stats`, `magic_bytes`), the
//! second detects the format of the text (`detect_format`), and the third parses every record
//! (`validate`). No record is imported before all three have succeeded.
//!
//! Invariant: a file that is ambiguous or cannot be parsed is rejected entirely, and the error
//! names the option that resolves the problem (`ambiguous_format`). Those options are then tried, and the
//! ones that work are proposed to the user (`suggested_flags`).
//!
//! If a stream is too long to buffer, these checks apply to its beginning, and the rest is checked
//! as it arrives.

mod alternating_lines;
mod ambiguous_format;
mod byte_stats;
mod collection_members;
mod csv;
mod decode;
mod detect_format;
mod duplicate_detector;
mod encoding;
mod entry_receiver;
mod env_file;
mod escapes;
mod expiry;
mod export_tsv;
mod exporter_dialect;
mod field_content;
mod field_mapping;
mod header_row;
mod input;
mod json;
mod lines;
mod lost_metadata;
mod magic_bytes;
mod map_fields;
mod options;
mod parsed_entry;
mod proposal_filter;
mod record_builder;
mod record_order;
mod rewindable_input;
mod row_builder;
mod row_keys;
mod suggested_flags;
mod table;
mod validate;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::exit::Failure;

pub(super) use byte_stats::END_OF_EXPORT;
pub(super) use detect_format::DetectedFormat;
pub(super) use duplicate_detector::DuplicateDetector;
pub(super) use entry_receiver::EntryReceiver;
pub(super) use export_tsv::AmbiguityDetector;
use input::RawInput;
use options::SourceError;
pub(super) use options::SourceOptions;
pub(super) use parsed_entry::{EntrySink, ParsedEntry, RecordParseError};
use rewindable_input::RewindableInput;
pub(super) use suggested_flags::OptionProposal;
pub(super) use table::shell_quote;
pub(super) use validate::ValidationSummary;

const JSON_LINES_ADVICE: &str = r#"Any data can be imported as JSON Lines, with one such object on each line:
  {"key":"user/1","value":"Anna","expires_at":"2030-01-01T00:00:00Z"}
For conversions with jq, see docs/guides/import-export.md#convert-other-formats"#;

/// An import file whose format has been detected and whose records have been validated.
pub(super) struct ImportSource {
    pub(super) format: DetectedFormat,
    pub(super) findings: ValidationSummary,
    input: RewindableInput,
}

/// An import file that could not be parsed, with the error and the information that is needed to
/// propose other parse options.
pub(super) struct RejectedImportSource {
    pub(super) failure: Failure,
    /// The file's content, and the alternative parse options to try on it. `None` if there is no
    /// content to retry with, for example because the file could not be opened.
    suggestions: Option<(Arc<RawInput>, Vec<ambiguous_format::OptionSuggestion>)>,
}

impl RejectedImportSource {
    fn without_suggestions(failure: Failure) -> Self {
        Self {
            failure,
            suggestions: None,
        }
    }

    pub(super) async fn with_proposals(
        self,
        resolve_options: impl suggested_flags::OptionResolver + Send + 'static,
    ) -> (Failure, Vec<OptionProposal>) {
        let Some((input, suggestions)) = self.suggestions else {
            return (self.failure, Vec::new());
        };
        let task = tokio::task::spawn_blocking(move || {
            suggested_flags::find_proposals(&input, suggestions, &resolve_options)
        });
        let (proposals, obstacle) = task.await.unwrap_or_default();

        let mut failure = self.failure;
        if let (Failure::Usage(message) | Failure::Other(message), Some(obstacle)) =
            (&mut failure, obstacle)
        {
            *message = format!("{message}.\nNo command is proposed: {obstacle}");
        }
        if let (Failure::Usage(message), []) = (&mut failure, proposals.as_slice()) {
            *message = format!("{message}\n{JSON_LINES_ADVICE}");
        }
        (failure, proposals)
    }
}

impl ImportSource {
    /// Opens the file, detects its format, and parses all of it once to validate it.
    pub(super) async fn open(
        path: &Path,
        options: SourceOptions,
    ) -> Result<Self, RejectedImportSource> {
        let file = path.to_owned();
        let task = tokio::task::spawn_blocking(move || {
            let input = rewindable_input::open_input(&file, &options);
            let input = input.map_err(|rejection| {
                RejectedImportSource::without_suggestions(rejection.to_failure(&file))
            })?;
            Self::analyze(Arc::clone(&input), &options).map_err(|rejection| RejectedImportSource {
                failure: rejection.to_failure(&file),
                suggestions: Some((input, rejection.into_suggestions())),
            })
        });
        match task.await {
            Ok(result) => result,
            Err(error) => Err(RejectedImportSource::without_suggestions(Failure::other(
                error.to_string(),
            ))),
        }
    }

    fn analyze(input: Arc<RawInput>, options: &SourceOptions) -> Result<Self, SourceError> {
        let mut rewindable = RewindableInput::open(input, options)?;
        let format = DetectedFormat::detect(&mut rewindable, options)?;
        let findings = ValidationSummary::collect(&rewindable, &format, options)?;
        Ok(Self {
            format,
            findings,
            input: rewindable,
        })
    }

    /// Returns a warning for each option in `reading` that the file's format ignores.
    pub(super) fn unused_option_warnings(&self, reading: &crate::args::ParseArgs) -> Vec<String> {
        let unused = self.format.unused_options(reading).into_iter();
        unused
            .map(|option| format!("warning: {option} has no effect on this file; omit it"))
            .collect()
    }

    /// Returns a warning if the file distinguishes nulls from empty text, and the options do not.
    pub(super) fn null_warning(&self) -> Option<String> {
        let cells = self.format.empty_cells();
        (cells.has_quoted && cells.has_unquoted)
            .then(|| format!("warning: this import {}", proposal_filter::EMPTY_CELLS))
    }

    /// Returns the command-line options that explicitly select the detected format and encoding.
    pub(super) fn options(&self) -> String {
        let mut options = self.format.options();
        options.extend(self.input.options());
        options.join(" ")
    }

    /// Starts a thread that parses the import file, and returns the receiver of its entries, each a
    /// record or a parse error.
    pub(super) fn entries(self) -> Result<EntryReceiver, Failure> {
        let reader = self.into_reader()?;
        Ok(EntryReceiver::spawn(reader.position(), move |sink| {
            reader.read(sink)
        }))
    }

    pub(super) fn into_reader(self) -> Result<EntryReader, Failure> {
        let position = Arc::<AtomicU64>::default();
        let text = self.input.into_lines(Arc::clone(&position));
        Ok(EntryReader {
            format: self.format,
            text: text.map_err(|error| Failure::other(read_error(&error)))?,
            position,
        })
    }
}

/// The last pass over an import file, which yields the records to import.
pub(super) struct EntryReader {
    format: DetectedFormat,
    text: lines::LineReader<decode::TextReader>,
    position: Arc<AtomicU64>,
}

impl EntryReader {
    /// Returns the counter of the bytes that have been read.
    pub(super) fn position(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.position)
    }

    /// Passes the entries to `sink`, on the caller's thread.
    pub(super) fn read(self, sink: &mut EntrySink<'_>) -> io::Result<()> {
        let read = self.format.read(self.text, sink);
        read.map_err(|error| io::Error::other(read_error(&error)))
    }
}

fn read_error(error: &io::Error) -> String {
    format!("cannot read the import file: {error}")
}

#[cfg(test)]
mod row_tests;
#[cfg(test)]
mod suggested_flags_tests;
#[cfg(test)]
mod tests;
