//! Builds the events that a watcher receives. An event always describes a key, never a subkey (one
//! of the separate records that store a map's fields).
//!
//! All changes to a map's subkeys within one page become a single event, which contains the
//! complete map as of the time when the page is read. A client that stores the events therefore has
//! the current map, even if it does not support map fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, Dot, Incarnation, SiblingDedup, Subkey, parent_key};
use meridian_storage::Read;

use crate::api::watch::WatchedChange;
use crate::api::write::Effect;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::error::Error;
use crate::ids::GroupId;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::records::versions;
use crate::store::keys::{LocalChange, ShardPrefix};
use crate::store::meta::ShardMeta;
use crate::store::record::RecordHeader;

/// Returns the change that a write with the change number `number` has made.
pub(super) fn write_change(number: u64, dot: Dot, effect: Effect) -> WatchedChange {
    WatchedChange {
        number,
        key: effect.key,
        content: effect.content,
        dot,
        written_at: effect.written_at,
        expires_at_ms: effect.expires_at_ms,
        transaction: effect.transaction,
        expired: false,
    }
}

/// Returns the change that an expiry with the change number `number` has made.
pub(super) fn expiry_change(
    number: u64,
    header: RecordHeader,
    expiry: LocalChange,
) -> WatchedChange {
    WatchedChange {
        number,
        key: expiry.key,
        content: Content::Tombstone,
        dot: expiry.dot,
        written_at: header.hlc,
        expires_at_ms: None,
        transaction: None,
        expired: true,
    }
}

/// Omits the changes of a shard that no read reflects.
pub(super) struct EventFilter {
    place: ShardPrefix,
    /// The incarnation of the shard's own writes.
    incarnation: Incarnation,
    pub(super) policy: ConflictPolicy,
}

impl EventFilter {
    pub(super) fn new(group: GroupId, meta: &ShardMeta) -> Self {
        Self {
            place: group.into(),
            incarnation: meta.incarnation,
            policy: meta.conflict_policy,
        }
    }

    /// Returns the event that a watcher should get for `change`, if any, so that watchers see the
    /// same value as reads.
    ///
    /// With last-writer-wins, a version that loses to a newer sibling produces no event. If a
    /// change only removed a sibling, the winning version is sent again, for watchers that received
    /// the loser first.
    pub(super) fn visible_change(
        &self,
        read: &dyn Read,
        change: WatchedChange,
    ) -> Result<Option<WatchedChange>, Error> {
        if let Some(targets) = change.content.ttl_targets() {
            let content = Content::Value(targets.value.clone());
            let is_visible = self.has_changed_ttl(read, &change)?;
            return Ok(is_visible.then_some(WatchedChange { content, ..change }));
        }

        let has_content = change.content != Content::Nothing;
        if !self.policy.is_lww() || Subkey::parse(&change.key).is_some() {
            return Ok(Some(change).filter(|_| has_content));
        }
        let set = versions::load(read, self.place, &change.key)?;
        if has_content {
            let is_loser = set
                .all_lww_losers(SiblingDedup::Value)
                .contains(&change.dot);
            return Ok(Some(change).filter(|_| !is_loser));
        }
        let winner = set.lww_view(SiblingDedup::Value);
        let versions = winner.versions_by(SiblingDedup::Value);
        let version = versions.iter().find(|version| version.is_live());
        let newest = version.and_then(|version| Some((version.value()?, version.newest()?)));
        Ok(newest.map(|(value, newest)| WatchedChange {
            content: Content::Value(value),
            dot: newest.dot,
            written_at: newest.written_at,
            expires_at_ms: newest.expires_at_ms,
            transaction: newest.transaction,
            ..change
        }))
    }

    /// Returns whether a TTL change has had an effect that watchers must see. One from another zone has
    /// none if its versions were already replaced here, and its event would then restore an old value.
    fn has_changed_ttl(&self, read: &dyn Read, change: &WatchedChange) -> Result<bool, Error> {
        if change.dot.incarnation == self.incarnation {
            return Ok(true);
        }

        let set = versions::load(read, self.place, &change.key)?;
        let visible = self.policy.without_losers(&set);
        let mut values = visible
            .siblings()
            .iter()
            .filter(|one| one.content.value().is_some());
        Ok(values.any(|sibling| sibling.dots().any(|dot| dot == change.dot)))
    }
}

/// Converts changes to keys and to map fields (subkeys) into changes to whole keys only.
///
/// If the assembled maps exceed `bytes_max`, the result is truncated, and the second value is the
/// last change number that it covers.
pub(super) fn to_key_changes(
    changes: Vec<WatchedChange>,
    reader: LogicalKeyReader<'_>,
    policy: ConflictPolicy,
    bytes_max: usize,
) -> Result<(Vec<WatchedChange>, Option<u64>), Error> {
    let key_and_number =
        |change: &WatchedChange| (change.key.slice_ref(parent_key(&change.key)), change.number);
    let last: BTreeMap<Bytes, u64> = changes.iter().map(key_and_number).collect();
    let (mut events, mut map_bytes) = (Vec::with_capacity(changes.len()), 0);
    for change in changes {
        let is_subkey = Subkey::parse(&change.key).is_some();
        let is_last = last.get(parent_key(&change.key)) == Some(&change.number);
        if !is_subkey && (change.content.is_live() || !is_last) {
            events.push(change);
        } else if is_last && map_bytes > bytes_max {
            return Ok((events, Some(change.number.saturating_sub(1))));
        } else if is_last && let Some(change) = with_current_state(change, reader, policy)? {
            map_bytes += change.content.map().map_or(0, |_| change.size_bytes());
            events.push(change);
        }
    }
    Ok((events, None))
}

/// Rewrites a delete or a change to a map field to reflect the key's current state.
///
/// Map fields that a delete had not seen still exist, so the event then contains the map. Returns
/// `None` if a plain value is visible in place of the map, because that value has its own event.
fn with_current_state(
    change: WatchedChange,
    reader: LogicalKeyReader<'_>,
    policy: ConflictPolicy,
) -> Result<Option<WatchedChange>, Error> {
    let key = change.key.slice_ref(parent_key(&change.key));
    let set = reader.load(&key)?;
    let visible = policy.read(&set);
    let map = visible
        .siblings()
        .iter()
        .find(|sibling| sibling.content.map().is_some());
    let (content, expires_at_ms) = match map {
        Some(map) => (map.content.clone(), map.expires_at_ms),
        None if key == change.key => return Ok(Some(change)),
        None if visible.has_live() => return Ok(None),
        None => (Content::Tombstone, None),
    };
    let expired = change.expired && map.is_none();
    Ok(Some(WatchedChange {
        key,
        content,
        expires_at_ms,
        expired,
        ..change
    }))
}
