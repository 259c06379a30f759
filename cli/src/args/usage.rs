//! Arguments of `kv top` and `kv slowlog`, and the values of quotas.

use clap::{Args, ValueEnum, value_parser};
use meridian_client::proto::trace;

/// The measure by which `kv top` sorts.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum TopOrder {
    /// Requests per second
    Requests,
    /// Bytes sent and received per second
    Bytes,
    /// Failed conditions, aborted transactions and reads of conflicting values per second
    Conflicts,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct TopArgs {
    /// Measure to sort by
    #[arg(long, value_enum, default_value = "requests")]
    pub(crate) by: TopOrder,
    /// Number of rows in each table
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = value_parser!(u32).range(1..=100))]
    pub(crate) limit: u32,
    /// Print one report and exit [default outside a terminal, and with --json]
    #[arg(long)]
    pub(crate) once: bool,
    /// Print a report every two seconds until interrupted [default in a terminal]
    #[arg(long, conflicts_with = "once")]
    pub(crate) follow: bool,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SlowlogArgs {
    /// Number of requests to print, the latest first
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = value_parser!(u32).range(1..=1024))]
    pub(crate) limit: u32,
    /// Print only the requests of this trace, given by its id or by a traceparent
    #[arg(long, value_name = "ID", value_parser = trace_id)]
    pub(crate) trace: Option<String>,
}

fn trace_id(text: &str) -> Result<String, &'static str> {
    let bare = u128::from_str_radix(text, 16)
        .ok()
        .filter(|_| text.len() == 32);
    let id = bare.or_else(|| trace::trace_id(text));
    id.map(|id| format!("{id:032x}"))
        .ok_or("expected 32 hexadecimal digits, or a traceparent")
}

/// Parses the length of a history. `default` gives 0.
pub(super) fn history(text: &str) -> Result<std::time::Duration, String> {
    match text {
        "default" => Ok(std::time::Duration::ZERO),
        _ => crate::parse::timeout(text).map_err(|error| format!("{error}, or `default`")),
    }
}

/// Parses a size quota into bytes. `none` gives 0. The unit is required, and `10G` could mean either of two.
pub(super) fn max_size(text: &str) -> Result<u64, &'static str> {
    const UNITS: [(&str, u64); 9] = [
        ("b", 1),
        ("kb", 1_000),
        ("mb", 1_000_000),
        ("gb", 1_000_000_000),
        ("tb", 1_000_000_000_000),
        ("kib", 1 << 10),
        ("mib", 1 << 20),
        ("gib", 1 << 30),
        ("tib", 1 << 40),
    ];

    let text = text.to_ascii_lowercase();
    if text == "none" {
        return Ok(0);
    }
    let in_unit = |(unit, bytes): (&str, u64)| {
        text.strip_suffix(unit)?
            .trim_end()
            .parse::<u64>()
            .ok()?
            .checked_mul(bytes)
    };
    let bytes = UNITS
        .into_iter()
        .find_map(in_unit)
        .filter(|bytes| *bytes > 0);
    bytes.ok_or(
        "expected a positive whole number with a unit, such as 500MiB, 10GiB or 2TB, or `none`",
    )
}

/// Parses a number of requests per second. `none` gives 0.
pub(super) fn rate(text: &str) -> Result<u32, &'static str> {
    if text == "none" {
        return Ok(0);
    }
    let rate = text.strip_suffix("/s").unwrap_or(text).parse().ok();
    rate.filter(|rate| *rate > 0)
        .ok_or("expected a positive whole number of requests per second, such as 1000, or `none`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_parsed_with_their_units() {
        assert_eq!(
            ["10GiB", "2 mb", "7B", "none"].map(max_size),
            [10 << 30, 2_000_000, 7, 0].map(Ok)
        );
        assert_eq!(["50", "50/s", "none"].map(rate), [50, 50, 0].map(Ok));
    }

    #[test]
    fn ambiguous_or_zero_limits_are_rejected() {
        for text in ["10", "10G", "0GiB", "1,5GiB", "-1MB", "99999999TiB", ""] {
            assert!(max_size(text).is_err(), "{text}");
        }
        for text in ["0", "10/m", "1k", ""] {
            assert!(rate(text).is_err() && trace_id(text).is_err(), "{text}");
        }
    }
}
