//! Detects the settings for parsing a table. If the rows do not determine a setting, the user must
//! specify it with an option.

use super::Table;
use super::column_stats::{ColumnStats, TableStats};
use super::columns::{self, is_open_range};
use super::delimiter::{
    DelimiterCandidate, candidate, choose_candidate, delimiters_to_try, find_header_row,
};
use super::foreign_syntax;
use super::messages::{field_count_error, suggest_other_delimiters};
use crate::args::{ImportFormat, Nulls, ParseArgs};
use crate::transfer::source::ambiguous_format::Ambiguity;
use crate::transfer::source::escapes::BackslashUsage;
use crate::transfer::source::field_mapping::{EmptyCells, Rules};
use crate::transfer::source::header_row::may_be_name;
use crate::transfer::source::options::{SourceError, SourceOptions};
use crate::transfer::source::rewindable_input::RewindableInput;

const AMBIGUOUS_HEADER: &str = "cannot determine whether the first line is a header; use --header yes if it contains column names, or \
    --header no if it is a record";

pub(in crate::transfer::source) fn detect(
    input: &mut RewindableInput,
    options: &SourceOptions,
) -> Result<Table, SourceError> {
    let reading = &options.reading;
    let delimiters = delimiters_to_try(input, reading)?;
    let candidates = delimiters.iter().map(|it| candidate(input, *it, options));
    let candidates = candidates.collect::<Result<Vec<_>, _>>()?;
    let chosen = choose_candidate(candidates, input, options);
    let is_table = |look: &DelimiterCandidate| {
        look.stats.columns.len() >= 2 || find_header_row(&look.stats, reading).is_some()
    };
    if !chosen.as_ref().is_ok_and(is_table) {
        check_no_json_below(input, reading).map_err(SourceError::Ambiguous)?;
    }
    let look = chosen?;
    foreign_syntax::check_parsing(&look, input, options).map_err(SourceError::Ambiguous)?;
    let named_at = find_header_row(&look.stats, reading);
    check_header_is_first(&look.stats, named_at, reading).map_err(SourceError::Ambiguous)?;
    if !options.allows_failures && !look.is_quoting_unclear {
        check_rows_consistent(&look, input, reading)?;
    }
    if look.stats.second_table.is_some() && reading.until.is_none() && !options.allows_failures {
        let message = "the file appears to contain a second table after a blank line";
        return Err(SourceError::Ambiguous(suggest_either_table(
            message.into(),
            &look.stats,
        )));
    }
    let ambiguous = SourceError::Ambiguous;
    if look.is_quoting_unclear {
        let message = "some fields begin with a double quote; use --quotes yes if the quotes enclose fields as in CSV, or --quotes no \
            if they are part of the data";
        return Err(ambiguous(
            Ambiguity::new(message).or_each("--quotes", &["yes", "no"]),
        ));
    }
    if reading.quotes != Some(false) && look.stats.columns.iter().any(ColumnStats::is_enclosed) {
        let message = "the fields are enclosed in single or typographic quotes; replace them with double quotes (\"), or use --quotes \
            no to import them as part of the data";
        return Err(ambiguous(Ambiguity::new(message)));
    }
    let has_header = detect_header(&look, named_at, input, reading).map_err(ambiguous)?;
    let (columns, rest) =
        columns::assign_roles(&look.stats, reading, has_header).map_err(ambiguous)?;
    foreign_syntax::check_columns(&look, &columns, rest, reading).map_err(ambiguous)?;
    if has_header {
        foreign_syntax::check_no_underline(&look.stats).map_err(ambiguous)?;
    }
    let has_null_words = detect_null_words(&look, reading, has_header);
    Ok(Table {
        escapes: detect_escapes(&look, reading, has_header).map_err(ambiguous)?,
        trims: detect_trim(&look.stats, reading, has_header).map_err(ambiguous)?,
        // `--escapes no` makes all backslashes literal, including the one in `\N`.
        has_nulls: reading.nulls.map_or(
            reading.escapes != Some(false) || has_null_words || reading.empty_is_null == Some(true),
            |it| it != Nulls::Text,
        ),
        formulas: reading.formulas,
        takes_bytes: input.allows_binary(),
        writing: look.syntax,
        has_header,
        columns,
        rest,
        rules: Rules::from_args(reading).with_table_nulls(
            has_null_words,
            check_empty_cells(&look, reading).map_err(ambiguous)?,
        ),
    })
}

/// Returns the empty cells whose meaning is open. A proposal must keep them apart if the file does.
fn check_empty_cells(
    candidate: &DelimiterCandidate,
    reading: &ParseArgs,
) -> Result<EmptyCells, Ambiguity> {
    let cells = candidate.stats.empty_cells;
    if reading.empty_is_null.is_some()
        || !candidate.syntax.quotes
        || candidate.stats.has_null_marker
    {
        return Ok(EmptyCells::default());
    }
    if cells.has_quoted && cells.has_unquoted && !reading.proposed.is_empty() {
        return Err(
            Ambiguity::new("nulls would be stored as empty text").or(&["--empty-is-null", "yes"])
        );
    }
    Ok(cells)
}

/// Fails with a suggestion to use `--skip` if the text, which is not a table, appears to be JSON
/// after some leading lines such as a comment.
fn check_no_json_below(input: &RewindableInput, reading: &ParseArgs) -> Result<(), Ambiguity> {
    let mut lines = input.sample().split(|byte| *byte == b'\n').take(20);
    let is_json = |line: &[u8]| {
        let is_opening = line.trim_ascii() == b"[" || line.trim_ascii() == b"{";
        is_opening || line.starts_with(b"{\"") || line.starts_with(b"[{")
    };
    match lines.position(is_json) {
        Some(preceding @ 1..) if reading.format.is_none() && reading.delimiter.is_none() => {
            let skip = reading.skip + u64::try_from(preceding).unwrap_or(0);
            let message = format!(
                "the file has other text before the JSON data; use --skip {skip} to skip those lines"
            );
            Err(Ambiguity::new(message).or(&["--skip", &skip.to_string()]))
        }
        Some(_) | None => Ok(()),
    }
}

/// Fails if there are rows above the header. They are not part of the table, but may contain data,
/// so they are not dropped silently.
fn check_header_is_first(
    stats: &TableStats,
    header_index: Option<usize>,
    reading: &ParseArgs,
) -> Result<(), Ambiguity> {
    let is_explicit = reading.header == Some(false) || reading.format == Some(ImportFormat::Tsv);
    let index = header_index.filter(|at| *at > 0 && !is_explicit);
    let Some(row) = index.and_then(|at| stats.first_rows.get(at)) else {
        return Ok(());
    };
    let (line, preceding) = (row.line, row.line - 1);
    let message = format!(
        "line {line} looks like the header; use --skip {preceding} to skip the lines before it, or --header no if it is a record"
    );
    Err(Ambiguity::new(message)
        .or(&["--skip", &preceding.to_string()])
        .or(&["--header", "no"]))
}

fn check_rows_consistent(
    candidate: &DelimiterCandidate,
    input: &RewindableInput,
    reading: &ParseArgs,
) -> Result<(), SourceError> {
    let stats = &candidate.stats;
    if let Some((line, message)) = &stats.quote_error {
        let ambiguity = Ambiguity::new(message);
        return Err(SourceError::Malformed(ambiguity.at(format!("line {line}"))));
    }
    let is_value_range = reading.value.as_deref().is_some_and(is_open_range);
    let Some((line, found)) = stats.width_mismatch.filter(|_| !is_value_range) else {
        return Ok(());
    };
    if candidate.syntax.delimiter == b'\t' && stats.has_trailing_backslash {
        let message = "the line has another number of fields than the first, and the file appears to escape tabs or line breaks \
            with a backslash, as MySQL's SELECT INTO OUTFILE does; export the table with `mysql --batch` instead";
        return Err(SourceError::Malformed(
            Ambiguity::new(message).at(format!("line {line}")),
        ));
    }
    let width = stats.columns.len();
    let mut ambiguity = field_count_error(found, width, candidate.syntax.delimiter);
    if width < 2 {
        ambiguity = suggest_other_delimiters(ambiguity, input.sample());
    }
    Err(SourceError::Malformed(
        suggest_either_table(ambiguity, stats).at(format!("line {line}")),
    ))
}

/// If the file appears to contain two tables, adds suggestions to import either one, ahead of all
/// other suggestions.
fn suggest_either_table(ambiguity: Ambiguity, stats: &TableStats) -> Ambiguity {
    let Some((gap, second)) = stats.second_table else {
        return ambiguity;
    };
    let (until, skip) = ((gap - 1).to_string(), (second - 1).to_string());
    let message = format!(
        "{}; use --until {until} to import the first table (before line {gap}), or --skip {skip} to import the second table",
        ambiguity.message
    );
    let mut combined = Ambiguity::new(message)
        .or(&["--until", &until])
        .or(&["--skip", &skip]);
    combined.suggestions.extend(ambiguity.suggestions);
    combined
}

fn ambiguous_header_error(candidate: &DelimiterCandidate) -> Ambiguity {
    let is_likely = candidate.stats.header.is_likely();
    // The first of these that works would be the only one proposed for whole rows.
    let first = candidate.stats.first_rows.first().map(|row| &row.fields);
    let may_be_names = first.is_some_and(|fields| {
        fields.len() > 2 && fields.iter().all(|field| may_be_name(&field.text))
    });
    if may_be_names && !is_likely {
        return Ambiguity::new(AMBIGUOUS_HEADER);
    }

    let values = if is_likely {
        ["yes", "no"]
    } else {
        ["no", "yes"]
    };
    Ambiguity::new(AMBIGUOUS_HEADER).or_each("--header", &values)
}

fn detect_header(
    candidate: &DelimiterCandidate,
    header_index: Option<usize>,
    input: &RewindableInput,
    reading: &ParseArgs,
) -> Result<bool, Ambiguity> {
    let is_tsv = reading.format == Some(ImportFormat::Tsv);
    let by_name = !columns::selected_names(reading).is_empty();
    let is_certain = header_index == Some(0) || candidate.stats.header.is_certain();
    match (reading.header, header_index) {
        (Some(explicit), _) => Ok(explicit),
        (None, _) if is_certain && is_tsv && !by_name => Err(ambiguous_header_error(candidate)),
        (None, _) if is_certain => Ok(true),
        // Columns were selected by name, so assume a header. If a name is missing, the column
        // lookup reports the available names.
        (None, _) if by_name => Ok(true),
        (None, _) if is_tsv => Ok(false),
        (None, _) => {
            let is_tab = candidate.syntax.delimiter == b'\t' && !candidate.syntax.quotes;
            let is_pair = candidate.stats.columns.len() == 2;
            let may_be_export = is_tab && is_pair && input.may_be_export();
            if may_be_export && !candidate.stats.header.is_likely() {
                return Ok(false);
            }
            Err(ambiguous_header_error(candidate))
        }
    }
}

/// Determines whether an unquoted `NULL` means null, as in the output of `mysql --batch`.
///
/// A file that has `\N` uses that for null, and one without a header may be from `kv export`.
fn detect_null_words(
    candidate: &DelimiterCandidate,
    reading: &ParseArgs,
    has_header: bool,
) -> bool {
    let is_batch_output = candidate.syntax.delimiter == b'\t'
        && !candidate.syntax.quotes
        && candidate.stats.backslashes != BackslashUsage::Null;
    is_batch_output && candidate.stats.has_null_word && (has_header || reading.row.is_some())
}

/// Determines whether backslashes in a table start escape sequences such as `\n`, and fails if the
/// user must decide with `--escapes`.
///
/// Without an option, escapes are certain only in files that end with the marker that `kv export`
/// appends. Files from other programs may contain literal text such as `CORP\nora`.
fn detect_escapes(
    candidate: &DelimiterCandidate,
    reading: &ParseArgs,
    has_header: bool,
) -> Result<bool, Ambiguity> {
    let is_tsv = reading.format == Some(ImportFormat::Tsv);
    if let Some(explicit) = reading.escapes.or(is_tsv.then_some(true)) {
        return Ok(explicit);
    }
    if candidate.syntax.delimiter != b'\t' {
        return Ok(false);
    }
    if candidate.stats.backslashes == BackslashUsage::Null {
        let message = "a field contains \\N, which database exports use for null; to treat it as null, use `--escapes yes` together \
            with `--nulls skip`, `--nulls empty` or `--nulls text`; to import it unchanged, use `--escapes no`";
        return Err(Ambiguity::new(message).or(&["--escapes", "yes"]));
    }
    let has_escapes = candidate.stats.backslashes == BackslashUsage::Ambiguous;
    if has_header
        && (candidate.stats.backslashes == BackslashUsage::EscapedNul
            || (has_escapes && candidate.stats.has_null_word))
    {
        let message = "the file appears to be output of `mysql --batch`, which writes \\t, \\n, \\0 and \\\\ as escape sequences; use \
            --escapes yes to decode them, or --escapes no to keep them unchanged";
        return Err(Ambiguity::new(message).or(&["--escapes", "yes"]));
    }
    if has_escapes {
        let message = "cannot determine whether backslashes in the file start escape sequences; use --escapes no to keep them unchanged \
            (as in the Windows path C:\\temp), or --escapes yes to decode \\t, \\n, \\r and \\\\ (for files from older releases of \
                `kv export`)";
        return Err(Ambiguity::new(message).or_each("--escapes", &["no", "yes"]));
    }
    Ok(false)
}

/// Determines whether spaces around fields are removed. If a space follows every delimiter of the header, it is
/// considered part of the delimiter. The other rows can get a file rejected, but never change how a row is read.
fn detect_trim(
    stats: &TableStats,
    reading: &ParseArgs,
    has_header: bool,
) -> Result<bool, Ambiguity> {
    if let Some(explicit) = reading.trim {
        return Ok(explicit);
    }

    let names = stats
        .first_rows
        .first()
        .and_then(|row| row.fields.get(1..))
        .unwrap_or_default();
    if has_header && !names.is_empty() && names.iter().all(|name| name.is_padded) {
        return Ok(true);
    }
    if !stats.columns.iter().skip(1).any(ColumnStats::is_padded) {
        return Ok(false);
    }
    let message = "every value begins with a space; use --trim yes to remove spaces around fields, or --trim no to keep them";
    Err(Ambiguity::new(message).or_each("--trim", &["yes", "no"]))
}
