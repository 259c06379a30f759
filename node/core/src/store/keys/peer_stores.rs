//! The store ids that other nodes have reported to this node. Each data directory has a random id,
//! so a peer that later reports a different one has been wiped.

use bytes::Bytes;

use super::{
    RecordKind, ShardPrefix, build_key, corruption_at, corruption_error, key_suffix, kind_range,
};
use crate::error::Error;
use crate::ids::NodeId;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[PeerStore][0][0][node u64 BE]` to the id of that node's store.
pub struct PeerStoreKey;

impl PeerStoreKey {
    /// Returns the storage key for the store id of `node`.
    pub fn encode(node: NodeId) -> Vec<u8> {
        build_key(
            RecordKind::PeerStore,
            ShardPrefix::NODE,
            &node.0.to_be_bytes(),
        )
    }

    /// Extracts the node id from a storage key.
    pub fn node(store_key: &[u8]) -> Result<NodeId, Error> {
        let bytes = key_suffix(store_key)?.try_into().map_err(|_length| {
            corruption_error(store_key, "the record's storage key is not a valid node id")
        })?;
        Ok(NodeId(u64::from_be_bytes(bytes)))
    }

    /// Returns the key range of the store ids of all peers.
    pub fn range() -> (Vec<u8>, Vec<u8>) {
        kind_range(RecordKind::PeerStore, ShardPrefix::NODE)
    }

    /// Encodes the record of a store id.
    pub fn encode_record(store: u128) -> Bytes {
        record::encode(FORMAT, RecordHeader::default(), &store, 19)
    }

    /// Decodes the record of a store id.
    pub fn decode_record(store_key: &[u8], record: &[u8]) -> Result<u128, Error> {
        record::decode(record, FORMAT)
            .map(|(_, store)| store)
            .map_err(corruption_at(store_key))
    }
}
