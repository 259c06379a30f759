//! Formats the error messages and suggested command-line options for CSV and TSV files that cannot
//! be imported.

use std::borrow::Cow;

use crate::transfer::source::ambiguous_format::Ambiguity;

/// Returns the value of `--delimiter` that selects `delimiter`.
pub(super) fn delimiter_name(delimiter: u8) -> String {
    match delimiter {
        b'\t' => "tab".to_owned(),
        other => char::from(other).to_string(),
    }
}

/// Returns the value of `--delimiter` that selects `delimiter`, quoted for a shell.
pub(super) fn quoted_delimiter(delimiter: u8) -> String {
    shell_quote(&delimiter_name(delimiter))
}

/// Quotes `text` for a shell, if necessary.
pub(in crate::transfer) fn shell_quote(text: &str) -> String {
    shlex::try_quote(text).map_or_else(|_| text.to_owned(), Cow::into_owned)
}

/// Returns the error, with suggestions, for a row that has `found` fields in a table with `width`
/// columns.
pub(super) fn field_count_error(found: usize, width: usize, delimited_by: u8) -> Ambiguity {
    let problem = format!("expected {width} fields as in the first line, but found {found}");
    let delimiter_arg = quoted_delimiter(delimited_by);
    if found > width && width >= 2 {
        let message = format!(
            "{problem}; quote the fields that contain the delimiter ({delimiter_arg}), or use --value 2- to import everything after the \
             first column as the value"
        );
        return Ambiguity::new(message).or(&["--value", "2-"]);
    }
    if found > width {
        return Ambiguity::new(format!(
            "{problem}; use --skip N to skip N title lines above the table, or --delimiter CHAR if the columns use another delimiter"
        ));
    }
    Ambiguity::new(format!(
        "{problem}; fix the line, or use --max-failures N to report such lines and import the rest"
    ))
}

/// Adds suggested options to the error for a file in which no comma, semicolon or tab separates
/// columns.
///
/// The suggestions are other delimiters that occur in the first line. `--format turns` is only mentioned,
/// because nothing shows whether a line is a key or the rest of a value.
pub(super) fn suggest_other_delimiters(ambiguity: Ambiguity, sample: &[u8]) -> Ambiguity {
    let line = sample
        .trim_ascii_start()
        .split(|byte| *byte == b'\n')
        .next();
    let line = String::from_utf8_lossy(line.unwrap_or_default());
    let mut delimiters = vec!["|", "=", ":", " "];
    delimiters.retain(|delimiter| line.contains(delimiter));

    let message = format!(
        "{}. If this is output of `etcdctl get`, export it again with `-w json`: --format turns reads alternating keys and values, but \
         would make keys of the lines of a multi-line value",
        ambiguity.message
    );
    Ambiguity {
        message,
        ..ambiguity
    }
    .or_each("--delimiter", &delimiters)
}
