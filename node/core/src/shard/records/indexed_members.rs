//! Reads the members of a set, a sorted set or a list through its member index.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CollectionKind, SiblingSet, StoredMember, SubkeyKind};

use super::collection_reader::CollectionReader;
use crate::collections::MemberSource;
use crate::error::Error;
use crate::store::keys::corruption_error;
use crate::store::member_index::MemberIndex;

/// The number of single sort keys that a request looks up before it reads them in blocks of this size, and
/// the number of blocks that it keeps. A loop of pops would otherwise decode the same pages for each pop.
const BLOCK_KEYS: u64 = 64;
const BLOCKS_MAX: usize = 16;

/// Decodes the member that the field `name` stores as `set`, if it is visible.
///
/// A damaged score fails, because this replica would otherwise order its members differently.
pub(in crate::shard) fn decode_member(
    name: &[u8],
    set: &SiblingSet,
    cutoff_ms: u64,
) -> Result<Option<StoredMember>, Error> {
    let values = set.field_values(cutoff_ms);
    let is_visible = !values.is_empty();
    match StoredMember::decode(name, values.into_iter()) {
        None if is_visible => Err(corruption_error(
            name,
            "a member of a collection is unreadable",
        )),
        member => Ok(member),
    }
}

/// The visible members of a collection.
pub(in crate::shard) struct IndexedMembers<'r> {
    reader: &'r CollectionReader<'r>,
    kind: CollectionKind,
    size: u64,
    index: MemberIndex<'r>,
    has_index: bool,
    single_lookups: Cell<u64>,
    /// Sort keys, by the rank of the first.
    blocks: RefCell<BTreeMap<u64, Vec<Bytes>>>,
}

impl<'r> IndexedMembers<'r> {
    /// Returns `None` if the key has no visible member, as is the case for a map.
    pub(in crate::shard) fn open(reader: &'r CollectionReader<'r>) -> Result<Option<Self>, Error> {
        let Some((kind, size)) = reader.state.visible_members() else {
            return Ok(None);
        };
        let names = MemberIndex::new(reader.prefix, reader.key);
        let index = if kind == CollectionKind::SortedSet {
            names.by_score()
        } else {
            names
        };
        let has_index = !reader.summary.is_recounting && index.exists(reader.read)?;
        Ok(Some(Self {
            reader,
            kind,
            size,
            index,
            has_index,
            single_lookups: Cell::new(0),
            blocks: RefCell::default(),
        }))
    }

    /// Returns whether operations that depend on the order of the members can be evaluated.
    pub(super) const fn has_index(&self) -> bool {
        self.has_index
    }

    fn read_sort_keys(&self, first: u64, count: u64) -> Result<Vec<Bytes>, Error> {
        let (prefix, offset) = self.place_in_index()?;
        let ranks = offset + first..offset + self.size.min(first.saturating_add(count));
        let names = self.index.names(self.reader.read, ranks)?;
        Ok(names
            .into_iter()
            .map(|name| name.slice(prefix.len().min(name.len())..))
            .collect())
    }

    /// Returns the bytes that precede each sort key in the index, and the number of entries before the members.
    fn place_in_index(&self) -> Result<(Bytes, u64), Error> {
        if self.reader.summary.is_recounting {
            let what =
                "the queue of members that are being indexed again after a concurrent delete"
                    .to_owned();
            return Err(Error::Overloaded { what });
        } else if !self.has_index {
            let level = format!(
                "a mirror or a view has no index of the order of a large {}; read it in the home zone, or page through its members",
                self.kind.name()
            );
            return Err(Error::LevelUnsupported { level });
        } else if self.kind == CollectionKind::SortedSet {
            return Ok((Bytes::new(), 0));
        }
        let prefix = self.kind.field_name(&[]);
        let has_hidden_types = self.reader.summary.fields > self.size;
        let offset = if has_hidden_types {
            self.index.rank(self.reader.read, &prefix)?
        } else {
            0
        };
        Ok((prefix, offset))
    }
}

impl MemberSource for IndexedMembers<'_> {
    fn extent(&self) -> Option<(CollectionKind, u64)> {
        Some((self.kind, self.size))
    }

    fn rank(&self, key: &[u8]) -> Result<u64, Error> {
        let (prefix, offset) = self.place_in_index()?;
        Ok(self
            .index
            .rank(self.reader.read, &[&prefix, key].concat())?
            - offset)
    }

    fn sort_keys(&self, first: u64, count: u64) -> Result<Vec<Bytes>, Error> {
        if count != 1 || self.single_lookups.replace(self.single_lookups.get() + 1) < BLOCK_KEYS {
            return self.read_sort_keys(first, count);
        }

        let (mut blocks, start) = (self.blocks.borrow_mut(), first - first % BLOCK_KEYS);
        if !blocks.contains_key(&start) {
            if blocks.len() >= BLOCKS_MAX {
                blocks.clear();
            }
            blocks.insert(start, self.read_sort_keys(start, BLOCK_KEYS)?);
        }
        let index = (first - start).saturating_as::<usize>();
        let key = blocks.get(&start).and_then(|block| block.get(index));
        Ok(key.cloned().into_iter().collect())
    }

    fn load(&self, suffix: &[u8]) -> Result<Option<StoredMember>, Error> {
        let name = self.kind.field_name(suffix);
        decode_member(
            &name,
            &self.reader.load(SubkeyKind::Field(&name))?,
            self.reader.summary.cutoff_ms,
        )
    }
}
