//! The context in which the operations of one log entry are applied.

use bytes::Bytes;
use meridian_causal::{Dot, SiblingSet};
use meridian_storage::Read;

use super::damaged_values::DamagedValues;
use super::fronts::Fronts;
use super::op_index::OpIndex;
use super::versions::Facts;
use super::{Applied, Locks, Shard};
use crate::api::write::Effect;
use crate::config::PlantedBugs;
use crate::error::Error;
use crate::store::keys::{self, OpOrder, OpOrderKey, Parts, Place};
use crate::store::meta::ShardMeta;
use crate::store::record::Header;
use crate::store::workspace::Workspace;

/// Applies one log entry. It borrows the shard's state and the workspace, and collects the entry's
/// results.
///
/// The methods for each kind of operation are in the module for that operation.
pub(super) struct Step<'s, 'w, 'e> {
    pub(super) place: Place,
    pub(super) epoch: u32,
    pub(super) header: Header,
    /// The agreed time, on which most nodes' clocks agreed when the entry was proposed. `None` if
    /// that time was uncertain.
    pub(super) agreed_ms: Option<u64>,
    pub(super) planted: PlantedBugs,
    pub(super) op_ids_lost_through: u64,
    pub(super) meta: &'s mut ShardMeta,
    pub(super) locks: &'s mut Locks,
    pub(super) op_index: &'s mut OpIndex,
    pub(super) fronts: &'s mut Fronts,
    pub(super) work: &'w mut Workspace<'e>,
    pub(super) applied: Applied,
    /// The op ids that this entry has recorded so far.
    pub(super) entered: OpOrder,
}

/// The sibling set of a key or subkey that is loaded for modification, together with its state
/// before the modification.
pub(super) struct Held {
    pub(super) stored: Vec<u8>,
    /// The encoded record as it was loaded, if there was one.
    pub(super) record: Option<Bytes>,
    pub(super) before: Facts,
    pub(super) set: SiblingSet,
    pub(super) parts: Option<Parts>,
    /// The siblings of `set` that hold a stand-in instead of their value.
    pub(super) damaged: DamagedValues,
}

impl<'s, 'w, 'e> Step<'s, 'w, 'e> {
    pub(super) fn new(
        shard: &'s mut Shard,
        header: Header,
        agreed_ms: Option<u64>,
        work: &'w mut Workspace<'e>,
    ) -> Self {
        Self {
            place: shard.group.into(),
            epoch: shard.group.epoch,
            header,
            agreed_ms,
            planted: shard.planted,
            op_ids_lost_through: shard.op_ids_lost_through,
            meta: &mut shard.meta,
            locks: &mut shard.locks,
            op_index: &mut shard.op_index,
            fronts: &mut shard.fronts,
            work,
            applied: Applied::default(),
            entered: OpOrder::default(),
        }
    }

    /// Stores the op ids that the entry recorded, and returns the entry's results.
    pub(super) fn finish(self) -> Applied {
        if !self.entered.operations.is_empty() {
            let stored = OpOrderKey::encode(self.place, self.header.index);
            self.work.put(
                stored,
                OpOrderKey::encode_record(self.header, &self.entered),
            );
        }
        self.applied
    }

    pub(super) fn get(&self, stored: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.work.get(stored)?)
    }

    /// Fails if a value in `state` is damaged. Call this before a value is compared, copied or
    /// returned.
    pub(super) fn require_values(&self, held: &Held) -> Result<(), Error> {
        if held.damaged.is_empty() {
            return Ok(());
        }
        self.get(&held.stored)?;
        Err(keys::corrupt(&held.stored, "a value is unreadable"))
    }

    /// Adds an effect to the outbox for other zones, and to the entry's results. The sequence
    /// number of `dot` must already be allocated.
    pub(super) fn ship(&mut self, dot: Dot, effect: Effect) {
        self.put_outbox(dot, &effect);
        self.applied.effects.push((dot, effect));
    }
}
