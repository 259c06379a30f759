//! The replicated state machine of a data group: applies log entries to the state of one shard.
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
//! * a sequence number is consumed exactly when a write takes effect, and the effects of one
//!   incarnation are applied in order and without gaps (protocol rule 8);
//! * all changes of an entry go into one [`Workspace`], so a batch contains either all of them or
//!   none;
//! * each log index is applied once: an entry at or below `ShardMeta`'s applied index changes
//!   nothing.
//!
//! After an error, the workspace contains a partially applied entry and must not be written.
//!
//! Start with `applier` (the context of one entry) and `write` (a client's write). The other
//! modules are:
//! * `records`: stored sibling sets and their indexes;
//! * `maps`, `transactions` and `leases`: the operations of these features;
//! * `sibling_limits`: limits on the number and size of a key's siblings;
//! * `op_ids` and `op_index`: deduplication of retries;
//! * `change_sequence`: change numbers for watchers;
//! * `replication`: the outbox, writes from other zones, anti-entropy and new incarnations;
//! * `cleanup`: expiry and garbage collection;
//! * `seal` and `handover`: the transfer of a shard to its successor when the keyspace is altered.

pub mod anti_entropy;
pub(crate) mod conditions;
pub(crate) mod damaged_values;
pub mod expiry;
pub mod garbage;
mod gone;
pub(crate) mod handover;
pub mod leases;
pub mod lost;
pub mod op_ids;
pub mod outbox;
pub(crate) mod range;
pub mod returned;
pub mod versions;
pub mod whole;

mod changes;
mod crowding;
mod fronts;
mod incarnation;
mod join;
mod living;
mod locks;
mod maps;
mod merge;
mod op_index;
mod retired;
mod seal;
mod step;
mod transact;
mod write;

pub use locks::{Locks, PreparedPart};
pub use transact::Resolved;
pub(crate) use transact::results;

use fronts::Fronts;
use meridian_causal::{Dot, Incarnation, OpId};
use meridian_storage::Read;
use op_index::OpIndex;
use step::Step;

use crate::api::lease::{LeaseChange, LeaseOutcome};
use crate::api::request::Response;
use crate::api::write::{Effect, Waiter};
use crate::config::PlantedBugs;
use crate::error::Error;
use crate::ids::GroupId;
use crate::log::command::{Command, Op, WriteOp, WriteOutcome};
use crate::store::keys::ShardMetaKey;
use crate::store::meta::ShardMeta;
use crate::store::record::Header;
use crate::store::workspace::Workspace;

/// The in-memory state of one replica of a shard.
#[derive(Clone, Debug)]
pub struct Shard {
    group: GroupId,
    meta: ShardMeta,
    locks: Locks,
    op_index: OpIndex,
    fronts: Fronts,
    planted: PlantedBugs,
    /// Op ids recorded at or below this log index are treated as unknown. It is 0 unless a bug is
    /// injected.
    op_ids_lost_through: u64,
}

/// The results of applying one log entry, for the requests and components that wait for it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Applied {
    /// The outcome of each client write.
    pub outcomes: Vec<(Waiter, OpId, WriteOutcome)>,
    /// The effects that were added to the outbox, in order.
    pub effects: Vec<(Dot, Effect)>,
    /// The incarnations whose effects were rejected because of a gap or a running anti-entropy
    /// round. These effects must be requested again.
    pub rewind: Vec<Incarnation>,
    /// Whether an anti-entropy round started or ended.
    pub compare_changed: bool,
    /// Whether the group switched to a new incarnation.
    pub reincarnated: bool,
    /// The outcome of each single-shard transaction, prepare, decision and resolution.
    pub transactions: Vec<(Waiter, Result<Response, Error>)>,
    /// Writes that were blocked by the lock of a prepared transaction and must be proposed again.
    pub locked: Vec<WriteOp>,
    /// The prepared transaction parts that were committed or aborted.
    pub resolved: Vec<Resolved>,
    /// The outcome of each lease operation that has a waiting request.
    pub leases: Vec<(Waiter, LeaseOutcome)>,
    /// The leases that were granted or ended, in order.
    pub lease_changes: Vec<LeaseChange>,
    /// The op ids of the versions that expired.
    pub ended: Vec<OpId>,
}

impl Shard {
    /// Creates an empty shard. Nothing is stored until [`Shard::save`] is called.
    pub fn create(group: GroupId, incarnation: Incarnation, planted: PlantedBugs) -> Self {
        Self {
            group,
            meta: ShardMeta::new(incarnation),
            locks: Locks::default(),
            op_index: OpIndex::default(),
            fronts: Fronts::default(),
            planted,
            op_ids_lost_through: 0,
        }
    }

    /// Loads the shard of `group` from the store. Returns `None` if the shard was never saved.
    pub fn load(
        group: GroupId,
        read: &dyn Read,
        planted: PlantedBugs,
    ) -> Result<Option<Self>, Error> {
        let Some(meta) = load_meta(read, group)? else {
            return Ok(None);
        };
        let op_ids_lost_through = if planted.forget_op_ids_at_restart.is_on() {
            meta.applied
        } else {
            0
        };
        let locks = if planted.forget_locks_at_restart.is_on() {
            Locks::default()
        } else {
            Locks::load(read, group.into())?
        };
        let op_index = OpIndex::load(read, group.into(), &meta)?;
        Ok(Some(Self {
            group,
            meta,
            locks,
            op_index,
            fronts: Fronts::default(),
            planted,
            op_ids_lost_through,
        }))
    }

    /// Returns the group that this shard belongs to.
    pub const fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the injected bugs that are enabled for this shard.
    pub(crate) const fn planted(&self) -> PlantedBugs {
        self.planted
    }

    /// Returns the shard's metadata.
    pub const fn meta(&self) -> &ShardMeta {
        &self.meta
    }

    /// Records that the group's members were changed to match this catalog revision.
    pub(crate) fn members_changed(&mut self, revision: u64) {
        self.meta.members_at = self.meta.members_at.max(revision);
    }

    /// Returns the locks of prepared transactions, and the commit decisions that are still stored.
    pub const fn locks(&self) -> &Locks {
        &self.locks
    }

    /// Applies the log entry at `index` and adds its changes to the workspace. Does nothing if the
    /// entry was already applied.
    pub fn apply(
        &mut self,
        index: u64,
        command: Command,
        work: &mut Workspace<'_>,
    ) -> Result<Applied, Error> {
        if index <= self.meta.applied {
            return Ok(Applied::default());
        }
        self.meta.applied = index;
        self.meta.hlc = self.meta.hlc.max(command.hlc);
        let mut step = Step::new(
            self,
            Header {
                index,
                hlc: command.hlc,
            },
            command.agreed_ms,
            work,
        );
        for op in command.ops {
            if let Op::Merge {
                incarnation,
                first,
                effects,
            } = op
            {
                step.merge(incarnation, first, effects)?;
            } else {
                step.op(&op)?;
            }
        }
        Ok(step.finish())
    }

    /// Advances the applied index past a Raft-internal entry, which contains no command.
    pub fn apply_empty(&mut self, index: u64) {
        self.meta.applied = self.meta.applied.max(index);
    }

    /// Adds the shard's metadata to the workspace. Call this once per turn, after applying the
    /// turn's entries.
    pub fn save(&self, work: &mut Workspace<'_>) {
        work.put(
            ShardMetaKey::encode(self.group),
            ShardMetaKey::encode_record(&self.meta),
        );
    }
}

/// Loads the metadata of a shard. Returns `None` if the shard was never saved.
pub fn load_meta(read: &dyn Read, group: GroupId) -> Result<Option<ShardMeta>, Error> {
    let stored = ShardMetaKey::encode(group);
    let record = read.get(&stored)?;
    record
        .map(|record| ShardMetaKey::decode_record(&stored, &record))
        .transpose()
}

impl Step<'_, '_, '_> {
    fn op(&mut self, op: &Op) -> Result<(), Error> {
        match op {
            Op::Write(write) => self.write(write)?,
            Op::Merge {
                incarnation,
                first,
                effects,
            } => self.merge(*incarnation, *first, effects.clone())?,
            Op::CompareBegin { source, snapshot } => self.compare_begin(*source, snapshot),
            Op::CompareJoin {
                snapshot,
                from,
                to,
                states,
            } => self.compare_join(snapshot, None, (from, to), states)?,
            Op::CompareJoinAt(join) => self.compare_join_at(join)?,
            Op::CompareEnd { snapshot } => self.compare_end(snapshot)?,
            Op::CompareRemember {
                snapshot,
                floor_ms,
                operations,
            } => self.compare_remember(snapshot, *floor_ms, operations)?,
            Op::Trim { through } => self.trim(through)?,
            Op::DropTombstones { keys } => self.drop_tombstones(keys)?,
            Op::EvictOpIds {
                through_index,
                floor_ms,
            } => self.evict_op_ids(*through_index, *floor_ms)?,
            Op::Quarantine {
                incarnation,
                resume,
            } => self.quarantine(*incarnation, *resume),
            Op::TakeIncarnation { old, new } => self.take_incarnation(*old, *new)?,
            Op::Transact(op) => self.transact(op)?,
            Op::Prepare(op) => self.prepare(op)?,
            Op::Decide(op) => self.decide(op)?,
            Op::Resolve(op) => self.resolve(op)?,
            Op::Forget { ids } => self.forget(ids),
            Op::LeaseAcquire(acquire) => self.lease_acquire(acquire)?,
            Op::LeaseEnd { leases, waiter } => self.lease_end(leases, *waiter)?,
            Op::LeasedWrite { lease, home, write } => self.leased_write(lease, *home, write)?,
            Op::LeaseGone { lease } => self.lease_gone(lease)?,
            Op::Expire { keys } => self.expire(keys)?,
            Op::Degrade { short } => self.meta.short = short.iter().copied().collect(),
            Op::Seal { round } => self.seal(*round)?,
            Op::SealKeepingLeases { round } => self.seal_keeping_leases(*round),
            Op::Adopt(op) => self.adopt(op)?,
            Op::Unseal { revision } => self.unseal(*revision),
            Op::Found { base } => self.found(base),
            Op::Rise { level } => self.rise(level.check_known()?),
            Op::Backup(note) => self.backup_noted(note)?,
            Op::Conflicts(conflicts) => self.show(*conflicts),
            Op::DropLost { keys } => self.drop_lost(keys)?,
            Op::Lost { keys } => self.note_lost(keys)?,
            Op::Forgot { before_ms } => self.forgot(*before_ms),
            Op::Fence { incarnation, fence } => self.fence(*incarnation, *fence)?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
