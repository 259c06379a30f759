//! The result of applying a write.

use meridian_causal::{CausalContext, Dot, UpdateError};

use crate::api::write::KeyLimitExceeded;

/// The result of applying one [`Op::Write`].
#[derive(Clone, Debug, PartialEq)]
pub enum WriteOutcome {
    /// The write took effect, either now or in an earlier attempt with the same op id.
    Written {
        /// The unique id assigned to the write.
        dot: Dot,
        /// The causal context for the client's next write of the key (protocol rule 1).
        context: CausalContext,
        /// True when an earlier attempt had already taken effect.
        repeated: bool,
        /// For a counter increment, the resulting value as known in the zone that applied it. For
        /// another change of map fields, their number. `None` if it is no longer known.
        number: Option<i64>,
        /// For a change of members, the result of each operation. Empty if they are no longer known.
        results: Vec<meridian_causal::MemberResult>,
    },
    /// The operations on the members of a collection have failed. The write had no effect.
    Rejected(Box<crate::error::Error>),
    /// The write's condition did not hold. The write had no effect.
    VersionMismatch {
        /// The causal context of the key's current versions.
        found: CausalContext,
    },
    /// The write's op id is older than those that the shard still remembers, so the shard no longer
    /// knows whether an earlier attempt took effect.
    OutcomeUnknown,
    /// The op id was already used for another key. This write had no effect.
    OpIdReused,
    /// The write was to increment or keep the key's current value, and that value does not allow
    /// it, for example because it is not an integer. The write had no effect.
    UpdateFailed(UpdateError),
    /// The key's siblings would exceed the limit on their number or size. The write had no effect.
    SiblingOverflow(KeyLimitExceeded),
    /// A prepared transaction has locked the key. The write had no effect, and must be proposed
    /// again once the transaction is resolved.
    Locked,
    /// The lease to which the write was to be attached is not active. The write had no effect.
    LeaseNotFound,
    /// The shard has stopped accepting writes because its keyspace is being altered. The write had
    /// no effect in this group.
    Sealed,
}

impl WriteOutcome {
    /// Whether the outcome was just determined from the key's current versions, as opposed to a
    /// retry or a rejection before the key was examined.
    pub(crate) const fn is_decided_by_key_state(&self) -> bool {
        match self {
            Self::Written { repeated, .. } => !*repeated,
            Self::VersionMismatch { .. }
            | Self::UpdateFailed(_)
            | Self::SiblingOverflow(_)
            | Self::Rejected(_) => true,
            Self::OutcomeUnknown
            | Self::OpIdReused
            | Self::Locked
            | Self::LeaseNotFound
            | Self::Sealed => false,
        }
    }
}
