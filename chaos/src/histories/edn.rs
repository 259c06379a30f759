//! A parser and printer for EDN, the Clojure data notation in which Jepsen histories are written.
//! It supports only what histories need: maps, vectors, sets, keywords, integers, strings and
//! `nil`, all on one line.

use std::fmt;
use std::iter::Peekable;
use std::str::Chars;

use az::SaturatingAs;

/// Maximum nesting depth of collections.
const DEPTH_MAX: usize = 16;

/// A value in EDN, the Clojure data notation in which Jepsen histories are written.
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
        Self::Int(number.saturating_as::<i64>())
    }

    /// Creates an integer from `Some`, or `nil` from `None`.
    pub fn int_or_nil(number: Option<u64>) -> Self {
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
    pub fn as_u64(&self) -> Option<u64> {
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
    pub fn as_keyword(&self) -> Option<&str> {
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
    pub fn as_sequence(&self) -> Option<&[Self]> {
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
        let mut parser = EdnParser {
            chars: text.chars().peekable(),
        };
        let value = parser.parse_value(0)?;
        parser.skip_whitespace();
        match parser.chars.next() {
            None => Ok(value),
            Some(ch) => Err(format!("unexpected {ch:?} after the EDN value")),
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

struct EdnParser<'a> {
    chars: Peekable<Chars<'a>>,
}

impl EdnParser<'_> {
    /// Skips whitespace, which in EDN includes commas.
    fn skip_whitespace(&mut self) {
        while self
            .chars
            .next_if(|ch| ch.is_whitespace() || *ch == ',')
            .is_some()
        {}
    }

    fn parse_value(&mut self, depth: usize) -> Result<Edn, String> {
        if depth > DEPTH_MAX {
            return Err(format!(
                "EDN collections are nested more than {DEPTH_MAX} levels deep"
            ));
        }
        self.skip_whitespace();
        match self.chars.next() {
            Some('[') => Ok(Edn::Sequence(self.parse_items_until(']', depth)?)),
            Some('(') => Ok(Edn::Sequence(self.parse_items_until(')', depth)?)),
            Some('{') => map_from_items(self.parse_items_until('}', depth)?),
            Some('#') => match self.chars.next() {
                Some('{') => Ok(Edn::Sequence(self.parse_items_until('}', depth)?)),
                _ => Err("EDN tagged values are not supported".to_owned()),
            },
            Some(':') => Ok(Edn::Keyword(self.read_token())),
            Some('"') => self.parse_string(),
            Some(first) => parse_atom(&format!("{first}{}", self.read_token())),
            None => Err("unexpected end of line".to_owned()),
        }
    }

    fn parse_items_until(&mut self, end: char, depth: usize) -> Result<Vec<Edn>, String> {
        let mut items = Vec::new();
        loop {
            self.skip_whitespace();
            if self.chars.next_if_eq(&end).is_some() {
                return Ok(items);
            }
            items.push(self.parse_value(depth + 1)?);
        }
    }

    fn read_token(&mut self) -> String {
        let mut token = String::new();
        while let Some(next) = self
            .chars
            .next_if(|ch| !ch.is_whitespace() && !",[](){}\"".contains(*ch))
        {
            token.push(next);
        }
        token
    }

    fn parse_string(&mut self) -> Result<Edn, String> {
        let mut text = String::new();
        loop {
            match self.chars.next() {
                Some('"') => return Ok(Edn::Text(text)),
                Some('\\') => text.extend(self.chars.next()),
                Some(ch) => text.push(ch),
                None => return Err("unterminated string".to_owned()),
            }
        }
    }
}

fn map_from_items(items: Vec<Edn>) -> Result<Edn, String> {
    let mut items = items.into_iter();
    let mut entries = Vec::new();
    while let Some(key) = items.next() {
        let value = items.next().ok_or("an EDN map has a key without a value")?;
        entries.push((key, value));
    }
    Ok(Edn::Map(entries))
}

fn parse_atom(token: &str) -> Result<Edn, String> {
    match token {
        "nil" => Ok(Edn::Nil),
        "true" => Ok(Edn::Bool(true)),
        "false" => Ok(Edn::Bool(false)),
        _ => match token.parse() {
            Ok(number) => Ok(Edn::Int(number)),
            Err(_not_a_number) => Err(format!("{token:?} is not a valid EDN value")),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jepsen_line_round_trips() {
        let line = "{:type :invoke, :f :txn, :value [[:append 5 1] [:r 3 nil]], :process 0, :time 123, :index 0}";
        let parsed = Edn::parse(line).unwrap();
        assert_eq!(parsed.get("process").and_then(Edn::as_u64), Some(0));
        assert_eq!(parsed.to_string(), line);
    }

    #[test]
    fn parses_sets_lists_strings_and_negative_numbers() {
        let parsed = Edn::parse("{:a #{1 -2} :b (\"x\\\"y\" true)}").unwrap();
        assert_eq!(parsed.to_string(), "{:a [1 -2], :b [\"x\\\"y\" true]}");
    }

    #[test]
    fn invalid_edn_is_rejected() {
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
