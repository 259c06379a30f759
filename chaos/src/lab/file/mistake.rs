//! What is wrong with a file, and where; and the values that are checked for it.

use std::fmt;
use std::ops::Range;

use toml::Spanned;

/// What is wrong with a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mistake {
    /// Where, in bytes.
    pub(super) at: Range<usize>,
    /// What, and what would be right.
    pub(super) what: String,
}

impl Mistake {
    /// A mistake in something that was read.
    pub(super) fn at<T>(place: &Spanned<T>, what: impl Into<String>) -> Self {
        Self {
            at: place.span(),
            what: what.into(),
        }
    }
}

/// A number that lies between bounds, or the one for none.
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

/// The value that is named, of those there are.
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
