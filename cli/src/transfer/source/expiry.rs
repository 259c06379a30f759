//! Parses expiry times and TTLs in the notations that import files use. An ambiguous value is an
//! error that names the option which resolves it.

use std::time::SystemTime;

use super::content::Content;
use super::doubt::Doubt;
use crate::args::TtlUnit;
use crate::json::millis;
use crate::parse::utc_offset_ms;

type Found = Result<Option<u64>, Doubt>;

/// The latest time that a timestamp with a four-digit year can represent. Older releases of
/// `kv export` wrote an empty string for later expiry times.
const LAST_MS: u64 = 253_402_300_799_999;

/// Unix timestamps for the years 2001 to 2286, in seconds and (below) in milliseconds. The ranges
/// do not overlap, so a number's magnitude determines its unit.
const SECONDS: std::ops::Range<u64> = 1_000_000_000..10_000_000_000;
const MILLISECONDS: std::ops::Range<u64> = 1_000_000_000_000..10_000_000_000_000;

/// A TTL that, read as a Unix timestamp, is within this distance of the current time is assumed to
/// be a timestamp. A real TTL of 47 to 67 years is implausible.
const NEAR_MS: u64 = 10 * 365 * 24 * 3_600_000;

/// Parses an absolute expiry time into milliseconds since the Unix epoch. Returns `None` if the
/// record never expires. `zone_ms` is the UTC offset for timestamps that have no time zone.
pub(super) fn moment(name: &str, content: &Content<'_>, zone_ms: Option<i64>) -> Found {
    let Some(text) = content.plain() else {
        return nothing(name, content);
    };
    let found = match text.parse::<u64>() {
        Ok(number) => since_1970_ms(number),
        Err(_) if text == "-1" => return Ok(None),
        Err(_) if text.is_empty() => Some(LAST_MS),
        Err(_) => match time(&text) {
            Some((local_ms, named_ms)) => {
                let ahead_ms = named_ms.or(zone_ms).ok_or_else(|| no_zone(name, &text))?;
                Some(local_ms.saturating_add_signed(-ahead_ms))
            }
            None => None,
        },
    };
    let why = || {
        format!(
            "field {name} has the value {text:?}, which is not a timestamp such as 2026-12-31T23:59:59Z"
        )
    };
    found.map(Some).ok_or_else(|| for_ever(name, &why()))
}

fn since_1970_ms(number: u64) -> Option<u64> {
    let of_seconds = SECONDS.contains(&number).then(|| number * 1000);
    of_seconds.or_else(|| MILLISECONDS.contains(&number).then_some(number))
}

fn no_zone(name: &str, text: &str) -> Doubt {
    let why = format!(
        "the timestamp {text:?} in field {name} has no time zone; specify one, for example --time-zone UTC or --time-zone +02:00"
    );
    Doubt::new(why)
        .or(&["--time-zone", "UTC"])
        .or(&["--ignore", name])
}

/// Parses an expiry time that is known to be in milliseconds since the Unix epoch.
pub(super) fn moment_ms(name: &str, content: &Content<'_>) -> Found {
    let Some(text) = content.plain() else {
        return nothing(name, content);
    };
    let why = || {
        format!(
            "field {name} has the value {text:?}, which is not a Unix timestamp in milliseconds"
        )
    };
    text.parse()
        .map(Some)
        .map_err(|_malformed| for_ever(name, &why()))
}

/// Parses a TTL, and returns the expiry time relative to the current time. `unit` is the unit that
/// the field implies or that `--ttl-unit` specifies, if any.
pub(super) fn left(name: &str, content: &Content<'_>, unit: Option<TtlUnit>) -> Found {
    let Some(text) = content.plain() else {
        return nothing(name, content);
    };
    if text.is_empty() || text == "-1" {
        return Ok(None);
    }
    let Ok(number) = text.parse::<u64>() else {
        return Err(for_ever(
            name,
            &format!(
                "field {name} has the value {text:?}, which is not a valid TTL (a whole number, or -1 for no expiry)"
            ),
        ));
    };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let now_ms = millis(now.unwrap_or_default());
    let is_near = |ms: u64| ms.abs_diff(now_ms) < NEAR_MS;
    let left_ms = match unit {
        Some(TtlUnit::S) => number.saturating_mul(1000),
        Some(TtlUnit::Ms) => number,
        Some(TtlUnit::Moment) | None => {
            return Err(no_unit(
                name,
                number,
                since_1970_ms(number).is_some_and(is_near),
            ));
        }
    };
    if is_near(left_ms) {
        return Err(no_unit(name, number, true));
    }
    Ok(Some(now_ms.saturating_add(left_ms)))
}

fn no_unit(name: &str, number: u64, may_be_moment: bool) -> Doubt {
    let (say, units) = if may_be_moment {
        (
            "which looks like a Unix timestamp instead of a duration; use `--ttl-unit moment` to read the field as the time at which \
             the key expires",
            ["moment", "ms"],
        )
    } else {
        (
            "which could be seconds or milliseconds; use --ttl-unit s or --ttl-unit ms",
            ["s", "ms"],
        )
    };
    let why = format!(
        "the TTL field {name} has the value {number}, {say}, or --ignore {name} to import the records without a TTL"
    );
    Doubt::new(why)
        .either("--ttl-unit", &units)
        .or(&["--ignore", name])
}

fn nothing(name: &str, content: &Content<'_>) -> Found {
    match content {
        Content::Null => Ok(None),
        Content::Text(_) | Content::Bare(_) | Content::Nested(_) => Err(for_ever(
            name,
            &format!("field {name} contains an object or array instead of an expiry time or TTL"),
        )),
    }
}

fn for_ever(name: &str, why: &str) -> Doubt {
    let why = format!("{why}; use --ignore {name} to import the records without an expiry time");
    Doubt::new(why).or(&["--ignore", name])
}

/// Parses a timestamp in RFC 3339 or SQL notation. Returns the local time and, if the text has a
/// time zone, its UTC offset, both in milliseconds.
fn time(text: &str) -> Option<(u64, Option<i64>)> {
    let behind_seconds = text.get("2026-12-31T23:59:59".len()..)?;
    let zone = behind_seconds.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let local = humantime::parse_rfc3339_weak(text.strip_suffix(zone)?).ok()?;
    let local_ms = local
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, millis);
    let named = (!zone.is_empty()).then(|| utc_offset_ms(zone.trim()));
    Some((local_ms, named.transpose().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Result<Option<u64>, String> {
        moment("expires", &Content::from(text), None).map_err(|doubt| doubt.why)
    }

    #[test]
    fn a_moment_is_known_in_all_its_spellings() {
        for text in [
            "2027-01-15T08:00:00Z",
            "2027-01-15T08:00:00.000Z",
            "2027-01-15T10:00:00+02:00",
            "2027-01-15T04:30:00-03:30",
            "2027-01-15 10:00:00+02",
            "2027-01-15 09:00:00.000000 +0100",
            "2027-01-15 08:00:00 UTC",
            "1800000000",
            "1800000000000",
        ] {
            assert_eq!(at(text), Ok(Some(1_800_000_000_000)), "{text}");
        }
        assert_eq!(at("-1"), Ok(None));
        assert_eq!(at(""), Ok(Some(LAST_MS)), "of an export of old");
    }

    #[test]
    fn what_is_no_moment_is_refused_with_the_option_that_passes_over_it() {
        for text in ["tomorrow", "0", "3600", "Wed, 21 Oct 2026 07:28:00 GMT"] {
            assert!(at(text).unwrap_err().contains("--ignore expires"), "{text}");
        }
    }

    #[test]
    fn a_time_without_a_zone_needs_one() {
        let text = "2027-01-15 10:00:00";
        assert!(at(text).unwrap_err().contains("--time-zone"));
        let ahead = moment("expires", &text.into(), utc_offset_ms("+02:00").ok());
        assert_eq!(ahead, Ok(Some(1_800_000_000_000)));
        for zone in ["", "+2", "02:00", "+25:00", "+02:60", "CET", "+-1:00"] {
            assert!(utc_offset_ms(zone).is_err(), "{zone}");
        }
    }

    #[test]
    fn a_moment_is_never_taken_for_a_time_that_is_left() {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        for (number, unit) in [(now.as_secs(), TtlUnit::S), (millis(now), TtlUnit::Ms)] {
            let doubt = left("ttl", &number.to_string().as_str().into(), Some(unit));
            assert!(doubt.unwrap_err().why.contains("--ttl-unit moment"));
        }
        assert!(left("ttl", &"31536000".into(), Some(TtlUnit::S)).is_ok());
    }

    #[test]
    fn a_time_that_is_left_needs_its_unit() {
        let hour = Content::from("3600");
        assert!(
            left("ttl", &hour, None)
                .unwrap_err()
                .why
                .contains("--ttl-unit")
        );
        let now = left("ttl", &Content::from("0"), Some(TtlUnit::S)).unwrap();
        let later = left("ttl", &hour, Some(TtlUnit::S)).unwrap();
        let ahead = later.unwrap() - now.unwrap();
        assert!((3_600_000..3_700_000).contains(&ahead), "{ahead}");
        assert_eq!(left("ttl", &Content::from("-1"), None), Ok(None));
        assert!(left("ttl", &Content::from("1h"), None).is_err());
    }
}
