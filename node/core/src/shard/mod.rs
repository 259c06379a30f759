//! The replicated state machine of a shard: applies the entries of its Raft log to its stored
//! state.
//!
//! [`Shard::apply`] is a function of (state, entry), so it has the same result on every replica
//! (invariant 10). This module also has the read-only queries with which replication decides which
//! data to send, drop, evict and compare.
//!
//! The module does not depend on Raft or on messages, and its only source of time is the command
//! that it applies. Other modules decide which operations a leader proposes. Applying any operation
//! preserves the invariants below.
//!
//! Invariants:
//! * a sequence number is consumed exactly when a write takes effect, and the writes of one
//!   incarnation are applied in order and without gaps (protocol rule 8);
//! * all changes of an entry go into one [`WriteWorkspace`] (a buffer of pending store writes), so a
//!   batch contains either all of them or none;
//! * each log index is applied once: an entry at or below `ShardMeta`'s applied index changes
//!   nothing.
//!
//! After an error, the workspace contains a partially applied entry and must not be written.
//!
//! Start with `applier` (the context of one entry) and `write` (a client's write). The other
//! modules are:
//! * `records`: stored sibling sets and their indexes;
//! * `indexes`: the entries of secondary indexes;
//! * `maps`, `transactions` and `leases`: the operations of these features;
//! * `sibling_limits`: limits on the number and size of a key's siblings;
//! * `op_ids`, `op_id_index`, `op_id_import` and `stored_results`: retries and their results;
//! * `change_sequence`: change numbers for watchers;
//! * `replication`: writes to and from other zones, anti-entropy and new incarnations;
//! * `cleanup`: expiry and garbage collection;
//! * `erasure`: the removal of all traces of a prefix;
//! * `alter_seal` and `handover`: the transfer of a shard to its replacement when the keyspace is
//!   altered.

pub mod cleanup;
pub(crate) mod handover;
pub(crate) mod indexes;
pub mod leases;
pub(crate) mod loaded_pages;
pub mod op_ids;
pub(crate) mod page_load;
pub mod records;
pub mod replication;
pub(crate) mod transactions;

mod alter_seal;
mod applier;
#[cfg(any(test, feature = "injected-bugs"))]
mod audit;
mod change_sequence;
pub(crate) mod erasure;
mod inherited_history;
mod maps;
mod op_id_import;
mod op_id_index;
mod sibling_limits;
mod staged_pages;
mod stored_results;
mod sum_bounds;
mod write;
pub(crate) mod write_size;

pub use transactions::commit::ResolvedTxnPart;
pub(crate) use transactions::commit::action_results;
pub use transactions::locks::{PreparedPart, ShardLocks};

use applier::Applier;
use cleanup::index_watermarks::LowWatermarks;
use loaded_pages::LoadedPages;
use meridian_causal::{Dot, Incarnation, OpId};
use meridian_storage::Read;
use op_id_index::OpIdIndex;

use crate::api::lease::{LeaseChange, LeaseOutcome};
use crate::api::request::Response;
use crate::api::stored_reads::ParticipantReads;
use crate::api::write::{Effect, ProposalWaiter};
use crate::config::InjectedBugs;
use crate::error::Error;
use crate::ids::GroupId;
use crate::log::command::{Command, Op, WriteOp, WriteOutcome};
use crate::shard::replication::anti_entropy_join::JoinOptions;
use crate::store::keys::ShardMetaKey;
use crate::store::meta::ShardMeta;
use crate::store::record::RecordHeader;
use crate::store::write_workspace::WriteWorkspace;

/// The in-memory state of one replica of a shard.
#[derive(Clone, Debug)]
pub struct Shard {
    group: GroupId,
    meta: ShardMeta,
    locks: ShardLocks,
    op_index: OpIdIndex,
    watermarks: LowWatermarks,
    injected_bugs: InjectedBugs,
    /// Op ids recorded at or below this log index are treated as unknown. It is 0 unless a test
    /// injects a bug.
    op_ids_lost_through: u64,
    /// The result of the load for the next entry, if that installs the staged pages.
    pub(crate) loaded: Option<Box<LoadedPages>>,
}

/// The results of applying one log entry, for the requests and components that wait for it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EntryResults {
    /// The outcome of each client write.
    pub outcomes: Vec<(ProposalWaiter, OpId, WriteOutcome)>,
    /// The committed writes that were queued for replication to other zones, in order, each with
    /// its unique id.
    pub effects: Vec<(Dot, Effect)>,
    /// The incarnations whose replicated writes were rejected because of a gap or a running
    /// anti-entropy round. These writes must be requested again.
    pub rewind_incarnations: Vec<Incarnation>,
    /// Whether an anti-entropy round started or ended.
    pub anti_entropy_changed: bool,
    /// Whether the group switched to a new incarnation after its store was rolled back.
    pub reincarnated: bool,
    /// The outcome of each single-shard transaction, of each two-phase commit step (prepare,
    /// decision or resolution), and of each step of an erasure.
    pub transactions: Vec<(ProposalWaiter, Result<Response, Error>)>,
    /// Writes that were blocked by the lock of a prepared transaction and must be proposed again.
    pub blocked_writes: Vec<WriteOp>,
    /// This shard's parts of two-phase commit transactions that the entry committed or aborted.
    pub resolved_parts: Vec<ResolvedTxnPart>,
    /// The outcome of each lease operation that has a waiting request.
    pub leases: Vec<(ProposalWaiter, LeaseOutcome)>,
    /// The leases that were granted or ended, in order.
    pub lease_changes: Vec<LeaseChange>,
    /// The op ids of the writes whose versions expired.
    pub expired_op_ids: Vec<OpId>,
    /// The store keys that a load wrote for the entry, if the simulator observes them.
    pub loaded_keys: Vec<bytes::Bytes>,
}

impl Shard {
    /// Creates an empty shard. Nothing is stored until [`Shard::save`] is called.
    pub fn create(group: GroupId, incarnation: Incarnation, injected_bugs: InjectedBugs) -> Self {
        Self {
            group,
            meta: ShardMeta::new(incarnation),
            locks: ShardLocks::default(),
            op_index: OpIdIndex::default(),
            watermarks: LowWatermarks::default(),
            injected_bugs,
            op_ids_lost_through: 0,
            loaded: None,
        }
    }

    /// Loads the shard of `group` from the store. Returns `None` if the shard was never saved.
    pub fn load(
        group: GroupId,
        read: &dyn Read,
        injected_bugs: InjectedBugs,
    ) -> Result<Option<Self>, Error> {
        let Some(meta) = load_meta(read, group)? else {
            return Ok(None);
        };
        let op_ids_lost_through = if injected_bugs.forget_op_ids_at_restart.is_on() {
            meta.applied
        } else {
            0
        };
        let locks = if injected_bugs.forget_locks_at_restart.is_on() {
            ShardLocks::default()
        } else {
            ShardLocks::load(read, group.into())?
        };
        let op_index = OpIdIndex::load(read, group.into(), &meta)?;
        Ok(Some(Self {
            group,
            meta,
            locks,
            op_index,
            watermarks: LowWatermarks::default(),
            injected_bugs,
            op_ids_lost_through,
            loaded: None,
        }))
    }

    /// Returns the group that this shard belongs to.
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the deliberate bugs that a test has enabled for this shard.
    pub(crate) const fn injected_bugs(&self) -> InjectedBugs {
        self.injected_bugs
    }

    /// Returns the shard's metadata.
    pub const fn meta(&self) -> &ShardMeta {
        &self.meta
    }

    /// Records that the Raft group's members were changed to match this revision of the catalog.
    pub(crate) fn record_membership_change(&mut self, revision: u64) {
        self.meta.members_revision = self.meta.members_revision.max(revision);
    }

    /// Returns the locks of prepared transactions, and the commit decisions that are still stored.
    pub const fn locks(&self) -> &ShardLocks {
        &self.locks
    }

    /// Applies the log entry at `index` and adds its changes to the pending store writes in `work`.
    /// Does nothing if the entry was already applied.
    pub fn apply(
        &mut self,
        index: u64,
        command: Command,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<EntryResults, Error> {
        if index <= self.meta.applied {
            return Ok(EntryResults::default());
        }
        self.meta.applied = index;
        self.meta.hlc = self.meta.hlc.max(command.hlc);
        let loaded = self.loaded.take();
        let mut applier = Applier::new(
            self,
            RecordHeader {
                index,
                hlc: command.hlc,
            },
            command.agreed_ms,
            work,
        );
        if let Some(loaded) = loaded {
            applier.install_pages(*loaded)?;
        }
        for op in command.ops {
            if let Op::Merge {
                incarnation,
                first,
                effects,
            } = op
            {
                applier.merge_effects(incarnation, first, effects)?;
            } else {
                applier.apply_op(&op)?;
            }
        }
        indexes::maintenance::write_changes(&mut applier)?;
        Ok(applier.finish())
    }

    /// Advances the applied index past a Raft-internal entry, which contains no command.
    pub fn apply_empty(&mut self, index: u64) {
        self.meta.applied = self.meta.applied.max(index);
    }

    /// Adds the shard's metadata to the pending store writes in `work`. Call this once per turn,
    /// after applying the turn's entries.
    pub fn save(&self, work: &mut WriteWorkspace<'_>) {
        work.put(
            ShardMetaKey::encode(self.group),
            ShardMetaKey::encode_record(&self.meta),
        );
    }
}

/// Loads the metadata of a shard. Returns `None` if the shard was never saved.
pub fn load_meta(read: &dyn Read, group: GroupId) -> Result<Option<ShardMeta>, Error> {
    let store_key = ShardMetaKey::encode(group);
    let record = read.get(&store_key)?;
    record
        .map(|record| ShardMetaKey::decode_record(&store_key, &record))
        .transpose()
}

impl Applier<'_, '_, '_> {
    #[expect(clippy::too_many_lines, reason = "one arm for each operation")]
    fn apply_op(&mut self, op: &Op) -> Result<(), Error> {
        match op {
            Op::Write(write) => self.apply_write(write)?,
            Op::Merge {
                incarnation,
                first,
                effects,
            } => self.merge_effects(*incarnation, *first, effects.clone())?,
            Op::AntiEntropyBegin { source, snapshot } => {
                self.begin_anti_entropy(*source, snapshot)?;
            }
            Op::AntiEntropyJoin {
                snapshot,
                from,
                to,
                states,
            } => self.join_range(snapshot, JoinOptions::default(), (from, to), states)?,
            Op::AntiEntropyJoinAt(join) => self.join_range_at(join, false)?,
            Op::AntiEntropyCopy(join) => self.join_range_at(join, true)?,
            Op::AntiEntropyEnd { snapshot } => self.finish_anti_entropy(snapshot)?,
            Op::AntiEntropyOpIds {
                snapshot,
                floor_ms,
                operations,
            } => self.join_op_ids(snapshot, *floor_ms, operations)?,
            Op::TrimOutbox { through } => self.trim_outbox(through)?,
            Op::TrimOutboxKeepingTimes(op) => self.trim_outbox_keeping_times(op)?,
            Op::DropTombstones { keys } => self.drop_tombstones(keys)?,
            Op::EvictOpIds {
                through_index,
                floor_ms,
            } => self.evict_op_ids(*through_index, *floor_ms)?,
            Op::Quarantine {
                incarnation,
                resume,
            } => self.enter_quarantine(*incarnation, *resume),
            Op::TakeIncarnation { old, new } => self.switch_incarnation(*old, *new)?,
            Op::Transact(op) => self.apply_transaction(op)?,
            Op::Prepare(op) => self.apply_prepare(op, None)?,
            Op::PrepareBranches(op, parts) => self.apply_prepare(op, Some(*parts))?,
            Op::Decide(op) => self.apply_decision(op, &ParticipantReads::default(), None)?,
            Op::DecideWithReads(op, reads, parts) => {
                self.apply_decision(op, reads, Some(*parts))?;
            }
            Op::Resolve(op) => self.apply_resolution(op)?,
            Op::ForgetDecisions { ids } => self.remove_decisions(ids),
            Op::LeaseAcquire(acquire) => self.acquire_lease(acquire)?,
            Op::LeaseEnd { leases, waiter } => self.end_leases(leases, *waiter)?,
            Op::LeasedWrite {
                lease,
                is_local_lease: home,
                write,
            } => self.apply_leased_write(lease, *home, write)?,
            Op::RemoteLeaseEnded { lease } => self.clean_up_ended_lease(lease)?,
            Op::Expire { keys } => self.expire_keys(keys)?,
            Op::Degrade { zones: short } => {
                self.meta.degraded_zones = short.iter().copied().collect();
            }
            Op::Seal { round } => self.seal(*round)?,
            Op::SealKeepingLeases { round } => self.seal_keeping_leases(*round),
            Op::Adopt(op) => self.adopt_page(op)?,
            Op::Inherit(page) => self.inherit_page(page)?,
            Op::DropInheritance => self.restart_history(None)?,
            Op::Erase(removal, waiter) => erasure::apply(self, removal, *waiter)?,
            Op::Unseal { revision } => self.unseal(*revision),
            Op::SetPromotionBase { base } => self.set_promotion_base(base),
            Op::RaiseLevel { level } => self.raise_feature_level(level.check_supported()?)?,
            Op::Backup(note) => self.apply_backup_note(note)?,
            Op::SetConflictPolicy(conflicts) => self.set_conflict_policy(*conflicts),
            Op::RemoveStrandedTombstones { tombstones } => {
                self.remove_stranded_tombstones(tombstones)?;
            }
            Op::DropLwwLosers { keys } => self.drop_losers(keys)?,
            Op::MarkLwwLosers { keys } => self.start_loser_retention(keys)?,
            Op::MarkOpIdsLost { before_ms } => self.mark_op_ids_lost(*before_ms),
            Op::StagePage(op) => self.stage_page(op),
            Op::InstallPages => assert!(
                self.meta.staged.pages == 0,
                "internal error: staged pages were installed before they were loaded"
            ),
            Op::CountLiveBytes => self.count_live_bytes()?,
            Op::SetIndexes { revision, indexes } => {
                indexes::build::set_indexes(self, *revision, indexes)?;
            }
            Op::BuildIndex { id, keys } => indexes::build::add_keys(self, *id, *keys)?,
            Op::Fence {
                incarnation,
                stage: fence,
            } => self.apply_fence(*incarnation, *fence)?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
