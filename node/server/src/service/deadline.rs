//! Derives the timeout of an operation from the client's deadline, capped at the node's maximum.

use std::time::Duration;

use tonic::metadata::MetadataMap;

use crate::limits::{DEADLINE_DEFAULT, DEADLINE_MAX, DIGEST_DEADLINE_MAX};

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
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

/// Returns the timeout of a unary call from its `grpc-timeout` header, or `default` if the header
/// is missing or invalid.
pub(super) fn from_header(metadata: &MetadataMap, default: Duration) -> Duration {
    requested_in(metadata, default).min(DEADLINE_MAX)
}

/// Like [`from_header`], for a digest.
pub(super) fn of_digest(metadata: &MetadataMap, default: Duration) -> Duration {
    requested_in(metadata, default).min(DIGEST_DEADLINE_MAX)
}

fn requested_in(metadata: &MetadataMap, default: Duration) -> Duration {
    let requested = metadata
        .get("grpc-timeout")
        .and_then(|value| value.to_str().ok())
        .and_then(parse_grpc_timeout);
    requested.map_or(default, |requested| {
        requested.saturating_sub(RESPONSE_MARGIN.min(requested / 5))
    })
}

/// Returns the timeout of a unary call that can also have a deadline in its message. The shorter of
/// the two applies.
pub(super) fn from_header_and_ms(metadata: &MetadataMap, deadline_ms: u32) -> Duration {
    from_header(metadata, DEADLINE_MAX).min(from_ms(deadline_ms))
}

/// Parses a `grpc-timeout` value, which gRPC defines as at most eight digits followed by a unit.
fn parse_grpc_timeout(text: &str) -> Option<Duration> {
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

    fn timeout_for(timeout: &'static str) -> Duration {
        let mut metadata = MetadataMap::new();
        metadata.insert("grpc-timeout", timeout.parse().unwrap());
        from_header(&metadata, DEADLINE_DEFAULT)
    }

    #[test]
    fn digest_may_take_hours_but_not_for_ever() {
        for (header, expected) in [
            ("2H", Duration::from_millis(7_199_900)),
            ("99999999H", DIGEST_DEADLINE_MAX),
            ("soon", DEADLINE_DEFAULT),
        ] {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", header.parse().unwrap());
            assert_eq!(of_digest(&metadata, DEADLINE_DEFAULT), expected);
        }
    }

    #[test]
    fn call_timeout_follows_the_header_within_limits() {
        assert_eq!(timeout_for("250m"), Duration::from_millis(200));
        assert_eq!(timeout_for("3S"), Duration::from_millis(2_900));
        assert_eq!(timeout_for("9H"), DEADLINE_MAX);
        assert_eq!(
            from_header(&MetadataMap::new(), DEADLINE_DEFAULT),
            DEADLINE_DEFAULT
        );
        for bad in ["", "m", "12", "x9m", "-1S", "1µ"] {
            if let Ok(value) = bad.parse() {
                let mut metadata = MetadataMap::new();
                metadata.insert("grpc-timeout", value);
                assert_eq!(
                    from_header(&metadata, DEADLINE_DEFAULT),
                    DEADLINE_DEFAULT,
                    "{bad}"
                );
            }
        }
    }

    #[test]
    fn operation_timeout_follows_its_deadline_within_limits() {
        assert_eq!(from_ms(0), DEADLINE_DEFAULT);
        assert_eq!(from_ms(20), Duration::from_millis(20));
        assert_eq!(from_ms(u32::MAX), DEADLINE_MAX);
    }
}
