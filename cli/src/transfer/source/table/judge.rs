//! Detects the settings for parsing a table. If the rows do not determine a setting, the user must
//! specify it with an option.

use super::Table;
use super::columns::{self, is_rest};
use super::look::{Look, choose, delimiters, look, named_at};
use super::survey::{Column, Survey};
use super::words::{TOLERANT, uneven, unparted};
use crate::args::{Form, Nulls, ReadingArgs};
use crate::transfer::source::doubt::Doubt;
use crate::transfer::source::escapes::Backslashes;
use crate::transfer::source::opened::Opened;
use crate::transfer::source::rules::Rules;
use crate::transfer::source::wanted::{Refusal, Wanted};

const HEADER: &str = "cannot determine whether the first line is a header; use --header yes if it contains column names, or \
    --header no if it is a record";

pub(in crate::transfer::source) fn judge(
    opened: &mut Opened,
    wanted: &Wanted,
) -> Result<Table, Refusal> {
    let reading = &wanted.reading;
    let delimiters = delimiters(opened, reading)?;
    let looks = delimiters.iter().map(|it| look(opened, *it, wanted));
    let looks = looks.collect::<Result<Vec<_>, _>>()?;
    let chosen = choose(looks, opened, wanted);
    let is_table =
        |look: &Look| look.survey.columns.len() >= 2 || named_at(&look.survey, reading).is_some();
    if !chosen.as_ref().is_ok_and(is_table) {
        below(opened, reading).map_err(Refusal::Unclear)?;
    }
    let look = chosen?;
    let named_at = named_at(&look.survey, reading);
    above(&look.survey, named_at, reading).map_err(Refusal::Unclear)?;
    if !wanted.is_tolerant && !look.is_open {
        even(&look, opened, reading)?;
    }
    if look.survey.second.is_some() && reading.until.is_none() && !wanted.is_tolerant {
        let why = "the file appears to contain a second table after a blank line";
        return Err(Refusal::Unclear(tables(why.into(), &look.survey)));
    }
    let unclear = Refusal::Unclear;
    if look.is_open {
        let why = "some fields begin with a double quote; use --quotes yes if the quotes enclose fields as in CSV, or --quotes no \
            if they are part of the data";
        return Err(unclear(Doubt::new(why).either("--quotes", &["yes", "no"])));
    }
    if reading.quotes != Some(false) && look.survey.columns.iter().any(Column::is_enclosed) {
        let why = "the fields are enclosed in single or typographic quotes; replace them with double quotes (\"), or use --quotes \
            no to import them as part of the data";
        return Err(unclear(Doubt::new(why).or(&["--quotes", "no"])));
    }
    let has_header = header(&look, named_at, opened, reading).map_err(unclear)?;
    let (columns, rest) = columns::of(&look.survey, reading, has_header).map_err(unclear)?;
    Ok(Table {
        escapes: escapes(&look, reading).map_err(unclear)?,
        trims: trims(&look.survey, reading, has_header).map_err(unclear)?,
        // `--escapes no` makes all backslashes literal, including the one in `\N`.
        has_nulls: reading
            .nulls
            .map_or(reading.escapes != Some(false), |it| it != Nulls::Text),
        formulas: reading.formulas,
        takes_bytes: opened.takes_bytes(),
        writing: look.writing,
        has_header,
        columns,
        rest,
        rules: Rules::of(reading),
    })
}

/// Fails with a suggestion to use `--skip` if the text, which is not a table, appears to be JSON
/// after some leading lines such as a comment.
fn below(opened: &Opened, reading: &ReadingArgs) -> Result<(), Doubt> {
    let mut lines = opened.sample().split(|byte| *byte == b'\n').take(20);
    let is_json = |line: &[u8]| {
        let is_begun = line.trim_ascii() == b"[" || line.trim_ascii() == b"{";
        is_begun || line.starts_with(b"{\"") || line.starts_with(b"[{")
    };
    match lines.position(is_json) {
        Some(above @ 1..) if reading.format.is_none() && reading.delimiter.is_none() => {
            let skip = reading.skip + u64::try_from(above).unwrap_or(0);
            let why = format!(
                "the file has other text before the JSON data; use --skip {skip} to skip those lines"
            );
            Err(Doubt::new(why).or(&["--skip", &skip.to_string()]))
        }
        Some(_) | None => Ok(()),
    }
}

/// Fails if there are rows above the header. They are not part of the table, but may contain data,
/// so they are not dropped silently.
fn above(survey: &Survey, named_at: Option<usize>, reading: &ReadingArgs) -> Result<(), Doubt> {
    let is_told = reading.header == Some(false) || reading.format == Some(Form::Tsv);
    let named = named_at.filter(|at| *at > 0 && !is_told);
    let Some(row) = named.and_then(|at| survey.first.get(at)) else {
        return Ok(());
    };
    let (line, above) = (row.line, row.line - 1);
    let why = format!(
        "line {line} looks like the header; use --skip {above} to skip the lines before it, or --header no if it is a record"
    );
    Err(Doubt::new(why)
        .or(&["--skip", &above.to_string()])
        .or(&["--header", "no"]))
}

fn even(look: &Look, opened: &Opened, reading: &ReadingArgs) -> Result<(), Refusal> {
    let survey = &look.survey;
    if let Some((line, why)) = &survey.broken {
        let doubt = Doubt::new(why).or(&["--quotes", "no"]).or(TOLERANT);
        return Err(Refusal::Broken(doubt.at(format!("line {line}"))));
    }
    let takes_rest = reading.value.as_deref().is_some_and(is_rest);
    let Some((line, found)) = survey.uneven.filter(|_| !takes_rest) else {
        return Ok(());
    };
    let width = survey.columns.len();
    let mut doubt = uneven(found, width, look.writing.delimiter);
    if width < 2 {
        let below_title = doubt.or(&["--skip", &(line - 1).to_string()]);
        doubt = unparted(below_title, opened.sample());
    }
    Err(Refusal::Broken(
        tables(doubt, survey).at(format!("line {line}")),
    ))
}

/// If the file appears to contain two tables, adds suggestions to import either one, ahead of all
/// other suggestions.
fn tables(doubt: Doubt, survey: &Survey) -> Doubt {
    let Some((gap, second)) = survey.second else {
        return doubt;
    };
    let (until, skip) = ((gap - 1).to_string(), (second - 1).to_string());
    let why = format!(
        "{}; use --until {until} to import the first table (before line {gap}), or --skip {skip} to import the second table",
        doubt.why
    );
    let mut either = Doubt::new(why)
        .or(&["--until", &until])
        .or(&["--skip", &skip]);
    either.ways.extend(doubt.ways);
    either
}

fn no_header(look: &Look) -> Doubt {
    let is_likely = look.survey.heading.is_likely();
    let answers = if is_likely {
        ["yes", "no"]
    } else {
        ["no", "yes"]
    };
    Doubt::new(HEADER).either("--header", &answers)
}

fn header(
    look: &Look,
    named_at: Option<usize>,
    opened: &Opened,
    reading: &ReadingArgs,
) -> Result<bool, Doubt> {
    let is_tsv = reading.format == Some(Form::Tsv);
    let by_name = !columns::names(reading).is_empty();
    let is_proven = named_at == Some(0) || look.survey.heading.is_sure();
    match (reading.header, named_at) {
        (Some(told), _) => Ok(told),
        (None, _) if is_proven && is_tsv && !by_name => Err(no_header(look)),
        (None, _) if is_proven => Ok(true),
        // Columns were selected by name, so assume a header. If a name is missing, the column
        // lookup reports the available names.
        (None, _) if by_name => Ok(true),
        (None, _) if is_tsv => Ok(false),
        (None, _) => {
            let is_tab = look.writing.delimiter == b'\t' && !look.writing.quotes;
            let is_pair = look.survey.columns.len() == 2;
            let may_be_export = is_tab && is_pair && opened.may_be_export();
            if may_be_export && !look.survey.heading.is_likely() {
                return Ok(false);
            }
            Err(no_header(look))
        }
    }
}

/// Determines whether backslashes start escape sequences. Without an option, that is certain only
/// for files with the end marker of `kv export`. Files from other programs may contain literal text
/// such as `CORP\nora`.
fn escapes(look: &Look, reading: &ReadingArgs) -> Result<bool, Doubt> {
    let is_tsv = reading.format == Some(Form::Tsv);
    if let Some(told) = reading.escapes.or(is_tsv.then_some(true)) {
        return Ok(told);
    }
    if look.writing.delimiter != b'\t' {
        return Ok(false);
    }
    if look.survey.backslashes == Backslashes::Null {
        let why = "a field contains \\N, which database exports use for null; to treat it as null, use `--escapes yes` together \
            with `--nulls skip`, `--nulls empty` or `--nulls text`; to import it unchanged, use `--escapes no`";
        return Err(Doubt::new(why).either("--escapes", &["yes", "no"]));
    }
    if look.survey.backslashes == Backslashes::Either {
        let why = "cannot determine whether backslashes in the file start escape sequences; use --escapes no to keep them unchanged \
            (as in the Windows path C:\\temp), or --escapes yes to decode \\t, \\n, \\r and \\\\ (for files from older releases of \
                `kv export`)";
        return Err(Doubt::new(why).either("--escapes", &["no", "yes"]));
    }
    Ok(false)
}

/// Determines whether spaces around fields are removed. If a space follows every delimiter,
/// including those in the header, it is considered part of the delimiter.
fn trims(survey: &Survey, reading: &ReadingArgs, has_header: bool) -> Result<bool, Doubt> {
    if let Some(told) = reading.trim {
        return Ok(told);
    }
    let mut columns = survey.columns.iter().skip(1);
    if !columns.any(Column::is_padded) {
        return Ok(false);
    }
    let first = survey.first.first().map(|row| row.fields.as_slice());
    let mut names = first.unwrap_or_default().iter().skip(1);
    if has_header && names.all(|name| name.is_padded) {
        return Ok(true);
    }
    let why = "every value begins with a space; use --trim yes to remove spaces around fields, or --trim no to keep them";
    Err(Doubt::new(why).either("--trim", &["yes", "no"]))
}
