//! The write set of a transaction: at most one buffered write per key, visible only to the
//! transaction until the commit.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use super::key_range::KeyRange;
use super::read_set::ReadSet;
use crate::entry::{Entry, not_a_number, parse_counter};
use crate::error::{Error, ErrorKind};
use crate::options::ReadLevel;
use crate::reason;
use crate::results::{ServedBy, Sibling, Versions};
use crate::tokens_and_op_ids::{Context, SessionToken};

/// A buffered write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BufferedWrite {
    Put(Bytes),
    Delete,
    /// An increment of the stored counter, which the transaction need not have read.
    Add(i64),
}

impl BufferedWrite {
    fn size_bytes(&self) -> usize {
        match self {
            Self::Put(value) => value.len(),
            Self::Delete | Self::Add(_) => 0,
        }
    }
}

/// The last buffered write for each key.
#[derive(Debug, Default)]
pub(super) struct WriteSet(BTreeMap<Bytes, BufferedWrite>);

impl WriteSet {
    pub(super) fn set(&mut self, key: Bytes, write: BufferedWrite) {
        self.0.insert(key, write);
    }

    /// Returns the single write that is equivalent to the buffered write for `key`, if any,
    /// followed by an increment of `by`.
    pub(super) fn combine_add(&self, key: &[u8], by: i64) -> Result<BufferedWrite, Error> {
        let sum = |number: i64| number.checked_add(by).ok_or_else(out_of_range);
        let text = |number: i64| BufferedWrite::Put(number.to_string().into());
        match self.0.get(key) {
            None => Ok(BufferedWrite::Add(by)),
            Some(BufferedWrite::Add(before)) => sum(*before).map(BufferedWrite::Add),
            Some(BufferedWrite::Delete) => Ok(text(by)),
            Some(BufferedWrite::Put(value)) => {
                let number = parse_counter(value).ok_or_else(not_a_number)?;
                sum(number).map(text)
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the number of keys and bytes that the set would have with this write.
    pub(super) fn size_with(&self, key: &[u8], write: &BufferedWrite) -> (usize, usize) {
        let added = key.len() + write.size_bytes();
        match self.0.get_key_value(key) {
            Some((key, old)) => (
                self.len(),
                self.size_bytes() - key.len() - old.size_bytes() + added,
            ),
            None => (self.len() + 1, self.size_bytes() + added),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        let bytes = |(key, write): (&Bytes, &BufferedWrite)| key.len() + write.size_bytes();
        self.0.iter().map(bytes).sum()
    }

    /// Returns the entry that a read of `key` sees after the buffered write, or `None` if there is
    /// no such write or it is an increment.
    pub(super) fn entry(&self, key: &[u8]) -> Option<Entry> {
        let (key, write) = self.0.get_key_value(key)?;
        match write {
            BufferedWrite::Put(value) => Some(buffered_entry(key.clone(), Some(value.clone()))),
            BufferedWrite::Delete => Some(buffered_entry(key.clone(), None)),
            BufferedWrite::Add(_) => None,
        }
    }

    /// Applies the transaction's buffered increment of the key, if there is one, to an entry that
    /// was read.
    pub(super) fn apply_add(&self, read: Entry) -> Result<Entry, Error> {
        let Some(BufferedWrite::Add(by)) = self.0.get(&read.key) else {
            return Ok(read);
        };
        let number = if read.found {
            read.value()
                .and_then(parse_counter)
                .ok_or_else(not_a_number)?
        } else {
            0
        };
        let sum = number.checked_add(*by).ok_or_else(out_of_range)?;
        Ok(buffered_entry(
            read.key.clone(),
            Some(sum.to_string().into()),
        ))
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
        for (key, write) in self.0.iter().filter(|(key, _)| range.contains(key)) {
            let entry = match write {
                BufferedWrite::Delete => {
                    merged.remove(key);
                    continue;
                }
                BufferedWrite::Put(value) => buffered_entry(key.clone(), Some(value.clone())),
                BufferedWrite::Add(_) => {
                    let read = merged.remove(key);
                    self.apply_add(read.unwrap_or_else(|| buffered_entry(key.clone(), None)))?
                }
            };
            merged.insert(key.clone(), entry);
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
            build_action(key.clone(), write.clone(), intent)
        };
        self.0.iter().map(action).collect()
    }
}

fn build_action(key: Bytes, write: BufferedWrite, intent: wire::Intent) -> wire::Action {
    let action = match write {
        BufferedWrite::Add(by) => return add_action(key, by),
        BufferedWrite::Put(value) => wire::action::Action::Put(wire::Put {
            key,
            value,
            intent: intent.into(),
            ..wire::Put::default()
        }),
        BufferedWrite::Delete => wire::action::Action::Delete(wire::Delete {
            key,
            intent: intent.into(),
            ..wire::Delete::default()
        }),
    };
    wire::Action {
        action: Some(action),
    }
}

fn out_of_range() -> Error {
    let message = "the increment would overflow the counter, which is a signed 64-bit integer";
    Error::new(ErrorKind::InvalidArgument, reason::OUT_OF_RANGE, message)
}

/// Builds the entry that a transaction sees when it reads its own buffered write. It has no dot
/// (write id), because no node has applied it yet.
fn buffered_entry(key: Bytes, value: Option<Bytes>) -> Entry {
    let sibling = |value| Sibling {
        value,
        deleted: false,
        dot: String::new(),
        dots: Vec::new(),
        zone: String::new(),
        written_at_ms: 0,
        age: Duration::ZERO,
        op_id: None,
        held_by: Vec::new(),
    };
    let siblings: Vec<Sibling> = value.into_iter().map(sibling).collect();
    let versions = Versions {
        key,
        found: !siblings.is_empty(),
        siblings,
        context: Context::default(),
        level: ReadLevel::Linearizable,
        served_by: ServedBy::default(),
        staleness: Some(Duration::ZERO),
        zones: Vec::new(),
        mirror: None,
        mirrors: Vec::new(),
        session: SessionToken::default(),
    };
    versions.into()
}

/// Returns the protobuf action that adds to a counter.
pub(super) fn add_action(key: Bytes, by: i64) -> wire::Action {
    wire::Action {
        action: Some(wire::action::Action::Add(wire::Add {
            key,
            by,
            ..wire::Add::default()
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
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
        let read = ["a", "b", "c"].map(|key| buffered_entry(key.into(), Some(value("old"))));
        let mut writes = WriteSet::default();
        writes.set("b".into(), BufferedWrite::Put(value("new")));
        writes.set("c".into(), BufferedWrite::Delete);
        writes.set("d".into(), BufferedWrite::Add(3));
        writes.set("z".into(), BufferedWrite::Put(value("outside")));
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
        writes.set("k".into(), BufferedWrite::Put(value("long value")));
        assert_eq!(
            writes.size_with(b"k", &BufferedWrite::Put(value("v"))),
            (1, 2)
        );
        assert_eq!(writes.size_with(b"other", &BufferedWrite::Delete), (2, 16));
        writes.set("k".into(), BufferedWrite::Delete);
        assert_eq!((writes.len(), writes.size_bytes()), (1, 1));
        assert!(!writes.entry(b"k").unwrap().found);
        assert!(writes.entry(b"other").is_none());
    }

    #[test]
    fn adds_are_combined_with_buffered_writes() {
        let mut writes = WriteSet::default();
        assert_eq!(writes.combine_add(b"k", 2).unwrap(), BufferedWrite::Add(2));
        writes.set("k".into(), BufferedWrite::Add(2));
        assert_eq!(
            writes.combine_add(b"k", -5).unwrap(),
            BufferedWrite::Add(-3)
        );
        let read = writes.apply_add(buffered_entry("k".into(), Some(value("40"))));
        assert_eq!(read.unwrap().value().unwrap(), "42");
        writes.set("k".into(), BufferedWrite::Put(value("7")));
        assert_eq!(
            writes.combine_add(b"k", 1).unwrap(),
            BufferedWrite::Put(value("8"))
        );
        writes.set("k".into(), BufferedWrite::Put(value("text")));
        let error = writes.combine_add(b"k", 1).unwrap_err();
        assert_eq!(error.reason(), reason::NOT_A_NUMBER);
    }

    #[test]
    fn write_to_a_key_that_was_read_overwrites_all_siblings() {
        let mut reads = ReadSet::default();
        reads
            .add_key("read".into(), Bytes::from_static(&[0]), None)
            .unwrap();
        reads.record_entries(&[buffered_entry("scanned".into(), Some(value("1")))]);
        let mut writes = WriteSet::default();
        writes.set("read".into(), BufferedWrite::Put(value("2")));
        writes.set("scanned".into(), BufferedWrite::Put(value("2")));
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
            | wire::action::Action::ChangeFields(_) => panic!("no put"),
        }
    }
}
