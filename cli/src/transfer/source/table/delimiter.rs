//! Detects a table's delimiter and whether it uses quoting, by parsing all rows with each plausible
//! combination.

use super::column_stats::TableStats;
use super::columns::{self, has_name, is_open_range};
use super::messages::{delimiter_name, quoted_delimiter, suggest_other_delimiters};
use crate::args::{ImportFormat, ParseArgs};
use crate::transfer::source::ambiguous_format::Ambiguity;
use crate::transfer::source::csv::{UNCLOSED_QUOTE, Writing};
use crate::transfer::source::options::{SourceError, SourceOptions};
use crate::transfer::source::rewindable_input::RewindableInput;

/// One combination of delimiter and quoting, with the statistics from parsing the table with it.
pub(super) struct DelimiterCandidate {
    pub(super) syntax: Writing,
    pub(super) stats: TableStats,
    /// Whether the rows leave it open if double quotes enclose fields or are part of the data.
    pub(super) is_quoting_unclear: bool,
}

/// Returns the candidate column delimiters of a table. Unless a command-line option or an Excel
/// `sep=` line specifies one, these are the comma, the tab and the semicolon, which is common in
/// Europe.
pub(super) fn delimiters_to_try(
    input: &mut RewindableInput,
    reading: &ParseArgs,
) -> Result<Vec<u8>, SourceError> {
    let declared = declared_delimiter(input.sample());
    if declared.is_some() {
        input.skip_line()?;
    }
    let tsv = (reading.format == Some(ImportFormat::Tsv)).then_some(b'\t');
    Ok(match reading.delimiter.or(tsv).or(declared) {
        Some(declared) => vec![declared],
        None => vec![b',', b';', b'\t'],
    })
}

/// Returns the delimiter that a first line such as `sep=;` declares. This is an Excel convention.
fn declared_delimiter(sample: &[u8]) -> Option<u8> {
    let line = sample.split(|byte| b"\r\n".contains(byte)).next()?;
    let line = line.strip_prefix(b"\"").unwrap_or(line);
    let line = line.strip_suffix(b"\"").unwrap_or(line);
    match line {
        [s, e, p, b'=', separator] if [*s, *e, *p].eq_ignore_ascii_case(b"sep") => Some(*separator),
        _ => None,
    }
}

pub(super) fn candidate(
    input: &RewindableInput,
    delimiter: u8,
    options: &SourceOptions,
) -> Result<DelimiterCandidate, SourceError> {
    let reading = &options.reading;
    let continue_on_error =
        options.allows_failures || reading.value.as_deref().is_some_and(is_open_range);
    let read = |quotes: bool| -> Result<DelimiterCandidate, SourceError> {
        let syntax = Writing { delimiter, quotes };
        Ok(DelimiterCandidate {
            syntax,
            stats: TableStats::collect(input, syntax, continue_on_error)?,
            is_quoting_unclear: false,
        })
    };
    let is_tsv = reading.format == Some(ImportFormat::Tsv);
    if let Some(explicit) = reading.quotes.or(is_tsv.then_some(false)) {
        return read(explicit);
    }
    if delimiter != b'\t' {
        return read(true);
    }
    let literal = read(false)?;
    if !literal.stats.has_literal_quote {
        return Ok(literal);
    }
    let quoted = read(true)?;
    let quote_error = quoted.stats.quote_error.as_ref();
    let is_unclosed = quote_error.is_some_and(|(_, message)| message == UNCLOSED_QUOTE);
    let is_quoting_unclear = match (literal.stats.is_consistent(), quoted.stats.is_consistent()) {
        (true, false) if !is_unclosed => return Ok(literal),
        (true, false) => true,
        // Quoting is certain if the header is recognized only when the quotes are removed.
        (true, true) => {
            let has_header = |stats| find_header_row(stats, reading).is_some();
            let is_certain = !has_header(&literal.stats) && has_header(&quoted.stats);
            !quoted.stats.has_doubled_quote && !is_certain
        }
        (false, _) => false,
    };
    let chosen = if is_quoting_unclear { literal } else { quoted };
    Ok(DelimiterCandidate {
        is_quoting_unclear,
        ..chosen
    })
}

pub(super) fn choose_candidate(
    mut candidates: Vec<DelimiterCandidate>,
    input: &RewindableInput,
    options: &SourceOptions,
) -> Result<DelimiterCandidate, SourceError> {
    let no_delimiter = || {
        SourceError::Ambiguous(suggest_other_delimiters(
            NO_DELIMITER.into(),
            input.sample(),
        ))
    };
    if candidates.len() == 1 {
        return candidates.pop().ok_or_else(no_delimiter);
    }
    // A delimiter that yields the expected column names is certainly the right one.
    let is_certain = |candidate: &DelimiterCandidate| {
        find_header_row(&candidate.stats, &options.reading).is_some()
    };
    if let Some(at) = candidates.iter().position(is_certain) {
        return Ok(candidates.swap_remove(at));
    }
    let matches_extension = |candidate: &DelimiterCandidate| {
        options.extension_format == Some(ImportFormat::Tsv) && candidate.syntax.delimiter == b'\t'
    };
    let (mut consistent, inconsistent): (Vec<_>, Vec<_>) = candidates
        .into_iter()
        .partition(|candidate| candidate.stats.is_consistent());
    if consistent.len() > 1 && consistent.iter().any(matches_extension) {
        consistent.retain(matches_extension);
    }
    if let [first, second, ..] = consistent.as_slice() {
        let both = [first, second].map(|candidate| candidate.syntax.delimiter);
        let [one, other] = both.map(quoted_delimiter);
        let message = format!(
            "the column delimiter could be {one} or {other}; use --delimiter {one} or --delimiter {other}"
        );
        // Suggest the delimiters in reverse order, because a comma is the most likely to be part of
        // the data.
        let [one, other] = both.map(delimiter_name);
        return Err(SourceError::Ambiguous(
            Ambiguity::new(message).or_each("--delimiter", &[&other, &one]),
        ));
    }
    if let Some(consistent) = consistent.pop() {
        return Ok(consistent);
    }
    // No delimiter fits all rows. Return the closest match, so that the error describes its
    // problem.
    let plausible = inconsistent.into_iter().filter(|candidate| {
        candidate.stats.width() >= 2
            || (candidate.stats.rows == 0 && candidate.stats.quote_error.is_some())
    });
    let closest =
        plausible.max_by_key(|candidate| (matches_extension(candidate), candidate.stats.rows));
    closest.ok_or_else(no_delimiter)
}

const NO_DELIMITER: &str = "cannot detect the file format because no line has two columns separated by a comma, semicolon or tab; specify \
    the delimiter and whether there is a header line, for example `--delimiter '=' --header no` for KEY=VALUE \
    lines";

/// Searches the first rows of a table for the header, and returns its index. The header is the row
/// that contains the column names given with `--key` and `--value`, or by default `key` and
/// `value`.
pub(super) fn find_header_row(stats: &TableStats, reading: &ParseArgs) -> Option<usize> {
    let mut names = columns::selected_names(reading);
    if names.is_empty() {
        names = vec!["key", "value"];
    }
    let mut rows = stats.first_rows.iter();
    rows.position(|row| {
        let has = |name: &&str| row.fields.iter().any(|field| has_name(field, name));
        names.iter().all(has)
    })
}
