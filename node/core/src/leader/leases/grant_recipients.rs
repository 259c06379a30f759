//! Tracks which attempts (the original request and its retries) to acquire a lease have been
//! notified that the lease was granted.
//!
//! A client that misses the response retries with the same op id, through any node, and receives
//! the same lease. The lease of an attempt whose client has disconnected may therefore be revoked
//! only if no other attempt has received the grant.

/// The attempts to acquire a lease that have received its grant, as far as the leader knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::leader) enum GrantRecipients {
    /// This leader granted the lease, and has not yet responded to the original request or any
    /// retry.
    Empty,
    /// Only one attempt to acquire the lease has received the grant. The value is the timestamp
    /// that identifies that attempt.
    Single(u64),
    /// Several attempts to acquire the lease have received the grant, the holder has renewed the
    /// lease, or an earlier leader may have sent the grant to any attempt.
    ManyOrUnknown,
}

impl GrantRecipients {
    /// Adds `attempt` to the recipients. `None` represents a renewal, which proves that a holder
    /// knows of the lease.
    pub(super) fn with_recipient(self, attempt: Option<u64>) -> Self {
        match (self, attempt) {
            (Self::Empty, Some(attempt)) => Self::Single(attempt),
            (Self::Single(known), Some(attempt)) if known == attempt => self,
            (Self::Empty | Self::Single(_) | Self::ManyOrUnknown, _) => Self::ManyOrUnknown,
        }
    }

    /// Returns whether no attempt to acquire the lease, other than `attempt`, can have received the
    /// grant.
    pub(super) fn is_limited_to(self, attempt: u64) -> bool {
        match self {
            Self::Empty => true,
            Self::Single(known) => known == attempt,
            Self::ManyOrUnknown => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::GrantRecipients;

    #[test]
    fn grant_is_limited_to_one_attempt_until_another_receives_it() {
        let single = GrantRecipients::Empty.with_recipient(Some(1));
        assert!(
            GrantRecipients::Empty.is_limited_to(1)
                && single.is_limited_to(1)
                && single.with_recipient(Some(1)).is_limited_to(1)
        );
        assert!(!single.is_limited_to(2));
        for recipients in [
            single.with_recipient(Some(2)),
            single.with_recipient(None),
            GrantRecipients::ManyOrUnknown.with_recipient(Some(1)),
        ] {
            assert!(!recipients.is_limited_to(1), "{recipients:?}");
        }
    }
}
