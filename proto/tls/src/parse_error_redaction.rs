//! Removes file contents from the error messages of a configuration parser, because a private key
//! may have been pasted into the file.

/// Maximum length of an unknown field name that a parse error may quote. Private keys are longer,
/// so they are never quoted.
const NAME_BYTES_MAX: usize = 32;

/// The prefixes of the configuration parser's error messages that quote part of the file.
const QUOTING_PREFIXES: [&str; 4] = [
    "invalid type: ",
    "invalid value: ",
    "invalid length ",
    "unknown ",
];

/// Formats an error from parsing a configuration file as a line number followed by `message`,
/// without any file contents that the message quotes. `offset` is the byte offset of the error in
/// `text`.
pub fn format_parse_error(text: &str, offset: Option<usize>, message: &str) -> String {
    let before = text.get(..offset.unwrap_or(0)).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    format!("line {line}: {}", redact_parse_error(message))
}

/// Returns a parser's error message without the input that it quotes.
pub fn redact_parse_error(message: &str) -> String {
    let message = message.trim_end();
    if !QUOTING_PREFIXES
        .iter()
        .any(|prefix| message.starts_with(prefix))
    {
        return message.to_owned();
    }
    let field = message.strip_prefix("unknown field `");
    let field = field.and_then(|rest| Some(rest.split_once('`')?.0));
    if field.is_some_and(is_field_name) {
        return message.to_owned();
    }
    match message.rsplit_once(", expected ") {
        Some((_found, expected)) => format!("expected {expected}"),
        None => "unexpected value".to_owned(),
    }
}

fn is_field_name(field: &str) -> bool {
    let is_plain =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-".contains(&byte);
    field.len() <= NAME_BYTES_MAX && field.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_error_names_the_line_and_field_but_no_value() {
        let formatted = |message| format_parse_error("a = 1\nb = 2\n", Some(7), message);
        for (message, expected) in [
            (
                "unknown field `timeuot`, expected `timeout`",
                "line 2: unknown field `timeuot`, expected `timeout`",
            ),
            (
                "unknown field `MIGHAgEA`, expected `ca`",
                "line 2: expected `ca`",
            ),
            (
                "unknown variant `MIGHAgEA`, expected `off` or `both`",
                "line 2: expected `off` or `both`",
            ),
            (
                "invalid type: string \"a, expected b\", expected u32",
                "line 2: expected u32",
            ),
            ("missing field `name`", "line 2: missing field `name`"),
            ("invalid basic string", "line 2: invalid basic string"),
        ] {
            assert_eq!(formatted(message), expected);
        }
    }
}
