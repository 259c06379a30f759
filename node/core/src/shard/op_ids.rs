//! Op ids: how a retry takes effect once (protocol rule 16).
//!
//! Invariants:
//! * what a remembered operation did stands in the order record of the log entry that entered it, which the index names;
//! * what is forgotten has a stamp below the floor, so a later retry is told that its outcome is unknown.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, MapChange, OpId, Version, key_of};
use meridian_storage::Read;

use super::Shard;
use super::op_index::OpIndex;
use super::step::Step;
use super::versions;
use crate::catalog::key_hash;
use crate::error::Error;
use crate::ids::GroupId;
use crate::limits::{MAP_FIELDS_MAX, OP_ID_EVICTIONS_MAX};
use crate::log::command::{Op, WriteOutcome};
use crate::store::keys::{self, OpIdRecord, OpOrderKey, OpOrderSummary, Place};
use crate::store::meta::ShardMeta;
use crate::store::record::Header;

/// The last bits of a remembered key's hash tell how many fields changed, and one: a retry of `HSET` is told what the first attempt was.
const CHANGED_MAX: u64 = (1 << 11) - 1;
const _: () = assert!(2 * MAP_FIELDS_MAX < 1 << 11);

impl Step<'_, '_, '_> {
    /// What became of an earlier attempt of this op id, if it can be told. Who adds is told the sum as it is now.
    pub(super) fn remembered(
        &self,
        op_id: OpId,
        key: &[u8],
        content: &Content,
    ) -> Result<Option<WriteOutcome>, Error> {
        let adds = content.adds();
        if let Some(operation) = self.known(op_id)? {
            let OpIdRecord { dot, context, .. } = operation;
            let beside_hash = operation.key_hash ^ key_hash(key);
            let same_key = beside_hash <= CHANGED_MAX;
            let number = if let Some(name) = content.fields().and_then(MapChange::added_to) {
                Some(self.number_of_field(key, name)?)
            } else if adds {
                let set = versions::load_tolerant(&*self.work, self.place, key)?;
                let shown = self.meta.shows.shown(&set);
                let numbers = shown.versions();
                // Where the count has gone since, or a text stands, nothing is left of it.
                Some(numbers.iter().find_map(Version::number).unwrap_or(0))
            } else {
                beside_hash
                    .checked_sub(1)
                    .and_then(|changed| i64::try_from(changed).ok())
            };
            let repeated = WriteOutcome::Written {
                dot,
                context,
                repeated: true,
                number,
            };
            return Ok(Some(if same_key {
                repeated
            } else {
                WriteOutcome::OpIdReused
            }));
        }
        // A put that was taken by a deposed home, too, is one version when it comes back. An add would count twice.
        let add_floor_ms = if adds { self.meta.add_floor_ms } else { 0 };
        let known_since_ms = if self.planted.redo_forgotten.is_on() {
            self.meta.op_floor_ms
        } else {
            self.meta.known_since_ms()
        };
        let floor_ms = known_since_ms.max(add_floor_ms);
        Ok((op_id.stamp_ms < floor_ms).then_some(WriteOutcome::OutcomeUnknown))
    }

    /// Whether a received op id is to be entered: retries of one below the floor are refused anyway, and of two
    /// attempts in two zones the first to be known here answers.
    pub(super) fn is_to_remember(&self, op_id: OpId) -> Result<bool, Error> {
        Ok(op_id.stamp_ms >= self.meta.op_floor_ms && self.known(op_id)?.is_none())
    }

    /// What was done before a time is remembered only as far as other zones tell it.
    pub(super) fn forgot(&mut self, before_ms: u64) {
        self.meta.forgot_before_ms = self.meta.forgot_before_ms.max(before_ms);
    }

    /// What is known of an operation. The index is asked before this entry's own operations are looked through, too: anti-entropy
    /// brings thousands in one.
    pub(super) fn known(&self, op_id: OpId) -> Result<Option<OpIdRecord>, Error> {
        let heeded = self.op_ids_lost_through.saturating_add(1);
        let heeded = heeded.max(self.meta.op_first_index);
        for index in self.op_index.entries(op_id.id) {
            let found = if index == self.header.index {
                let mut own = self.entered.operations.iter();
                own.find(|(id, _)| *id == op_id.id)
                    .map(|(_, operation)| operation.clone())
            } else if index >= heeded {
                entered_by(self.work, self.place, index, op_id.id)?
            } else {
                None
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// What an earlier entry has entered of an operation, and which.
    fn find(&self, id: u128) -> Result<Option<(u64, OpIdRecord)>, Error> {
        // What this entry enters is not stored yet, but in the index.
        let stored = self.meta.op_first_index..self.header.index;
        find(self.work, self.place, self.op_index, stored, id)
    }

    /// Remembers what an operation did, and how many fields came or went by it, where that is known.
    pub(super) fn enter_op_id(
        &mut self,
        op_id: OpId,
        key: &[u8],
        changed: Option<i64>,
        dot: Dot,
        context: &CausalContext,
    ) {
        let beside_hash = changed.map_or(0, |changed| changed.unsigned_abs().saturating_add(1));
        assert!(
            beside_hash <= CHANGED_MAX,
            "internal error: a write changed more map fields than can be recorded"
        );
        let operation = OpIdRecord {
            dot,
            context: context.clone(),
            key_hash: key_hash(key_of(key)) ^ beside_hash,
            stamp_ms: op_id.stamp_ms,
        };
        self.enter_operation(op_id, operation);
    }

    /// Remembers an operation.
    pub(super) fn enter_operation(&mut self, op_id: OpId, operation: OpIdRecord) {
        if self.meta.op_count == 0 {
            self.meta.op_first_index = self.header.index;
        }
        self.meta.op_count = self.meta.op_count.saturating_add(1);
        self.entered.stamp_ms_max = self.entered.stamp_ms_max.max(op_id.stamp_ms);
        self.entered.operations.push((op_id.id, operation));
        self.op_index.enter(self.header.index, op_id.id);
        self.op_index.stamp_ms_max = self.op_index.stamp_ms_max.max(op_id.stamp_ms);
    }

    /// Changes what is remembered of an operation, where it stands.
    pub(super) fn amend_operation(
        &mut self,
        id: u128,
        amend: impl Fn(&mut OpIdRecord),
    ) -> Result<(), Error> {
        let mut own = self.entered.operations.iter_mut();
        if let Some((_, operation)) = own.find(|(own, _)| *own == id) {
            amend(operation);
            return Ok(());
        }
        let Some((index, _)) = self.find(id)? else {
            return Ok(());
        };
        let (stored, record) = order_of(self.work, self.place, index)?;
        let (header, mut order) = OpOrderKey::decode_record(&stored, &record)?;
        let mut named = order.operations.iter_mut().filter(|(own, _)| *own == id);
        if let Some((_, operation)) = named.next() {
            amend(operation);
        }
        let record = OpOrderKey::encode_record(header, &order);
        self.work.put(stored, record);
        Ok(())
    }

    /// Forgets what entries up to `through_index` have entered: of the oldest ones at most [`OP_ID_EVICTIONS_MAX`]
    /// entries.
    pub(super) fn evict_op_ids(&mut self, through_index: u64, floor_ms: u64) -> Result<(), Error> {
        self.meta.op_floor_ms = self.meta.op_floor_ms.max(floor_ms);
        // This entry's own ids are not in a record yet.
        let last = through_index.min(self.header.index.saturating_sub(1));
        let mut doomed = Vec::new();
        let more = visit(
            self.work,
            self.place,
            (self.meta.op_first_index, last),
            &mut |header, order| {
                doomed.push((header.index, order));
                ControlFlow::Continue(())
            },
        )?;
        for (index, order) in doomed {
            self.meta.op_floor_ms = self
                .meta
                .op_floor_ms
                .max(order.stamp_ms_max.saturating_add(1));
            let operations = u64::from(order.operations);
            self.meta.op_count = self.meta.op_count.saturating_sub(operations);
            self.meta.op_first_index = index.saturating_add(1);
            self.work.delete(OpOrderKey::encode(self.place, index));
        }
        if more.is_continue() {
            self.meta.op_first_index = self.meta.op_first_index.max(last.saturating_add(1));
        }
        self.op_index.forget_before(self.meta.op_first_index);
        Ok(())
    }
}

impl Shard {
    /// New op ids are stamped beyond this: whatever was entered since the shard was opened, and every floor.
    pub fn stamp_ms(&self) -> u64 {
        let floor_ms = self.meta.known_since_ms().max(self.meta.add_floor_ms);
        floor_ms.max(self.op_index.stamp_ms_max)
    }

    /// Whether an operation is remembered, by what is written.
    pub fn remembers(&self, read: &dyn Read, op_id: OpId) -> Result<bool, Error> {
        let place = self.group.into();
        let stored = self.meta.op_first_index..self.meta.applied.saturating_add(1);
        let found = find(read, place, &self.op_index, stored, op_id.id)?;
        Ok(found.is_some())
    }
}

/// What a remembered operation did, and the log entry that entered it, among entries whose operations are stored.
fn find(
    read: &dyn Read,
    place: Place,
    op_index: &OpIndex,
    stored: Range<u64>,
    id: u128,
) -> Result<Option<(u64, OpIdRecord)>, Error> {
    for index in op_index.entries(id).filter(|index| stored.contains(index)) {
        if let Some(operation) = entered_by(read, place, index, id)? {
            return Ok(Some((index, operation)));
        }
    }
    Ok(None)
}

/// What an operation did, if that stored log entry has entered it.
fn entered_by(
    read: &dyn Read,
    place: Place,
    index: u64,
    id: u128,
) -> Result<Option<OpIdRecord>, Error> {
    let (stored, record) = order_of(read, place, index)?;
    let (_, order) = OpOrderKey::open_record(&stored, &record)?;
    let mut operations = order.operations.into_iter();
    let Some((_, bytes)) = operations.find(|(own, _)| *own == id) else {
        return Ok(None);
    };
    let operation = OpIdRecord::decode(bytes);
    operation
        .map(Some)
        .map_err(|error| keys::corrupt(&stored, error))
}

/// The stored operations of a log entry that has entered some which are not forgotten.
fn order_of(read: &dyn Read, place: Place, index: u64) -> Result<(Vec<u8>, Bytes), Error> {
    let stored = OpOrderKey::encode(place, index);
    let missing = || {
        keys::corrupt(
            &stored,
            "the record of a recent op id (idempotency key) is missing from the store",
        )
    };
    let record = read.get(&stored)?.ok_or_else(missing)?;
    Ok((stored, record))
}

/// Which op ids a leader may let its group forget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forgettable {
    /// The oldest, where there are more than this.
    pub beyond: u64,
    /// But none of a later log entry: a floor is to rise only to stamps that all nodes have heard of. So what is remembered is
    /// bounded by this number and what is written in that time.
    pub settled_through: u64,
    /// All up to this log entry: they are past their age.
    pub aged_through: u64,
}

/// The operation that forgets op ids past their age or beyond their number, if there are any.
pub fn eviction(
    read: &dyn Read,
    meta: &ShardMeta,
    group: GroupId,
    may: Forgettable,
) -> Result<Option<Op>, Error> {
    let mut excess = meta.op_count.saturating_sub(may.beyond);
    let mut through = None;
    let mut floor_ms = meta.op_floor_ms;
    if meta.op_count == 0 {
        return Ok(None);
    }
    let _seen_all = visit(
        read,
        group.into(),
        (meta.op_first_index, meta.applied),
        &mut |header, order| {
            let too_many = excess > 0 && header.index <= may.settled_through;
            if !too_many && header.index > may.aged_through {
                return ControlFlow::Break(());
            }
            excess = excess.saturating_sub(u64::from(order.operations));
            floor_ms = floor_ms.max(order.stamp_ms_max.saturating_add(1));
            through = Some(header.index);
            ControlFlow::Continue(())
        },
    )?;
    Ok(through.map(|through_index| Op::EvictOpIds {
        through_index,
        floor_ms,
    }))
}

/// Visits order records of the log indexes `first..=last`, oldest first, at most [`OP_ID_EVICTIONS_MAX`]. Breaks when
/// the visitor did, or at that bound.
fn visit(
    read: &dyn Read,
    place: Place,
    (first, last): (u64, u64),
    each: &mut dyn FnMut(Header, OpOrderSummary) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Error> {
    let (from, to) = OpOrderKey::range(place, first, last);
    let mut left = OP_ID_EVICTIONS_MAX;
    let mut outcome = Ok(ControlFlow::Continue(()));
    read.scan(&from, &to, &mut |stored, record| {
        let flow =
            OpOrderKey::summary(stored, record).map(|(header, order)| match left.checked_sub(1) {
                Some(fewer) => {
                    left = fewer;
                    each(header, order)
                }
                None => ControlFlow::Break(()),
            });
        let stop = !matches!(flow, Ok(ControlFlow::Continue(())));
        outcome = flow;
        if stop {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    outcome
}
