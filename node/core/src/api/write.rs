//! Types that describe a write in requests, in the log and in replication to other zones.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Hlc, OpId, TransactionTag};
use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, RequestId};

/// Identifies the request that waits for the outcome of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProposalWaiter {
    /// The node whose core proposed the write.
    pub node: NodeId,
    /// A random number that the core chooses at each start, so that a restarted core does not
    /// mistake an old entry for one that it proposed.
    pub boot: u64,
    /// The id under which the proposing core tracks the waiting request.
    pub ticket: RequestId,
}

/// Specifies which versions a write replaces, and under which condition it takes effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WriteIntent {
    /// Writes without a causal context. It replaces the key's version if there is exactly one, and
    /// otherwise only the newest sibling written in this zone, if any. A delete replaces all versions (protocol rule 2).
    Blind,
    /// Replaces exactly the versions that the context covers.
    Context(CausalContext),
    /// Replaces every sibling that this zone stores.
    Overwrite,
    /// Writes only if the key has no live version.
    IfAbsent,
    /// Writes only if the context covers every sibling that the zone stores.
    IfContext(CausalContext),
    /// Writes only if the key has exactly one version, with this value.
    IfValue(Bytes),
    /// Like `Blind`, for increments. Writes only if each sum lies within its bounds. Requires feature level `MULTI_SITE`.
    IfWithin(Vec<SumBounds>),
    /// Like `Blind`, but also replaces the versions that the context covers: the writer's own, from before it failed over to
    /// this zone. Requires feature level `SAFE_DEFAULTS`.
    BlindAfter(CausalContext),
    /// Like `Overwrite`, with the same addition.
    OverwriteAfter(CausalContext),
}

/// The range in which the result of an increment must lie.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SumBounds {
    /// The field of a map, or `None` for a plain counter.
    pub field: Option<Bytes>,
    /// The lowest sum.
    pub min: i64,
    /// The highest sum.
    pub max: i64,
}

impl SumBounds {
    /// Returns an upper bound of the encoded size of `all`.
    pub(crate) fn encoded_bytes(all: &[Self]) -> usize {
        all.iter()
            .map(|bounds| bounds.field.as_ref().map_or(0, Bytes::len) + 32)
            .sum()
    }
}

impl WriteIntent {
    /// Returns whether the write is conditional, so that its outcome reveals information about the
    /// key's state.
    pub const fn is_conditional(&self) -> bool {
        match self {
            Self::Blind
            | Self::Context(_)
            | Self::Overwrite
            | Self::BlindAfter(_)
            | Self::OverwriteAfter(_) => false,
            Self::IfAbsent | Self::IfContext(_) | Self::IfValue(_) | Self::IfWithin(_) => true,
        }
    }
}

/// The record of a committed write that other zones apply: the content that it stored and the
/// versions that it replaced. The write's dot follows from its position in the sequence of these
/// records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Effect {
    /// The key.
    pub key: Bytes,
    /// The value, or a tombstone.
    pub content: Content,
    /// The context that covers the replaced versions.
    pub replaced: CausalContext,
    /// The hybrid logical time of the command that first applied the write.
    pub written_at: Hlc,
    /// The wall-clock time at which the version expires, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
    /// The op id of the write.
    pub op_id: Option<OpId>,
    /// The transaction to which the write belongs, if any.
    pub transaction: Option<TransactionTag>,
}

impl Effect {
    /// Returns the sibling that this effect adds to its key if its id is `dot`.
    pub(crate) fn to_sibling(&self, dot: meridian_causal::Dot) -> meridian_causal::Sibling {
        meridian_causal::Sibling {
            dot,
            content: self.content.clone(),
            written_at: self.written_at,
            expires_at_ms: self.expires_at_ms,
            op_id: self.op_id,
            transaction: self.transaction,
            ttl_change: None,
        }
    }

    /// Returns the record that replaces this write for a shard that does not store its key, after a
    /// split. It keeps the write's place in the sequence, and changes no key.
    pub(crate) fn placeholder(&self) -> Self {
        Self {
            key: Bytes::new(),
            content: Content::Nothing,
            replaced: CausalContext::new(),
            written_at: self.written_at,
            expires_at_ms: None,
            op_id: None,
            transaction: self.transaction,
        }
    }

    /// Returns whether this record only stands for a write to another shard. No key is empty.
    pub(crate) const fn is_placeholder(&self) -> bool {
        self.key.is_empty()
    }
}

/// The per-key limit that a write would exceed, with the offending amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyLimitExceeded {
    /// The number of siblings of the key, which is too high.
    SiblingCount(usize),
    /// The values of the key's siblings would total this many bytes.
    SiblingBytes(usize),
    /// The key's map would have this many fields.
    Fields(usize),
    /// The field names and values of the key's map would total this many bytes.
    FieldBytes(usize),
}
