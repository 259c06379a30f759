//! Checks the final contents of maps against a model that is independent of the store's own
//! causality tracking (dots).
//!
//! In every zone, a field must contain each acknowledged value that no write to the field or to the
//! entire key can have seen. It must not contain a value that an acknowledged write has seen, except
//! that a put keeps one which has lost to a concurrent write. For fields that are incremented, the same rules give bounds on the sum.
//!
//! Maps that get a TTL are checked only by `expiry` and `convergence`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, Map, OpId, SiblingSet, parse_integer};
use meridian_core::api::request::Write;
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::GroupId;

use super::final_state::FinalClusterState;
use super::write_visibility::WriteVisibility;
use crate::key_prefixes::MAP_PREFIX;
use crate::violation::{CheckerResult, Violation};

/// A write that a client sent to a map.
#[derive(Debug)]
struct MapUpdate {
    key: Bytes,
    fields: Vec<(Bytes, FieldChange)>,
    /// Whether the write replaces or deletes the entire map (as far as it has seen it), instead of
    /// changing individual fields only.
    clears: bool,
    acked: bool,
    repeated: bool,
}

impl MapUpdate {
    fn replaces(&self, key: &Bytes, name: &Bytes) -> bool {
        let overwrites = |(field, change): &(Bytes, FieldChange)| {
            field == name && !matches!(change, FieldChange::Add(_))
        };
        self.key == key && (self.clears || self.fields.iter().any(overwrites))
    }

    fn only_puts(&self, name: &Bytes) -> bool {
        let mut changes = self.fields.iter().filter(|(field, _)| field == name);
        !self.clears && changes.all(|(_, change)| matches!(change, FieldChange::Put(_)))
    }
}

/// The values that one field must and may contain at the end of the run.
#[derive(Debug, Default)]
struct AllowedValues<'a> {
    must: BTreeSet<&'a Bytes>,
    may: BTreeSet<&'a Bytes>,
    /// The minimum and maximum sum, if the field is incremented.
    sum: Option<(i64, i64)>,
}

/// Records all map updates and checks the final contents against them.
#[derive(Debug, Default)]
pub(super) struct MapChecker {
    updates: BTreeMap<u128, MapUpdate>,
    visibility: WriteVisibility,
}

impl MapChecker {
    pub(super) fn record_start(&mut self, write: &Write) {
        let fields = write.content.fields().map(|change| change.fields.clone());
        let update = MapUpdate {
            key: write.key.clone(),
            clears: write.intent != WriteIntent::Blind
                || matches!(write.content, Content::Value(_) | Content::Tombstone),
            fields: fields.unwrap_or_default(),
            acked: false,
            repeated: false,
        };
        if write.key.starts_with(MAP_PREFIX) {
            self.updates.insert(write.op_id.id, update);
        }
    }

    pub(super) fn record_ack(&mut self, op_id: OpId) {
        self.updates
            .entry(op_id.id)
            .and_modify(|update| update.acked = true);
    }

    pub(super) fn record_retry(&mut self, op_id: OpId) {
        self.updates
            .entry(op_id.id)
            .and_modify(|update| update.repeated = true);
    }

    /// Records that a replica of `group` has finished applying the map update with the id `op_id`.
    pub(super) fn record_effect(&mut self, group: GroupId, op_id: Option<OpId>) {
        if let Some(op_id) = op_id.filter(|op_id| self.updates.contains_key(&op_id.id)) {
            self.visibility.record_effect(group, op_id.id, true);
        }
    }

    /// Returns whether an update's change to the field `name` must be present at the end of the
    /// run, and whether it may be. After a failover to a mirror (`promoted`), a retried update may
    /// have been applied twice.
    fn expected_presence(
        &self,
        id: u128,
        update: &MapUpdate,
        name: &Bytes,
        promoted: bool,
    ) -> (bool, bool) {
        let others = self.updates.iter();
        let mut later = others
            .filter(|(other_id, other)| **other_id != id && other.replaces(&update.key, name));
        let may_run_twice = |update: &MapUpdate| promoted && update.repeated;
        let has_seen = |one, other| self.visibility.has_certainly_seen(one, other);
        let may_have_lost = later.clone().any(|(other_id, _)| {
            self.visibility.took_effect(*other_id)
                && !has_seen(*other_id, id)
                && !has_seen(id, *other_id)
        });
        let is_replaced = later.clone().any(|(other_id, other)| {
            other.acked && has_seen(*other_id, id) && !(may_have_lost && other.only_puts(name))
        });
        let may_be_replaced = later.any(|(other_id, other)| {
            may_run_twice(other) || self.visibility.may_have_seen(*other_id, id)
        });
        (
            update.acked && !may_be_replaced,
            self.visibility.took_effect(id) && (!is_replaced || may_run_twice(update)),
        )
    }

    fn allowed_values(&self, promoted: bool) -> BTreeMap<(&Bytes, &Bytes), AllowedValues<'_>> {
        let mut all: BTreeMap<_, AllowedValues<'_>> = BTreeMap::new();
        for (id, update) in &self.updates {
            for (name, change) in &update.fields {
                let (must, may) = self.expected_presence(*id, update, name, promoted);
                let allowed = all.entry((&update.key, name)).or_default();
                allowed.must.extend(change.value().filter(|_| must));
                allowed.may.extend(change.value().filter(|_| may));
                if let FieldChange::Add(by) = change {
                    let (min, max) = allowed.sum.get_or_insert_default();
                    *min += by * i64::from(must);
                    *max += by * i64::from(may) * (1 + i64::from(promoted && update.repeated));
                }
            }
        }
        all
    }

    pub(super) fn check(&self, state: &FinalClusterState) -> CheckerResult {
        let mut updates = self.updates.iter();
        if let Some((id, update)) =
            updates.find(|(id, update)| update.acked && !self.visibility.took_effect(**id))
        {
            let message =
                format!("map update {update:?} (op id {id:x}) was acknowledged but never applied");
            return Err(Violation::new("maps", state.at_ns, message));
        }
        for ((key, name), allowed) in self.allowed_values(state.lineage.first_promoted().is_some())
        {
            for replica in &state.replicas {
                let found = field_values(replica.sets.get(key), name);
                if !allowed.accepts(&found) {
                    let node = replica.node + 1;
                    let message = format!(
                        "field {name:?} of map {key:?} is {found:?} on n{node}, expected {allowed:?}"
                    );
                    let updates = self.updates.iter().filter(|(_, update)| update.key == key);
                    let details = updates.map(|(id, update)| format!("{id:x} {update:?}"));
                    return Err(Violation::new("maps", state.at_ns, message)
                        .with_details(details.collect()));
                }
            }
        }
        Ok(())
    }
}

impl AllowedValues<'_> {
    fn accepts(&self, found: &BTreeSet<&Bytes>) -> bool {
        let Some((min, max)) = self.sum else {
            return self.must.is_subset(found) && found.is_subset(&self.may);
        };
        let sum = found.first().map_or(Some(0), |text| parse_integer(text));
        found.len() <= 1 && sum.is_some_and(|sum| (min..=max).contains(&sum))
    }
}

/// Returns all values of the map field `name`, including those that reads hide because they lost
/// under last-writer-wins.
fn field_values<'a>(set: Option<&'a SiblingSet>, name: &Bytes) -> BTreeSet<&'a Bytes> {
    let versions = set
        .and_then(SiblingSet::map)
        .into_iter()
        .flat_map(Map::versions);
    versions
        .filter(|field| field.name == name)
        .map(|field| &field.value)
        .collect()
}
