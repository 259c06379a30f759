//! The stored progress of a successor group's handover.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_storage::Read;
use serde::{Deserialize, Serialize};

use super::{RecordKind, ShardPrefix, begin_key, corruption_at};
use crate::api::handover::{HandoverPosition, LeasePosition};
use crate::error::Error;
use crate::ids::GroupId;
use crate::store::record::{self, Header};

const FORMAT: u8 = 1;

/// Maps `[Handover][keyspace][shard]` to a [`HandoverProgress`].
pub struct HandoverKey;

impl HandoverKey {
    /// Returns the storage key of a shard's handover progress.
    pub fn encode(shard_prefix: ShardPrefix) -> Vec<u8> {
        begin_key(RecordKind::Handover, shard_prefix, 0)
    }

    /// Encodes the record of the handover progress.
    pub fn encode_record(header: Header, progress: &HandoverProgress) -> Bytes {
        record::encode(FORMAT, header, progress, 256)
    }

    /// Reads the progress of a shard. A shard without the record has adopted nothing.
    pub fn load(read: &dyn Read, shard_prefix: ShardPrefix) -> Result<HandoverProgress, Error> {
        let store_key = Self::encode(shard_prefix);
        let Some(record) = read.get(&store_key)? else {
            return Ok(HandoverProgress::default());
        };
        let (_, progress) = record::decode(&record, FORMAT).map_err(corruption_at(&store_key))?;
        Ok(progress)
    }
}

/// How far a successor group has adopted the state of each old group of its shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverProgress {
    /// The sealing round that the adopted leases belong to, or 0.
    pub round: u64,
    /// An upper bound of the fencing tokens that the old groups have issued.
    pub token_floor: u64,
    /// The position in each old group. Only groups that take part in `round` have a lease position.
    pub sources: BTreeMap<GroupId, HandoverPosition>,
}

impl HandoverProgress {
    /// Returns the position at which the next page of `source` must start in `round`. Round 0 is
    /// the filling stage.
    pub(crate) fn position(&self, source: GroupId, round: u64) -> HandoverPosition {
        let stored = self.sources.get(&source).cloned().unwrap_or_default();
        let leases = if round > self.round {
            Some(LeasePosition::START)
        } else {
            stored.leases.filter(|_| round == self.round)
        };
        HandoverPosition { leases, ..stored }
    }

    /// Returns whether all state that `source` had when it was sealed in `round` has been adopted.
    pub(crate) fn is_complete(&self, source: GroupId, round: u64) -> bool {
        self.position(source, round).leases == Some(LeasePosition::End)
    }

    /// Starts a sealing round with these old groups. Op id positions carry over.
    pub(crate) fn begin_round(&mut self, round: u64, sources: &[GroupId]) {
        self.round = round;
        self.sources.retain(|source, _| sources.contains(source));
        for source in sources {
            self.sources.entry(*source).or_default().leases = Some(LeasePosition::START);
        }
    }
}
