//! The write set of a transaction: at most one buffered write per key, visible only to the
//! transaction until the commit.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use super::range::KeyRange;
use super::reads::ReadSet;
use crate::entry::{Entry, not_a_number, number_of};
use crate::error::{Error, ErrorKind};
use crate::ids::{Context, SessionToken};
use crate::options::ReadLevel;
use crate::reason;
use crate::results::{ServedBy, Sibling, Versions};

/// A buffered write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Own {
    Put(Bytes),
    Delete,
    /// An add to the stored counter, which the transaction need not have read.
    Add(i64),
}

impl Own {
    fn bytes(&self) -> usize {
        match self {
            Self::Put(value) => value.len(),
            Self::Delete | Self::Add(_) => 0,
        }
    }
}

/// The last buffered write for each key.
#[derive(Debug, Default)]
pub(super) struct WriteSet(BTreeMap<Bytes, Own>);

impl WriteSet {
    pub(super) fn set(&mut self, key: Bytes, own: Own) {
        self.0.insert(key, own);
    }

    /// Returns the write that results from combining an add with the buffered write for `key`.
    pub(super) fn added(&self, key: &[u8], by: i64) -> Result<Own, Error> {
        let sum = |number: i64| number.checked_add(by).ok_or_else(out_of_range);
        let text = |number: i64| Own::Put(number.to_string().into());
        match self.0.get(key) {
            None => Ok(Own::Add(by)),
            Some(Own::Add(before)) => sum(*before).map(Own::Add),
            Some(Own::Delete) => Ok(text(by)),
            Some(Own::Put(value)) => {
                let number = number_of(value).ok_or_else(not_a_number)?;
                sum(number).map(text)
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the number of keys and bytes that the set would have with this write.
    pub(super) fn with(&self, key: &[u8], own: &Own) -> (usize, usize) {
        let added = key.len() + own.bytes();
        match self.0.get_key_value(key) {
            Some((key, old)) => (self.len(), self.bytes() - key.len() - old.bytes() + added),
            None => (self.len() + 1, self.bytes() + added),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let bytes = |(key, own): (&Bytes, &Own)| key.len() + own.bytes();
        self.0.iter().map(bytes).sum()
    }

    /// Returns the entry that the buffered write produces, or `None` if there is no write or it is
    /// an add.
    pub(super) fn own(&self, key: &[u8]) -> Option<Entry> {
        let (key, own) = self.0.get_key_value(key)?;
        match own {
            Own::Put(value) => Some(own_entry(key.clone(), Some(value.clone()))),
            Own::Delete => Some(own_entry(key.clone(), None)),
            Own::Add(_) => None,
        }
    }

    /// Applies the buffered add, if there is one, to an entry that was read.
    pub(super) fn upon(&self, read: Entry) -> Result<Entry, Error> {
        let Some(Own::Add(by)) = self.0.get(&read.key) else {
            return Ok(read);
        };
        let number = if read.found {
            read.value().and_then(number_of).ok_or_else(not_a_number)?
        } else {
            0
        };
        let sum = number.checked_add(*by).ok_or_else(out_of_range)?;
        Ok(own_entry(read.key.clone(), Some(sum.to_string().into())))
    }

    /// Merges the buffered writes within `range` into the result of a scan.
    pub(super) fn over(&self, entries: Vec<Entry>, range: &KeyRange) -> Result<Vec<Entry>, Error> {
        let mut shown: BTreeMap<Bytes, Entry> = entries
            .into_iter()
            .map(|entry| (entry.key.clone(), entry))
            .collect();
        for (key, own) in self.0.iter().filter(|(key, _)| range.contains(key)) {
            let entry = match own {
                Own::Delete => {
                    shown.remove(key);
                    continue;
                }
                Own::Put(value) => own_entry(key.clone(), Some(value.clone())),
                Own::Add(_) => {
                    let read = shown.remove(key);
                    self.upon(read.unwrap_or_else(|| own_entry(key.clone(), None)))?
                }
            };
            shown.insert(key.clone(), entry);
        }
        Ok(shown.into_values().collect())
    }

    /// Converts the buffered writes into the actions of a commit request.
    ///
    /// A write to a key that was read replaces all siblings, because the commit validates that
    /// read. Any other write replaces the same versions as a plain put.
    pub(super) fn actions(&self, reads: &ReadSet) -> Vec<wire::Action> {
        let action = |(key, own): (&Bytes, &Own)| {
            let intent = if reads.covers(key) {
                wire::Intent::Overwrite
            } else {
                wire::Intent::Blind
            };
            action(key.clone(), own.clone(), intent)
        };
        self.0.iter().map(action).collect()
    }
}

fn action(key: Bytes, own: Own, intent: wire::Intent) -> wire::Action {
    let action = match own {
        Own::Add(by) => return add_action(key, by),
        Own::Put(value) => wire::action::Action::Put(wire::Put {
            key,
            value,
            intent: intent.into(),
            ..wire::Put::default()
        }),
        Own::Delete => wire::action::Action::Delete(wire::Delete {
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

/// Builds the entry for a buffered write. It has no dot, because no node has applied it yet.
fn own_entry(key: Bytes, value: Option<Bytes>) -> Entry {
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

    fn shown(versions: &[Entry]) -> Vec<(String, String)> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        versions
            .iter()
            .map(|one| (text(&one.key), text(one.value().unwrap())))
            .collect()
    }

    #[test]
    fn a_scan_shows_own_writes_in_place_of_what_was_read() {
        let read = ["a", "b", "c"].map(|key| own_entry(key.into(), Some(value("old"))));
        let mut writes = WriteSet::default();
        writes.set("b".into(), Own::Put(value("new")));
        writes.set("c".into(), Own::Delete);
        writes.set("d".into(), Own::Add(3));
        writes.set("z".into(), Own::Put(value("outside")));
        let merged = writes
            .over(read.into(), &KeyRange::between("a", "e"))
            .unwrap();
        let expected = [("a", "old"), ("b", "new"), ("d", "3")];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(shown(&merged), expected);
    }

    #[test]
    fn the_last_write_of_a_key_counts_alone() {
        let mut writes = WriteSet::default();
        writes.set("k".into(), Own::Put(value("long value")));
        assert_eq!(writes.with(b"k", &Own::Put(value("v"))), (1, 2));
        assert_eq!(writes.with(b"other", &Own::Delete), (2, 16));
        writes.set("k".into(), Own::Delete);
        assert_eq!((writes.len(), writes.bytes()), (1, 1));
        assert!(!writes.own(b"k").unwrap().found);
        assert!(writes.own(b"other").is_none());
    }

    #[test]
    fn adds_to_own_writes_are_summed_up_before_they_are_sent() {
        let mut writes = WriteSet::default();
        assert_eq!(writes.added(b"k", 2).unwrap(), Own::Add(2));
        writes.set("k".into(), Own::Add(2));
        assert_eq!(writes.added(b"k", -5).unwrap(), Own::Add(-3));
        let read = writes.upon(own_entry("k".into(), Some(value("40"))));
        assert_eq!(read.unwrap().value().unwrap(), "42");
        writes.set("k".into(), Own::Put(value("7")));
        assert_eq!(writes.added(b"k", 1).unwrap(), Own::Put(value("8")));
        writes.set("k".into(), Own::Put(value("text")));
        let refused = writes.added(b"k", 1).unwrap_err();
        assert_eq!(refused.reason(), reason::NOT_A_NUMBER);
    }

    #[test]
    fn a_write_of_what_was_read_replaces_all_of_it() {
        let mut reads = ReadSet::default();
        reads
            .add_key("read".into(), Bytes::from_static(&[0]), None)
            .unwrap();
        reads.see(&[own_entry("scanned".into(), Some(value("1")))]);
        let mut writes = WriteSet::default();
        writes.set("read".into(), Own::Put(value("2")));
        writes.set("scanned".into(), Own::Put(value("2")));
        writes.set("unread".into(), Own::Delete);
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
            | wire::action::Action::ChangeFields(_) => panic!("no put"),
        }
    }
}
