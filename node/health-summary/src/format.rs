//! Formats lists, quantities and times for use in sentences.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

/// Maximum number of names that a list spells out. Longer lists make a sentence hard to read.
const NAMES_MAX: usize = 4;

pub(crate) const DAY_MS: u64 = 86_400_000;

/// Joins names into a list such as `a`, `a and b` or `a, b, c and 9 more`.
pub(crate) fn join_names(names: &[&str]) -> String {
    if let Some((first, rest @ [_, _, ..])) = names.split_at_checked(NAMES_MAX - 1) {
        return format!("{} and {} more", first.join(", "), rest.len());
    }
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}

/// Joins `names` and appends the singular or the plural form of a verb, depending on their number.
pub(crate) fn names_with_verb(names: &[&str], singular: &str, plural: &str) -> String {
    format!(
        "{} {}",
        join_names(names),
        if names.len() == 1 { singular } else { plural }
    )
}

/// Returns the start of a sentence about keyspaces, such as `Keyspace a rejects` or
/// `Keyspaces a and b reject`.
pub(crate) fn keyspaces_with_verb(names: &[&str], singular: &str, plural: &str) -> String {
    let noun = if names.len() == 1 {
        "Keyspace"
    } else {
        "Keyspaces"
    };
    format!("{noun} {}", names_with_verb(names, singular, plural))
}

pub(crate) fn pluralize<N: Display + PartialEq + From<u8>>(
    count: N,
    singular: &str,
    plural: &str,
) -> String {
    format!(
        "{count} {}",
        if count == N::from(1) {
            singular
        } else {
            plural
        }
    )
}

/// Formats a time as `14:02 UTC`, preceded by the date unless that is today. UTC is the only time
/// zone that operators at different sites share.
pub(crate) fn format_time(at_ms: u64, now_ms: u64) -> String {
    let rfc3339 =
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string();
    let start = if at_ms / DAY_MS == now_ms / DAY_MS {
        "1970-01-01T".len()
    } else {
        0
    };
    let text = rfc3339
        .get(start.."1970-01-01T00:00".len())
        .unwrap_or(&rfc3339);
    format!("{} UTC", text.replace('T', " "))
}

/// Formats a size, such as `12 B`, `3.4 KiB` or `6.7 GiB`.
pub fn format_bytes(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let unit = units.into_iter().find(|(size, _)| bytes >= *size);
    unit.map_or_else(
        || format!("{bytes} B"),
        |(size, name)| format!("{}.{} {name}", bytes / size, bytes % size * 10 / size),
    )
}
