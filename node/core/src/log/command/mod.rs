//! The commands in the log of a data group. Each command is a list of operations.
//!
//! A leader proposes a command, and every replica applies it. `apply` may depend only on the
//! command and on the shard's state, never on a clock or on randomness (invariant 10).

mod op_size;
mod write_outcome;

use bytes::Bytes;
use meridian_causal::{Content, Dot, Hlc, Incarnation, OpId, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::api::alter_handover::AdoptHandoverOp;
use crate::api::erasure::Removal;
use crate::api::feed::InheritedPage;
use crate::api::lease::{AcquireLeaseOp, LeaseRef};
use crate::api::packed_records::PackedRecords;
use crate::api::request::Write;
use crate::api::stored_reads::ParticipantReads;
use crate::api::transaction::TransactionId;
use crate::api::transaction::WrittenParts;
use crate::api::write::{Effect, ProposalWaiter, WriteIntent};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::indexes::{Index, IndexId};
use crate::error::Error;
use crate::log::outbox_trim::TrimOutboxOp;
use crate::log::two_phase::{DecideOp, PrepareOp, ResolveOp, TransactOp};
use crate::store::record;

pub use write_outcome::WriteOutcome;

/// Format version of a [`Command`] that contains `agreed_ms`, the wall-clock time on which a
/// majority of the nodes agreed.
pub const COMMAND_FORMAT: u8 = 2;

/// Format version of a command that has no majority-agreed wall-clock time (`agreed_ms`). Used
/// below feature level `AGREED_TIME`, and by a leader whose time is not confirmed by a majority of
/// the nodes.
const FORMAT_WITHOUT_TIME: u8 = 1;

/// One entry of a data group's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The leader's hybrid logical clock at the time of the proposal. Strictly increasing along a
    /// log.
    pub hlc: Hlc,
    /// The wall-clock time on which a majority of the nodes agreed at the time of the proposal, in
    /// milliseconds since 1970. `None` if the leader had no such agreement.
    ///
    /// Unlike `hlc`, this time may go backwards, so a clock that was once wrong has no lasting
    /// effect on it.
    #[serde(skip)]
    pub agreed_ms: Option<u64>,
    /// The operations, which are applied in order and atomically.
    pub ops: Vec<Op>,
}

impl Command {
    /// Encodes the command for the log: the format byte, followed by the postcard encoding.
    pub fn encode(&self) -> Vec<u8> {
        let mut entry = Vec::with_capacity(
            self.ops
                .iter()
                .map(Op::encoded_bytes)
                .sum::<usize>()
                .saturating_add(16),
        );
        let Some(agreed_ms) = self.agreed_ms else {
            entry.push(FORMAT_WITHOUT_TIME);
            return record::append(entry, self);
        };
        entry.push(COMMAND_FORMAT);
        record::append(entry, &(agreed_ms, self))
    }

    /// Whether an encoded command begins with the wall-clock time on which a majority of the nodes
    /// agreed.
    pub(crate) fn has_agreed_time(entry: &[u8]) -> bool {
        entry.first() == Some(&COMMAND_FORMAT)
    }

    /// Decodes the output of [`Command::encode`].
    pub fn decode(entry: &[u8]) -> Result<Self, Error> {
        let corruption = |reason: &dyn std::fmt::Display| Error::Corruption {
            detail: format!("cannot decode a log entry: {reason}"),
        };
        match entry.split_first() {
            Some((&FORMAT_WITHOUT_TIME, body)) => {
                record::decode_body(body).map_err(|error| corruption(&error))
            }
            Some((&COMMAND_FORMAT, body)) => {
                let (agreed_ms, command): (u64, Self) =
                    record::decode_body(body).map_err(|error| corruption(&error))?;
                Ok(Self {
                    agreed_ms: Some(agreed_ms),
                    ..command
                })
            }
            Some((format, _)) => Err(corruption(&format!(
                "unsupported format {format} (expected {COMMAND_FORMAT})"
            ))),
            None => Err(corruption(&"the entry is empty")),
        }
    }
}

impl Op {
    /// Returns the op id of the client's write or transaction that this operation executes, if any.
    pub(crate) fn client_op_id(&self) -> Option<OpId> {
        if let Self::Write(write) | Self::LeasedWrite { write, .. } = self {
            Some(write.op_id)
        } else if let Self::Transact(transact) = self {
            Some(transact.op_id)
        } else if let Self::Decide(decide) | Self::DecideWithReads(decide, ..) = self {
            Some(decide.op_id)
        } else {
            None
        }
    }

    /// Returns whether every replica compacts its log when it applies this operation.
    pub(crate) fn is_barrier(&self) -> bool {
        matches!(self, Self::Erase(removal, _) if removal.traces.is_empty())
    }

    /// Returns whether anti-entropy limits how many operations of this kind are unapplied.
    pub(crate) const fn is_paced(&self) -> bool {
        matches!(
            self,
            Self::AntiEntropyJoin { .. }
                | Self::AntiEntropyJoinAt(_)
                | Self::AntiEntropyCopy(_)
                | Self::StagePage(_)
                | Self::InstallPages
                | Self::AntiEntropyOpIds { .. }
                | Self::AntiEntropyEnd { .. }
        )
    }
}

impl Effect {
    /// Whether this replicated write belongs to the same transaction as the `previous` one. Such
    /// writes are sent to other zones together.
    pub fn is_same_transaction(&self, previous: &Self) -> bool {
        self.transaction.is_some() && self.transaction == previous.transaction
    }
}

/// One operation in a data group's Raft log. A log entry holds a list of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Op {
    /// A client's put or delete.
    Write(WriteOp),
    /// Merges consecutive effects that one group of another zone made (protocol rule 8).
    Merge {
        /// The id under which the originating group numbered these writes.
        incarnation: Incarnation,
        /// The sequence number of the first write in `effects`.
        first: u64,
        /// The replicated writes, with the sequence numbers `first, first + 1, …`.
        effects: Vec<Effect>,
    },
    /// Starts an anti-entropy round with the zone `source` (protocol rule 11). Until
    /// [`Op::AntiEntropyEnd`], [`Op::Merge`] is ignored for the incarnations for which the version
    /// vector `snapshot` is ahead of this shard.
    AntiEntropyBegin {
        /// The zone from which this shard catches up.
        source: ZoneId,
        /// The version vector of the snapshot from which the source zone sends its data.
        snapshot: VersionVector,
    },
    /// Merges another zone's complete sibling sets for the keys in `[from, to)` into the local
    /// ones, as a step of anti-entropy. A local key in the range that is not in `states` is joined
    /// with an empty set. Has no effect unless the anti-entropy round `snapshot` is in progress.
    AntiEntropyJoin {
        /// Identifies the anti-entropy round.
        snapshot: VersionVector,
        /// The first key of the range.
        from: Bytes,
        /// The exclusive end of the range. Empty means the end of the shard.
        to: Bytes,
        /// Each key with its encoded sibling set, sorted by key.
        states: Vec<(Bytes, Bytes)>,
    },
    /// Ends an anti-entropy round after every key range is merged. The shard's version vector
    /// becomes the maximum of itself and `snapshot`.
    AntiEntropyEnd {
        /// Identifies the anti-entropy round.
        snapshot: VersionVector,
    },
    /// Drops the writes at or below `through` from the outbox, because every zone has them or the
    /// outbox exceeds its bound.
    TrimOutbox {
        /// The last sequence number to drop, for each incarnation.
        through: VersionVector,
    },
    /// Drops keys that contain only the listed tombstones, which every zone has received (protocol
    /// rule 13).
    DropTombstones {
        /// Each key with the dots of all its tombstones.
        keys: Vec<(Bytes, Vec<Dot>)>,
    },
    /// Evicts the op ids that were recorded at or before the log index `through_index`. The
    /// timestamp below which the shard rejects unknown op ids is first raised to `floor_ms`
    /// (protocol rule 16).
    EvictOpIds {
        /// The op ids that were recorded up to this log index are evicted.
        through_index: u64,
        /// From now on, a write whose op id is unknown and has a timestamp below this gets
        /// `OUTCOME_UNKNOWN`.
        floor_ms: u64,
    },
    /// Records that this group's store was rolled back to an old copy. The group's writes after the
    /// sequence number `resume` were made since the copy was restored, and other zones may have
    /// different writes with the same ids (protocol rule 5).
    Quarantine {
        /// The id under which the group numbered the affected writes. The operation has no effect
        /// if the group now has a different one.
        incarnation: Incarnation,
        /// The sequence number of the group's last write in the old copy of the store.
        resume: u64,
    },
    /// Moves a group whose store was rolled back to the incarnation `new`, together with the writes
    /// that it has made since the rollback.
    TakeIncarnation {
        /// The id under which the group has numbered its writes so far. The operation has no effect
        /// if the group has a different one.
        old: Incarnation,
        /// The id under which the group numbers its writes from now on, as assigned by the control
        /// group.
        new: Incarnation,
    },
    /// Executes a transaction that involves only this shard.
    Transact(Box<TransactOp>),
    /// Prepares this shard's part of a transaction that another shard decides.
    Prepare(Box<PrepareOp>),
    /// Decides a transaction over several shards: executes this shard's part, and records the
    /// decision for the other shards.
    Decide(Box<DecideOp>),
    /// Commits or aborts this shard's prepared part of a transaction.
    Resolve(ResolveOp),
    /// Removes the stored commit decisions of transactions that every participating shard has
    /// applied.
    ForgetDecisions {
        /// The ids of the transaction attempts.
        ids: Vec<TransactionId>,
    },
    /// Requests a lease.
    LeaseAcquire(AcquireLeaseOp),
    /// Ends leases that were released or have expired. Leases that have already ended are ignored.
    LeaseEnd {
        /// The leases to end.
        leases: Vec<LeaseRef>,
        /// The request that waits for the outcome. `None` if the leases expired.
        waiter: Option<ProposalWaiter>,
    },
    /// A client write that is attached to a lease, and is deleted when the lease ends.
    LeasedWrite {
        /// The lease to which the write is attached.
        lease: LeaseRef,
        /// Whether the lease is stored in this shard.
        is_local_lease: bool,
        /// The write.
        write: WriteOp,
    },
    /// Deletes this shard's keys that are attached to a lease of another shard, because that lease
    /// has ended.
    RemoteLeaseEnded {
        /// The lease that has ended.
        lease: LeaseRef,
    },
    /// Stops accepting client writes, because the keyspace is being altered (`shard::alter_seal`).
    /// Proposed repeatedly until no key is attached to a lease.
    Seal {
        /// The alter's sealing round, which identifies one attempt to stop writes and switch to the
        /// new groups ([`Alter::sealing`](crate::catalog::Alter)).
        round: u64,
    },
    /// Resumes accepting client writes after a keyspace alter abandoned its attempt to switch to
    /// the new groups.
    Unseal {
        /// A catalog revision in which the alter's attempt to switch groups is no longer in
        /// progress. The operation has no effect on a shard that stopped accepting writes at this
        /// revision or a later one.
        revision: u64,
    },
    /// Expires versions whose expiry time has passed according to the leader's clock (protocol rule
    /// 4).
    Expire {
        /// Each key with the dots of its expired versions.
        keys: Vec<(Bytes, Vec<Dot>)>,
    },
    /// Relaxes `ack = all` to a quorum while `zones` are unreachable. An empty list restores it
    /// (protocol rule 20).
    Degrade {
        /// The unreachable zones, in ascending order. Writes that normally need an acknowledgement
        /// from every zone succeed without these.
        zones: Vec<ZoneId>,
    },
    /// Adds op ids that the source zone of an anti-entropy round remembers and this shard may not
    /// have. Has no effect unless the anti-entropy round `snapshot` is in progress.
    AntiEntropyOpIds {
        /// Identifies the anti-entropy round.
        snapshot: VersionVector,
        /// The timestamp below which the source zone has evicted op ids. From now on, they count as
        /// evicted in this shard too.
        floor_ms: u64,
        /// Each op id with the record of its operation's result.
        operations: Vec<(Bytes, Bytes)>,
    },
    /// Records that the shard was created by promoting a mirror to home zone, and has all of the
    /// mirror's data. A write beyond `base` that arrives from another zone is one that the mirror
    /// had missed, and is listed as recovered (`shard::replication::recovered_writes`). Has no
    /// effect if the shard already has a base.
    SetPromotionBase {
        /// The version vector of the snapshot that the mirror served when it was promoted.
        base: VersionVector,
    },
    /// Raises this log's feature level to the cluster's. Later entries are applied according to
    /// that level.
    RaiseLevel {
        /// The new feature level.
        level: FeatureLevel,
    },
    /// Like [`Op::AntiEntropyJoin`], but also restores versions that one side expired too early,
    /// from the other side's copy (protocol rule 4).
    AntiEntropyJoinAt(Box<AntiEntropyJoinAtOp>),
    /// Records the start or completion of a backup. Has no effect below the feature level that
    /// introduced backups.
    Backup(BackupEvent),
    /// Sets the conflict policy, which determines the versions that later writes see.
    SetConflictPolicy(ConflictPolicy),
    /// Drops the siblings that lost under last-writer-wins and whose retention time has passed. Has
    /// no effect on other versions.
    DropLwwLosers {
        /// Each key with the dots of the versions to drop.
        keys: Vec<(Bytes, Vec<Dot>)>,
    },
    /// Starts the retention time of siblings that lost under last-writer-wins, once every zone has
    /// the winning version. Has no effect on other versions, or below feature level `AGREED_TIME`.
    MarkLwwLosers {
        /// Each key with the dots of its versions that lost under last-writer-wins.
        keys: Vec<(Bytes, Vec<Dot>)>,
    },
    /// Records that the group may have forgotten earlier operations, because they were executed on
    /// a lost disk or after this store was copied.
    MarkOpIdsLost {
        /// From now on, a write whose op id is unknown and has a timestamp before this gets
        /// `OUTCOME_UNKNOWN`.
        before_ms: u64,
    },
    /// Advances the fencing of a permanently lost zone, which stops this shard from accepting that
    /// zone's writes (`shard::replication::zone_fencing`).
    Fence {
        /// The id under which the lost zone's group last numbered its writes.
        incarnation: Incarnation,
        /// The stage that the fencing has reached.
        stage: ZoneFenceStage,
    },
    /// Stops accepting client writes like [`Op::Seal`], but keys stay attached to their leases,
    /// which the replacement keyspace takes over. Requires feature level `HANDOVER`.
    SealKeepingLeases {
        /// The alter's sealing round, which identifies one attempt to stop writes and switch to the
        /// new groups.
        round: u64,
    },
    /// Stores a page of transaction op ids and leases, copied from a group that this one replaces
    /// in a keyspace alter (`shard::handover`). Requires feature level `HANDOVER`.
    Adopt(Box<AdoptHandoverOp>),
    /// Like [`Op::Decide`], but also stores the reads of the other shards with the transaction's op
    /// id, and tags its writes with the number of written shards. Requires feature level `STORED_RESULTS`.
    DecideWithReads(Box<DecideOp>, Box<ParticipantReads>, WrittenParts),
    /// Like [`Op::TrimOutbox`], but first stores the times of the oldest writes that other zones
    /// are missing (`shard::replication::backlog`). Requires feature level `TRIMMED_WRITES`.
    TrimOutboxKeepingTimes(Box<TrimOutboxOp>),
    /// Like [`Op::Prepare`], if the `otherwise` branch writes another number of shards, which is the
    /// second field. Requires feature level `WRITTEN_PARTS`.
    PrepareBranches(Box<PrepareOp>, u16),
    /// Adds a page of an earlier release's records to the shard's size (`shard::records::live_bytes`).
    /// Requires feature level `LIVE_BYTES`.
    CountLiveBytes,
    /// Like [`Op::AntiEntropyJoinAt`], but does not record the op ids of the versions. It is for a group
    /// that serves no clients before it has fetched all op ids. Requires feature level `INITIAL_COPY`.
    AntiEntropyCopy(Box<AntiEntropyJoinAtOp>),
    /// Removes tombstones that this shard has dropped from the zones that keep them beside a live
    /// sibling. Requires feature level `TOMBSTONE_CHECK`.
    RemoveStrandedTombstones {
        /// The key and the dot of each tombstone.
        tombstones: Vec<(Bytes, Dot)>,
    },
    /// Stores a page of keys, which has no effect until [`Op::InstallPages`]. Requires feature level
    /// `BULK_PAGES`.
    StagePage(Box<StagePageOp>),
    /// Adds the keys of the staged pages to the shard. It is alone in its entry, which a replica applies
    /// only after it has loaded those keys in the background. Requires feature level `BULK_PAGES`.
    InstallPages,
    /// Stores a page of the predecessor's history for watchers. Requires feature level `CHANGE_FEED`.
    Inherit(Box<InheritedPage>),
    /// Discards those pages. Requires feature level `CHANGE_FEED`.
    DropInheritance,
    /// Removes traces of erased keys (`shard::erasure`). Requires feature level `ERASURE`.
    Erase(Box<Removal>, ProposalWaiter),
    /// Replaces the shard's secondary indexes with those of the catalog. Requires feature level `INDEXES`.
    SetIndexes {
        /// The catalog's revision. An older one than the shard has seen is ignored.
        revision: u64,
        /// The indexes, in the order of their names.
        indexes: Vec<Index>,
    },
    /// Adds keys to an unfinished index, from its cursor on. Requires feature level `INDEXES`.
    BuildIndex {
        /// The index.
        id: IndexId,
        /// The number of keys. If fewer remain, the index is complete.
        keys: u32,
    },
}

/// A page of a bulk copy (`shard::staged_pages`).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StagePageOp {
    /// The copy that the page belongs to.
    pub origin: PageOrigin,
    /// Keys with their encoded sibling sets, sorted by key.
    pub records: PackedRecords,
}

/// The source of a staged page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PageOrigin {
    /// The anti-entropy round with this snapshot.
    Round(VersionVector),
    /// The sorted stream of a restore. The fields are those of its
    /// [`RestorePage`](crate::api::backup::RestorePage).
    Restore {
        /// Identifies the stream.
        nonce: u64,
        /// The number of the first key.
        first: u64,
        /// The last dot of each incarnation in the page.
        through: VersionVector,
    },
}

/// A stage in fencing off the writes of a zone that is permanently lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ZoneFenceStage {
    /// The lost zone's writes are no longer accepted, except through anti-entropy with the
    /// surviving zones. The sequence number of its last surviving write is not known yet.
    Open,
    /// This shard has every write of the lost zone that survived anywhere, so that zone's entry in
    /// the version vector is final.
    Final,
    /// All remaining zones have the lost zone's surviving writes, and nothing is retained for the
    /// lost zone. Has no effect before [`ZoneFenceStage::Final`].
    Released,
}

/// Notifies a shard that a backup has started or completed. This controls the shard's log of
/// deleted keys, which incremental backups read (`shard::cleanup::deletion_log`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupEvent {
    /// A backup has started. Deleted keys are logged from now on.
    Started,
    /// A backup has completed.
    Completed {
        /// The shard stops remembering the keys that were deleted up to this Raft log index.
        through: u64,
        /// The point in time that the backup captured, in milliseconds since 1970.
        cut_ms: u64,
    },
}

/// A step of anti-entropy: another zone's complete sibling sets for a key range, with the time that
/// determines which versions one side expired too early.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AntiEntropyJoinAtOp {
    /// The wall-clock time on which a majority of the nodes agreed. Versions that expire after it
    /// should still be live.
    pub expires_after_ms: u64,
    /// Identifies the anti-entropy round.
    pub snapshot: VersionVector,
    /// The first key of the range.
    pub from: Bytes,
    /// The exclusive end of the range. Empty means the end of the shard.
    pub to: Bytes,
    /// Each key with its encoded sibling set, sorted by key.
    pub states: Vec<(Bytes, Bytes)>,
}

/// A client write as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriteOp {
    /// The key.
    pub key: Bytes,
    /// The value, or a tombstone for a delete.
    pub content: Content,
    /// The versions that the write replaces, and its condition.
    pub intent: WriteIntent,
    /// The op id, which makes retries take effect only once.
    pub op_id: OpId,
    /// Absolute wall-clock milliseconds at which the version expires.
    pub expires_at_ms: Option<u64>,
    /// The request that waits for the outcome. Replicas on other nodes ignore it.
    pub waiter: ProposalWaiter,
}

impl WriteOp {
    /// Creates the log operation for a client's `write`, whose outcome goes to `waiter`.
    pub(crate) fn new(write: Write, waiter: ProposalWaiter) -> Self {
        Self {
            key: write.key,
            content: write.content,
            intent: write.intent,
            op_id: write.op_id,
            expires_at_ms: write.expires_at_ms,
            waiter,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::ids::RequestId;
    use meridian_causal::CausalContext;
    use meridian_causal::TransactionTag;
    use proptest::prelude::*;

    fn write(key: Bytes, value: Option<Bytes>, intent: WriteIntent) -> Op {
        Op::Write(WriteOp {
            key,
            content: value.map_or(Content::Tombstone, Content::Value),
            intent,
            op_id: OpId {
                stamp_ms: 7,
                id: u128::MAX,
            },
            expires_at_ms: Some(9),
            waiter: ProposalWaiter {
                node: NodeId(3),
                boot: 4,
                ticket: RequestId(5),
            },
        })
    }

    fn leased_write(lease: LeaseRef, key: Bytes) -> Op {
        let Op::Write(write) = write(key.clone(), Some(key), WriteIntent::Blind) else {
            panic!("a write is a write");
        };
        Op::LeasedWrite {
            lease,
            is_local_lease: true,
            write,
        }
    }

    fn every_op(key: &Bytes, counter: u64) -> Vec<Op> {
        let incarnation = Incarnation::new(ZoneId(2), counter);
        let dot = Dot::new(incarnation, counter.max(1));
        let snapshot = VersionVector::from_iter([(incarnation, counter.max(1))]);
        let context = CausalContext::from_dot(dot);
        let effect = Effect {
            key: key.clone(),
            content: Content::Value(key.clone()),
            replaced: context.clone(),
            written_at: Hlc(counter),
            expires_at_ms: None,
            op_id: None,
            transaction: Some(TransactionTag { id: 1, parts: 2 }),
        };
        let (from, to, states) = (key.clone(), Bytes::new(), vec![(key.clone(), key.clone())]);
        [
            write(key.clone(), None, WriteIntent::Blind),
            write(
                key.clone(),
                Some(key.clone()),
                WriteIntent::Context(context.clone()),
            ),
            write(
                key.clone(),
                Some(Bytes::new()),
                WriteIntent::IfContext(context),
            ),
            Op::Merge {
                incarnation,
                first: counter,
                effects: vec![effect],
            },
            Op::AntiEntropyBegin {
                source: ZoneId(1),
                snapshot: snapshot.clone(),
            },
            Op::AntiEntropyJoin {
                snapshot: snapshot.clone(),
                from,
                to,
                states,
            },
            Op::AntiEntropyEnd {
                snapshot: snapshot.clone(),
            },
            Op::AntiEntropyOpIds {
                snapshot: snapshot.clone(),
                floor_ms: counter,
                operations: vec![(key.clone(), key.clone())],
            },
            Op::TrimOutbox { through: snapshot },
            Op::DropTombstones {
                keys: vec![(key.clone(), vec![dot])],
            },
            Op::EvictOpIds {
                through_index: counter,
                floor_ms: counter,
            },
            Op::Quarantine {
                incarnation,
                resume: counter,
            },
            Op::TakeIncarnation {
                old: incarnation,
                new: incarnation,
            },
        ]
        .into_iter()
        .chain(later_ops(key, counter, dot))
        .collect()
    }

    fn later_ops(key: &Bytes, counter: u64, dot: Dot) -> Vec<Op> {
        let lease = LeaseRef {
            name: key.clone(),
            token: counter,
        };
        vec![
            Op::LeaseAcquire(AcquireLeaseOp {
                name: key.clone(),
                ttl_ms: counter,
                owner: u128::MAX,
                waiter: ProposalWaiter::default(),
            }),
            Op::LeaseEnd {
                leases: vec![lease.clone(), lease.clone()],
                waiter: Some(ProposalWaiter::default()),
            },
            leased_write(lease.clone(), key.clone()),
            Op::RemoteLeaseEnded { lease },
            Op::Expire {
                keys: vec![(key.clone(), vec![dot, dot])],
            },
            Op::RaiseLevel {
                level: FeatureLevel::NEWEST,
            },
            Op::Backup(BackupEvent::Started),
            Op::SetConflictPolicy(ConflictPolicy::Newest { keep_ms: counter }),
            Op::DropLwwLosers {
                keys: vec![(key.clone(), vec![dot, dot])],
            },
            Op::MarkLwwLosers {
                keys: vec![(key.clone(), vec![dot, dot])],
            },
            Op::MarkOpIdsLost { before_ms: counter },
            Op::Fence {
                incarnation: dot.incarnation,
                stage: ZoneFenceStage::Released,
            },
            Op::Backup(BackupEvent::Completed {
                through: counter,
                cut_ms: counter,
            }),
            Op::AntiEntropyJoinAt(Box::new(AntiEntropyJoinAtOp {
                expires_after_ms: counter,
                snapshot: VersionVector::from_iter([(dot.incarnation, dot.counter)]),
                from: key.clone(),
                to: key.clone(),
                states: vec![(key.clone(), key.clone())],
            })),
        ]
    }

    proptest! {
        #[test]
        fn command_round_trips_and_a_truncated_one_is_rejected(
            key in prop::collection::vec(any::<u8>(), 0..40), counter: u64, agreed_ms: Option<u64>,
        ) {
            let command = Command { hlc: Hlc(counter), agreed_ms, ops: every_op(&Bytes::from(key), counter) };
            let entry = command.encode();
            prop_assert_eq!(Command::decode(&entry), Ok(command));
            for end in 0..entry.len() {
                let cut = Command::decode(&entry[..end]);
                let refused = matches!(cut, Err(Error::Corruption { .. }));
                prop_assert!(refused);
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(mut entry: Vec<u8>) {
            let _decided = Command::decode(&entry).is_ok();
            if let Some(format) = entry.first_mut() {
                *format = COMMAND_FORMAT;
            }
            let _decided = Command::decode(&entry).is_ok();
        }
    }

    #[test]
    fn entry_with_an_unknown_format_or_trailing_bytes_is_rejected() {
        let detail = "cannot decode a log entry: unsupported format 9 (expected 2)".to_owned();
        assert_eq!(
            Command::decode(&[9, 1, 1]),
            Err(Error::Corruption { detail })
        );
        let mut trailing = Command {
            hlc: Hlc(1),
            agreed_ms: None,
            ops: vec![],
        }
        .encode();
        trailing.push(0);
        assert!(Command::decode(&trailing).is_err());
    }

    #[test]
    fn estimated_op_size_is_a_close_upper_bound() {
        for op in every_op(&Bytes::from(vec![1; 500]), 1 << 40) {
            let bytes = Command {
                hlc: Hlc(u64::MAX),
                agreed_ms: Some(u64::MAX),
                ops: vec![op.clone()],
            }
            .encode()
            .len();
            assert!(
                (bytes..bytes + 250).contains(&op.encoded_bytes()),
                "{:.40}",
                format!("{op:?}")
            );
        }
    }
}
