//! The write set of a transaction: at most one buffered write per key, visible only to the
//! transaction until the commit.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use super::buffered_write::{BufferedWrite, absent_entry};
use super::key_range::KeyRange;
use super::read_set::ReadSet;
use crate::values::entry::Entry;
use crate::values::error::Error;

/// The last buffered write for each key.
#[derive(Debug, Default)]
pub(super) struct WriteSet {
    writes: BTreeMap<Bytes, BufferedWrite>,
    /// The bounds of the buffered increments.
    bounds: BTreeMap<Bytes, Vec<wire::Bounds>>,
}

impl WriteSet {
    pub(super) fn set(&mut self, key: Bytes, write: BufferedWrite) {
        self.writes.insert(key, write);
    }

    /// Returns the single write that is equivalent to the buffered write for `key`, if any,
    /// followed by `write`.
    pub(super) fn combine(&self, key: &[u8], write: BufferedWrite) -> Result<BufferedWrite, Error> {
        match self.writes.get(key) {
            Some(earlier) => write.after(earlier),
            None => Ok(write),
        }
    }

    /// Fails unless `write` and its `bounds` can be combined with the buffered write of `key`. A bound applies to one
    /// increment of the stored number, so nothing else may change that number.
    pub(super) fn check_bounds(
        &self,
        key: &[u8],
        write: &BufferedWrite,
        bounds: &[wire::Bounds],
    ) -> Result<(), Error> {
        let earlier_bounds = self.bounds.get(key).map_or(&[][..], Vec::as_slice);
        let is_independent = |bounds: &[wire::Bounds], other: &BufferedWrite| {
            bounds.iter().all(|bounds| match (&bounds.field, other) {
                (Some(field), BufferedWrite::Fields(changes, _)) => !changes.0.contains_key(field),
                (_, other) => matches!(other, BufferedWrite::Expire(_)),
            })
        };
        if is_independent(earlier_bounds, write)
            && self
                .writes
                .get(key)
                .is_none_or(|earlier| is_independent(bounds, earlier))
        {
            return Ok(());
        }
        Err(Error::invalid(
            "a transaction cannot change a counter with bounds a second time: combine the changes into one increment",
        ))
    }

    pub(super) fn add_bounds(&mut self, key: &Bytes, bounds: Vec<wire::Bounds>) {
        if !bounds.is_empty() {
            self.bounds.entry(key.clone()).or_default().extend(bounds);
        }
    }

    /// Returns the buffered operations on the stored collection at `key`.
    pub(super) fn member_ops(&self, key: &[u8]) -> Result<Vec<wire::MemberOp>, Error> {
        match self.writes.get(key) {
            None | Some(BufferedWrite::Expire(_)) => Ok(Vec::new()),
            Some(BufferedWrite::Members(ops, wire::Intent::Blind, _)) => Ok(ops.clone()),
            Some(_) => Err(Error::invalid(
                "the transaction has replaced this key, so its members cannot be read: use `change_members`",
            )),
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.writes.keys()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.writes.contains_key(key)
    }

    /// Returns the keys that must be read before the commit, because a put keeps their TTL.
    pub(super) fn keys_with_kept_ttl(&self) -> Vec<Bytes> {
        let puts = self
            .writes
            .iter()
            .filter(|(_, write)| write.needs_stored_expiry());
        puts.map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the number of keys and bytes that the set would have with this write.
    pub(super) fn size_with(&self, key: &[u8], write: &BufferedWrite) -> (usize, usize) {
        let added = key.len() + write.size_bytes();
        match self.writes.get_key_value(key) {
            Some((key, old)) => (
                self.len(),
                self.size_bytes() - key.len() - old.size_bytes() + added,
            ),
            None => (self.len() + 1, self.size_bytes() + added),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        let bytes = |(key, write): (&Bytes, &BufferedWrite)| key.len() + write.size_bytes();
        self.writes.iter().map(bytes).sum()
    }

    /// Returns whether the buffered write of `key` determines its state, whatever is stored.
    pub(super) fn replaces(&self, key: &[u8]) -> bool {
        self.writes
            .get(key)
            .is_some_and(|write| !write.depends_on_stored())
    }

    /// Applies the buffered write of the key, if there is one, to its stored entry.
    pub(super) fn apply(&self, stored: Entry) -> Result<Entry, Error> {
        match self.writes.get(&stored.key) {
            Some(write) => write.apply(stored),
            None => Ok(stored),
        }
    }

    /// Merges the buffered writes within `range` into the result of a scan.
    pub(super) fn merge_into_scan(
        &self,
        entries: Vec<Entry>,
        range: &KeyRange,
    ) -> Result<Vec<Entry>, Error> {
        let mut merged: BTreeMap<Bytes, Entry> = entries
            .into_iter()
            .map(|entry| (entry.key.clone(), entry))
            .collect();
        for (key, write) in self.writes.iter().filter(|(key, _)| range.contains(key)) {
            let stored = merged
                .remove(key)
                .unwrap_or_else(|| absent_entry(key.clone()));
            let entry = write.apply(stored)?;
            if entry.found {
                merged.insert(key.clone(), entry);
            }
        }
        Ok(merged.into_values().collect())
    }

    /// Converts the buffered writes into the actions of a commit request.
    ///
    /// A write to a key that was read replaces all siblings, because the commit validates that
    /// read. Any other write replaces the same versions as a plain put.
    pub(super) fn actions(&self, reads: &ReadSet) -> Vec<wire::Action> {
        let action = |(key, write): (&Bytes, &BufferedWrite)| {
            let intent = if reads.covers(key) {
                wire::Intent::Overwrite
            } else {
                wire::Intent::Blind
            };
            let action = write.to_action(
                key.clone(),
                intent,
                reads.entry(key).and_then(Entry::last_expiry),
            );
            with_bounds(action, self.bounds.get(key))
        };
        self.writes.iter().map(action).collect()
    }
}

fn with_bounds(action: wire::Action, bounds: Option<&Vec<wire::Bounds>>) -> wire::Action {
    use wire::action::Action;
    use wire::bounded_write::Write;

    let (write, bounds) = match (action.action, bounds) {
        (Some(Action::Add(add)), Some(bounds)) => (Some(Write::Add(add)), bounds.clone()),
        (Some(Action::ChangeFields(change)), Some(bounds)) => {
            (Some(Write::ChangeFields(change)), bounds.clone())
        }
        (action, _) => return wire::Action { action },
    };
    wire::Action {
        action: Some(Action::BoundedWrite(wire::BoundedWrite { write, bounds })),
    }
}

#[cfg(test)]
mod tests {
    use super::super::buffered_write::buffered_entry;
    use super::super::ttl_change::TtlChange;
    use super::*;

    fn put(text: &'static str) -> BufferedWrite {
        BufferedWrite::Put(text.into(), TtlChange::Remove)
    }

    fn key_value_pairs(versions: &[Entry]) -> Vec<(String, String)> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        versions
            .iter()
            .map(|entry| (text(&entry.key), text(entry.value().unwrap())))
            .collect()
    }

    #[test]
    fn buffered_writes_override_scan_results() {
        let read = ["a", "b", "c"].map(|key| buffered_entry(key.into(), Some("old".into()), None));
        let mut writes = WriteSet::default();
        writes.set("b".into(), put("new"));
        writes.set("c".into(), BufferedWrite::Delete);
        writes.set("d".into(), BufferedWrite::Add(3, TtlChange::Keep));
        writes.set("z".into(), put("outside"));
        let merged = writes
            .merge_into_scan(read.into(), &KeyRange::between("a", "e"))
            .unwrap();
        let expected = [("a", "old"), ("b", "new"), ("d", "3")];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(key_value_pairs(&merged), expected);
    }

    #[test]
    fn only_last_write_of_a_key_counts() {
        let mut writes = WriteSet::default();
        writes.set("k".into(), put("long value"));
        assert_eq!(writes.size_with(b"k", &put("v")), (1, 2));
        assert_eq!(writes.size_with(b"other", &BufferedWrite::Delete), (2, 16));
        writes.set("k".into(), BufferedWrite::Delete);
        assert_eq!((writes.len(), writes.size_bytes()), (1, 1));
        assert!(writes.replaces(b"k") && !writes.replaces(b"other"));
    }

    #[test]
    fn write_to_a_key_that_was_read_overwrites_all_siblings() {
        let mut reads = ReadSet::default();
        reads
            .add_key("read".into(), Bytes::from_static(&[0]), None)
            .unwrap();
        reads.record_entries(&[buffered_entry("scanned".into(), Some("1".into()), None)]);
        let mut writes = WriteSet::default();
        writes.set("read".into(), put("2"));
        writes.set("scanned".into(), put("2"));
        writes.set("unread".into(), BufferedWrite::Delete);
        let intents: Vec<_> = writes.actions(&reads).into_iter().map(intent).collect();
        let (overwrite, blind) = (wire::Intent::Overwrite, wire::Intent::Blind);
        assert_eq!(intents, [overwrite, overwrite, blind]);
    }

    fn intent(action: wire::Action) -> wire::Intent {
        match action.action.unwrap() {
            wire::action::Action::Get(_) => panic!("a read"),
            wire::action::Action::Put(put) => put.intent(),
            wire::action::Action::Delete(delete) => delete.intent(),
            wire::action::Action::Add(_)
            | wire::action::Action::Expire(_)
            | wire::action::Action::ChangeMembers(_)
            | wire::action::Action::BoundedWrite(_)
            | wire::action::Action::ChangeFields(_) => panic!("no put"),
        }
    }
}
