//! Repairs a damaged value in place, with the same value from another replica.
//!
//! A rebuild needs complete replicas on the other nodes. If two replicas of a shard are damaged and
//! the third needs a Raft snapshot, neither can send one, and no rebuild can ever start. The two
//! replicas are usually damaged in different values, so each can repair the other.
//!
//! Invariant: a repair writes exactly the bytes that were there before the damage. It changes no
//! record, so it needs no log entry and no coordination.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use meridian_storage::{DamagedValue, Read, StorageError, checksum};
use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, GroupRecord};
use crate::ids::NodeId;

/// A request for one value of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueRequest {
    key: Vec<u8>,
    /// The position of the value in the record.
    range: Range<usize>,
    /// The checksum of the record's bytes before the value, which identify the write.
    prefix_checksum: u32,
}

/// Returns the first damaged value of the record `key`, and the request for a copy of it.
pub fn first_damaged_value(
    store: &dyn Read,
    key: &[u8],
) -> Result<Option<(DamagedValue, ValueRequest)>, StorageError> {
    Ok(store.get_partial(key)?.and_then(|record| {
        let value = record.damaged.into_iter().next()?;
        let request = ValueRequest {
            key: key.to_vec(),
            range: value.range(),
            prefix_checksum: checksum(record.bytes.get(..value.range().start)?),
        };
        Some((value, request))
    }))
}

/// Returns the requested value, if `store` has an intact copy from the same write.
pub fn read_value(store: &dyn Read, request: &ValueRequest) -> Result<Option<Bytes>, StorageError> {
    let range = &request.range;
    Ok(store.get_partial(&request.key)?.and_then(|record| {
        let prefix = record.bytes.get(..range.start)?;
        let is_intact = record.damaged.iter().all(|value| value.range() != *range);
        let value = record.bytes.get(range.clone())?;
        (is_intact && checksum(prefix) == request.prefix_checksum)
            .then(|| record.bytes.slice_ref(value))
    }))
}

/// Returns the nodes that may have copies of the values on `node`: those of every zone in which its
/// groups have a voter, and those of its own zone, which store the partners of its mirrors.
///
/// The voters alone would not do. The catalog lists the target of a move, and the damage can keep that
/// move from finishing while the leaving replica has the only other copy.
pub fn value_sources(catalog: &Catalog, node: NodeId) -> BTreeSet<NodeId> {
    let keyspaces = catalog.keyspaces.values();
    let groups = keyspaces.flat_map(|keyspace| &keyspace.groups);
    let has_node = |group: &&GroupRecord| group.voters.iter().any(|voter| voter.node() == node);
    let voters = groups.filter(has_node).flat_map(|group| &group.voters);

    let members = voters.map(|voter| voter.node()).chain([node]);
    let records = members.filter_map(|member| catalog.nodes.get(&member));
    let zones: BTreeSet<_> = records.map(|record| record.zone).collect();
    let sources = catalog.nodes.iter();
    let sources = sources.filter(|(id, record)| **id != node && zones.contains(&record.zone));
    sources.map(|(id, _)| *id).collect()
}
