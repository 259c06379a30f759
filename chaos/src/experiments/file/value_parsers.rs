//! Parses the durations, clock offsets and zone names in an experiment file.

use toml::Spanned;

use super::error::ParseError;

/// Maximum duration of an experiment: one hour.
pub(super) const LENGTH_MS_MAX: u64 = 3_600_000;

const UNITS: [(&str, u64); 5] = [
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Parses a duration such as `500ms`, `20s` or `2m` into milliseconds.
pub(super) fn duration_ms(field: &str, text: &Spanned<String>) -> Result<u64, ParseError> {
    parse_ms(text.get_ref()).ok_or_else(|| {
        let message = format!(
            "{field}: invalid duration {:?}, expected a value such as 500ms, 20s, 2m or 1h",
            text.get_ref()
        );
        ParseError::at(text, message)
    })
}

/// Parses a signed duration such as `+2h` or `-300ms` into milliseconds.
pub(super) fn offset_ms(field: &str, text: &Spanned<String>) -> Result<i64, ParseError> {
    let given = text.get_ref();
    let signed = match given.strip_prefix('-') {
        Some(magnitude) => parse_ms(magnitude).and_then(|ms| 0_i64.checked_sub_unsigned(ms)),
        None => {
            parse_ms(given.strip_prefix('+').unwrap_or(given)).and_then(|ms| i64::try_from(ms).ok())
        }
    };
    signed.ok_or_else(|| {
        let message = format!(
            "{field}: invalid clock offset {given:?}, expected a value such as +2h or -300ms"
        );
        ParseError::at(text, message)
    })
}

pub(in crate::experiments) fn parse_ms(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at_checked(digits)?;
    let (_, ms) = UNITS.iter().find(|(name, _)| *name == unit)?;
    number.parse::<u64>().ok()?.checked_mul(*ms)
}

/// Returns the index in `zones` of each of `names`, in the order of `names`.
pub(super) fn zone_indexes(
    field: &str,
    names: &Spanned<Vec<String>>,
    zones: &[String],
) -> Result<Vec<usize>, ParseError> {
    let indexes = names.get_ref().iter().map(|name| {
        let index = zones.iter().position(|other| other == name);
        index.ok_or_else(|| {
            let message = format!(
                "{field}: unknown zone {name:?}, expected one of {}",
                zones.join(", ")
            );
            ParseError::at(names, message)
        })
    });
    indexes.collect()
}

#[cfg(test)]
mod tests {
    use super::parse_ms;

    #[test]
    fn durations_need_a_number_and_a_unit() {
        let durations = ["500ms", "20s", "2m", "1h", "3d", "0s"].map(parse_ms);
        let ms = [500, 20_000, 120_000, 3_600_000, 259_200_000, 0];
        assert_eq!(durations, ms.map(Some));
        for text in [
            "",
            "5",
            "s",
            "-5s",
            "5 s",
            "1.5s",
            "5min",
            "99999999999999999999s",
            "184467440737095516h",
        ] {
            assert_eq!(parse_ms(text), None, "{text:?}");
        }
    }
}
