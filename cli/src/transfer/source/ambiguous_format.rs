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
    pub(super) ends_search: bool,
}

impl Ambiguity {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            suggestions: Vec::new(),
            ends_search: false,
        }
    }

    /// Describes what a likely reading would lose. Less likely ones are then not tried, because they would
    /// avoid the error only by misreading the file.
    pub(super) fn loss(message: impl Into<String>) -> Self {
        Self {
            ends_search: true,
            ..Self::new(message)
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

    /// Prefixes the message with the line or field that it refers to.
    pub(super) fn at(self, position: impl fmt::Display) -> Self {
        let message = format!("{position}: {}", self.message);
        Self { message, ..self }
    }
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
