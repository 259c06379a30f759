//! Rejects the syntax of database tools that would be stored as data if the file were read as plain CSV.

use super::column_stats::{ColumnStats, TableStats};
use super::columns::Column;
use super::delimiter::DelimiterCandidate;
use crate::args::ParseArgs;
use crate::transfer::source::ambiguous_format::Ambiguity;
use crate::transfer::source::csv::Field;
use crate::transfer::source::escapes::BackslashUsage;
use crate::transfer::source::exporter_dialect::FieldRole;
use crate::transfer::source::field_mapping::Rules;
use crate::transfer::source::options::SourceOptions;
use crate::transfer::source::rewindable_input::RewindableInput;

const MYSQL_ESCAPES: &str = "the file appears to escape characters with backslashes, as MySQL's SELECT INTO OUTFILE does, and those would be \
    stored as data; export the table with `mysql --batch` instead, or use --escapes no if the backslashes are data";

const CQLSH_ESCAPES: &str = "the file appears to escape quotes with backslashes, as cqlsh's COPY TO does, and those would be stored as data; \
    export the table with SELECT JSON instead, or use --escapes no if the backslashes are data";

/// Fails if escapes are the likely reason that the rows cannot be split into columns.
pub(super) fn check_parsing(
    candidate: &DelimiterCandidate,
    input: &RewindableInput,
    options: &SourceOptions,
) -> Result<(), Ambiguity> {
    let (stats, reading) = (&candidate.stats, &options.reading);
    let has_escaped_quote = !options.allows_failures
        && stats.quote_error.is_some()
        && input.sample().windows(2).any(|pair| pair == b"\\\"");
    let has_escaped_delimiter = !stats.is_consistent() && may_be_mysql(candidate, reading);
    if reading.escapes.is_none() && (has_escaped_quote || has_escaped_delimiter) {
        return Err(Ambiguity::loss(MYSQL_ESCAPES));
    }
    Ok(())
}

/// Fails if an imported column has escapes. From `rest` on, all columns are imported.
pub(super) fn check_columns(
    candidate: &DelimiterCandidate,
    columns: &[Column],
    rest: Option<usize>,
    reading: &ParseArgs,
) -> Result<(), Ambiguity> {
    if reading.escapes.is_some() || candidate.syntax.delimiter == b'\t' {
        return Ok(());
    }

    let rules = Rules::from_args(reading);
    let is_imported = |index: usize, column: &Column| {
        let is_ignored = reading.row.is_some() && rules.ignores(&column.name);
        (column.role != FieldRole::Nothing && !is_ignored) || rest.is_some_and(|from| index >= from)
    };
    let imported: Vec<&ColumnStats> = (columns.iter().zip(&candidate.stats.columns).enumerate())
        .filter_map(|(index, (column, stats))| is_imported(index, column).then_some(stats))
        .collect();

    if may_be_mysql(candidate, reading) && imported.iter().any(|column| column.may_have_escapes) {
        return Err(Ambiguity::loss(MYSQL_ESCAPES));
    }
    if imported.iter().any(|column| column.has_escaped_quotes) {
        return Err(Ambiguity::loss(CQLSH_ESCAPES));
    }
    Ok(())
}

/// Backslashes that merely could be escapes rule out only a proposal.
fn may_be_mysql(candidate: &DelimiterCandidate, reading: &ParseArgs) -> bool {
    candidate.syntax.delimiter != b'\t'
        && candidate.stats.mysql_backslashes == BackslashUsage::Ambiguous
        && (candidate.stats.has_null_marker || !reading.proposed.is_empty())
}

/// Fails if the line after the header only underlines it.
pub(super) fn check_no_underline(stats: &TableStats) -> Result<(), Ambiguity> {
    let [header, below, ..] = stats.first_rows.as_slice() else {
        return Ok(());
    };
    let is_underline = |(name, field): (&Field, &Field)| {
        let dashes = field.text.trim_ascii();
        let is_long = dashes.len() >= name.text.trim_ascii().len().clamp(1, 3);
        !field.is_quoted && is_long && dashes.iter().all(|byte| *byte == b'-')
    };
    if !header.fields.iter().zip(&below.fields).all(is_underline) {
        return Ok(());
    }

    let line = below.line;
    Err(Ambiguity::loss(format!(
        "line {line} underlines the header, as in the output of sqlcmd; remove it with `sed {line}d` or, if it is real data, put its first \
         field in double quotes"
    )))
}
