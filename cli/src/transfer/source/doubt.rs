//! Why something is not read, and the options that may decide it.

use std::fmt;

/// An option with its value, as it is typed.
pub(super) type Choice = Vec<String>;

/// Options that belong together.
pub(super) type Way = Vec<Choice>;

/// What is not understood. Its ways are only tried (`propose`), the likeliest first: none need lead anywhere.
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

    /// Another way.
    pub(super) fn or(mut self, choice: &[&str]) -> Self {
        self.ways.push(Vec::new());
        self.and(choice)
    }

    /// The last way takes this, too.
    pub(super) fn and(mut self, choice: &[&str]) -> Self {
        let way = self
            .ways
            .last_mut()
            .expect("`and` must be called after `or`");
        way.push(choice.iter().map(|word| (*word).to_owned()).collect());
        self
    }

    /// A way for each value of an option.
    pub(super) fn either(self, option: &str, values: &[&str]) -> Self {
        let or = |doubt: Self, value: &&str| doubt.or(&[option, value]);
        values.iter().fold(self, or)
    }

    /// Ways to take key and value from fields of these names.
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

    /// The same, told of a line or a field.
    pub(super) fn at(self, place: impl fmt::Display) -> Self {
        let why = format!("{place}: {}", self.why);
        Self { why, ..self }
    }
}

/// Names that end so first. A name alone is a key only beside a value: else it is one itself.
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
