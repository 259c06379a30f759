//! A request to write one key.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use serde::{Deserialize, Serialize};

use crate::api::lease::LeaseRef;
use crate::api::write::WriteIntent;
use crate::ids::KeyspaceId;

/// A put or delete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: Bytes,
    /// The value, or a tombstone for a delete.
    pub content: Content,
    /// The versions to replace, and the condition for the write.
    pub intent: WriteIntent,
    /// The op id, which makes retries take effect only once.
    pub op_id: OpId,
    /// The wall-clock time at which the version expires, in milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
}

/// The terms on which a [`Write`] is stored and acknowledged.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteKind {
    /// The write is acknowledged as the keyspace's policy specifies.
    Plain,
    /// The version is deleted when this lease ends.
    Leased(LeaseRef),
    /// The write is acknowledged once this many zones store it durably, including the zone that
    /// accepts it.
    Zones(u16),
}
