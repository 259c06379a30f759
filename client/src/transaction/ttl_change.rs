//! The effect of a buffered write on the TTL of its key.

use std::time::Duration;

use crate::values::entry::Expiry;
use crate::values::options::millis;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TtlChange {
    Keep,
    Remove,
    /// The key expires this long after the commit.
    After(Duration),
    /// The key expires at this time.
    At(Expiry),
}

impl TtlChange {
    /// Returns the change that sets the TTL, or removes it if `ttl` is `None`.
    pub(super) fn replacing(ttl: Option<Duration>) -> Self {
        ttl.map_or(Self::Remove, Self::After)
    }

    /// Returns the combined effect of this change and a later one.
    pub(super) fn then(self, later: Self) -> Self {
        if later == Self::Keep { self } else { later }
    }

    /// Returns the expiry that the transaction's own reads see, if the stored one is `stored`.
    pub(super) fn apply(self, stored: Option<Expiry>) -> Option<Expiry> {
        match self {
            Self::Keep => stored,
            Self::Remove => None,
            Self::After(ttl) => Some(Expiry::after(ttl)),
            Self::At(expiry) => Some(expiry),
        }
    }

    /// Returns the fields `ttl_ms` and `expires_at_ms` of the write.
    pub(super) fn to_wire(self) -> (u64, u64) {
        match self {
            Self::Keep | Self::Remove => (0, 0),
            Self::After(ttl) => (millis(ttl).max(1), 0),
            Self::At(expiry) => (millis(expiry.left).max(1), expiry.at_ms),
        }
    }
}
