//! Rate-limits log lines that a peer can trigger.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Minimum interval between two log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Allows one log line per interval, and counts the lines that it suppresses.
#[derive(Debug, Default)]
pub struct LogLimiter {
    state: Mutex<(Option<Instant>, u64)>,
}

impl LogLimiter {
    /// If a line may be logged now, returns the number of lines that were suppressed since the last
    /// one. Otherwise counts this line as suppressed and returns `None`.
    pub fn allow(&self) -> Option<u64> {
        let mut state = self.state.lock();
        let (last, suppressed) = &mut *state;
        if last.is_some_and(|last| last.elapsed() < LOG_INTERVAL) {
            *suppressed += 1;
            return None;
        }
        *last = Some(Instant::now());
        Some(std::mem::take(suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_line_is_logged_and_a_flood_is_suppressed() {
        let limit = LogLimiter::default();
        assert_eq!(limit.allow(), Some(0));
        assert!((0..100).all(|_| limit.allow().is_none()));
    }
}
