//! The version records, which map each user key to its sibling set.

use az::SaturatingAs;
use bytes::{Buf, Bytes};
use meridian_causal::SiblingSet;
use meridian_storage::prefix_end;

use super::collection_state::CollectionState;
use super::{RecordKind, ShardPrefix, begin_key, build_key, corruption_at, key_suffix};
use crate::error::Error;
use crate::store::record::{self, RecordError, RecordHeader};

const FORMAT: u8 = 1;

/// The record format for a key that has subkeys (components that are stored separately, such as map
/// fields). A [`SubkeySummary`] precedes the sibling set.
const FORMAT_WITH_SUBKEYS: u8 = 2;

/// The record format for a collection that has a member index. The summary is followed by a byte that
/// is 1 during a recount, and by a [`CollectionState`] with its length.
const FORMAT_WITH_INDEX: u8 = 3;

/// Maps `[Version][keyspace][shard][key]` to the canonical encoding of the key's sibling set.
pub struct VersionKey;

impl VersionKey {
    /// Returns the storage key of `user_key`.
    pub fn encode(shard_prefix: ShardPrefix, user_key: &[u8]) -> Vec<u8> {
        build_key(RecordKind::Version, shard_prefix, user_key)
    }

    /// Changes a storage key to that of `user_key` in the same shard.
    pub fn reencode(store_key: &mut Vec<u8>, user_key: &[u8]) {
        store_key.truncate(super::PREFIX_BYTES);
        store_key.extend_from_slice(user_key);
    }

    /// Replaces `record` with the start of a record without a summary. The encoded sibling set follows.
    pub fn begin_record(record: &mut Vec<u8>, header: RecordHeader) {
        record.clear();
        record::append_frame(record, FORMAT, header);
    }

    /// Extracts the keyspace and shard from a storage key. Works for every kind of key that belongs
    /// to a shard.
    pub fn shard_prefix(store_key: &[u8]) -> Result<ShardPrefix, Error> {
        super::mirror::decode_shard_prefix(store_key)
    }

    /// Extracts the user key from a storage key.
    pub fn user_key(store_key: &[u8]) -> Result<&[u8], Error> {
        key_suffix(store_key)
    }

    /// Returns the storage key range for the user keys in `[from, to)`. Without `to`, the range
    /// extends to the end of the shard.
    pub fn range(shard_prefix: ShardPrefix, from: &[u8], to: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let end = match to {
            Some(to) => build_key(RecordKind::Version, shard_prefix, to),
            None => prefix_end(&begin_key(RecordKind::Version, shard_prefix, 0)),
        };
        (build_key(RecordKind::Version, shard_prefix, from), end)
    }

    /// Encodes a sibling set without a summary of subkeys. It is used for a subkey itself, and for
    /// a key that has none.
    pub fn encode_record(header: RecordHeader, set: &SiblingSet) -> Bytes {
        Self::encode_with_summary(header, set, None, None)
    }

    /// Encodes the record of a key, with the summary of its subkeys if it has any.
    pub fn encode_with_summary(
        header: RecordHeader,
        set: &SiblingSet,
        summary: Option<SubkeySummary>,
        collection: Option<&CollectionState>,
    ) -> Bytes {
        let body_bytes: usize = set
            .siblings()
            .iter()
            .map(|s| 48 + s.content.size_bytes())
            .sum();
        let collection = summary.and(collection);
        let format = summary.map_or(FORMAT, |_| {
            collection.map_or(FORMAT_WITH_SUBKEYS, |_| FORMAT_WITH_INDEX)
        });
        let mut record = record::begin(format, header, 32 + body_bytes);
        for number in summary.iter().flat_map(|summary| summary.to_array()) {
            record.extend_from_slice(&number.to_be_bytes());
        }
        if let Some(collection) = collection {
            let state = record::append(Vec::new(), collection);
            record.push(collection.recount_from.is_some().into());
            record.extend_from_slice(&state.len().saturating_as::<u32>().to_be_bytes());
            record.extend_from_slice(&state);
        }
        set.encode(&mut record);
        Bytes::from(record)
    }

    /// Decodes a record. The values share the memory of `record`.
    pub fn decode_record(
        store_key: &[u8],
        record: &Bytes,
    ) -> Result<(RecordHeader, SiblingSet), Error> {
        let ParsedRecord {
            header, set: body, ..
        } = parse_record(record).map_err(corruption_at(store_key))?;
        let set = SiblingSet::decode_shared(&record.slice_ref(body))
            .map_err(RecordError::body)
            .map_err(corruption_at(store_key))?;
        Ok((header, set))
    }

    /// Decodes a record that is borrowed from a scan. The values are copied.
    pub fn decode_borrowed(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<(RecordHeader, SiblingSet), Error> {
        let ParsedRecord {
            header, set: body, ..
        } = parse_record(record).map_err(corruption_at(store_key))?;
        let set = SiblingSet::decode(body)
            .map_err(RecordError::body)
            .map_err(corruption_at(store_key))?;
        Ok((header, set))
    }

    /// Decodes only the header of a record, which identifies its last change.
    pub fn header(store_key: &[u8], record: &[u8]) -> Result<RecordHeader, Error> {
        parse_record(record)
            .map(|parsed| parsed.header)
            .map_err(corruption_at(store_key))
    }

    /// Decodes only the summary of a key's subkeys. Returns `None` if the key has none.
    pub fn subkey_summary(store_key: &[u8], record: &[u8]) -> Result<Option<SubkeySummary>, Error> {
        if record.first() == Some(&FORMAT) {
            return Ok(None);
        }
        parse_record(record)
            .map(|parsed| parsed.summary)
            .map_err(corruption_at(store_key))
    }

    /// Decodes only the state of a collection that has a member index. Returns `None` for any other key.
    pub fn collection_state(
        store_key: &[u8],
        record: &[u8],
    ) -> Result<Option<Box<CollectionState>>, Error> {
        if record.first() != Some(&FORMAT_WITH_INDEX) {
            return Ok(None);
        }
        parse_record(record)
            .and_then(|parsed| record::decode_body(parsed.collection))
            .map(Some)
            .map_err(corruption_at(store_key))
    }

    /// Returns the canonical encoding of the sibling set in a record, without decoding it.
    pub fn set_bytes<'r>(store_key: &[u8], record: &'r [u8]) -> Result<&'r [u8], Error> {
        parse_record(record)
            .map(|parsed| parsed.set)
            .map_err(corruption_at(store_key))
    }
}

/// A summary of a key's subkeys, which a replica can use without reading them. Each replica derives
/// it from the subkeys, and it is not replicated between zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubkeySummary {
    /// The number of subkeys, such as map fields, that have a record, including tombstones.
    pub records: u64,
    /// The number of map fields that reads return.
    pub fields: u64,
    /// The total size of the names and values of the map fields that reads return.
    pub bytes: u64,
    /// Map fields that were created before this time have expired. 0 if none have.
    pub cutoff_ms: u64,
    /// An upper bound on the time of the last write to any field of the map.
    pub written_ms: u64,
    /// Whether the fields are being counted again, so that `fields` and `bytes` may be too low.
    pub is_recounting: bool,
}

impl SubkeySummary {
    const fn to_array(self) -> [u64; 5] {
        [
            self.records,
            self.fields,
            self.bytes,
            self.cutoff_ms,
            self.written_ms,
        ]
    }

    /// Returns whether a key reads as a map, which requires at least one field that is neither
    /// deleted nor expired. During a recount, it is assumed to have one.
    pub fn has_visible_fields(summary: Option<Self>) -> bool {
        summary.is_some_and(|summary| summary.fields > 0 || summary.is_recounting)
    }
}

/// The sections of a record.
struct ParsedRecord<'r> {
    header: RecordHeader,
    summary: Option<SubkeySummary>,
    collection: &'r [u8],
    set: &'r [u8],
}

fn parse_record(record: &[u8]) -> Result<ParsedRecord<'_>, RecordError> {
    let format = record
        .first()
        .map_or(FORMAT, |format| (*format).clamp(FORMAT, FORMAT_WITH_INDEX));
    let (header, mut body) = record::parse_frame(record, format)?;
    if format == FORMAT {
        return Ok(ParsedRecord {
            header,
            summary: None,
            collection: &[],
            set: body,
        });
    }
    let truncated = || RecordError::Truncated { len: record.len() };
    let mut next = || body.try_get_u64().map_err(|_short| truncated());
    let mut summary = SubkeySummary {
        records: next()?,
        fields: next()?,
        bytes: next()?,
        cutoff_ms: next()?,
        written_ms: next()?,
        is_recounting: false,
    };
    let mut length = 0;
    if format == FORMAT_WITH_INDEX {
        summary.is_recounting = body.try_get_u8().map_err(|_short| truncated())? == 1;
        length = body.try_get_u32().map_err(|_short| truncated())?;
    }
    let sections = body.split_at_checked(length.saturating_as::<usize>());
    let (collection, set) = sections.ok_or_else(truncated)?;
    Ok(ParsedRecord {
        header,
        summary: Some(summary),
        collection,
        set,
    })
}
