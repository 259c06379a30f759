//! A node's search for the traces of a prefix in its own store, and the report that results from it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_storage::{KeyRange, Read};
use serde::{Deserialize, Serialize};

use super::{ErasureStage, index_entries, key_records, other_records};
use crate::api::erasure::{EraseRequest, Removal, Trace};
use crate::catalog::{Catalog, Keyspace};
use crate::error::Error;
use crate::ids::{GroupId, ShardId};
use crate::limits::{ERASURE_LISTED_BYTES_MAX, ERASURE_OP_TRACES_MAX};
use crate::shard::load_meta;
use crate::store::keys::raft_log::{RaftEntryKey, RaftStateKey};
use crate::store::keys::{RecordKind, ShardPrefix, keyspace_range};

/// The report of one node on one round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSurvey {
    /// Whether the node's catalog has another copy of the keyspace. See [`has_other_copies`].
    pub has_other_copies: bool,
    /// The findings in each shard.
    pub shards: BTreeMap<ShardId, ShardSurvey>,
    /// The log of each replica, as of before the round's barrier.
    pub logs: BTreeMap<GroupId, ReplicaLog>,
}

/// The traces in a node's replica or mirror of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSurvey {
    /// The number of live keys in the replica.
    pub live_keys: u64,
    /// The time of the newest live version.
    pub written_ms: u64,
    /// The number of records that the stage `Keys` removes or waits for.
    pub key_records: u64,
    /// The number of other records. They are counted only after that stage.
    pub other_records: u64,
    /// The first traces that a log entry can remove. They stay on the node.
    #[serde(skip)]
    pub(super) traces: Vec<Trace>,
    #[serde(skip)]
    listed_bytes: usize,
}

/// The state of a replica's Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLog {
    /// The replica neither stores nor needs any entry up to this index.
    pub compacted: u64,
    /// The index of the barrier that the replica has committed as the leader.
    pub barrier: Option<u64>,
}

impl ShardSurvey {
    pub(super) fn list(&mut self, trace: Trace) {
        if self.listed_bytes < ERASURE_LISTED_BYTES_MAX {
            self.listed_bytes += trace.size_bytes();
            self.traces.push(trace);
        }
    }

    /// Returns whether no trace was found.
    pub const fn is_clean(&self) -> bool {
        self.key_records == 0 && self.other_records == 0
    }

    /// Removes the listed traces, and returns the requests that this node must send to the shard, in order. A follower
    /// sends only the traces that the leader may not have.
    pub fn take_requests(
        &mut self,
        shard: ShardPrefix,
        prefix: &Bytes,
        stage: ErasureStage,
        is_leader: bool,
    ) -> Vec<EraseRequest> {
        let mut traces = std::mem::take(&mut self.traces);
        traces.retain(|trace| is_leader || matches!(trace, Trace::IndexEntry(..)));
        let removals = traces.chunks(ERASURE_OP_TRACES_MAX).map(|traces| Removal {
            prefix: prefix.clone(),
            traces: traces.to_vec(),
        });
        let barrier =
            (is_leader && stage == ErasureStage::Logs && self.is_clean()).then(Removal::default);

        let request = |removal| EraseRequest {
            keyspace: shard.keyspace,
            shard: shard.shard,
            removal,
        };
        removals.chain(barrier).map(request).collect()
    }
}

/// Returns whether an alter or a promotion of `keyspace` is unfinished, or a zone retains an earlier copy of it.
pub fn has_other_copies(catalog: &Catalog, keyspace: &Keyspace) -> bool {
    let is_relative = |other: &Keyspace| {
        other.lineage == keyspace.lineage && other.id != keyspace.id && !other.groups.is_empty()
    };
    catalog.keyspaces.values().any(is_relative)
        || catalog
            .copies
            .retained_of(keyspace.lineage)
            .next()
            .is_some()
}

/// Finds the traces of `prefix` in a shard. `read` must be a view. An empty prefix has none.
pub fn survey_shard(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    stage: ErasureStage,
) -> Result<ShardSurvey, Error> {
    let mut survey = ShardSurvey::default();
    if prefix.is_empty() {
        return Ok(survey);
    }

    key_records::find(read, shard, prefix, &mut survey)?;
    if survey.key_records == 0 {
        index_entries::find(read, shard, prefix, &mut survey)?;
    }
    if stage != ErasureStage::Keys && survey.key_records == 0 {
        other_records::find(read, shard, prefix, &mut survey)?;
    }
    Ok(survey)
}

/// Returns the logs of the replicas of `keyspace` that a node in `zone` stores.
pub fn survey_logs(
    read: &dyn Read,
    keyspace: &Keyspace,
    zone: ZoneId,
) -> Result<BTreeMap<GroupId, ReplicaLog>, Error> {
    let mut logs = BTreeMap::new();
    let states = keyspace_range(RecordKind::RaftState, keyspace.id);
    visit(read, &states, |store_key, _| {
        let group = RaftStateKey::group(store_key)?;
        let mut compacted = if keyspace.policy.witness == Some(zone) {
            u64::MAX
        } else {
            // The rest of an anti-entropy round comes from a view, which may predate the deletes.
            let meta = load_meta(read, group)?.filter(|meta| meta.anti_entropy.is_none());
            meta.map_or(0, |meta| meta.applied)
        };
        if let Some(entry) = first_key(read, &RaftEntryKey::all(group))? {
            compacted = compacted.min(RaftEntryKey::index(&entry)?.saturating_sub(1));
        }

        let barrier = None;
        logs.insert(group, ReplicaLog { compacted, barrier });
        Ok(())
    })?;
    Ok(logs)
}

/// Calls `on_record` for each record in a range, until it fails. Large values are not read.
pub(super) fn visit(
    read: &dyn Read,
    (from, to): &KeyRange,
    mut on_record: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut outcome = Ok(());
    read.scan_without_values(from, to, &mut |store_key, record, _| {
        outcome = on_record(store_key, record);
        if outcome.is_ok() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    outcome
}

pub(super) fn first_key(read: &dyn Read, (from, to): &KeyRange) -> Result<Option<Vec<u8>>, Error> {
    let mut first = None;
    read.scan_without_values(from, to, &mut |store_key, _, _| {
        first = Some(store_key.to_vec());
        ControlFlow::Break(())
    })?;
    Ok(first)
}
