//! The members of a collection together with the changes of the operations that have been evaluated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CollectionKind, Dot, FieldChange, Hlc, Incarnation, StoredMember};

use super::MemberSource;
use crate::error::Error;
use crate::limits::{FIELD_READ_BYTES_MAX, FIELD_READ_FIELDS_MAX, MAP_UPDATE_FIELDS_MAX};

/// Identifies the write for which operations are evaluated.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    /// A write id of this shard that is greater than those of the earlier writes of the key.
    pub(super) dot: Dot,
    /// A number other than 0 that distinguishes the write from all others, in any zone.
    pub(super) id: u64,
}

impl Writer {
    /// The writer of changes that are not stored.
    pub const DRY_RUN: Self = Self {
        dot: Dot {
            incarnation: Incarnation::from_raw(0),
            counter: 1,
        },
        id: 1,
    };

    /// Creates the writer for a log entry with the time `hlc`. A dot alone can recur after a rollback.
    pub(crate) fn new(dot: Dot, hlc: Hlc) -> Self {
        let parts = [dot.incarnation.raw(), dot.counter, hlc.0].map(u64::to_be_bytes);
        let mut id = [0; 8];
        blake3::Hasher::new()
            .update(parts.as_flattened())
            .finalize_xof()
            .fill(&mut id);
        Self {
            dot,
            id: u64::from_be_bytes(id).max(1),
        }
    }

    pub(crate) fn with_bugs(mut self, bugs: &crate::config::InjectedBugs) -> Self {
        if bugs.pushes_share_names.is_on() {
            self.id = Self::DRY_RUN.id;
        }
        if bugs.scores_share_totals.is_on() {
            self.dot.incarnation = Self::DRY_RUN.dot.incarnation;
        }
        self
    }
}

/// The state with which `content_order` sorts long members.
#[derive(Debug, Default)]
pub(super) struct ContentOrder {
    /// Whether the current operation uses that order.
    pub(super) is_enabled: bool,
    /// The members that have been loaded for sorting, by suffix. A suffix determines the content.
    pub(super) contents: BTreeMap<Bytes, Bytes>,
    /// The total size of `contents`.
    pub(super) bytes: usize,
    /// The number of members that have been sorted.
    pub(super) members: usize,
}

/// A collection on which operations are evaluated. Its changes stay in memory.
#[derive(Debug)]
pub struct Draft<S> {
    /// `None` once no member of the source can be visible.
    source: Option<S>,
    pub(super) kind: CollectionKind,
    pub(super) writer: Writer,
    pub(super) order: ContentOrder,
    size: u64,
    /// The sort keys that the source has and the draft does not.
    removed: BTreeSet<Bytes>,
    /// The sort keys that the draft has and the source does not.
    added: BTreeSet<Bytes>,
    /// The written fields. `None` is a delete.
    changes: BTreeMap<Bytes, Option<StoredMember>>,
    read_members: usize,
    read_bytes: usize,
}

impl<S: MemberSource> Draft<S> {
    /// Creates a draft without changes.
    pub fn new(source: S, writer: Writer) -> Self {
        let extent = source.extent();
        let (kind, size) = extent.unwrap_or((CollectionKind::Set, 0));
        Self {
            source: extent.map(|_| source),
            kind,
            writer,
            order: ContentOrder::default(),
            size,
            removed: BTreeSet::new(),
            added: BTreeSet::new(),
            changes: BTreeMap::new(),
            read_members: 0,
            read_bytes: 0,
        }
    }

    /// Returns the changes of the map's fields that store the draft.
    pub(crate) fn into_changes(self) -> Vec<(Bytes, FieldChange)> {
        let kind = self.kind;
        let change = |member: Option<StoredMember>| {
            member.map_or(FieldChange::Delete, |member| {
                FieldChange::Put(member.encode(kind))
            })
        };
        self.changes
            .into_iter()
            .map(|(name, member)| (name, change(member)))
            .collect()
    }

    pub(super) const fn size(&self) -> u64 {
        self.size
    }

    /// Returns whether an operation for the type `kind` can run. An empty collection takes that type.
    pub(super) fn select_kind(&mut self, kind: CollectionKind) -> bool {
        if kind != self.kind && self.size == 0 {
            (self.kind, self.source) = (kind, None);
            self.removed.clear();
        }
        kind == self.kind
    }

    /// Returns the number of members whose sort key is less than `key`.
    pub(super) fn rank(&self, key: &[u8]) -> Result<u64, Error> {
        let below =
            |keys: &BTreeSet<Bytes>| keys.iter().take_while(|other| *other < key).count() as u64;
        let stored = self
            .source
            .as_ref()
            .map_or(Ok(0), |source| source.rank(key))?;
        Ok((stored + below(&self.added)).saturating_sub(below(&self.removed)))
    }

    /// Returns the sort keys of the members with these ranks.
    pub(super) fn sort_keys(&mut self, ranks: Range<u64>) -> Result<Vec<Bytes>, Error> {
        self.charge(rank_count(&ranks), 0)?;
        self.uncharged_sort_keys(ranks)
    }

    /// Like `sort_keys`, for a caller that has its own limit.
    pub(super) fn uncharged_sort_keys(&self, ranks: Range<u64>) -> Result<Vec<Bytes>, Error> {
        let count = rank_count(&ranks);
        if count == 0 {
            return Ok(Vec::new());
        }
        // The changes shift a stored member's rank by at most their number.
        let first = ranks.start.saturating_sub(self.added.len() as u64);
        let wanted = ranks.end + self.removed.len() as u64 - first;
        let mut keys = self
            .source
            .as_ref()
            .map_or(Ok(Vec::new()), |source| source.sort_keys(first, wanted))?;
        let (start, offset) = match keys.first() {
            Some(_) if self.added.is_empty() && self.removed.is_empty() => return Ok(keys),
            Some(key) if first > 0 => (key.clone(), self.rank(key)?),
            Some(_) | None => (Bytes::new(), 0),
        };
        keys.retain(|key| !self.removed.contains(key));
        keys.extend(self.added.range(start..).cloned());
        keys.sort();
        let skipped = ranks.start.saturating_sub(offset).saturating_as::<usize>();
        Ok(keys.into_iter().skip(skipped).take(count).collect())
    }

    /// Returns the members with these ranks.
    pub(super) fn members(&mut self, ranks: Range<u64>) -> Result<Vec<StoredMember>, Error> {
        let keys = self.sort_keys(ranks)?;
        self.load_all(&keys)
    }

    /// Returns the existing members with these sort keys.
    pub(super) fn load_all(&mut self, sort_keys: &[Bytes]) -> Result<Vec<StoredMember>, Error> {
        sort_keys
            .iter()
            .map(|key| self.get(&self.suffix_of(key))?.ok_or_else(missing_member))
            .collect()
    }

    pub(super) fn suffix_of(&self, sort_key: &Bytes) -> Bytes {
        let score_bytes = if self.kind == CollectionKind::SortedSet {
            size_of::<u64>()
        } else {
            0
        };
        sort_key.slice(score_bytes.min(sort_key.len())..)
    }

    pub(super) fn get(&mut self, suffix: &[u8]) -> Result<Option<StoredMember>, Error> {
        let member = self.uncharged_get(suffix)?;
        self.charge(0, member.as_ref().map_or(0, |member| member.value.len()))?;
        Ok(member)
    }

    /// Like `get`, for a caller that has its own limit.
    pub(super) fn uncharged_get(&self, suffix: &[u8]) -> Result<Option<StoredMember>, Error> {
        match self.changes.get(&self.kind.field_name(suffix)) {
            Some(changed) => Ok(changed.clone()),
            None => self
                .source
                .as_ref()
                .map_or(Ok(None), |source| source.load(suffix)),
        }
    }

    /// Stores `member`. `replaced` is the sort key that it has had, if it exists.
    pub(super) fn put(
        &mut self,
        member: StoredMember,
        replaced: Option<Bytes>,
    ) -> Result<(), Error> {
        if let Some(key) = replaced {
            self.unlist(key);
        }
        let key = member.sort_key();
        if !self.removed.remove(&key) {
            self.added.insert(key);
        }
        self.size += 1;
        self.record(&member.suffix.clone(), Some(member))
    }

    /// Removes the existing member with this sort key.
    pub(super) fn remove(&mut self, sort_key: Bytes) -> Result<(), Error> {
        let suffix = self.suffix_of(&sort_key);
        self.unlist(sort_key);
        self.record(&suffix, None)
    }

    fn unlist(&mut self, sort_key: Bytes) {
        if !self.added.remove(&sort_key) {
            self.removed.insert(sort_key);
        }
        self.size = self.size.saturating_sub(1);
    }

    fn record(&mut self, suffix: &[u8], member: Option<StoredMember>) -> Result<(), Error> {
        self.changes.insert(self.kind.field_name(suffix), member);
        check_changed(self.changes.len() as u64)
    }

    /// Counts members and bytes towards the limits of one read.
    pub(super) fn charge(&mut self, members: usize, bytes: usize) -> Result<(), Error> {
        self.read_members = self.read_members.saturating_add(members);
        self.read_bytes += bytes;
        if self.read_members > FIELD_READ_FIELDS_MAX {
            return Err(Error::too_large(
                "the number of members that the request reads",
                self.read_members,
                FIELD_READ_FIELDS_MAX,
            ));
        }
        if self.read_bytes > FIELD_READ_BYTES_MAX {
            return Err(Error::too_large(
                "the size in bytes of the members that the request reads",
                self.read_bytes,
                FIELD_READ_BYTES_MAX,
            ));
        }
        Ok(())
    }
}

pub(super) fn rank_count(ranks: &Range<u64>) -> usize {
    ranks
        .end
        .saturating_sub(ranks.start)
        .saturating_as::<usize>()
}

pub(super) fn missing_member() -> Error {
    Error::Corruption {
        detail: "the index of a collection lists a member that is not stored".to_owned(),
    }
}

/// Fails if one write cannot change this many members.
pub(super) fn check_changed(count: u64) -> Result<(), Error> {
    let count = count.saturating_as::<usize>();
    if count > MAP_UPDATE_FIELDS_MAX {
        return Err(Error::too_large(
            "the number of members that one write changes",
            count,
            MAP_UPDATE_FIELDS_MAX,
        ));
    }
    Ok(())
}
