//! The identity of the node that owns a store. It must match the configuration with which the store
//! is opened.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::error::Error;
use crate::ids::{NodeId, StoreGeneration};
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[NodeIdentity][0][0]` to a [`NodeIdentity`].
pub struct NodeIdentityKey;

/// Identifies a store, and the node and cluster that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// The name of the cluster.
    pub cluster: String,
    /// The id of the node.
    pub node: NodeId,
    /// The random id of this store.
    pub store: u128,
    /// The node's store generation (the number of times that its disk was wiped), or `None` until
    /// the node has been admitted to the cluster.
    pub admitted_generation: Option<StoreGeneration>,
}

impl NodeIdentityKey {
    /// Returns the storage key of the node identity.
    pub fn encode() -> Vec<u8> {
        begin_key(RecordKind::NodeIdentity, ShardPrefix::NODE, 0)
    }

    /// Encodes the record of the node identity.
    pub fn encode_record(identity: &NodeIdentity) -> Bytes {
        record::encode(FORMAT, RecordHeader::default(), identity, 64)
    }

    /// Decodes the record of the node identity.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<NodeIdentity, Error> {
        record::decode(record, FORMAT)
            .map(|(_, identity)| identity)
            .map_err(corruption_at(store_key))
    }
}
