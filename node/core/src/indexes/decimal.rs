//! Encodes decimal numbers exactly, in bytes that sort like the numbers.
//!
//! ```text
//! negative  01, the complement of the magnitude, ff
//! zero      02
//! positive  03, the magnitude
//! magnitude the exponent of 0.DIGITS plus 2^15 (u16 BE), the digits without leading or trailing zeros
//! ```

const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;

/// Encodes a number with an optional sign, fraction and exponent. Returns `None` for any other text.
pub(super) fn encode(text: &[u8]) -> Option<Vec<u8>> {
    let text = str::from_utf8(text).ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));

    let (digits, exponent) = ([whole, fraction].concat(), exponent.parse::<i16>().ok()?);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let significant = digits.trim_start_matches('0');
    if significant.is_empty() {
        return Some(vec![ZERO]);
    }

    let point = i16::try_from(significant.len()).ok()? - i16::try_from(fraction.len()).ok()?;
    let biased = exponent
        .checked_add(point)?
        .abs_diff(i16::MIN)
        .to_be_bytes();
    let magnitude = biased
        .into_iter()
        .chain(significant.trim_end_matches('0').bytes());
    Some(if mantissa.starts_with('-') {
        let complement = magnitude.map(|byte| !byte);
        [NEGATIVE]
            .into_iter()
            .chain(complement)
            .chain([u8::MAX])
            .collect()
    } else {
        [POSITIVE].into_iter().chain(magnitude).collect()
    })
}
