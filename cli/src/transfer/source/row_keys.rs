//! Suggests options for a file whose rows have other fields than a key and a value.
//!
//! A suggestion only has to be plausible. It is proposed only if the whole file then has distinct keys.

use super::ambiguous_format::Ambiguity;

/// Returns whether a field's name indicates that it identifies its row.
pub(super) fn is_identifier_name(name: &str) -> bool {
    identifier_rank(name).is_some()
}

fn identifier_rank(name: &str) -> Option<usize> {
    let lower = name.to_lowercase();
    let exact = ["key", "_id", "id", "pk", "uuid", "sku"]
        .iter()
        .position(|known| *known == lower);
    let has_suffix = ["_key", "_id", " id", "Key", "Id", "ID"]
        .iter()
        .any(|suffix| name.ends_with(suffix));
    exact.or(has_suffix.then_some(usize::MAX))
}

/// Adds suggestions to store whole rows that have the fields `names`, keyed by one field or by two.
///
/// A map is suggested only for a table, because it would turn the numbers and nested values of JSON into text.
pub(super) fn suggest_rows(mut ambiguity: Ambiguity, names: &[&str], is_table: bool) -> Ambiguity {
    let mut ranked = names.to_vec();
    ranked.sort_by_key(|name| (identifier_rank(name).is_none(), identifier_rank(name)));
    let [first, second, ..] = ranked.as_slice() else {
        return ambiguity;
    };
    let sort_key = names
        .iter()
        .find(|name| name.eq_ignore_ascii_case("sk"))
        .unwrap_or(second);
    // If the first field repeats, the second is more likely to complete it than to be unique by itself.
    for key in [
        (*first).to_owned(),
        format!("{first},{sort_key}"),
        (*second).to_owned(),
    ] {
        for encoding in ["json", "map"].into_iter().take(1 + usize::from(is_table)) {
            ambiguity = ambiguity.or(&["--key", &key]).and(&["--row", encoding]);
        }
    }
    ambiguity
}

/// Adds a suggestion to store one field under the other, if there are only two.
pub(super) fn suggest_pair(ambiguity: Ambiguity, names: &[&str]) -> Ambiguity {
    let (key, value) = match names {
        [value, key] if is_identifier_name(key) && !is_identifier_name(value) => (key, value),
        [key, value] => (key, value),
        _ => return ambiguity,
    };
    ambiguity.or(&["--key", key]).and(&["--value", value])
}
