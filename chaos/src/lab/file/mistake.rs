//! The error type for invalid experiment files, and helpers that validate individual values.

use std::fmt;
use std::ops::Range;

use toml::Spanned;

/// An error in an experiment file, with its byte position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mistake {
    /// The byte range of the invalid value in the file.
    pub(super) at: Range<usize>,
    /// A description of the problem and of the expected input.
    pub(super) what: String,
}

impl Mistake {
    /// Creates an error at the position of a parsed value.
    pub(super) fn at<T>(place: &Spanned<T>, what: impl Into<String>) -> Self {
        Self {
            at: place.span(),
            what: what.into(),
        }
    }
}

/// Returns the given number if it is within the inclusive bounds, or `default` if the setting is
/// absent.
pub(super) fn within<T: PartialOrd + Copy + fmt::Display>(
    field: &str,
    given: Option<&Spanned<T>>,
    absent: T,
    (least, most): (T, T),
) -> Result<T, Mistake> {
    let Some(given) = given else {
        return Ok(absent);
    };
    let value = *given.get_ref();
    if value < least || value > most {
        let what = format!("{field}: {value} is not between {least} and {most}");
        return Err(Mistake::at(given, what));
    }
    Ok(value)
}

/// Returns the value in `choices` that has the given name, or an error that lists the valid names.
pub(super) fn one_of<T: Copy>(
    field: &str,
    given: &Spanned<String>,
    all: &[(&str, T)],
) -> Result<T, Mistake> {
    let found = all.iter().find(|(name, _)| name == given.get_ref());
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
        let what = format!(
            "{field}: unknown value {:?}, expected one of {}",
            given.get_ref(),
            names.join(", ")
        );
        Mistake::at(given, what)
    })
}
