//! Detects a table's delimiter and whether it uses quoting, by parsing all rows with each plausible
//! combination.

use super::columns::{self, is_named, is_rest};
use super::survey::Survey;
use super::words::{delimiter, unparted, unquoted};
use crate::args::{Form, ReadingArgs};
use crate::transfer::source::doubt::Doubt;
use crate::transfer::source::opened::Opened;
use crate::transfer::source::rows::{OPEN, Writing};
use crate::transfer::source::wanted::{Refusal, Wanted};

/// One combination of delimiter and quoting, with the statistics from parsing the table with it.
pub(super) struct Look {
    pub(super) writing: Writing,
    pub(super) survey: Survey,
    /// Whether it is undecided if quotes enclose fields or are literal characters.
    pub(super) is_open: bool,
}

/// Returns the delimiters to try. If neither an option nor a `sep=` line specifies one, these are
/// the comma, the tab and the semicolon, which is common in Europe.
pub(super) fn delimiters(opened: &mut Opened, reading: &ReadingArgs) -> Result<Vec<u8>, Refusal> {
    let told = separator(opened.sample());
    if told.is_some() {
        opened.skip_line()?;
    }
    let tsv = (reading.format == Some(Form::Tsv)).then_some(b'\t');
    Ok(match reading.delimiter.or(tsv).or(told) {
        Some(told) => vec![told],
        None => vec![b',', b';', b'\t'],
    })
}

/// Returns the delimiter that a first line such as `sep=;` declares. This is an Excel convention.
fn separator(sample: &[u8]) -> Option<u8> {
    let line = sample.split(|byte| b"\r\n".contains(byte)).next()?;
    let line = line.strip_prefix(b"\"").unwrap_or(line);
    let line = line.strip_suffix(b"\"").unwrap_or(line);
    match line {
        [s, e, p, b'=', separator] if [*s, *e, *p].eq_ignore_ascii_case(b"sep") => Some(*separator),
        _ => None,
    }
}

pub(super) fn look(opened: &Opened, delimiter: u8, wanted: &Wanted) -> Result<Look, Refusal> {
    let reading = &wanted.reading;
    let is_patient = wanted.is_tolerant || reading.value.as_deref().is_some_and(is_rest);
    let read = |quotes: bool| -> Result<Look, Refusal> {
        let writing = Writing { delimiter, quotes };
        Ok(Look {
            writing,
            survey: Survey::of(opened, writing, is_patient)?,
            is_open: false,
        })
    };
    let is_tsv = reading.format == Some(Form::Tsv);
    if let Some(told) = reading.quotes.or(is_tsv.then_some(false)) {
        return read(told);
    }
    if delimiter != b'\t' {
        return read(true);
    }
    let plain = read(false)?;
    if !plain.survey.has_quote {
        return Ok(plain);
    }
    let quoted = read(true)?;
    let broken = quoted.survey.broken.as_ref();
    let is_cut = broken.is_some_and(|(_, why)| why == OPEN);
    let is_open = match (plain.survey.is_even(), quoted.survey.is_even()) {
        (true, false) if !is_cut => return Ok(plain),
        (true, false) => true,
        // Quoting is certain if the header is recognized only when the quotes are removed.
        (true, true) => {
            let is_named = |survey| named_at(survey, reading).is_some();
            let is_proven = !is_named(&plain.survey) && is_named(&quoted.survey);
            !quoted.survey.has_doubled && !is_proven
        }
        (false, _) => false,
    };
    let seen = if is_open { plain } else { quoted };
    Ok(Look { is_open, ..seen })
}

pub(super) fn choose(
    mut looks: Vec<Look>,
    opened: &Opened,
    wanted: &Wanted,
) -> Result<Look, Refusal> {
    let nothing = || Refusal::Unclear(unparted(NOTHING.into(), opened.sample()));
    if looks.len() == 1 {
        return looks.pop().ok_or_else(nothing);
    }
    // A delimiter that yields the expected column names is certainly the right one.
    let is_proven = |look: &Look| named_at(&look.survey, &wanted.reading).is_some();
    if let Some(at) = looks.iter().position(is_proven) {
        return Ok(looks.swap_remove(at));
    }
    let is_named = |look: &Look| wanted.named == Some(Form::Tsv) && look.writing.delimiter == b'\t';
    let (mut even, uneven): (Vec<_>, Vec<_>) =
        looks.into_iter().partition(|look| look.survey.is_even());
    if even.len() > 1 && even.iter().any(is_named) {
        even.retain(is_named);
    }
    if let [first, second, ..] = even.as_slice() {
        let both = [first, second].map(|look| look.writing.delimiter);
        let [one, other] = both.map(delimiter);
        let why = format!(
            "the column delimiter could be {one} or {other}; use --delimiter {one} or --delimiter {other}"
        );
        // Suggest the delimiters in reverse order, because a comma is the most likely to be part of
        // the data.
        let [one, other] = both.map(unquoted);
        return Err(Refusal::Unclear(
            Doubt::new(why).either("--delimiter", &[&other, &one]),
        ));
    }
    if let Some(even) = even.pop() {
        return Ok(even);
    }
    // No delimiter fits all rows. Return the closest match, so that the error describes its
    // problem.
    let close = uneven.into_iter().filter(|look| look.survey.width() >= 2);
    let closest = close.max_by_key(|look| (is_named(look), look.survey.rows));
    closest.ok_or_else(nothing)
}

const NOTHING: &str = "cannot detect the file format because no line has two columns separated by a comma, semicolon or tab; specify \
    the delimiter and whether there is a header line, for example `--delimiter '=' --header no` for KEY=VALUE \
    lines";

/// Returns the index of the header among the first rows. The header is the row that contains the
/// column names given with `--key` and `--value`, or by default `key` and `value`.
pub(super) fn named_at(survey: &Survey, reading: &ReadingArgs) -> Option<usize> {
    let mut names = columns::names(reading);
    if names.is_empty() {
        names = vec!["key", "value"];
    }
    let mut rows = survey.first.iter();
    rows.position(|row| {
        let has = |name: &&str| row.fields.iter().any(|field| is_named(field, name));
        names.iter().all(has)
    })
}
