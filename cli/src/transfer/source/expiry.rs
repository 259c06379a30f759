//! Parses expiry times and TTLs in the notations that import files use. An ambiguous value causes
//! an error that states which command-line option to add.

use std::time::SystemTime;

use super::ambiguous_format::Ambiguity;
use super::field_content::FieldContent;
use crate::args::TtlUnit;
use crate::json::millis;
use crate::parse::utc_offset_ms;

type ExpiryResult = Result<Option<u64>, Ambiguity>;

/// The latest time that a timestamp with a four-digit year can represent. Older releases of
/// `kv export` wrote an empty string for later expiry times.
const TIMESTAMP_MAX_MS: u64 = 253_402_300_799_999;

/// Unix timestamps for the years 2001 to 2286, in seconds and (below) in milliseconds. The ranges
/// do not overlap, so a number's magnitude determines its unit.
const UNIX_SECONDS: std::ops::Range<u64> = 1_000_000_000..10_000_000_000;
const UNIX_MILLIS: std::ops::Range<u64> = 1_000_000_000_000..10_000_000_000_000;

/// Ten years, in milliseconds. If a TTL, read as a Unix timestamp, is this close to the current
/// time, it is assumed to be a timestamp and not a duration. A real TTL of 47 to 67 years is
/// implausible.
const NEAR_NOW_MS: u64 = 10 * 365 * 24 * 3_600_000;

/// Parses an absolute expiry time into milliseconds since the Unix epoch. Returns `None` if the
/// record never expires. `zone_ms` is the UTC offset for timestamps that have no time zone.
pub(super) fn parse_timestamp(
    name: &str,
    content: &FieldContent<'_>,
    zone_ms: Option<i64>,
) -> ExpiryResult {
    let Some(text) = content.scalar_text() else {
        return parse_non_scalar(name, content);
    };
    let expiry_ms = match parse_decimal(&text) {
        Some((seconds, ms)) if UNIX_SECONDS.contains(&seconds) => Some(seconds * 1000 + ms),
        Some((number, _)) => to_unix_ms(number),
        None if text == "-1" => return Ok(None),
        None if text.is_empty() => Some(TIMESTAMP_MAX_MS),
        None => match parse_datetime(&text) {
            Some((local_ms, explicit_offset_ms)) => {
                let offset_ms = explicit_offset_ms
                    .or(zone_ms)
                    .ok_or_else(|| missing_zone_error(name, &text))?;
                Some(local_ms.saturating_add_signed(-offset_ms))
            }
            None => None,
        },
    };
    let message = || {
        format!(
            "field {name} has the value {text:?}, which is not a timestamp such as 2026-12-31T23:59:59Z"
        )
    };
    expiry_ms
        .map(Some)
        .ok_or_else(|| invalid_expiry_error(name, &message()))
}

/// Parses a number that is not negative into its whole part and its thousandths.
fn parse_decimal(text: &str) -> Option<(u64, u64)> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction =
        Some(fraction).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    Some((
        whole.parse().ok()?,
        format!("{fraction:0<3.3}").parse().ok()?,
    ))
}

fn to_unix_ms(number: u64) -> Option<u64> {
    let from_seconds = UNIX_SECONDS.contains(&number).then(|| number * 1000);
    from_seconds.or_else(|| UNIX_MILLIS.contains(&number).then_some(number))
}

fn missing_zone_error(name: &str, text: &str) -> Ambiguity {
    let message = format!(
        "the timestamp {text:?} in field {name} has no time zone; specify one, for example --time-zone UTC or --time-zone +02:00"
    );
    Ambiguity::new(message).or(&["--time-zone", "UTC"])
}

/// Parses an expiry time that is known to be in milliseconds since the Unix epoch.
pub(super) fn parse_unix_ms(name: &str, content: &FieldContent<'_>) -> ExpiryResult {
    let Some(text) = content.scalar_text() else {
        return parse_non_scalar(name, content);
    };
    let message = || {
        format!(
            "field {name} has the value {text:?}, which is not a Unix timestamp in milliseconds"
        )
    };
    text.parse()
        .map(Some)
        .map_err(|_malformed| invalid_expiry_error(name, &message()))
}

/// Parses a TTL, and returns the time at which it expires if counted from now, in milliseconds
/// since the Unix epoch. `unit` is the unit that the field implies or that `--ttl-unit` specifies,
/// if any.
pub(super) fn parse_ttl(
    name: &str,
    content: &FieldContent<'_>,
    unit: Option<TtlUnit>,
) -> ExpiryResult {
    let Some(text) = content.scalar_text() else {
        return parse_non_scalar(name, content);
    };
    if text.is_empty() || text == "-1" {
        return Ok(None);
    }
    let Some((number, thousandths)) = parse_decimal(&text) else {
        return Err(invalid_expiry_error(
            name,
            &format!(
                "field {name} has the value {text:?}, which is not a valid TTL (a number, or -1 for no expiry)"
            ),
        ));
    };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let now_ms = millis(now.unwrap_or_default());
    let is_near = |ms: u64| ms.abs_diff(now_ms) < NEAR_NOW_MS;
    let ttl_ms = match unit {
        Some(TtlUnit::S) => number.saturating_mul(1000).saturating_add(thousandths),
        Some(TtlUnit::Ms) => number,
        Some(TtlUnit::Moment) | None => {
            return Err(ambiguous_unit_error(
                name,
                number,
                to_unix_ms(number).is_some_and(is_near),
            ));
        }
    };
    if is_near(ttl_ms) || is_near(number) {
        return Err(ambiguous_unit_error(name, number, true));
    }
    Ok(Some(now_ms.saturating_add(ttl_ms)))
}

fn ambiguous_unit_error(name: &str, number: u64, may_be_timestamp: bool) -> Ambiguity {
    let (advice, units): (_, &[&str]) = if may_be_timestamp {
        (
            "which looks like a Unix timestamp instead of a duration; use `--ttl-unit moment` to read the field as the time at which \
             the key expires",
            &["moment"],
        )
    } else {
        (
            "which could be seconds or milliseconds; use --ttl-unit s or --ttl-unit ms",
            &["s", "ms"],
        )
    };
    let message = format!(
        "the TTL field {name} has the value {number}, {advice}, or --ignore {name} to import the records without a TTL"
    );
    Ambiguity::new(message).or_each("--ttl-unit", units)
}

fn parse_non_scalar(name: &str, content: &FieldContent<'_>) -> ExpiryResult {
    match content {
        FieldContent::Null => Ok(None),
        FieldContent::Text(_) | FieldContent::Literal(_) | FieldContent::Nested(_) => {
            Err(invalid_expiry_error(
                name,
                &format!(
                    "field {name} contains an object or array instead of an expiry time or TTL"
                ),
            ))
        }
    }
}

fn invalid_expiry_error(name: &str, message: &str) -> Ambiguity {
    let message =
        format!("{message}; use --ignore {name} to import the records without an expiry time");
    Ambiguity::new(message)
}

/// Parses a timestamp in RFC 3339 or SQL notation. Returns the local time and, if the text has a
/// time zone, its UTC offset, both in milliseconds.
fn parse_datetime(text: &str) -> Option<(u64, Option<i64>)> {
    let after_seconds = text.get("2026-12-31T23:59:59".len()..)?;
    let zone = after_seconds.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let local = humantime::parse_rfc3339_weak(text.strip_suffix(zone)?).ok()?;
    let local_ms = local
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, millis);
    let offset_ms = (!zone.is_empty()).then(|| utc_offset_ms(zone.trim()));
    Some((local_ms, offset_ms.transpose().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_expiry(text: &str) -> Result<Option<u64>, String> {
        parse_timestamp("expires", &FieldContent::from(text), None).map_err(|error| error.message)
    }

    #[test]
    fn timestamp_is_parsed_in_every_supported_notation() {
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
            assert_eq!(parse_expiry(text), Ok(Some(1_800_000_000_000)), "{text}");
        }
        assert_eq!(parse_expiry("-1"), Ok(None));
        assert_eq!(
            parse_expiry(""),
            Ok(Some(TIMESTAMP_MAX_MS)),
            "of an export of old"
        );
    }

    #[test]
    fn invalid_timestamp_is_rejected_with_a_hint_to_ignore_the_field() {
        for text in ["tomorrow", "0", "3600", "Wed, 21 Oct 2026 07:28:00 GMT"] {
            assert!(
                parse_expiry(text).unwrap_err().contains("--ignore expires"),
                "{text}"
            );
        }
    }

    #[test]
    fn timestamp_without_a_zone_requires_the_time_zone_option() {
        let text = "2027-01-15 10:00:00";
        assert!(parse_expiry(text).unwrap_err().contains("--time-zone"));
        let ahead = parse_timestamp("expires", &text.into(), utc_offset_ms("+02:00").ok());
        assert_eq!(ahead, Ok(Some(1_800_000_000_000)));
        for zone in ["", "+2", "02:00", "+25:00", "+02:60", "CET", "+-1:00"] {
            assert!(utc_offset_ms(zone).is_err(), "{zone}");
        }
    }

    #[test]
    fn timestamp_is_never_interpreted_as_a_ttl() {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        for (number, unit) in [(now.as_secs(), TtlUnit::S), (millis(now), TtlUnit::Ms)] {
            let error = parse_ttl("ttl", &number.to_string().as_str().into(), Some(unit));
            assert!(error.unwrap_err().message.contains("--ttl-unit moment"));
        }
        assert!(parse_ttl("ttl", &"31536000".into(), Some(TtlUnit::S)).is_ok());
    }

    #[test]
    fn ttl_requires_a_unit() {
        let hour = FieldContent::from("3600");
        assert!(
            parse_ttl("ttl", &hour, None)
                .unwrap_err()
                .message
                .contains("--ttl-unit")
        );
        let now = parse_ttl("ttl", &FieldContent::from("0"), Some(TtlUnit::S)).unwrap();
        let later = parse_ttl("ttl", &hour, Some(TtlUnit::S)).unwrap();
        let ahead = later.unwrap() - now.unwrap();
        assert!((3_600_000..3_700_000).contains(&ahead), "{ahead}");
        assert_eq!(parse_ttl("ttl", &FieldContent::from("-1"), None), Ok(None));
        assert!(parse_ttl("ttl", &FieldContent::from("1h"), None).is_err());
    }
}
