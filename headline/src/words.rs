//! Lists, counts and times in a sentence.

use std::fmt::Display;
use std::time::{Duration, UNIX_EPOCH};

/// More names make a sentence that nobody reads.
const NAMES_MAX: usize = 4;

pub(crate) const DAY_MS: u64 = 86_400_000;

/// `a`, `a and b`, `a, b, c and 9 more`.
pub(crate) fn listed(names: &[&str]) -> String {
    if let Some((first, rest @ [_, _, ..])) = names.split_at_checked(NAMES_MAX - 1) {
        return format!("{} and {} more", first.join(", "), rest.len());
    }
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}

/// Names with the verb that fits their number.
pub(crate) fn doing(names: &[&str], one: &str, several: &str) -> String {
    format!(
        "{} {}",
        listed(names),
        if names.len() == 1 { one } else { several }
    )
}

/// The start of a sentence about keyspaces: `Keyspace a rejects`, `Keyspaces a and b reject`.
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

/// `14:02 UTC`, with the date unless it is today's. Operators of several sites share no other time zone.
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
