//! The members of a collection together with the changes of the operations that have been evaluated.

use std::collections::BTreeMap;
use std::ops::Range;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CollectionKind, Dot, FieldChange, Hlc, Incarnation, StoredMember};

use super::ranked_set::RankedSet;
use super::{MemberSource, check_changed};
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::{FIELD_READ_BYTES_MAX, FIELD_READ_FIELDS_MAX};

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
    level: FeatureLevel,
    size: u64,
    /// The sort keys that the source has and the draft does not.
    removed: RankedSet,
    /// The sort keys that the draft has and the source does not.
    added: RankedSet,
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
            level: FeatureLevel::NEWEST,
            size,
            removed: RankedSet::default(),
            added: RankedSet::default(),
            changes: BTreeMap::new(),
            read_members: 0,
            read_bytes: 0,
        }
    }

    /// Applies the limits of a log at `level` instead of the newest.
    #[must_use]
    pub fn at_level(self, level: FeatureLevel) -> Self {
        Self { level, ..self }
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
            self.removed = RankedSet::default();
        }
        kind == self.kind
    }

    /// Returns the number of members whose sort key is less than `key`.
    pub(super) fn rank(&self, key: &[u8]) -> Result<u64, Error> {
        let stored = self
            .source
            .as_ref()
            .map_or(Ok(0), |source| source.rank(key))?;
        Ok(self.shifted_rank(stored, key))
    }

    /// Converts the rank that `key` has in the source to its rank in the draft.
    fn shifted_rank(&self, stored: u64, key: &[u8]) -> u64 {
        (stored + self.added.rank(key)).saturating_sub(self.removed.rank(key))
    }

    /// Returns the sort keys of the members with these ranks.
    pub(super) fn sort_keys(&mut self, ranks: Range<u64>) -> Result<Vec<Bytes>, Error> {
        self.charge(rank_count(&ranks), 0)?;
        self.uncharged_sort_keys(ranks)
    }

    /// Like `sort_keys`, for a caller that has its own limit.
    pub(super) fn uncharged_sort_keys(&self, ranks: Range<u64>) -> Result<Vec<Bytes>, Error> {
        let count = rank_count(&ranks);
        let Some(source) = self.source.as_ref().filter(|_| count > 0) else {
            let added = self.added.iter_from(ranks.start);
            return Ok(added.take(count).cloned().collect());
        };
        if self.added.len() == 0 && self.removed.len() == 0 {
            return source.sort_keys(ranks.start, count as u64);
        }

        // Each round skips a run of removed keys, however long it is.
        let mut keys = Vec::new();
        while keys.len() < count {
            let (rank, wanted) = (ranks.start + keys.len() as u64, count - keys.len());
            let found = self.merged_keys(source, rank, wanted)?;
            if found.is_empty() {
                break;
            }
            keys.extend(found);
        }
        Ok(keys)
    }

    /// Returns up to `count` sort keys from `rank` on, and at least one if there is any.
    fn merged_keys(&self, source: &S, rank: u64, count: usize) -> Result<Vec<Bytes>, Error> {
        let (first_stored, first_added) = self.seek(source, rank)?;
        let mut keys = source.sort_keys(first_stored, count as u64)?;
        // Stored keys that were not read may precede the added ones after this.
        let last_read = keys.last().filter(|_| keys.len() == count).cloned();

        keys.retain(|key| !self.removed.contains(key));
        let is_within = |key: &&Bytes| last_read.as_ref().is_none_or(|last| *key < last);
        let added = self.added.iter_from(first_added).take(count);
        keys.extend(added.take_while(is_within).cloned());
        keys.sort();
        keys.truncate(count);
        Ok(keys)
    }

    /// Returns how many stored keys and how many added keys precede the member with `rank`.
    fn seek(&self, source: &S, rank: u64) -> Result<(u64, u64), Error> {
        // This searches for the last stored key whose rank in the draft is at most `rank`. The changes
        // shift a rank by at most their number. Pushes and pops shift it by that much, so the bounds are
        // tried first.
        let stored = source.extent().map_or(0, |(_, size)| size);
        let mut end = stored.min(rank + self.removed.len() + 1);
        let mut start = rank
            .saturating_sub(self.added.len())
            .min(end.saturating_sub(1));
        let (mut bounds, mut found) = ([end.saturating_sub(1), start].into_iter(), (0, rank));

        while start < end {
            let index = bounds.next().unwrap_or(start.midpoint(end));
            let key = source.sort_keys(index, 1)?.pop();
            let key = key.ok_or_else(missing_member)?;
            let Some(distance) = rank.checked_sub(self.shifted_rank(index, &key)) else {
                end = index;
                continue;
            };

            let is_kept = u64::from(!self.removed.contains(&key));
            let Some(added_between) = distance.checked_sub(is_kept) else {
                return Ok((index, self.added.rank(&key)));
            };
            found = (index + 1, self.added.rank(&key) + added_between);
            start = index + 1;
        }
        Ok(found)
    }

    /// Returns the members with these ranks.
    pub(super) fn members(&mut self, ranks: Range<u64>) -> Result<Vec<StoredMember>, Error> {
        let keys = self.sort_keys(ranks)?;
        self.load_all(&keys)
    }

    /// Returns the existing members with these sort keys.
    pub(super) fn load_all(&mut self, sort_keys: &[Bytes]) -> Result<Vec<StoredMember>, Error> {
        let load = |key: &Bytes| match StoredMember::from_sort_key(self.kind, key) {
            Some(member) => self.charge(0, member.value.len()).map(|()| member),
            None => self.get(&self.suffix_of(key))?.ok_or_else(missing_member),
        };
        sort_keys.iter().map(load).collect()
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
        check_changed(self.changes.len(), self.level)
    }

    /// Fails if one write cannot change this many members.
    pub(super) fn check_changed(&self, count: u64) -> Result<(), Error> {
        check_changed(count.saturating_as(), self.level)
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
