//! Errors for input that is ambiguous or cannot be parsed, with the options that may resolve them.

use std::fmt;

/// One command-line option and its value, as separate arguments.
pub(super) type CliOption = Vec<String>;

/// A set of command-line options with which a rejected import file might parse.
pub(super) type OptionSuggestion = Vec<CliOption>;

/// Describes why the input cannot be parsed, and suggests options that may fix that.
///
/// The suggestions are ordered with the most likely first. They are only candidates for the
/// `suggested_flags` module to try, and all of them may fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::transfer) struct Ambiguity {
    pub(in crate::transfer) message: String,
    pub(super) suggestions: Vec<OptionSuggestion>,
}

impl Ambiguity {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            suggestions: Vec::new(),
        }
    }

    /// Adds a new suggestion for parsing the rejected file, which consists of the command-line
    /// option `option`.
    pub(super) fn or(mut self, option: &[&str]) -> Self {
        self.suggestions.push(Vec::new());
        self.and(option)
    }

    /// Adds the command-line option `option` to the suggestion that was added last, so that the
    /// options are tried together.
    pub(super) fn and(mut self, option: &[&str]) -> Self {
        let suggestion = self
            .suggestions
            .last_mut()
            .expect("`and` must be called after `or`");
        suggestion.push(option.iter().map(|word| (*word).to_owned()).collect());
        self
    }

    /// Adds one suggestion for parsing the rejected file for each of the `values` of the
    /// command-line option `option`.
    pub(super) fn or_each(self, option: &str, values: &[&str]) -> Self {
        let add_suggestion = |ambiguity: Self, value: &&str| ambiguity.or(&[option, value]);
        values.iter().fold(self, add_suggestion)
    }

    /// Adds suggestions for `--key` and `--value`, using the most likely pairs of the field names
    /// in `names`.
    pub(super) fn or_field_pairs(self, names: &[&str]) -> Self {
        let keys = rank_by_suffix(names, &["key", "name", "id"]);
        let values = rank_by_suffix(names, &["value", "data", "json", "body"]);
        let pairs = [(0, 0), (0, 1), (1, 0), (0, 2), (1, 1), (0, 3)].into_iter();
        let pairs = pairs.filter_map(|(key, value)| keys.get(key).zip(values.get(value)));
        let add_suggestion = |ambiguity: Self, (key, value): (&&str, &&str)| {
            ambiguity.or(&["--key", key]).and(&["--value", value])
        };
        pairs
            .filter(|(key, value)| key != value)
            .fold(self, add_suggestion)
    }

    /// Prefixes the message with the line or field that it refers to.
    pub(super) fn at(self, position: impl fmt::Display) -> Self {
        let message = format!("{position}: {}", self.message);
        Self { message, ..self }
    }
}

/// Ranks the field `names` of an import file as candidates for the key or the value. Names with one
/// of the suffixes in `endings` come first, in the order of `endings`.
///
/// The suffix `name` indicates a key only if another name ends with `value`. Otherwise that field
/// is more likely to be the value.
fn rank_by_suffix<'n>(names: &[&'n str], endings: &[&str]) -> Vec<&'n str> {
    let has_suffix = |name: &str, ending: &str| name.to_lowercase().ends_with(ending);
    let has_value = names.iter().any(|name| has_suffix(name, "value"));
    let rank = |name: &&str| {
        let is_match = |ending: &&str| has_suffix(name, ending) && (has_value || *ending != "name");
        endings.iter().position(is_match).unwrap_or(endings.len())
    };
    let mut names = names.to_vec();
    names.sort_by_key(rank);
    names
}

impl From<String> for Ambiguity {
    fn from(message: String) -> Self {
        Self::new(message)
    }
}

impl From<&str> for Ambiguity {
    fn from(message: &str) -> Self {
        Self::new(message)
    }
}
