//! Derives the timeout of an operation from the client's deadline, capped at the node's maximum.

use std::time::Duration;

use tonic::metadata::MetadataMap;

use crate::limits::{DEADLINE_DEFAULT, DEADLINE_MAX};

/// Returns the timeout of an operation on the `Operate` stream. A `deadline_ms` of 0 selects the
/// default.
pub(super) fn from_ms(deadline_ms: u32) -> Duration {
    match deadline_ms {
        0 => DEADLINE_DEFAULT,
        ms => Duration::from_millis(u64::from(ms)).min(DEADLINE_MAX),
    }
}

/// Time reserved from a call's deadline, so that the response arrives while the client is still
/// waiting. If the transport ends the call instead, the client does not learn whether it took
/// effect.
const ANSWER_MARGIN: Duration = Duration::from_millis(100);

/// Returns the timeout of a unary call from its `grpc-timeout` header, or `default` if the header
/// is missing or invalid.
pub(super) fn of_call(metadata: &MetadataMap, default: Duration) -> Duration {
    let asked = metadata
        .get("grpc-timeout")
        .and_then(|value| value.to_str().ok())
        .and_then(parse);
    asked
        .map_or(default, |asked| {
            asked.saturating_sub(ANSWER_MARGIN.min(asked / 5))
        })
        .min(DEADLINE_MAX)
}

/// Returns the timeout of a unary call that can also have a deadline in its message. The shorter of
/// the two applies.
pub(super) fn of_either(metadata: &MetadataMap, deadline_ms: u32) -> Duration {
    of_call(metadata, DEADLINE_MAX).min(from_ms(deadline_ms))
}

/// Parses a `grpc-timeout` value, which gRPC defines as at most eight digits followed by a unit.
fn parse(text: &str) -> Option<Duration> {
    let unit = text.chars().last()?;
    let amount: u64 = text.strip_suffix(unit)?.parse().ok()?;
    match unit {
        'H' => Some(Duration::from_secs(amount.saturating_mul(3600))),
        'M' => Some(Duration::from_secs(amount.saturating_mul(60))),
        'S' => Some(Duration::from_secs(amount)),
        'm' => Some(Duration::from_millis(amount)),
        'u' => Some(Duration::from_micros(amount)),
        'n' => Some(Duration::from_nanos(amount)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(timeout: &'static str) -> Duration {
        let mut metadata = MetadataMap::new();
        metadata.insert("grpc-timeout", timeout.parse().unwrap());
        of_call(&metadata, DEADLINE_DEFAULT)
    }

    #[test]
    fn a_call_may_take_what_its_header_says_within_bounds() {
        assert_eq!(call("250m"), Duration::from_millis(200));
        assert_eq!(call("3S"), Duration::from_millis(2_900));
        assert_eq!(call("9H"), DEADLINE_MAX);
        assert_eq!(
            of_call(&MetadataMap::new(), DEADLINE_DEFAULT),
            DEADLINE_DEFAULT
        );
        for bad in ["", "m", "12", "x9m", "-1S", "1µ"] {
            if let Ok(value) = bad.parse() {
                let mut metadata = MetadataMap::new();
                metadata.insert("grpc-timeout", value);
                assert_eq!(
                    of_call(&metadata, DEADLINE_DEFAULT),
                    DEADLINE_DEFAULT,
                    "{bad}"
                );
            }
        }
    }

    #[test]
    fn an_operation_may_take_what_it_says_within_bounds() {
        assert_eq!(from_ms(0), DEADLINE_DEFAULT);
        assert_eq!(from_ms(20), Duration::from_millis(20));
        assert_eq!(from_ms(u32::MAX), DEADLINE_MAX);
    }
}
