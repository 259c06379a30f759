//! The address rotation and backoff between the connection attempts of an outgoing link.

use std::time::Duration;

use super::connect::CONNECT_TIMEOUT;
use super::peer_address::PeerAddress;

const BACKOFF_MS_MIN: u64 = 50;
const BACKOFF_MS_MAX: u64 = 2_000;

/// Selects the address and the delay of a link's next connection attempt.
#[derive(Debug)]
pub(super) struct ReconnectPolicy {
    /// The number of attempts since the last stable connection.
    attempts: u64,
    backoff_ms: u64,
}

impl ReconnectPolicy {
    pub(super) const fn new() -> Self {
        Self {
            attempts: 0,
            backoff_ms: BACKOFF_MS_MIN,
        }
    }

    pub(super) fn select_address(&self, peer: PeerAddress) -> PeerAddress {
        peer.for_attempt(self.attempts)
    }

    /// Records the end of an attempt, and returns the longest delay in milliseconds before the next.
    pub(super) fn end_attempt(&mut self, duration: Duration, was_connected: bool) -> u64 {
        self.attempts += 1;
        if duration > CONNECT_TIMEOUT {
            self.reset_backoff();
            // An attempt that timed out lasts as long, and must be followed by the other address.
            if was_connected {
                self.attempts = 0;
            }
        }
        let delay_ms = self.backoff_ms;
        self.backoff_ms = (delay_ms * 2).min(BACKOFF_MS_MAX);
        delay_ms
    }

    pub(super) const fn reset_backoff(&mut self) {
        self.backoff_ms = BACKOFF_MS_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::ZoneId;

    const LONG: Duration = CONNECT_TIMEOUT.saturating_mul(2);

    /// Returns the addresses of three attempts that all end in the same way.
    fn addresses(duration: Duration, was_connected: bool) -> [String; 3] {
        let peer = PeerAddress {
            name: "n2".to_owned(),
            zone: ZoneId(1),
            zone_name: "z1".to_owned(),
            peer_addr: "catalog".to_owned(),
            file_addr: Some("file".to_owned()),
        };
        let mut policy = ReconnectPolicy::new();
        [(); 3].map(|()| {
            let address = policy.select_address(peer.clone());
            policy.end_attempt(duration, was_connected);
            address.peer_addr
        })
    }

    #[test]
    fn attempts_that_are_refused_or_time_out_alternate_between_the_addresses() {
        for duration in [Duration::ZERO, LONG] {
            assert_eq!(addresses(duration, false), ["catalog", "file", "catalog"]);
        }
    }

    #[test]
    fn stable_connection_is_followed_by_the_address_in_the_catalog() {
        assert_eq!(addresses(LONG, true), ["catalog"; 3]);
    }

    #[test]
    fn backoff_doubles_up_to_its_limit_and_restarts_after_a_stable_connection() {
        let mut policy = ReconnectPolicy::new();
        let delays = [(); 8].map(|()| policy.end_attempt(Duration::ZERO, false));
        assert_eq!(delays, [50, 100, 200, 400, 800, 1_600, 2_000, 2_000]);
        assert_eq!(policy.end_attempt(LONG, true), 50);
    }
}
