//! A write, as it is asked for, logged, and told to other zones.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Hlc, OpId, TransactionTag};
use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, RequestId};

/// The request that waits for the outcome of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Waiter {
    /// The node whose core proposed it.
    pub node: NodeId,
    /// Random per start of that core, so that a restarted core does not take an old entry for its own.
    pub boot: u64,
    /// The core's own number for the waiting request.
    pub ticket: RequestId,
}

/// What a write replaces, and on which condition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WriteIntent {
    /// Without a context (protocol rule 2).
    Blind,
    /// Replaces exactly what the context covers.
    Context(CausalContext),
    /// Replaces every sibling this zone holds.
    Overwrite,
    /// Only if the key has no live version.
    IfAbsent,
    /// Only if the context covers every sibling the zone holds.
    IfContext(CausalContext),
    /// Only if the key holds exactly one version, with this value.
    IfValue(Bytes),
}

impl WriteIntent {
    /// Whether its outcome tells what the key holds.
    pub const fn tells(&self) -> bool {
        match self {
            Self::Blind | Self::Context(_) | Self::Overwrite => false,
            Self::IfAbsent | Self::IfContext(_) | Self::IfValue(_) => true,
        }
    }
}

/// What one write did, as other zones apply it: its dot (by position), what it replaced, what it left.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Effect {
    /// The key.
    pub key: Bytes,
    /// The value, or a tombstone.
    pub content: Content,
    /// The context it replaced.
    pub replaced: CausalContext,
    /// Hybrid time of the command that applied it first.
    pub written_at: Hlc,
    /// Absolute wall-clock milliseconds at which the version expires.
    pub expires_at_ms: Option<u64>,
    /// The op id of the write.
    pub op_id: Option<OpId>,
    /// The transaction it belongs to.
    pub transaction: Option<TransactionTag>,
}

/// What a key would hold too much of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Crowding {
    /// It holds so many siblings.
    Number(usize),
    /// The values of its siblings would be of so many bytes.
    Bytes(usize),
    /// Its map would have so many fields.
    Fields(usize),
    /// Or names and values of so many bytes.
    FieldBytes(usize),
}
