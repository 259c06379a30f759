//! A parser and printer for the subset of EDN that histories need: maps, vectors, sets, keywords,
//! integers, strings and `nil`, all on one line.

use std::fmt;
use std::iter::Peekable;
use std::str::Chars;

/// Maximum nesting depth of collections.
const DEPTH_MAX: usize = 16;

/// An EDN value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edn {
    /// The value `nil`.
    Nil,
    /// A boolean, `true` or `false`.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A keyword, such as `:name`.
    Keyword(String),
    /// A string, such as `"text"`.
    Text(String),
    /// A vector `[a b]`, a list `(a b)` or a set `#{a b}`.
    Sequence(Vec<Self>),
    /// A map, such as `{a b, c d}`.
    Map(Vec<(Self, Self)>),
}

impl Edn {
    /// Creates the keyword `:name`.
    pub fn keyword(name: &str) -> Self {
        Self::Keyword(name.to_owned())
    }

    /// Creates an integer. Histories keep their numbers below 2^63; a larger number saturates.
    pub fn int(number: u64) -> Self {
        Self::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }

    /// Creates an integer from `Some`, or `nil` from `None`.
    pub fn maybe(number: Option<u64>) -> Self {
        number.map_or(Self::Nil, Self::int)
    }

    /// Returns the value of the keyword `:name`, if `self` is a map that contains that key.
    pub fn get(&self, name: &str) -> Option<&Self> {
        let Self::Map(entries) = self else {
            return None;
        };
        let entry = entries
            .iter()
            .find(|(key, _)| matches!(key, Self::Keyword(key) if key == name));
        entry.map(|(_, value)| value)
    }

    /// Returns the number, if this value is a non-negative integer.
    pub fn number(&self) -> Option<u64> {
        match self {
            Self::Int(number) => u64::try_from(*number).ok(),
            Self::Nil
            | Self::Bool(_)
            | Self::Keyword(_)
            | Self::Text(_)
            | Self::Sequence(_)
            | Self::Map(_) => None,
        }
    }

    /// Returns the keyword's name, if this value is a keyword.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Keyword(name) => Some(name),
            Self::Nil
            | Self::Bool(_)
            | Self::Int(_)
            | Self::Text(_)
            | Self::Sequence(_)
            | Self::Map(_) => None,
        }
    }

    /// Returns the items, if this value is a sequence.
    pub fn items(&self) -> Option<&[Self]> {
        match self {
            Self::Sequence(items) => Some(items),
            Self::Nil
            | Self::Bool(_)
            | Self::Int(_)
            | Self::Keyword(_)
            | Self::Text(_)
            | Self::Map(_) => None,
        }
    }

    /// Parses `text` as exactly one value. Trailing input is an error.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut reader = Reader {
            chars: text.chars().peekable(),
        };
        let value = reader.value(0)?;
        reader.skip();
        match reader.chars.next() {
            None => Ok(value),
            Some(found) => Err(format!("unexpected {found:?} after the EDN value")),
        }
    }
}

impl fmt::Display for Edn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Keyword(name) => write!(f, ":{name}"),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Sequence(items) => {
                let items: Vec<String> = items.iter().map(Self::to_string).collect();
                write!(f, "[{}]", items.join(" "))
            }
            Self::Map(entries) => {
                let entries = entries.iter().map(|(key, value)| format!("{key} {value}"));
                write!(f, "{{{}}}", entries.collect::<Vec<_>>().join(", "))
            }
        }
    }
}

struct Reader<'a> {
    chars: Peekable<Chars<'a>>,
}

impl Reader<'_> {
    /// Skips whitespace, which in EDN includes commas.
    fn skip(&mut self) {
        while self
            .chars
            .next_if(|found| found.is_whitespace() || *found == ',')
            .is_some()
        {}
    }

    fn value(&mut self, depth: usize) -> Result<Edn, String> {
        if depth > DEPTH_MAX {
            return Err(format!(
                "EDN collections are nested more than {DEPTH_MAX} levels deep"
            ));
        }
        self.skip();
        match self.chars.next() {
            Some('[') => Ok(Edn::Sequence(self.until(']', depth)?)),
            Some('(') => Ok(Edn::Sequence(self.until(')', depth)?)),
            Some('{') => pairs(self.until('}', depth)?),
            Some('#') => match self.chars.next() {
                Some('{') => Ok(Edn::Sequence(self.until('}', depth)?)),
                _ => Err("EDN tagged values are not supported".to_owned()),
            },
            Some(':') => Ok(Edn::Keyword(self.word())),
            Some('"') => self.text(),
            Some(first) => atom(&format!("{first}{}", self.word())),
            None => Err("unexpected end of line".to_owned()),
        }
    }

    fn until(&mut self, end: char, depth: usize) -> Result<Vec<Edn>, String> {
        let mut items = Vec::new();
        loop {
            self.skip();
            if self.chars.next_if_eq(&end).is_some() {
                return Ok(items);
            }
            items.push(self.value(depth + 1)?);
        }
    }

    fn word(&mut self) -> String {
        let mut word = String::new();
        while let Some(next) = self
            .chars
            .next_if(|found| !found.is_whitespace() && !",[](){}\"".contains(*found))
        {
            word.push(next);
        }
        word
    }

    fn text(&mut self) -> Result<Edn, String> {
        let mut text = String::new();
        loop {
            match self.chars.next() {
                Some('"') => return Ok(Edn::Text(text)),
                Some('\\') => text.extend(self.chars.next()),
                Some(found) => text.push(found),
                None => return Err("unterminated string".to_owned()),
            }
        }
    }
}

fn pairs(items: Vec<Edn>) -> Result<Edn, String> {
    let mut items = items.into_iter();
    let mut entries = Vec::new();
    while let Some(key) = items.next() {
        let value = items.next().ok_or("an EDN map has a key without a value")?;
        entries.push((key, value));
    }
    Ok(Edn::Map(entries))
}

fn atom(word: &str) -> Result<Edn, String> {
    match word {
        "nil" => Ok(Edn::Nil),
        "true" => Ok(Edn::Bool(true)),
        "false" => Ok(Edn::Bool(false)),
        _ => match word.parse() {
            Ok(number) => Ok(Edn::Int(number)),
            Err(_not_a_number) => Err(format!("{word:?} is not a valid EDN value")),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_jepsen_is_read_and_written_again() {
        let line = "{:type :invoke, :f :txn, :value [[:append 5 1] [:r 3 nil]], :process 0, :time 123, :index 0}";
        let parsed = Edn::parse(line).unwrap();
        assert_eq!(parsed.get("process").and_then(Edn::number), Some(0));
        assert_eq!(parsed.to_string(), line);
    }

    #[test]
    fn sets_lists_texts_and_negative_numbers_are_read() {
        let parsed = Edn::parse("{:a #{1 -2} :b (\"x\\\"y\" true)}").unwrap();
        assert_eq!(parsed.to_string(), "{:a [1 -2], :b [\"x\\\"y\" true]}");
    }

    #[test]
    fn what_is_no_value_is_refused() {
        for bad in [
            "",
            "[1 2",
            "{:a}",
            "#inst \"x\"",
            "[1] 2",
            "abc",
            "\"abc",
            &"[".repeat(100),
        ] {
            assert!(Edn::parse(bad).is_err(), "{bad}");
        }
    }
}
