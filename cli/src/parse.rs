//! Parsers for the values of individual command-line arguments.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{OsStringValueParser, StringValueParser, TypedValueParser};
use encoding_rs::Encoding;
use meridian_client::{LeaseRef, OnBehind, ReadLevel, WriteLevel};

/// Error message for an empty value, which is the result of `"$name"` when a script has not set the
/// variable.
const EMPTY_VALUE_ERROR: &str = "the value is empty (check for an unset shell variable)";

/// Parses a name, which must not be empty. An empty name could be interpreted as a default or as
/// "all".
pub(crate) fn name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err(EMPTY_VALUE_ERROR);
    }
    Ok(text.to_owned())
}

/// Returns a parser for a non-empty string. The error for an empty value includes `advice`, which
/// explains the correct syntax for the likely intent.
pub(crate) fn non_empty(advice: &'static str) -> impl TypedValueParser<Value = String> {
    reject_empty(StringValueParser::new(), advice)
}

/// Returns a parser for a non-empty argument that may contain any bytes. The error for an empty
/// value includes `advice`.
pub(crate) fn non_empty_bytes(advice: &'static str) -> impl TypedValueParser<Value = OsString> {
    reject_empty(OsStringValueParser::new(), advice)
}

fn reject_empty<P>(parser: P, advice: &'static str) -> impl TypedValueParser<Value = P::Value>
where
    P: TypedValueParser,
    P::Value: AsRef<OsStr>,
{
    parser.try_map(move |value| {
        if value.as_ref().is_empty() {
            return Err(format!("{EMPTY_VALUE_ERROR}; {advice}"));
        }
        Ok(value)
    })
}

/// Parses a duration, such as `500ms`, `5s` or `10m`. It saturates at the largest one that requests can
/// carry, so that a deadline cannot overflow.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map(|duration| duration.min(Duration::from_millis(u64::MAX)))
        .map_err(|error| format!("{error}; expected a duration such as 500ms, 5s or 10m"))
}

/// Parses a duration that must be greater than zero.
pub(crate) fn timeout(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("the duration must be greater than 0".to_owned()),
        timeout => Ok(timeout),
    }
}

/// Parses a duration that must be greater than zero, or `never`, which is returned as zero.
pub(crate) fn timeout_or_never(text: &str) -> Result<Duration, String> {
    match text {
        "never" => Ok(Duration::ZERO),
        _ => timeout(text).map_err(|error| format!("{error}, or `never`")),
    }
}

/// Like [`timeout_or_never`], but a number without a unit is seconds, as `kv ttl` prints them.
pub(crate) fn ttl_or_never(text: &str) -> Result<Duration, String> {
    match text.parse::<u64>() {
        Ok(seconds) => timeout_or_never(&format!("{seconds}s")),
        Err(_) => timeout_or_never(text),
    }
}

/// Parses a read level: `linearizable`, `session`, `bounded:500ms`, `eventual` or `zones:N`.
pub(crate) fn read_level(text: &str) -> Result<ReadLevel, String> {
    match text.split_once(':') {
        None if text == "linearizable" => Ok(ReadLevel::Linearizable),
        None if text == "session" => Ok(ReadLevel::Session),
        None if text == "eventual" => Ok(ReadLevel::Eventual),
        Some(("bounded", age)) => Ok(ReadLevel::Bounded(duration(age)?)),
        Some(("zones", zones)) => Ok(ReadLevel::Zones(zone_count(zones)?)),
        _ => Err("expected a read level: linearizable, session, bounded:AGE (such as bounded:500ms), eventual or zones:N".to_owned()),
    }
}

/// Parses the value of `--on-behind`, which selects what a session read does if the replica is not
/// up to date: `wait`, `redirect` or `fail`.
pub(crate) fn on_behind(text: &str) -> Result<OnBehind, String> {
    match text {
        "wait" => Ok(OnBehind::Wait),
        "redirect" => Ok(OnBehind::Redirect),
        "fail" => Ok(OnBehind::Fail),
        _ => Err("expected wait, redirect or fail".to_owned()),
    }
}

/// Parses a write level (how many zones must store a write before it is acknowledged): `zone`,
/// `zones:N` or `all`.
pub(crate) fn write_level(text: &str) -> Result<WriteLevel, String> {
    match text.split_once(':') {
        None if text == "zone" => Ok(WriteLevel::Zone),
        None if text == "all" => Ok(WriteLevel::All),
        Some(("zones", zones)) => Ok(WriteLevel::Zones(zone_count(zones)?)),
        _ => Err("expected a write level: zone, zones:N or all".to_owned()),
    }
}

fn zone_count(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(0) | Err(_) => Err(format!(
            "the number of zones must be a positive integer, not {text:?}"
        )),
        Ok(zones) => Ok(zones),
    }
}

/// Parses `yes` or `no`, or a common synonym such as `true`, `0` or `off`.
pub(crate) fn yes_or_no(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "yes" | "true" | "1" | "on" => Ok(true),
        "no" | "false" | "0" | "off" => Ok(false),
        _ => Err("expected yes or no".to_owned()),
    }
}

/// Parses a column delimiter: a single character, or `tab` or `\t`, because a literal tab is hard
/// to type in a shell.
pub(crate) fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        [byte] => Ok(*byte),
        b"tab" | b"\\t" => Ok(b'\t'),
        _ => Err("expected a single ASCII character or the word tab".to_owned()),
    }
}

/// Parses the name of a character encoding, using the labels that web pages use.
pub(crate) fn encoding(text: &str) -> Result<&'static Encoding, String> {
    let found = Encoding::for_label(text.as_bytes());
    found.ok_or_else(|| {
        "unknown encoding: expected a name such as utf-8, utf-16le, windows-1252 or shift_jis"
            .to_owned()
    })
}

/// Parses a time zone offset (`UTC`, `+02`, `-0330` or `+02:00`) into milliseconds ahead of UTC.
pub(crate) fn utc_offset_ms(text: &str) -> Result<i64, String> {
    if ["z", "utc", "gmt"].contains(&text.to_ascii_lowercase().as_str()) {
        return Ok(0);
    }
    let (sign, digits) = text.split_at_checked(1).unwrap_or_default();
    let digits = digits.replacen(':', "", 1);
    let is_well_formed =
        matches!(digits.len(), 2 | 4) && digits.bytes().all(|it| it.is_ascii_digit());
    let number = format!("{digits:0<4}")
        .parse::<i64>()
        .ok()
        .filter(|_| is_well_formed);
    let number = number.filter(|number| *number < 2400 && number % 100 < 60);
    match (sign, number.map(|it| (it / 100 * 60 + it % 100) * 60_000)) {
        ("+", Some(ms)) => Ok(ms),
        ("-", Some(ms)) => Ok(-ms),
        _ => Err("expected UTC or a time zone offset such as +02:00".to_owned()),
    }
}

/// Parses the interval between two backups. A backup's id has a resolution of one second.
pub(crate) fn backup_interval(text: &str) -> Result<Duration, String> {
    let interval = Some(duration(text)?).filter(|interval| interval.as_secs() > 0);
    interval.ok_or_else(|| "the interval must be at least 1s".to_owned())
}

/// Parses a probability between 0 and 1.
pub(crate) fn probability(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(value) if (0.0..=1.0).contains(&value) => Ok(value),
        _ => Err("expected a probability between 0 and 1".to_owned()),
    }
}

/// Parses a lease reference of the form `NAME:TOKEN`. The name may contain colons.
pub(crate) fn lease(text: &str) -> Result<LeaseRef, String> {
    let parts = text
        .rsplit_once(':')
        .filter(|(name, _)| !name.is_empty())
        .and_then(|(name, token)| Some((name, token.parse().ok()?)));
    let (name, token) = parts.ok_or(
        "expected a lease as NAME:TOKEN, where TOKEN is the number printed by kv lease acquire",
    )?;
    Ok(LeaseRef {
        name: Bytes::copy_from_slice(name.as_bytes()),
        token,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_value_is_rejected_with_advice() {
        assert_eq!(name("a"), Ok("a".to_owned()));
        assert!(name("").is_err_and(|error| error.contains("variable")));
        let command = clap::Command::new("kv");
        let parse = |text: &str| non_empty("--all is all").parse_ref(&command, None, text.as_ref());
        assert_eq!(parse(" ").unwrap(), " ");
        assert!(parse("").unwrap_err().to_string().contains("--all is all"));
    }

    #[test]
    fn all_level_forms_are_parsed() {
        assert_eq!(read_level("eventual"), Ok(ReadLevel::Eventual));
        assert_eq!(
            read_level("bounded:500ms"),
            Ok(ReadLevel::Bounded(Duration::from_millis(500)))
        );
        assert_eq!(read_level("zones:2"), Ok(ReadLevel::Zones(2)));
        assert_eq!(write_level("zones:3"), Ok(WriteLevel::Zones(3)));
        assert_eq!(write_level("all"), Ok(WriteLevel::All));
        assert_eq!(on_behind("redirect"), Ok(OnBehind::Redirect));
    }

    #[test]
    fn malformed_levels_are_rejected() {
        for text in [
            "",
            "Eventual",
            "bounded",
            "bounded:",
            "bounded:x",
            "zones:0",
            "zones:-1",
        ] {
            assert!(read_level(text).is_err(), "{text:?}");
        }
        assert!(on_behind("").is_err() && on_behind("Wait").is_err());
        for text in ["", "zone:1", "zones", "zones:0", "all:1"] {
            assert!(write_level(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn lease_is_parsed_into_a_token_and_a_name_that_may_contain_colons() {
        let parsed = lease("a:b:7").unwrap();
        assert_eq!((parsed.name.as_ref(), parsed.token), (&b"a:b"[..], 7));
        for text in ["", "a", "a:", ":7", "a:-1", "a:b"] {
            assert!(lease(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn malformed_numbers_are_rejected() {
        assert!(probability("1.1").is_err() && probability("NaN").is_err());
        assert_eq!(probability("0.1"), Ok(0.1));
        assert!(timeout("0s").is_err() && timeout("5").is_err());
        assert_eq!(timeout("5s"), Ok(Duration::from_secs(5)));
    }
}
