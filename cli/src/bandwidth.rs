//! Parses and formats bandwidths, such as `20mbit`.

const UNITS: [(&str, u64); 3] = [
    ("gbit", 1_000_000_000),
    ("mbit", 1_000_000),
    ("kbit", 1_000),
];

/// Parses a bandwidth into bits per second. `none` gives 0. The unit is required, because a bare
/// number or `20M` could mean bits or bytes.
pub(crate) fn parse(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    if lower == "none" {
        return Ok(0);
    }
    let rate = lower.strip_suffix("/s").unwrap_or(&lower);
    let parsed = UNITS.iter().find_map(|(unit, bits)| {
        rate.strip_suffix(unit)?
            .trim_end()
            .parse::<u64>()
            .ok()?
            .checked_mul(*bits)
    });
    parsed.filter(|bits| *bits > 0).ok_or_else(|| {
        "expected a positive whole number of kbit, mbit or gbit per second, such as 20mbit, or `none`".to_owned()
    })
}

/// Formats bits per second in the largest unit that divides them.
pub(crate) fn format(bits_per_s: u64) -> String {
    if bits_per_s == 0 {
        return "none".to_owned();
    }
    let (unit, bits) = UNITS
        .into_iter()
        .find(|(_, bits)| bits_per_s.is_multiple_of(*bits))
        .unwrap_or(("bit", 1));
    format!("{}{unit}", bits_per_s / bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bandwidth_round_trips_in_each_unit() {
        for text in ["none", "1500kbit", "20mbit", "1gbit"] {
            assert_eq!(format(parse(text).unwrap()), text);
        }
        assert_eq!(parse("20 Mbit/s"), Ok(20_000_000));
    }

    #[test]
    fn ambiguous_or_out_of_range_bandwidth_is_rejected() {
        for text in [
            "",
            "20",
            "20M",
            "20MB",
            "0mbit",
            "-1mbit",
            "1.5mbit",
            "99999999999gbit",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
