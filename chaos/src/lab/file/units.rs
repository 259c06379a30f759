//! Parses the durations, clock offsets and zone names in an experiment file.

use toml::Spanned;

use super::mistake::Mistake;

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
pub(super) fn duration_ms(field: &str, text: &Spanned<String>) -> Result<u64, Mistake> {
    parse_ms(text.get_ref()).ok_or_else(|| {
        let what = format!(
            "{field}: invalid duration {:?}, expected a value such as 500ms, 20s, 2m or 1h",
            text.get_ref()
        );
        Mistake::at(text, what)
    })
}

/// Parses a signed duration such as `+2h` or `-300ms` into milliseconds.
pub(super) fn offset_ms(field: &str, text: &Spanned<String>) -> Result<i64, Mistake> {
    let given = text.get_ref();
    let signed = match given.strip_prefix('-') {
        Some(back) => parse_ms(back).and_then(|ms| 0_i64.checked_sub_unsigned(ms)),
        None => {
            parse_ms(given.strip_prefix('+').unwrap_or(given)).and_then(|ms| i64::try_from(ms).ok())
        }
    };
    signed.ok_or_else(|| {
        let what = format!(
            "{field}: invalid clock offset {given:?}, expected a value such as +2h or -300ms"
        );
        Mistake::at(text, what)
    })
}

fn parse_ms(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at_checked(digits)?;
    let (_, ms) = UNITS.iter().find(|(name, _)| *name == unit)?;
    number.parse::<u64>().ok()?.checked_mul(*ms)
}

/// Returns the index in `zones` of each of `names`, in the order of `names`.
pub(super) fn listed(
    field: &str,
    names: &Spanned<Vec<String>>,
    all: &[String],
) -> Result<Vec<usize>, Mistake> {
    let found = names.get_ref().iter().map(|name| {
        let place = all.iter().position(|other| other == name);
        place.ok_or_else(|| {
            let what = format!(
                "{field}: unknown zone {name:?}, expected one of {}",
                all.join(", ")
            );
            Mistake::at(names, what)
        })
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::parse_ms;

    #[test]
    fn times_have_a_number_and_a_unit() {
        let times = ["500ms", "20s", "2m", "1h", "3d", "0s"].map(parse_ms);
        let ms = [500, 20_000, 120_000, 3_600_000, 259_200_000, 0];
        assert_eq!(times, ms.map(Some));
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
