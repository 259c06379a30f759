//! Locates client values inside stored records, so that the engine can move large values to its
//! value log.
//!
//! A value appears in the Raft log entry, in the key's version record, in the outbox record that is
//! kept for replication to other zones, and in the records of mirrors. A value that is not located
//! here stays inline in its record.

use std::ops::Range;

use bytes::Bytes;
use meridian_causal::{CollectionKind, Subkey, SubkeyKind};
use postcard::Deserializer;
use postcard::de_flavors::Flavor;
use serde::Deserialize;

use crate::api::write::Effect;
use crate::ids::KeyspaceId;
use crate::log::command::Command;
use crate::log::entry::{ENTRY_FORMAT, RaftEntryRecord};
use crate::store::keys::{OutboxKey, RecordKind, StagedPageKey, VersionKey};

/// Calls `found`, in order, with the range of each byte string in `record` that may be a value and
/// is at least `bytes_min` long.
pub fn locate(key: &[u8], record: &Bytes, bytes_min: usize, found: &mut dyn FnMut(Range<usize>)) {
    let kind = key.first().and_then(|kind| RecordKind::from_number(*kind));
    let ranges = match kind {
        Some(RecordKind::Version) if is_member_key(key) => None,
        Some(RecordKind::Version | RecordKind::MirrorVersion) => locate_in_version(key, record),
        Some(RecordKind::Outbox) => locate_in_outbox(key, record),
        Some(RecordKind::RaftEntry) if !is_control_key(key) => locate_in_entry(record),
        Some(RecordKind::StagedPage) => locate_in_page(key, record),
        Some(_) | None => None,
    };
    let ranges = ranges.into_iter().flatten();
    ranges
        .filter(|range| range.len() >= bytes_min)
        .for_each(found);
}

fn is_control_key(key: &[u8]) -> bool {
    key.get(1..5) == Some(&KeyspaceId::CONTROL.0.to_be_bytes())
}

/// Returns whether a version record stores a member of a set, a sorted set or a list. Its value stays
/// inline, because applying a log entry reads it, and must not fail on a damaged value file.
fn is_member_key(key: &[u8]) -> bool {
    let subkey = VersionKey::user_key(key).ok().and_then(Subkey::parse);
    subkey.is_some_and(|subkey| {
        matches!(subkey.kind, SubkeyKind::Field(name) if CollectionKind::of_field(name).is_some())
    })
}

fn locate_in_version(key: &[u8], record: &Bytes) -> Option<Vec<Range<usize>>> {
    let (_, set) = VersionKey::decode_record(key, record).ok()?;
    let values = set
        .siblings()
        .iter()
        .filter_map(|sibling| sibling.content.value());
    values.map(|value| subslice_range(record, value)).collect()
}

/// A staged page counts as one value, so that it shares its bytes with the log entry that staged it.
fn locate_in_page(key: &[u8], record: &Bytes) -> Option<Vec<Range<usize>>> {
    let page = StagedPageKey::decode_record(key, record).ok()?;
    Some(vec![subslice_range(record, &page.0)?])
}

fn locate_in_outbox(key: &[u8], record: &Bytes) -> Option<Vec<Range<usize>>> {
    let frame = OutboxKey::parse_record(key, record).ok()?;
    byte_string_ranges::<Effect>(record, frame.effect)
}

fn locate_in_entry(record: &Bytes) -> Option<Vec<Range<usize>>> {
    let entry: RaftEntryRecord<'_> = postcard::from_bytes(record).ok()?;
    let (_format, body) = entry.data.split_first()?;
    match (entry.format, Command::has_agreed_time(entry.data)) {
        (ENTRY_FORMAT, true) => byte_string_ranges::<(u64, Command)>(record, body),
        (ENTRY_FORMAT, false) => byte_string_ranges::<Command>(record, body),
        _ => None,
    }
}

/// Returns the range that `part` occupies within `record`, or `None` if it is not a subslice of
/// `record`.
pub(crate) fn subslice_range(record: &[u8], part: &[u8]) -> Option<Range<usize>> {
    let start = part.as_ptr().addr().checked_sub(record.as_ptr().addr())?;
    let end = start.checked_add(part.len())?;
    (end <= record.len()).then_some(start..end)
}

/// Decodes `body`, a postcard-encoded `T` inside `record`, and returns the ranges of all its byte
/// strings within `record`.
fn byte_string_ranges<'de, T: Deserialize<'de>>(
    record: &'de [u8],
    body: &'de [u8],
) -> Option<Vec<Range<usize>>> {
    let mut reader = Deserializer::from_flavor(ByteRangeRecorder {
        record,
        rest: body,
        ranges: Vec::new(),
    });
    T::deserialize(&mut reader).ok()?;
    reader.finalize().ok()
}

/// A postcard input that records the range of each byte string that is read from it.
struct ByteRangeRecorder<'de> {
    record: &'de [u8],
    rest: &'de [u8],
    ranges: Vec<Range<usize>>,
}

impl<'de> Flavor<'de> for ByteRangeRecorder<'de> {
    type Remainder = Vec<Range<usize>>;
    type Source = &'de [u8];

    fn pop(&mut self) -> postcard::Result<u8> {
        let unexpected_end = postcard::Error::DeserializeUnexpectedEnd;
        let (byte, rest) = self.rest.split_first().ok_or(unexpected_end)?;
        self.rest = rest;
        Ok(*byte)
    }

    fn try_take_n(&mut self, len: usize) -> postcard::Result<&'de [u8]> {
        let unexpected_end = postcard::Error::DeserializeUnexpectedEnd;
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(unexpected_end)?;
        self.rest = rest;
        self.ranges.extend(subslice_range(self.record, taken));
        Ok(taken)
    }

    fn finalize(self) -> postcard::Result<Self::Remainder> {
        Ok(self.ranges)
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::{
        CausalContext, Content, Dot, Hlc, Incarnation, OpId, Sibling, SiblingSet, VersionVector,
        ZoneId,
    };

    use super::*;
    use crate::api::write::{ProposalWaiter, WriteIntent};
    use crate::ids::GroupId;
    use crate::log::command::{Op, WriteOp};
    use crate::store::keys::ShardPrefix;
    use crate::store::keys::raft_log::RaftEntryKey;
    use crate::store::record::RecordHeader;

    const LARGE: usize = 100;

    fn value(fill: u8) -> Bytes {
        Bytes::from(vec![fill; LARGE])
    }

    fn write(fill: u8) -> Op {
        Op::Write(WriteOp {
            key: Bytes::from_static(b"key"),
            content: Content::Value(value(fill)),
            intent: WriteIntent::Blind,
            op_id: OpId { stamp_ms: 7, id: 9 },
            expires_at_ms: Some(9),
            waiter: ProposalWaiter::default(),
        })
    }

    fn entry(agreed_ms: Option<u64>) -> Bytes {
        let command = Command {
            hlc: Hlc(5),
            agreed_ms,
            ops: vec![write(1), write(2)],
        };
        let record = RaftEntryRecord {
            format: ENTRY_FORMAT,
            kind: 0,
            term: 3,
            data: &command.encode(),
            context: &[],
        };
        Bytes::from(postcard::to_stdvec(&record).unwrap())
    }

    fn located_values(key: &[u8], record: &Bytes) -> Vec<Bytes> {
        let mut found = Vec::new();
        locate(key, record, LARGE, &mut |range| {
            found.push(record.slice(range));
        });
        found
    }

    #[test]
    fn values_are_located_in_entries_versions_and_effects() {
        let dot = |counter| Dot::new(Incarnation::new(ZoneId(1), 1), counter);
        let key = RaftEntryKey::encode(
            GroupId {
                keyspace: KeyspaceId(7),
                ..GroupId::CONTROL
            },
            5,
        );
        for agreed_ms in [None, Some(1 << 40)] {
            assert_eq!(
                located_values(&key, &entry(agreed_ms)),
                [value(1), value(2)]
            );
        }
        let sibling = |counter: u64, fill| Sibling {
            dot: dot(counter),
            written_at: Hlc(5),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
            content: Content::Value(value(fill)),
            ttl_change: None,
        };
        let mut set = SiblingSet::new();
        for (counter, fill) in [(1, 3), (2, 4)] {
            let received = VersionVector::new();
            set.apply(sibling(counter, fill), &CausalContext::new(), &received);
        }
        let record = VersionKey::encode_record(RecordHeader::default(), &set);
        let key = VersionKey::encode(ShardPrefix::NODE, b"key");
        assert_eq!(located_values(&key, &record), [value(3), value(4)]);
        let member = CollectionKind::List.field_name(&[0; 16]);
        for (name, count) in [(&b"field"[..], 2), (&member, 0)] {
            let subkey = Subkey {
                key: b"key",
                kind: SubkeyKind::Field(name),
            };
            let key = VersionKey::encode(ShardPrefix::NODE, &subkey.name());
            assert_eq!(located_values(&key, &record).len(), count);
        }
        let effect = Effect {
            key: Bytes::from_static(b"key"),
            content: Content::Value(value(5)),
            replaced: CausalContext::new(),
            written_at: Hlc(5),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
        };
        let (record, _) = OutboxKey::encode_record(RecordHeader::default(), 0, 1, &effect);
        assert_eq!(
            located_values(&OutboxKey::encode(ShardPrefix::NODE, dot(1)), &record),
            [value(5)]
        );
    }

    #[test]
    fn nothing_is_located_in_malformed_or_internal_records() {
        let entry = entry(None);
        let key = RaftEntryKey::encode(
            GroupId {
                keyspace: KeyspaceId(7),
                ..GroupId::CONTROL
            },
            5,
        );
        assert!(located_values(&key, &entry.slice(..entry.len() - 1)).is_empty());
        assert!(located_values(&RaftEntryKey::encode(GroupId::CONTROL, 5), &entry).is_empty());
        assert!(located_values(&[0x7e], &entry).is_empty());
        assert!(located_values(&[], &entry).is_empty());
    }
}
