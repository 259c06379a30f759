//! The content of one field of a record, from either a table or JSON.

use std::borrow::Cow;

/// The content of a table cell or a JSON field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content<'a> {
    Text(Cow<'a, [u8]>),
    /// A JSON number, `true` or `false`, exactly as written in the file.
    Bare(&'a str),
    Null,
    /// A JSON object or array, exactly as written in the file.
    Nested(&'a str),
}

impl<'a> From<&'a str> for Content<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(Cow::Borrowed(text.as_bytes()))
    }
}

impl Content<'_> {
    /// Returns the content as trimmed text, or `None` for null, an object or an array.
    pub(super) fn plain(&self) -> Option<Cow<'_, str>> {
        match self {
            Self::Text(text) => Some(String::from_utf8_lossy(text.trim_ascii())),
            Self::Bare(text) => Some(Cow::Borrowed(text)),
            Self::Null | Self::Nested(_) => None,
        }
    }

    /// Returns whether the content is null in any of the spellings that JSON and database exports
    /// use.
    ///
    /// Use this only for metadata fields, because a record's value may legitimately be any of these
    /// strings.
    pub(super) fn is_null(&self) -> bool {
        let nulls = [
            "null",
            "\\n",
            "none",
            "nil",
            "nan",
            "0000-00-00",
            "0000-00-00 00:00:00",
        ];
        *self == Self::Null || self.is_one_of(&nulls)
    }

    /// Returns whether the content is false, zero, empty or null.
    pub(super) fn is_no(&self) -> bool {
        self.is_null() || self.is_one_of(&["", "0", "0.0", "false", "f", "no", "n"])
    }

    fn is_one_of(&self, words: &[&str]) -> bool {
        let is_one = |text: Cow<'_, str>| words.iter().any(|word| word.eq_ignore_ascii_case(&text));
        self.plain().is_some_and(is_one)
    }
}

/// Returns `json` with all whitespace outside of strings removed.
pub(super) fn compact(json: &str) -> String {
    let (mut in_text, mut is_escaped) = (false, false);
    let keeps = |letter: &char| {
        let is_quote = *letter == '"' && !is_escaped;
        let keeps = in_text || !letter.is_ascii_whitespace();
        is_escaped = in_text && !is_escaped && *letter == '\\';
        in_text ^= is_quote;
        keeps
    };
    json.chars().filter(keeps).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_text_keeps_what_stands_in_its_texts() {
        let json = "{ \"a b\": [1.50,\n \"\\\" c\"] }";
        assert_eq!(compact(json), "{\"a b\":[1.50,\"\\\" c\"]}");
    }
}
