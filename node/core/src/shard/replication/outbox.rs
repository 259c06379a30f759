//! The outbox: the effects that a group keeps for other zones (protocol rules 7 and 10) and for
//! watchers. It contains both the group's own writes and those that it has merged.
//!
//! Invariants:
//! * for each incarnation, the outbox contains exactly the sequence numbers above the last trimmed
//!   one (the floor) and up to the last received one ([`ShardMeta::outbox_range`]);
//! * cumulative byte totals and change numbers increase with the sequence number.

use std::ops::ControlFlow;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Dot, Incarnation, VersionVector};
use meridian_storage::{Read, TolerantRead};

use crate::api::write::Effect;
use crate::error::Error;
use crate::ids::GroupId;
use crate::shard::applier::Applier;
use crate::store::keys::{self, OutboxKey, OutboxRecord, RawOutboxRecord, ShardPrefix};
use crate::store::meta::ShardMeta;

/// The outbox may exceed the size retained for watchers by `1 / SLACK_DIVISOR` before it is
/// trimmed, because each trim requires a search.
const SLACK_DIVISOR: u64 = 8;

impl Applier<'_, '_, '_> {
    /// Appends a committed write to the outbox, and assigns it the next number in the sequence of
    /// changes that watchers receive.
    pub(in crate::shard) fn append_to_outbox(&mut self, dot: Dot, effect: &Effect) {
        let change = self.next_change_number();
        let totals = self.meta.outbox_totals.entry(dot.incarnation).or_default();
        let (record, bytes_added) =
            OutboxKey::encode_record(self.header, totals.appended, change, effect);
        self.meta.outbox_bytes = self
            .meta
            .outbox_bytes
            .saturating_add(bytes_added - totals.appended);
        totals.appended = bytes_added;
        self.work.put(OutboxKey::encode(self.prefix, dot), record);
    }

    /// Drops the writes that the version vector `through` covers from the outbox. The trim position
    /// never moves past the received writes, and never moves backwards.
    pub(in crate::shard) fn trim_outbox(&mut self, through: &VersionVector) -> Result<(), Error> {
        for (incarnation, through) in through.iter() {
            let (floor, end) = self.meta.outbox_range(incarnation);
            let last = through.min(end);
            if last > floor {
                let store_key = OutboxKey::encode(self.prefix, Dot::new(incarnation, last));
                let stored = load_record_bytes(self.work, &store_key)?;
                let record = OutboxKey::parse_record(&store_key, &stored)?;
                self.drop_outbox_through(incarnation, last, record.bytes_through);
                self.compact_changes(record.change, record.logged_ms)?;
            }
        }
        Ok(())
    }

    /// Drops the writes of `incarnation` up to sequence number `last` from the outbox.
    /// `bytes_through` is the incarnation's cumulative byte total up to and including that write.
    pub(super) fn drop_outbox_through(
        &mut self,
        incarnation: Incarnation,
        last: u64,
        bytes_through: u64,
    ) {
        let floor = self.meta.outbox_floor.get(incarnation);
        let totals = self.meta.outbox_totals.entry(incarnation).or_default();
        let bytes = bytes_through.checked_sub(totals.trimmed);
        let kept = bytes.and_then(|bytes| self.meta.outbox_bytes.checked_sub(bytes));
        assert!(
            kept.is_some() && last > floor,
            "internal error: attempted to remove a write that is not in the replication backlog"
        );
        self.meta.outbox_bytes = kept.unwrap_or(0);
        totals.trimmed = bytes_through;
        self.meta.outbox_floor.advance(incarnation, last);
        let (from, to) = OutboxKey::range(self.prefix, incarnation, floor + 1, last);
        self.work.delete_range(from, to);
    }
}

/// Loads the write with the id `dot` from the outbox. If its value is damaged, the record contains
/// a placeholder.
pub(super) fn load_record(
    read: &dyn Read,
    prefix: ShardPrefix,
    dot: Dot,
) -> Result<OutboxRecord, Error> {
    let store_key = OutboxKey::encode(prefix, dot);
    OutboxKey::decode_record(&store_key, &load_record_bytes(read, &store_key)?)
}

fn load_record_bytes(read: &dyn Read, store_key: &[u8]) -> Result<Bytes, Error> {
    let missing = || {
        keys::corruption_error(
            store_key,
            "a write in the replication backlog is missing from the store",
        )
    };
    TolerantRead(read).get(store_key)?.ok_or_else(missing)
}

/// Returns the last sequence number of `incarnation` in `(low, high]` whose outbox record satisfies
/// `predicate`, or `low` if there is none.
///
/// The range must be in the outbox, and `predicate` must be true up to some sequence number and
/// false after it. The search probes near `high` first.
pub fn find_last_matching(
    read: &dyn Read,
    prefix: ShardPrefix,
    incarnation: Incarnation,
    (mut low, mut high): (u64, u64),
    predicate: impl Fn(&RawOutboxRecord<'_>) -> bool,
) -> Result<u64, Error> {
    let mut step = 0_u64;
    while low < high {
        let half = (high - low).div_ceil(2);
        let probe = high.saturating_sub(step).max(low + half);
        let store_key = OutboxKey::encode(prefix, Dot::new(incarnation, probe));
        let record = load_record_bytes(read, &store_key)?;
        if predicate(&OutboxKey::parse_record(&store_key, &record)?) {
            low = probe;
            step = u64::MAX;
        } else {
            high = probe - 1;
            step = step.saturating_mul(2).saturating_add(1);
        }
    }
    Ok(low)
}

/// Returns the version vector up to which the outbox can be trimmed while about `keep_bytes` of the
/// newest changes remain for watchers. The vector is empty until the outbox exceeds that size by an
/// eighth.
///
/// The writes of all zones are trimmed at the same point in the watchers' change sequence, because
/// a watcher cannot use any write that is kept before that point.
pub fn watch_trim_limit(
    read: &dyn Read,
    meta: &ShardMeta,
    group: GroupId,
    keep_bytes: u64,
) -> Result<VersionVector, Error> {
    if keep_bytes == 0 {
        return Ok(meta.received.clone());
    }
    let threshold = keep_bytes.saturating_add(keep_bytes / SLACK_DIVISOR);
    let largest = meta
        .outbox_totals
        .iter()
        .max_by_key(|(_, totals)| totals.retained());
    let Some((&largest, totals)) = largest.filter(|_| meta.outbox_bytes > threshold) else {
        return Ok(VersionVector::new());
    };
    let prefix = ShardPrefix::from(group);
    let retained_range = |incarnation| meta.outbox_range(incarnation);
    let share = proportional_share(keep_bytes, totals.retained(), meta.outbox_bytes);
    let bytes_after =
        |frame: &RawOutboxRecord<'_>| totals.appended.saturating_sub(frame.bytes_through);
    let last = find_last_matching(read, prefix, largest, retained_range(largest), |frame| {
        bytes_after(frame) >= share
    })?;
    if last <= meta.outbox_floor.get(largest) {
        return Ok(VersionVector::new());
    }
    let bound = load_record(read, prefix, Dot::new(largest, last))?.change;
    let mut through = VersionVector::new();
    for (incarnation, _) in meta.received.iter() {
        let last = find_last_matching(
            read,
            prefix,
            incarnation,
            retained_range(incarnation),
            |frame| frame.change <= bound,
        )?;
        if last > 0 {
            through.advance(incarnation, last);
        }
    }
    Ok(through)
}

/// Returns `bytes * part / total`, without intermediate overflow.
fn proportional_share(bytes: u64, part: u64, total: u64) -> u64 {
    let share = u128::from(bytes) * u128::from(part) / u128::from(total.max(1));
    share.saturating_as::<u64>()
}

/// Returns consecutive committed writes of `incarnation` from the outbox, starting after sequence
/// number `after`, up to a total of `max_bytes`.
///
/// The first write is always included, and the writes of one transaction are never split. The
/// result is empty if the next write has not been received yet or was already dropped.
pub fn read_effects(
    read: &dyn Read,
    group: GroupId,
    incarnation: Incarnation,
    after: u64,
    max_bytes: usize,
) -> Result<Vec<Effect>, Error> {
    let (from, to) = OutboxKey::range(group.into(), incarnation, after.saturating_add(1), u64::MAX);
    let mut effects: Vec<Effect> = Vec::new();
    let mut next = after.saturating_add(1);
    let mut bytes = 0;
    let mut outcome = Ok(());
    read.scan(&from, &to, &mut |store_key, record| {
        bytes += record.len();
        let full = bytes > max_bytes && !effects.is_empty();
        match read_next(store_key, record, next) {
            Ok(Some(effect))
                if full
                    && !effects
                        .last()
                        .is_some_and(|last| effect.is_same_transaction(last)) =>
            {
                return ControlFlow::Break(());
            }
            Ok(Some(effect)) => effects.push(effect),
            Ok(None) => return ControlFlow::Break(()),
            Err(error) => {
                outcome = Err(error);
                return ControlFlow::Break(());
            }
        }
        next = next.saturating_add(1);
        ControlFlow::Continue(())
    })?;
    outcome.map(|()| effects)
}

fn read_next(store_key: &[u8], record: &[u8], next: u64) -> Result<Option<Effect>, Error> {
    if OutboxKey::dot(store_key)?.counter != next {
        return Ok(None);
    }
    OutboxKey::decode_record(store_key, record).map(|record| Some(record.effect))
}
