//! The requests with which one node drives a recovery from the loss of a quorum on the surviving
//! nodes, and their responses. `quorum_recovery` has the protocol.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::Dot;
use serde::{Deserialize, Serialize};

use crate::api::fast_path::LogPosition;
use crate::catalog::NodeRecord;
use crate::catalog::quorum_recovery::RecoveryFence;
use crate::catalog::zone_copies::{RetainedCopyId, RetainedState};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId, ShardId, StoreGeneration};

/// One step of a recovery, for one core of a surviving node. Every step is idempotent, and its
/// response is a [`CoreSurvey`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryRequest {
    /// The target node.
    pub node: NodeId,
    /// The index of the target core.
    pub core: u16,
    /// The revision of the sender's catalog. The response contains the catalog only if it is newer.
    pub known_revision: u64,
    /// The step to perform.
    pub step: RecoveryStep,
}

/// The action of a [`RecoveryRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// Changes nothing.
    Survey,
    /// Stores the fence, and freezes the groups that span zones. Their reported positions are final.
    Fence(RecoveryFence),
    /// Makes the target node the only voter of the control group, and applies the decision.
    Force(Box<RecoveryDecision>),
    /// Changes nothing, and also reports the last transactions of each recovered group.
    ListTransactions,
}

/// The replicas from which the cluster continues.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecoveryDecision {
    /// The fence, which every survivor has stored.
    pub fence: RecoveryFence,
    /// The records of the survivors, in case the control group's unapplied entries remove one.
    pub survivors: BTreeMap<NodeId, NodeRecord>,
    /// The `sync` keyspaces in which every group still has a quorum.
    pub intact: BTreeSet<KeyspaceId>,
    /// The most complete surviving replica of each `sync` group that has one.
    pub replicas: BTreeMap<GroupId, ReplicaId>,
    /// The last write of each `sync` group that a survivor knows to be committed.
    pub last_committed: BTreeMap<GroupId, Dot>,
}

/// The state of one core, as far as a recovery depends on it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CoreSurvey {
    /// The number of cores of the node.
    pub core_count: u16,
    /// The latest fence that the core has stored.
    pub fence: Option<RecoveryFence>,
    /// The round of the latest recovery in the core's catalog.
    pub recovered_round: u64,
    /// The state of the whole node. Only core 0 reports it.
    pub node: Option<NodeSurvey>,
    /// The replicas on the core.
    pub replicas: Vec<ReplicaSurvey>,
    /// The last transactions of each recovered group, if they were requested.
    pub transactions: BTreeMap<GroupId, RecentTransactions>,
}

/// The identity, catalog and contacts of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeSurvey {
    /// The id of the node's store.
    pub store: u128,
    /// The generation of that store, once the node is a member.
    pub generation: Option<StoreGeneration>,
    /// The node's catalog in its stored form, if it is newer than that of the request's sender.
    pub catalog: Option<Bytes>,
    /// The nodes that this node has reached in the last few seconds.
    pub contacts: BTreeSet<NodeId>,
}

/// The Raft state of one replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReplicaSurvey {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// Whether the replica has a complete state machine. A witness has none.
    pub has_data: bool,
    /// Whether the replica is an established leader.
    pub is_leader: bool,
    /// The sets of voters of which a commit needs a majority: two during joint consensus.
    pub voter_sets: Vec<Vec<ReplicaId>>,
    /// The index through which the log is compacted.
    pub compacted: u64,
    /// The last entry that the replica knows to be committed. Its term is 0 if it is unknown.
    pub committed: LogPosition,
    /// The last entry of each term among the later entries.
    pub tail: Vec<LogPosition>,
    /// The last write that the replica has applied, if it has a shard.
    pub last_applied: Option<Dot>,
    /// A wall-clock time by which the replica had all acknowledged writes, or 0 if none is known.
    pub complete_at_ms: u64,
}

/// The last writes of multi-shard transactions in one recovered group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RecentTransactions {
    /// The time from which the list is complete.
    pub since_ms: u64,
    /// The time of the last write that survived in the group.
    pub end_ms: u64,
    /// The group's part of each transaction, by op id.
    pub parts: BTreeMap<u128, TransactionTrace>,
}

/// The surviving part of a multi-shard transaction in one shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TransactionTrace {
    /// The number of shards that took part in the transaction.
    pub shards: u16,
    /// The time at which this part was committed.
    pub at_ms: u64,
    /// The first key that this part wrote.
    pub key: Bytes,
}

impl ReplicaSurvey {
    /// Describes a state of a retained shard. The survey's layout is released, so the state travels
    /// as a replica that has no data and no voters, with its cut as the only entry of its tail.
    pub(crate) fn of_retained(
        ((keyspace, zone), shard, holder): (RetainedCopyId, ShardId, NodeId),
        state: RetainedState,
    ) -> Self {
        let (index, term) = state.cut;
        Self {
            group: GroupId {
                keyspace,
                shard,
                zone,
                epoch: 0,
            },
            replica: ReplicaId::new(holder, 0),
            compacted: state.index,
            tail: vec![LogPosition { term, index }],
            complete_at_ms: state.complete_at_ms,
            ..Self::default()
        }
    }

    /// Returns the arguments of [`Self::of_retained`], if that has created this survey.
    pub(crate) fn as_retained(&self) -> Option<((RetainedCopyId, ShardId, NodeId), RetainedState)> {
        let cut = self
            .tail
            .first()
            .filter(|_| !self.has_data && self.voter_sets.is_empty())?;
        let state = RetainedState {
            cut: (cut.index, cut.term),
            index: self.compacted,
            complete_at_ms: self.complete_at_ms,
        };
        let copy = (self.group.keyspace, self.group.zone);
        Some(((copy, self.group.shard, self.replica.node()), state))
    }

    /// Returns the position of the last entry.
    pub fn last(&self) -> LogPosition {
        self.tail.last().copied().unwrap_or(self.committed)
    }

    /// Returns whether the replica has the committed entry at `position`.
    pub fn contains(&self, position: LogPosition) -> bool {
        let run = self.tail.iter().find(|last| position.index <= last.index);
        position.index <= self.committed.index || run.is_some_and(|last| last.term == position.term)
    }
}
