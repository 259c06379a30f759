//! What stands between the columns of a table, and whether quotes enclose its fields: each way that may be meant is tried on all rows.

use super::columns::{self, is_named, is_rest};
use super::survey::Survey;
use super::words::{delimiter, unparted, unquoted};
use crate::args::{Form, ReadingArgs};
use crate::transfer::source::doubt::Doubt;
use crate::transfer::source::opened::Opened;
use crate::transfer::source::rows::{OPEN, Writing};
use crate::transfer::source::wanted::{Refusal, Wanted};

/// One way to read it.
pub(super) struct Look {
    pub(super) writing: Writing,
    pub(super) survey: Survey,
    /// Quotes may enclose fields, or be letters.
    pub(super) is_open: bool,
}

/// What may stand between columns: half of Europe uses semicolons.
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

/// A first line `sep=;` is for Excel.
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
        // Names prove that quotes enclose them.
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
    // Names prove what stands between them.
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
        // A comma is the likeliest to be a letter.
        let [one, other] = both.map(unquoted);
        return Err(Refusal::Unclear(
            Doubt::new(why).either("--delimiter", &[&other, &one]),
        ));
    }
    if let Some(even) = even.pop() {
        return Ok(even);
    }
    // The one that comes closest tells what is wrong.
    let close = uneven.into_iter().filter(|look| look.survey.width() >= 2);
    let closest = close.max_by_key(|look| (is_named(look), look.survey.rows));
    closest.ok_or_else(nothing)
}

const NOTHING: &str = "cannot detect the file format because no line has two columns separated by a comma, semicolon or tab; specify \
    the delimiter and whether there is a header line, for example `--delimiter '=' --header no` for KEY=VALUE \
    lines";

/// The row that names the columns, among the first.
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
