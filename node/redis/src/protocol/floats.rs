//! Parses, adds and formats floating-point numbers as Redis does.

use bytes::Bytes;

use super::reply::Reply;

/// The number of decimal places of a sum.
const PLACES: usize = 17;

/// Parses a number other than NaN. Infinity must be spelled out, and cannot result from an overflow.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.is_finite() || (number.is_infinite() && !text.iter().any(u8::is_ascii_digit)))
        .then_some(number)
}

pub(crate) fn parse_argument(text: &[u8]) -> Result<f64, Reply> {
    parse(text).ok_or_else(|| Reply::error("ERR value is not a valid float"))
}

/// Formats a score with the fewest digits that identify it.
pub(crate) fn format_score(score: f64) -> String {
    if !score.is_finite() || score.abs() < f64::MIN_POSITIVE || (1e-5..1e17).contains(&score.abs())
    {
        return score.to_string();
    }
    let text = format!("{score:e}");
    if text.contains("e-") {
        text
    } else {
        text.replace('e', "e+")
    }
}

/// Returns the sum of two numbers as decimal text without an exponent.
///
/// Redis adds with extended precision and rounds, so 0.1 + 0.2 is 0.3. Decimal arithmetic has the same effect.
pub(crate) fn add(one: f64, other: f64) -> Result<Bytes, Reply> {
    if !(one + other).is_finite() {
        return Err(Reply::error("ERR increment would produce NaN or Infinity"));
    }
    let Some(sum) = to_fixed_point(one)
        .zip(to_fixed_point(other))
        .and_then(|(one, other)| one.checked_add(other))
    else {
        return Ok((one + other).to_string().into());
    };
    let digits = format!("{:0width$}", sum.unsigned_abs(), width = PLACES + 1);
    let (whole, fraction) = digits.split_at(digits.len() - PLACES);
    let text = format!("{}{whole}.{fraction}", if sum < 0 { "-" } else { "" });
    Ok(text
        .trim_end_matches('0')
        .trim_end_matches('.')
        .to_owned()
        .into())
}

fn to_fixed_point(number: f64) -> Option<i128> {
    let text = number.to_string();
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    format!("{whole}{fraction:0<PLACES$.PLACES$}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_have_no_binary_rounding_error() {
        for (one, other, sum) in [
            (0.1, 0.2, "0.3"),
            (10.5, -0.5, "10"),
            (0.25, -0.75, "-0.5"),
            (5e3, 2e2, "5200"),
            (1.0, -1.0, "0"),
        ] {
            assert_eq!(add(one, other).unwrap(), sum);
        }
        assert_eq!(
            [1.5, 3.0, f64::NEG_INFINITY, 1e30].map(format_score),
            ["1.5", "3", "-inf", "1e+30"]
        );
    }

    #[test]
    fn nan_and_overflows_are_rejected() {
        for text in ["nan", "1e999", "", " 1", "one"] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
        assert!(add(f64::MAX, f64::MAX).is_err());
    }
}
