//! Size, time and retry limits of transactions.

use std::time::Duration;

use crate::reason;
use crate::values::error::{Error, ErrorKind};

/// Maximum number of comparisons and actions that a node accepts in one transaction.
pub(super) const OPERATIONS_MAX: usize = 4096;
/// Default limit on the number of comparisons, reads and writes in one transaction. A larger
/// transaction is usually a mistake, and is more likely to conflict.
const OPERATIONS_DEFAULT: usize = 128;
/// Maximum total size of the keys, values and contexts that a node accepts in one transaction.
const BYTES_MAX: usize = 2 << 20;
const DURATION_DEFAULT: Duration = Duration::from_secs(10);
const ATTEMPTS_DEFAULT: u32 = 16;

/// The size, time and retry limits of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnOptions {
    /// The maximum number of keys read, ranges read and keys written. The default is 128, and
    /// values above 4096 are treated as 4096.
    ///
    /// A scan counts as one range per shard and page.
    pub operations_max: usize,
    /// The maximum total size of keys and values, in bytes. The default is 2 MiB, and larger values
    /// are treated as 2 MiB.
    pub bytes_max: usize,
    /// The maximum time from the start to the commit, including retries after conflicts. The
    /// default is 10 seconds. Any other value includes the wait for the user's rate limit.
    pub duration_max: Duration,
    /// The maximum number of attempts when conflicts occur, including the first. The default is 16.
    pub attempts_max: u32,
}

impl Default for TxnOptions {
    fn default() -> Self {
        Self {
            operations_max: OPERATIONS_DEFAULT,
            bytes_max: BYTES_MAX,
            duration_max: DURATION_DEFAULT,
            attempts_max: ATTEMPTS_DEFAULT,
        }
    }
}

impl TxnOptions {
    /// Returns whether the application has set the time limit.
    pub(super) fn has_explicit_duration(&self) -> bool {
        self.duration_max != DURATION_DEFAULT
    }

    /// Rejects a transaction that exceeds the size limits, before it is sent.
    pub(super) fn check(&self, operations: usize, bytes: usize) -> Result<(), Error> {
        let operations_max = self.operations_max.min(OPERATIONS_MAX);
        if operations > operations_max {
            let message = format!(
                "transaction of {operations} reads and writes exceeds the limit of {operations_max}: split it into smaller transactions"
            );
            return Err(too_large(
                reason::TXN_TOO_MANY_OPERATIONS,
                message,
                operations,
                operations_max,
            ));
        }
        let bytes_max = self.bytes_max.min(BYTES_MAX);
        if bytes > bytes_max {
            let message = format!(
                "transaction of {bytes} bytes exceeds the limit of {bytes_max} bytes: split it into smaller transactions"
            );
            return Err(too_large(
                reason::TRANSACTION_TOO_LARGE,
                message,
                bytes,
                bytes_max,
            ));
        }
        Ok(())
    }
}

fn too_large(reason: &str, message: String, found: usize, limit: usize) -> Error {
    Error::new(ErrorKind::InvalidArgument, reason, message)
        .with_metadata("found", found.to_string())
        .with_metadata("limit", limit.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_inclusive_and_capped_at_the_node_limits() {
        let options = TxnOptions::default();
        assert!(options.check(128, 2 << 20).is_ok());
        let reason = |options: TxnOptions, operations, bytes| {
            let error = options.check(operations, bytes).unwrap_err();
            assert_eq!(error.effect(), crate::Effect::None);
            error.reason().to_owned()
        };
        assert_eq!(reason(options, 129, 0), "TXN_TOO_MANY_OPERATIONS");
        assert_eq!(reason(options, 0, (2 << 20) + 1), "TRANSACTION_TOO_LARGE");
        let unlimited = TxnOptions {
            operations_max: usize::MAX,
            bytes_max: usize::MAX,
            ..options
        };
        assert!(unlimited.check(4096, 2 << 20).is_ok());
        assert_eq!(reason(unlimited, 4097, 0), "TXN_TOO_MANY_OPERATIONS");
        assert_eq!(reason(unlimited, 0, (2 << 20) + 1), "TRANSACTION_TOO_LARGE");
    }
}
