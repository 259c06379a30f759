//! Checks the final contents of maps against a model that does not use dots.
//!
//! In every zone, a field must contain each acknowledged value that no write to the field or to the
//! entire key can have seen. It must not contain a value that an acknowledged write has seen. For
//! fields that are incremented, the same rules give bounds on the sum.
//!
//! Maps that get a TTL are checked only by `expiry` and `convergence`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, Map, OpId, SiblingSet, number_of};
use meridian_core::api::request::Write;
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::GroupId;

use super::sight::Sight;
use super::state::FinalState;
use crate::sim::keys::MAPS;
use crate::sim::violation::{Checked, Violation};

/// A write that a client sent to a map.
#[derive(Debug)]
struct Act {
    key: Bytes,
    fields: Vec<(Bytes, FieldChange)>,
    /// Whether the write removes everything that it has seen of the key.
    clears: bool,
    acked: bool,
    repeated: bool,
}

impl Act {
    fn replaces(&self, key: &Bytes, name: &Bytes) -> bool {
        let writes = |(field, change): &(Bytes, FieldChange)| {
            field == name && !matches!(change, FieldChange::Add(_))
        };
        self.key == key && (self.clears || self.fields.iter().any(writes))
    }
}

/// The values that one field must and may contain at the end of the run.
#[derive(Debug, Default)]
struct Allowed<'a> {
    must: BTreeSet<&'a Bytes>,
    may: BTreeSet<&'a Bytes>,
    /// The minimum and maximum sum, if the field is incremented.
    sum: Option<(i64, i64)>,
}

/// Records all map updates and checks the final contents against them.
#[derive(Debug, Default)]
pub(super) struct Maps {
    acts: BTreeMap<u128, Act>,
    sight: Sight,
}

impl Maps {
    pub(super) fn begins(&mut self, write: &Write) {
        let fields = write.content.fields().map(|change| change.fields.clone());
        let act = Act {
            key: write.key.clone(),
            clears: write.intent != WriteIntent::Blind
                || matches!(write.content, Content::Value(_) | Content::Tombstone),
            fields: fields.unwrap_or_default(),
            acked: false,
            repeated: false,
        };
        if write.key.starts_with(MAPS) {
            self.acts.insert(write.op_id.id, act);
        }
    }

    pub(super) fn acknowledged(&mut self, op_id: OpId) {
        self.acts.entry(op_id.id).and_modify(|act| act.acked = true);
    }

    pub(super) fn repeated(&mut self, op_id: OpId) {
        self.acts
            .entry(op_id.id)
            .and_modify(|act| act.repeated = true);
    }

    /// Records that a replica of a group has applied the last effect of an operation.
    pub(super) fn effect(&mut self, group: GroupId, op_id: Option<OpId>) {
        if let Some(op_id) = op_id.filter(|op_id| self.acts.contains_key(&op_id.id)) {
            self.sight.effect(group, op_id.id, true);
        }
    }

    /// Returns whether an update's change to the field `name` must be present at the end, and
    /// whether it may be. After a promotion, a retried update may have been applied twice.
    fn fate(&self, id: u128, act: &Act, name: &Bytes, promoted: bool) -> (bool, bool) {
        let others = self.acts.iter();
        let mut later = others.filter(|(by, other)| **by != id && other.replaces(&act.key, name));
        let is_twice = |act: &Act| promoted && act.repeated;
        let is_gone = later
            .clone()
            .any(|(by, other)| other.acked && self.sight.has_surely_seen(*by, id));
        let may_be_gone =
            later.any(|(by, other)| is_twice(other) || self.sight.may_have_seen(*by, id));
        (
            act.acked && !may_be_gone,
            self.sight.took_effect(id) && (!is_gone || is_twice(act)),
        )
    }

    fn allowed(&self, promoted: bool) -> BTreeMap<(&Bytes, &Bytes), Allowed<'_>> {
        let mut all: BTreeMap<_, Allowed<'_>> = BTreeMap::new();
        for (id, act) in &self.acts {
            for (name, change) in &act.fields {
                let (must, may) = self.fate(*id, act, name, promoted);
                let allowed = all.entry((&act.key, name)).or_default();
                allowed.must.extend(change.value().filter(|_| must));
                allowed.may.extend(change.value().filter(|_| may));
                if let FieldChange::Add(by) = change {
                    let (least, most) = allowed.sum.get_or_insert_default();
                    *least += by * i64::from(must);
                    *most += by * i64::from(may) * (1 + i64::from(promoted && act.repeated));
                }
            }
        }
        all
    }

    pub(super) fn check(&self, state: &FinalState) -> Checked {
        let mut acts = self.acts.iter();
        if let Some((id, act)) = acts.find(|(id, act)| act.acked && !self.sight.took_effect(**id)) {
            let message =
                format!("map update {act:?} (op id {id:x}) was acknowledged but never applied");
            return Err(Violation::new("maps", state.at_ns, message));
        }
        for ((key, name), allowed) in self.allowed(state.lineage.promoted().is_some()) {
            for replica in &state.replicas {
                let found = values(replica.sets.get(key), name);
                if !allowed.holds(&found) {
                    let node = replica.node + 1;
                    let message = format!(
                        "field {name:?} of map {key:?} is {found:?} on n{node}, expected {allowed:?}"
                    );
                    let acts = self.acts.iter().filter(|(_, act)| act.key == key);
                    let told = acts.map(|(id, act)| format!("{id:x} {act:?}"));
                    return Err(Violation::new("maps", state.at_ns, message).with(told.collect()));
                }
            }
        }
        Ok(())
    }
}

impl Allowed<'_> {
    fn holds(&self, found: &BTreeSet<&Bytes>) -> bool {
        let Some((least, most)) = self.sum else {
            return self.must.is_subset(found) && found.is_subset(&self.may);
        };
        let sum = found.first().map_or(Some(0), |text| number_of(text));
        found.len() <= 1 && sum.is_some_and(|sum| (least..=most).contains(&sum))
    }
}

/// Returns all values of the field `name`, including LWW losers.
fn values<'a>(set: Option<&'a SiblingSet>, name: &Bytes) -> BTreeSet<&'a Bytes> {
    let versions = set
        .and_then(SiblingSet::map)
        .into_iter()
        .flat_map(Map::versions);
    versions
        .filter(|field| field.name == name)
        .map(|field| &field.value)
        .collect()
}
