//! Errors for input that is ambiguous or cannot be parsed, with the options that may resolve them.

use std::fmt;

/// One command-line option and its value, as separate arguments.
pub(super) type Choice = Vec<String>;

/// A set of options that together may resolve an ambiguity.
pub(super) type Way = Vec<Choice>;

/// Describes why the input cannot be parsed, and suggests options that may fix that.
///
/// The suggestions are ordered with the most likely first. They are only candidates for the
/// `suggest` module to try, and all of them may fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) struct Doubt {
    pub(in crate::transfer) why: String,
    pub(super) ways: Vec<Way>,
}

impl Doubt {
    pub(super) fn new(why: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            ways: Vec::new(),
        }
    }

    /// Adds an alternative suggestion that consists of `option`.
    pub(super) fn or(mut self, choice: &[&str]) -> Self {
        self.ways.push(Vec::new());
        self.and(choice)
    }

    /// Adds `option` to the most recent suggestion.
    pub(super) fn and(mut self, choice: &[&str]) -> Self {
        let way = self
            .ways
            .last_mut()
            .expect("`and` must be called after `or`");
        way.push(choice.iter().map(|word| (*word).to_owned()).collect());
        self
    }

    /// Adds one suggestion for each of the `values` of `option`.
    pub(super) fn either(self, option: &str, values: &[&str]) -> Self {
        let or = |doubt: Self, value: &&str| doubt.or(&[option, value]);
        values.iter().fold(self, or)
    }

    /// Adds suggestions for `--key` and `--value`, using the most likely pairs of the field names
    /// in `names`.
    pub(super) fn pairs(self, names: &[&str]) -> Self {
        let keys = ranked(names, &["key", "name", "id"]);
        let values = ranked(names, &["value", "data", "json", "body"]);
        let pairs = [(0, 0), (0, 1), (1, 0), (0, 2), (1, 1), (0, 3)].into_iter();
        let pairs = pairs.filter_map(|(key, value)| keys.get(key).zip(values.get(value)));
        let or = |doubt: Self, (key, value): (&&str, &&str)| {
            doubt.or(&["--key", key]).and(&["--value", value])
        };
        pairs.filter(|(key, value)| key != value).fold(self, or)
    }

    /// Prefixes the message with the line or field that it refers to.
    pub(super) fn at(self, place: impl fmt::Display) -> Self {
        let why = format!("{place}: {}", self.why);
        Self { why, ..self }
    }
}

/// Sorts `names` so that those with one of the suffixes in `endings` come first, in the order of
/// `endings`.
///
/// The suffix `name` indicates a key only if another name ends with `value`. Otherwise that field
/// is more likely to be the value.
fn ranked<'n>(names: &[&'n str], endings: &[&str]) -> Vec<&'n str> {
    let ends = |name: &str, ending: &str| name.to_lowercase().ends_with(ending);
    let has_value = names.iter().any(|name| ends(name, "value"));
    let rank = |name: &&str| {
        let counts = |ending: &&str| ends(name, ending) && (has_value || *ending != "name");
        endings.iter().position(counts).unwrap_or(endings.len())
    };
    let mut names = names.to_vec();
    names.sort_by_key(rank);
    names
}

impl From<String> for Doubt {
    fn from(why: String) -> Self {
        Self::new(why)
    }
}

impl From<&str> for Doubt {
    fn from(why: &str) -> Self {
        Self::new(why)
    }
}
