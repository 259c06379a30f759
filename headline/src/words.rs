//! Formats lists, quantities and times for use in sentences.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

/// Maximum number of names that a list spells out. Longer lists make a sentence hard to read.
const NAMES_MAX: usize = 4;

pub(crate) const DAY_MS: u64 = 86_400_000;

/// Joins names into a list such as `a`, `a and b` or `a, b, c and 9 more`.
pub(crate) fn listed(names: &[&str]) -> String {
    if let Some((first, rest @ [_, _, ..])) = names.split_at_checked(NAMES_MAX - 1) {
        return format!("{} and {} more", first.join(", "), rest.len());
    }
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}

/// Joins `names` and appends the singular or the plural form of a verb, depending on their number.
pub(crate) fn doing(names: &[&str], one: &str, several: &str) -> String {
    format!(
        "{} {}",
        listed(names),
        if names.len() == 1 { one } else { several }
    )
}

/// Returns the start of a sentence about keyspaces, such as `Keyspace a rejects` or
/// `Keyspaces a and b reject`.
pub(crate) fn keyspaces_doing(names: &[&str], one: &str, several: &str) -> String {
    let noun = if names.len() == 1 {
        "Keyspace"
    } else {
        "Keyspaces"
    };
    format!("{noun} {}", doing(names, one, several))
}

pub(crate) fn counted<N: Display + PartialEq + From<u8>>(
    count: N,
    one: &str,
    several: &str,
) -> String {
    format!(
        "{count} {}",
        if count == N::from(1) { one } else { several }
    )
}

/// Formats a time as `14:02 UTC`, preceded by the date unless that is today. UTC is the only time
/// zone that operators at different sites share.
pub(crate) fn moment(at_ms: u64, now_ms: u64) -> String {
    let whole =
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string();
    let from = if at_ms / DAY_MS == now_ms / DAY_MS {
        "1970-01-01T".len()
    } else {
        0
    };
    let shown = whole.get(from.."1970-01-01T00:00".len()).unwrap_or(&whole);
    format!("{} UTC", shown.replace('T', " "))
}
