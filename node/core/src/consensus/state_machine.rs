//! The state machines to which groups apply their logs.

use meridian_causal::Hlc;

use crate::control::ControlState;
use crate::shard::Shard;

/// The state machine to which a group applies its log.
pub(crate) enum StateMachine {
    /// A shard of a keyspace.
    Data(Box<Shard>),
    /// The catalog.
    Control(Box<ControlState>),
    /// No state: the replica is a witness, which applies only membership changes.
    Witness { applied: u64 },
}

impl StateMachine {
    pub(crate) fn applied(&self) -> u64 {
        match self {
            Self::Data(shard) => shard.meta().applied,
            Self::Control(control) => control.applied(),
            Self::Witness { applied } => *applied,
        }
    }

    pub(super) fn shard(&self) -> Option<&Shard> {
        match self {
            Self::Data(shard) => Some(shard),
            Self::Control(_) | Self::Witness { .. } => None,
        }
    }

    /// Returns the hybrid timestamp of the last applied entry. The catalog has none, and returns
    /// the default.
    pub(super) fn hlc(&self) -> Hlc {
        match self {
            Self::Data(shard) => shard.meta().hlc,
            Self::Control(_) | Self::Witness { .. } => Hlc::default(),
        }
    }

    /// Advances the applied index to `index` without applying any entry. Never moves it backwards.
    pub(super) fn skip_to(&mut self, index: u64) {
        if index <= self.applied() {
            return;
        }
        match self {
            Self::Data(shard) => shard.apply_empty(index),
            Self::Control(control) => control.apply_empty(index),
            Self::Witness { applied } => *applied = index,
        }
    }
}
