//! The request with which an erasure removes the traces of a prefix from a shard. See `crate::erasure`.

use bytes::Bytes;
use meridian_causal::{Dot, Incarnation};
use serde::{Deserialize, Serialize};

use crate::api::lease::LeaseRef;
use crate::catalog::indexes::IndexId;
use crate::ids::{KeyspaceId, ShardId};

/// The bytes that size estimates allow for the numbers and lengths of a trace.
const FIXED_BYTES: usize = 32;

/// A record that has the name or a value of a key to erase, and that only a log entry can remove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trace {
    /// A key with a live version, or a live subkey that no key makes visible.
    Live(Bytes),
    /// A lease whose name has the prefix.
    Lease(LeaseRef),
    /// The attachment of a key to a lease.
    Attachment(LeaseRef, Bytes),
    /// The last such write of one incarnation in the outbox.
    Write(Dot),
    /// The change number of the last such expiry.
    Expiry(u64),
    /// The history that the shard has inherited.
    Inheritance,
    /// The log index of the last such entry of the deletion log.
    Deletion(u64),
    /// A log index whose op ids have such a result.
    Results(u64),
    /// A slot in the transaction log of an incarnation.
    LoggedWrite(Incarnation, u64),
    /// A key in the list of recovered writes.
    Recovered(Bytes),
    /// The position of an index entry that damage has left behind. Any replica may be the only one that has it.
    IndexEntry(IndexId, Bytes),
}

/// The traces that one log entry removes. Without any, the entry is a *barrier*, through which every replica
/// compacts its log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The prefix of the keys to erase. A barrier does not have it.
    pub prefix: Bytes,
    /// The traces. Those that no longer exist are ignored.
    pub traces: Vec<Trace>,
}

/// A request to the leader of a shard in this zone. Requires feature level `ERASURE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraseRequest {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard.
    pub shard: ShardId,
    /// The contents of the log entry.
    pub removal: Removal,
}

impl Trace {
    /// Returns an upper estimate of the encoded size.
    pub fn size_bytes(&self) -> usize {
        let names = match self {
            Self::Live(key) | Self::Recovered(key) | Self::IndexEntry(_, key) => key.len(),
            Self::Lease(lease) => lease.name.len(),
            Self::Attachment(lease, key) => lease.name.len() + key.len(),
            Self::Write(_)
            | Self::Expiry(_)
            | Self::Inheritance
            | Self::Deletion(_)
            | Self::Results(_)
            | Self::LoggedWrite(..) => 0,
        };
        FIXED_BYTES + names
    }
}

impl Removal {
    /// Returns an upper estimate of the encoded size.
    pub fn size_bytes(&self) -> usize {
        self.prefix.len() + self.traces.iter().map(Trace::size_bytes).sum::<usize>()
    }
}
