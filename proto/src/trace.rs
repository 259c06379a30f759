//! The `traceparent` of W3C Trace Context, and how a client sends it.

/// The metadata key of a unary call's `traceparent`.
pub const TRACEPARENT_KEY: &str = "traceparent";

/// On the `Operate` stream, a message's `traceparent` follows the name of its keyspace and this separator.
/// It is not a field, because released programs build the message with a complete struct literal.
pub const TRACEPARENT_SEPARATOR: &str = "@traceparent=";

/// The metadata key with which the response to `Operate` reports that the node knows that separator.
pub const ACCEPTS_TRACEPARENT_KEY: &str = "accepts-traceparent";

/// Returns the trace id of `traceparent`, or `None` if that is malformed.
pub fn trace_id(traceparent: &str) -> Option<u128> {
    let mut fields = traceparent.split('-');
    let mut hex = |digits: usize| {
        let is_hex = |field: &&str| {
            field
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };
        let field = fields
            .next()
            .filter(is_hex)
            .filter(|field| field.len() == digits)?;
        u128::from_str_radix(field, 16).ok()
    };
    let (version, trace, parent, _flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);

    // A later version may append fields.
    let has_valid_end = version != 0 || fields.next().is_none();
    (version != 0xff && trace != 0 && parent != 0 && has_valid_end).then_some(trace)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-000000000000000000000000000000ab-00000000000000cd-01";

    #[test]
    fn trace_id_is_read_from_this_and_later_versions() {
        assert_eq!(trace_id(VALID), Some(0xab));
        assert_eq!(
            trace_id(&format!("{}-more", VALID.replacen("00", "01", 1))),
            Some(0xab)
        );
    }

    #[test]
    fn malformed_traceparent_has_no_trace_id() {
        for (from, to) in [
            ("ab", "AB"),
            ("ab", "00"),
            ("cd", "00"),
            ("ab", "a"),
            ("00-", "ff-"),
            ("-01", ""),
            ("-01", "-+1"),
            ("-01", "-01-more"),
        ] {
            assert_eq!(trace_id(&VALID.replacen(from, to, 1)), None, "{to}");
        }
    }
}
