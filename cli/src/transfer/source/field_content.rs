//! The content of one field of a record, from either a table or JSON.

use std::borrow::Cow;

/// The content of a table cell or a JSON field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FieldContent<'a> {
    Text(Cow<'a, [u8]>),
    /// A JSON number, `true` or `false`, exactly as written in the file.
    Literal(&'a str),
    Null,
    /// A JSON object or array, exactly as written in the file.
    Nested(&'a str),
}

impl<'a> From<&'a str> for FieldContent<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(Cow::Borrowed(text.as_bytes()))
    }
}

impl FieldContent<'_> {
    /// Returns the content as trimmed text, or `None` for null, an object or an array.
    pub(super) fn scalar_text(&self) -> Option<Cow<'_, str>> {
        match self {
            Self::Text(text) => Some(String::from_utf8_lossy(text.trim_ascii())),
            Self::Literal(text) => Some(Cow::Borrowed(text)),
            Self::Null | Self::Nested(_) => None,
        }
    }

    /// Returns whether the content is null in any of the spellings that JSON and database exports
    /// use, such as `null`, `\N` or `nil`.
    ///
    /// Use this only for metadata fields, such as an expiry time, because a record's value may
    /// legitimately be any of these strings.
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
    pub(super) fn is_falsy(&self) -> bool {
        self.is_null() || self.is_one_of(&["", "0", "0.0", "false", "f", "no", "n"])
    }

    fn is_one_of(&self, words: &[&str]) -> bool {
        let is_match =
            |text: Cow<'_, str>| words.iter().any(|word| word.eq_ignore_ascii_case(&text));
        self.scalar_text().is_some_and(is_match)
    }
}

/// Returns `json` with all whitespace outside of strings removed.
pub(super) fn minify_json(json: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let keeps = |ch: &char| {
        let is_quote = *ch == '"' && !is_escaped;
        let keeps = in_string || !ch.is_ascii_whitespace();
        is_escaped = in_string && !is_escaped && *ch == '\\';
        in_string ^= is_quote;
        keeps
    };
    json.chars().filter(keeps).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minifying_json_preserves_the_content_of_strings() {
        let json = "{ \"a b\": [1.50,\n \"\\\" c\"] }";
        assert_eq!(minify_json(json), "{\"a b\":[1.50,\"\\\" c\"]}");
    }
}
