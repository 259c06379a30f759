//! The pages of a collection's member index, a B+ tree of the names of its visible members.

use az::SaturatingAs;
use bytes::{Buf, Bytes};
use meridian_storage::prefix_end;

use super::{RecordKind, ShardPrefix, begin_key, corruption_at, corruption_error};
use crate::error::Error;
use crate::store::record::{self, RecordHeader};

const FORMAT: u8 = 1;

/// A member's name in a leaf, or a reference to a child in an inner page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexEntry {
    /// The member's name, or a lower bound of the child's names. The bound of a first child is ignored.
    pub name: Bytes,
    /// The id of the child, or 0 in a leaf.
    pub child: u64,
    /// The number of members below this entry.
    pub members: u64,
}

/// A page of the index. It has at least one entry, and its entries are sorted by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexPage {
    /// Whether the entries are members.
    pub is_leaf: bool,
    /// The entries.
    pub entries: Vec<IndexEntry>,
}

/// Maps `[MemberIndex][keyspace][shard][key length u16 BE][key][page id u64 BE]` to an [`IndexPage`].
pub struct MemberIndexKey;

impl MemberIndexKey {
    /// Returns the storage key of a page of the index of `user_key`.
    pub fn encode(shard_prefix: ShardPrefix, user_key: &[u8], page: u64) -> Vec<u8> {
        let mut key = Self::prefix(shard_prefix, user_key);
        key.extend_from_slice(&page.to_be_bytes());
        key
    }

    /// Returns the range of all pages of the index of `user_key`.
    pub fn range(shard_prefix: ShardPrefix, user_key: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let from = Self::prefix(shard_prefix, user_key);
        let to = prefix_end(&from);
        (from, to)
    }

    fn prefix(shard_prefix: ShardPrefix, user_key: &[u8]) -> Vec<u8> {
        let mut key = begin_key(RecordKind::MemberIndex, shard_prefix, 10 + user_key.len());
        put_name(&mut key, user_key);
        key
    }

    /// Encodes a page: a byte that is 1 for a leaf, and then each entry's name, child and count.
    pub fn encode_record(header: RecordHeader, page: &IndexPage) -> Bytes {
        let bytes: usize = page.entries.iter().map(|entry| 18 + entry.name.len()).sum();
        let mut record = record::begin(FORMAT, header, 1 + bytes);
        record.push(page.is_leaf.into());
        for entry in &page.entries {
            put_name(&mut record, &entry.name);
            if !page.is_leaf {
                record.extend_from_slice(&entry.child.to_be_bytes());
                record.extend_from_slice(&entry.members.to_be_bytes());
            }
        }
        record.into()
    }

    /// Decodes a page. The names share the memory of `record`.
    pub fn decode_record(store_key: &[u8], record: &Bytes) -> Result<IndexPage, Error> {
        let (_, body) = record::parse_frame(record, FORMAT).map_err(corruption_at(store_key))?;
        parse_page(record.slice_ref(body))
            .ok_or_else(|| corruption_error(store_key, "a page of a member index is malformed"))
    }
}

fn put_name(out: &mut Vec<u8>, name: &[u8]) {
    out.extend_from_slice(&name.len().saturating_as::<u16>().to_be_bytes());
    out.extend_from_slice(name);
}

fn parse_page(mut body: Bytes) -> Option<IndexPage> {
    let is_leaf = body.try_get_u8().ok().filter(|flag| *flag <= 1)? == 1;
    let mut entries = Vec::with_capacity(crate::limits::INDEX_PAGE_ENTRIES_MAX + 1);
    while entries.is_empty() || !body.is_empty() {
        let length = usize::from(body.try_get_u16().ok()?);
        let name = (length <= body.len()).then(|| body.split_to(length))?;
        let (child, members) = if is_leaf {
            (0, 1)
        } else {
            (body.try_get_u64().ok()?, body.try_get_u64().ok()?)
        };
        entries.push(IndexEntry {
            name,
            child,
            members,
        });
    }
    Some(IndexPage { is_leaf, entries })
}
