//! Logs the latest writes of multi-shard transactions, both this zone's and those of other zones.
//!
//! The outbox has the same facts, but it drops them as the surviving zones keep writing. Here, only a later
//! write of the same incarnation replaces one, so the log of a lost group stays until an operator asks.
//!
//! Invariant: for each incarnation, every such write that is above the gap, and that the shard has received,
//! was logged.

use meridian_causal::{Dot, Incarnation, VersionVector, ZoneId, parent_key};
use meridian_storage::Read;

use crate::api::transaction_log::{LogGap, LogHead, LogPage, LogQuery, LoggedWrite};
use crate::api::write::Effect;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{TRANSACTION_LOG_PAGE_BYTES, TRANSACTION_LOG_WRITES};
use crate::shard::applier::Applier;
use crate::store::keys::{LogHeadKey, LoggedWriteKey, ShardPrefix, corruption_error};
use crate::store::meta::ShardMeta;

impl Applier<'_, '_, '_> {
    /// Logs `effect` if it belongs to a multi-shard transaction. The members of a collection count as one write.
    pub(in crate::shard) fn log_transaction_write(
        &mut self,
        dot: Dot,
        effect: &Effect,
    ) -> Result<(), Error> {
        let Some(tag) = effect.transaction.filter(|tag| tag.parts > 1) else {
            return Ok(());
        };
        let key = parent_key(&effect.key);
        let repeats_key = self.applied.effects.last().is_some_and(|(_, previous)| {
            effect.is_same_transaction(previous) && parent_key(&previous.key) == key
        });
        if repeats_key || effect.is_placeholder() || !self.logs_writes_of(dot.incarnation) {
            return Ok(());
        }

        let mut head = load_head(&*self.work, self.prefix, dot.incarnation)?;
        let write = LoggedWrite {
            counter: dot.counter,
            tag,
            at_ms: effect.written_at.wall_ms(),
            key: bytes::Bytes::copy_from_slice(key),
        };
        let store_key = LoggedWriteKey::encode(self.prefix, dot.incarnation, head.length);
        self.work.put(
            store_key,
            LoggedWriteKey::encode_record(self.header, &write),
        );

        head.length += 1;
        self.store_head(dot.incarnation, &head);
        Ok(())
    }

    /// Records that the log lacks the writes that `through` covers and `logged` does not.
    pub(in crate::shard) fn note_unlogged_writes(
        &mut self,
        logged: &VersionVector,
        through: &VersionVector,
    ) -> Result<(), Error> {
        for (incarnation, through) in through.iter() {
            if through <= logged.get(incarnation) || !self.logs_writes_of(incarnation) {
                continue;
            }
            let mut head = load_head(&*self.work, self.prefix, incarnation)?;
            if through > head.gap.through {
                let at_ms = self.header.hlc.wall_ms();
                head.gap = LogGap { through, at_ms };
                self.store_head(incarnation, &head);
            }
        }
        Ok(())
    }

    /// The shards of a `sync` keyspace do not replicate independently.
    fn logs_writes_of(&self, incarnation: Incarnation) -> bool {
        self.meta.feature_level >= FeatureLevel::TRANSACTION_LOG
            && ![incarnation, self.meta.incarnation]
                .map(Incarnation::zone)
                .contains(&ZoneId::GLOBAL)
    }

    fn store_head(&mut self, incarnation: Incarnation, head: &LogHead) {
        let store_key = LogHeadKey::encode(self.prefix, incarnation);
        self.work
            .put(store_key, LogHeadKey::encode_record(self.header, head));
    }
}

fn load_head(
    read: &dyn Read,
    prefix: ShardPrefix,
    incarnation: Incarnation,
) -> Result<LogHead, Error> {
    let store_key = LogHeadKey::encode(prefix, incarnation);
    match read.get(&store_key)? {
        Some(record) => Ok(LogHeadKey::decode_record(&store_key, &record)?.1),
        None => Ok(LogHead::default()),
    }
}

/// Reads the page that `query` asks for, from a shard with the metadata `meta`.
pub(crate) fn read_page(
    read: &dyn Read,
    meta: &ShardMeta,
    query: &LogQuery,
) -> Result<LogPage, Error> {
    let (prefix, incarnation) = (query.group.into(), query.incarnation);
    let head = load_head(read, prefix, incarnation)?;
    let oldest = head.length.saturating_sub(TRANSACTION_LOG_WRITES);

    let (mut writes, mut bytes) = (Vec::new(), 0);
    for position in (oldest..head.length.min(query.before)).rev() {
        let store_key = LoggedWriteKey::encode(prefix, incarnation, position);
        let record = read.get(&store_key)?;
        let record = record.ok_or_else(|| corruption_error(&store_key, "the record is missing"))?;
        let (_, write) = LoggedWriteKey::decode_record(&store_key, &record)?;

        bytes += write.size_bytes();
        writes.push(write);
        if bytes >= TRANSACTION_LOG_PAGE_BYTES {
            break;
        }
    }

    let received = meta.observed_writes().get(incarnation);
    Ok(LogPage {
        received,
        head,
        writes,
    })
}
