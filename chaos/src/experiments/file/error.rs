//! The error type for invalid experiment files, and helpers that validate individual values.

use std::fmt;
use std::ops::Range;

use toml::Spanned;

/// An error in an experiment file, with its byte position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ParseError {
    /// The byte range of the invalid value in the file.
    pub(super) span: Range<usize>,
    /// A description of the problem and of the expected input.
    pub(super) message: String,
}

impl ParseError {
    /// Creates an error at the position of a parsed value.
    pub(super) fn at<T>(value: &Spanned<T>, message: impl Into<String>) -> Self {
        Self {
            span: value.span(),
            message: message.into(),
        }
    }
}

/// Returns the given number if it is within the inclusive bounds, or `default` if the setting is
/// absent.
pub(super) fn parse_in_range<T: PartialOrd + Copy + fmt::Display>(
    field: &str,
    given: Option<&Spanned<T>>,
    default: T,
    (min, max): (T, T),
) -> Result<T, ParseError> {
    let Some(given) = given else {
        return Ok(default);
    };
    let value = *given.get_ref();
    if value < min || value > max {
        let message = format!("{field}: {value} is not between {min} and {max}");
        return Err(ParseError::at(given, message));
    }
    Ok(value)
}

/// Returns the value in `choices` that has the given name, or an error that lists the valid names.
pub(super) fn parse_choice<T: Copy>(
    field: &str,
    given: &Spanned<String>,
    choices: &[(&str, T)],
) -> Result<T, ParseError> {
    let found = choices.iter().find(|(name, _)| name == given.get_ref());
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        let message = format!(
            "{field}: unknown value {:?}, expected one of {}",
            given.get_ref(),
            names.join(", ")
        );
        ParseError::at(given, message)
    })
}
