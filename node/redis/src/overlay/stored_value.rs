//! The stored value of a key, in the form that commands use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::limits::{SMALL_MAP_BYTES_MAX, WHOLE_MAP_BYTES_MAX, WHOLE_MAP_FIELDS_MAX};
use meridian_proto::kv::v1 as kv;

/// The fields of a hash, by name.
pub(crate) type HashFields = BTreeMap<Bytes, Bytes>;

/// The fields of a hash that a transaction needs, or the operations that it runs on another collection.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct FieldRequest {
    pub(crate) names: BTreeSet<Bytes>,
    pub(crate) wants_all: bool,
    pub(crate) ops: Vec<kv::MemberOp>,
}

/// Describes a hash of which only some fields were read.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PartialHash {
    /// The number of all its fields.
    pub(crate) len: usize,
    /// Whether one read can return all its fields as one value.
    pub(crate) fits_whole: bool,
    /// The fields that were requested. With `wants_all`, they exceeded the limits of a read, and only
    /// the named ones were read.
    pub(crate) request: Arc<FieldRequest>,
}

impl PartialHash {
    fn new(extent: &kv::MapExtent) -> Self {
        let len = extent.fields.saturating_as::<usize>();
        Self {
            len,
            fits_whole: len <= WHOLE_MAP_FIELDS_MAX && extent.bytes <= WHOLE_MAP_BYTES_MAX as u64,
            request: Arc::default(),
        }
    }
}

/// The value of an existing key: a string, a hash or another collection, with its expiry time.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RedisValue {
    pub(crate) bytes: Bytes,
    /// The fields if the value is a hash, or `None` if it is a string.
    pub(crate) fields: Option<Arc<HashFields>>,
    /// The expiry time in Unix milliseconds, according to the clock that the cluster's nodes agree
    /// on, or `None` if the key has no TTL.
    pub(crate) expires_at_ms: Option<u64>,
    /// If only the key's metadata was read, the length of its value, or an upper bound for a hash.
    /// `bytes` and `fields` are then empty.
    pub(crate) omitted_bytes: Option<usize>,
    /// Set if `fields` has only some fields of the hash.
    pub(crate) partial: Option<PartialHash>,
    /// Set if the value is a set, a sorted set or a list. Its members are read by operations.
    pub(crate) collection: Option<kv::CollectionType>,
}

/// The state of a key in the local zone: absent, present with one value, or in conflict.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StoredValue {
    Absent,
    Present(RedisValue),
    /// The key has this number of siblings.
    Conflict(usize),
}

impl StoredValue {
    pub(crate) fn from_response(get: kv::GetResponse) -> Self {
        Self::from_siblings(get.siblings)
    }

    pub(crate) fn from_siblings(siblings: impl IntoIterator<Item = kv::Sibling>) -> Self {
        let live = siblings.into_iter();
        let mut live = live.filter(|sibling| !sibling.deleted);
        match (live.next(), live.count()) {
            (None, _) => Self::Absent,
            (Some(sibling), 0) => Self::Present(RedisValue {
                partial: sibling
                    .map
                    .as_ref()
                    .and_then(|map| map.extent.as_ref())
                    .map(PartialHash::new),
                collection: sibling.collection.as_ref().map(kv::Collection::r#type),
                bytes: if sibling.map.is_some() || sibling.collection.is_some() {
                    Bytes::new()
                } else {
                    sibling.value
                },
                fields: sibling.map.map(fields_from_map),
                expires_at_ms: Some(sibling.expires_at_ms).filter(|at| *at > 0),
                omitted_bytes: None,
            }),
            (Some(_), others) => Self::Conflict(others + 1),
        }
    }

    /// Drops the content of the value and keeps its metadata. A hash's fields are always dropped,
    /// and a string is dropped if `omitted_length` returns a length for it.
    pub(crate) fn omit_content(mut self, omitted_length: impl Fn(&[u8]) -> Option<usize>) -> Self {
        if let Self::Present(value) = &mut self {
            if let Some(fields) = &mut value.fields {
                (*fields, value.omitted_bytes) = (Arc::default(), Some(SMALL_MAP_BYTES_MAX));
            } else if let Some(length) = omitted_length(&value.bytes) {
                (value.bytes, value.omitted_bytes) = (Bytes::new(), Some(length));
            }
        }
        self
    }

    /// Returns [`Value::omitted_bytes`]: the size of the value if its content was not read.
    pub(crate) const fn omitted_bytes(&self) -> Option<usize> {
        match self {
            Self::Present(value) => value.omitted_bytes,
            Self::Absent | Self::Conflict(_) => None,
        }
    }

    /// Returns the description of a hash of which only some fields were read.
    pub(crate) const fn partial(&self) -> Option<&PartialHash> {
        match self {
            Self::Present(value) => value.partial.as_ref(),
            Self::Absent | Self::Conflict(_) => None,
        }
    }

    /// Returns the number of bytes of the value that are in memory.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Present(value) => value.size_bytes(),
            Self::Absent | Self::Conflict(_) => 0,
        }
    }
}

/// Returns the name that Redis has for the type of a value.
pub(crate) const fn type_name(
    is_hash: bool,
    collection: Option<kv::CollectionType>,
) -> &'static str {
    match collection {
        Some(kv::CollectionType::Set) => "set",
        Some(kv::CollectionType::SortedSet) => "zset",
        Some(kv::CollectionType::List) => "list",
        Some(kv::CollectionType::Unspecified) | None if is_hash => "hash",
        Some(kv::CollectionType::Unspecified) | None => "string",
    }
}

fn fields_from_map(map: kv::Map) -> Arc<HashFields> {
    let fields = map.fields.into_iter();
    Arc::new(fields.map(|field| (field.name, field.value)).collect())
}

impl RedisValue {
    pub(crate) const fn string(bytes: Bytes, expires_at_ms: Option<u64>) -> Self {
        Self {
            bytes,
            fields: None,
            partial: None,
            collection: None,
            expires_at_ms,
            omitted_bytes: None,
        }
    }

    pub(crate) const fn is_string(&self) -> bool {
        self.fields.is_none() && self.collection.is_none()
    }

    /// Returns the reply of `TYPE`.
    pub(crate) const fn type_name(&self) -> &'static str {
        type_name(self.fields.is_some(), self.collection)
    }

    /// Returns the length of the string, or the total length of the hash's field names and values.
    pub(crate) fn size_bytes(&self) -> usize {
        let fields = self.fields.iter().flat_map(|fields| fields.iter());
        let field_bytes = fields.map(|(name, value)| name.len() + value.len());
        self.bytes.len() + field_bytes.sum::<usize>()
    }
}
