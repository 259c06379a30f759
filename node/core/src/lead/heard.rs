//! Tracks which attempts of an acquisition have been notified that the lease was granted.
//!
//! A client that misses the response retries with the same op id, through any node, and receives
//! the same lease. The lease of an attempt whose client has disconnected may therefore be revoked
//! only if no other attempt has received the grant.

/// The attempts of an acquisition to which a lease's grant has been sent, as far as the leader
/// knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heard {
    /// This leader granted the lease, and has not sent the grant to any attempt yet.
    Nobody,
    /// Only the attempt with this number has received the grant.
    One(u64),
    /// Several attempts have received the grant, the holder has renewed the lease, or an earlier
    /// leader may have sent the grant to any attempt.
    Others,
}

impl Heard {
    /// Adds `attempt` to the recipients. `None` represents a renewal, which proves that a holder
    /// knows of the lease.
    pub(super) fn and(self, attempt: Option<u64>) -> Self {
        match (self, attempt) {
            (Self::Nobody, Some(attempt)) => Self::One(attempt),
            (Self::One(known), Some(attempt)) if known == attempt => self,
            (Self::Nobody | Self::One(_) | Self::Others, _) => Self::Others,
        }
    }

    /// Returns whether no attempt other than `attempt` can have received the grant.
    pub(super) fn is_at_most(self, attempt: u64) -> bool {
        match self {
            Self::Nobody => true,
            Self::One(known) => known == attempt,
            Self::Others => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Heard;

    #[test]
    fn a_lease_is_an_attempts_own_until_another_hears_of_it() {
        let once = Heard::Nobody.and(Some(1));
        assert!(
            Heard::Nobody.is_at_most(1) && once.is_at_most(1) && once.and(Some(1)).is_at_most(1)
        );
        assert!(!once.is_at_most(2));
        for heard in [
            once.and(Some(2)),
            once.and(None),
            Heard::Others.and(Some(1)),
        ] {
            assert!(!heard.is_at_most(1), "{heard:?}");
        }
    }
}
