//! The stored progress of a handover. When an alter replaces a keyspace, each new (successor) Raft
//! group copies the leases and op ids of its shard's old groups.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_storage::Read;
use serde::{Deserialize, Serialize};

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::api::alter_handover::{HandoverPageCursor, LeaseRecordCursor};
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// Maps `[Handover][keyspace][shard]` to a [`HandoverProgress`].
pub struct AlterHandoverKey;

impl AlterHandoverKey {
    /// Returns the storage key of a shard's progress in copying leases and op ids from the keyspace
    /// that it replaces.
    pub fn encode(shard_prefix: ShardPrefix) -> Vec<u8> {
        begin_key(RecordKind::Handover, shard_prefix, 0)
    }

    /// Encodes a shard's progress in copying leases and op ids from the keyspace that it replaces.
    pub fn encode_record(header: RecordHeader, progress: &HandoverProgress) -> Bytes {
        record::encode(FORMAT, header, progress, 256)
    }

    /// Reads a shard's progress in copying leases and op ids from the keyspace that it replaces. A
    /// shard without the record has copied nothing.
    pub fn load(read: &dyn Read, shard_prefix: ShardPrefix) -> Result<HandoverProgress, Error> {
        let store_key = Self::encode(shard_prefix);
        let Some(record) = read.get(&store_key)? else {
            return Ok(HandoverProgress::default());
        };
        let (_, progress) = record::decode(&record, FORMAT).map_err(corruption_at(&store_key))?;
        Ok(progress)
    }
}

/// How far a Raft group that an alter created has copied the leases and op ids of each old group
/// that it replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverProgress {
    /// The sealing round (the alter's attempt to stop writes to the old groups) in which the leases
    /// were copied, or 0.
    pub round: u64,
    /// An upper bound on the lease fencing tokens that the groups being replaced have issued.
    pub token_floor: u64,
    /// For each group being replaced, how far its op ids and leases have been copied. Only groups
    /// that take part in `round` have a lease position.
    pub sources: BTreeMap<GroupId, HandoverPageCursor>,
}

impl HandoverProgress {
    /// Returns the position at which the next page of op ids and leases from the old group `source`
    /// must start. `round` is the alter's attempt to seal the old groups against writes, or 0 while
    /// they still accept writes.
    pub(crate) fn position(&self, source: GroupId, round: u64) -> HandoverPageCursor {
        let stored = self.sources.get(&source).cloned().unwrap_or_default();
        let leases = if round > self.round {
            Some(LeaseRecordCursor::START)
        } else {
            stored.leases.filter(|_| round == self.round)
        };
        HandoverPageCursor { leases, ..stored }
    }

    /// Returns whether all op ids and leases have been copied that the old group `source` had when
    /// it stopped accepting writes in sealing round `round`.
    pub(crate) fn is_complete(&self, source: GroupId, round: u64) -> bool {
        self.position(source, round).leases == Some(LeaseRecordCursor::End)
    }

    /// Starts a sealing round: an attempt to stop writes to the old groups `sources` and copy their
    /// final state. Leases are copied from the start again, and op id positions carry over.
    pub(crate) fn begin_round(&mut self, round: u64, sources: &[GroupId]) {
        self.round = round;
        self.sources.retain(|source, _| sources.contains(source));
        for source in sources {
            self.sources.entry(*source).or_default().leases = Some(LeaseRecordCursor::START);
        }
    }
}
