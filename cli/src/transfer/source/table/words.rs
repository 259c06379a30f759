//! Formats option values, error messages and suggestions for tables.

use std::borrow::Cow;

use crate::transfer::source::doubt::Doubt;

/// The option that reports malformed rows and imports the others.
pub(super) const TOLERANT: &[&str] = &["--max-failures", "1000"];

/// Returns the value of `--delimiter` that selects `delimiter`.
pub(super) fn unquoted(delimiter: u8) -> String {
    match delimiter {
        b'\t' => "tab".to_owned(),
        other => char::from(other).to_string(),
    }
}

/// Returns the value of `--delimiter` that selects `delimiter`, quoted for a shell.
pub(super) fn delimiter(delimiter: u8) -> String {
    quoted(&unquoted(delimiter))
}

/// Quotes `text` for a shell, if necessary.
pub(super) fn quoted(text: &str) -> String {
    shlex::try_quote(text).map_or_else(|_| text.to_owned(), Cow::into_owned)
}

/// Returns the error, with suggestions, for a row that has `found` fields in a table with `width`
/// columns.
pub(super) fn uneven(found: usize, width: usize, delimited_by: u8) -> Doubt {
    let what = format!("expected {width} fields as in the first line, but found {found}");
    let by = delimiter(delimited_by);
    if found > width && width >= 2 {
        let why = format!(
            "{what}; quote the fields that contain the delimiter ({by}), or use --value 2- to import everything after the \
             first column as the value"
        );
        return Doubt::new(why).or(&["--value", "2-"]).or(TOLERANT);
    }
    if found > width {
        return Doubt::new(format!(
            "{what}; use --skip N to skip N title lines above the table, or --delimiter CHAR if the columns use another delimiter"
        ));
    }
    Doubt::new(format!(
        "{what}; fix the line, or use --max-failures N to report such lines and import the rest"
    ))
    .or(TOLERANT)
}

/// Adds suggestions for a file in which none of the usual delimiters separates columns: other
/// delimiters that occur in the first line, and `--format turns`.
pub(super) fn unparted(doubt: Doubt, sample: &[u8]) -> Doubt {
    let line = sample
        .trim_ascii_start()
        .split(|byte| *byte == b'\n')
        .next();
    let line = String::from_utf8_lossy(line.unwrap_or_default());
    let mut between = vec!["|", "=", ":", " "];
    between.retain(|letter| line.contains(letter));
    doubt
        .either("--delimiter", &between)
        .or(&["--format", "turns"])
}
