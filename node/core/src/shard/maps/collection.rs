//! Maintains the state and the member index of a collection that has outgrown a few records.
//!
//! A clear or an expiry usually hides all members, which empties the index at once. If a concurrent
//! write has added one that stays, the members are *recounted*, in several log entries if necessary.
//!
//! Invariant: the index and the totals of the summary describe exactly the visible members whose names
//! precede the recount's cursor.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{ActorRenaming, Clear, CollectionKind, SiblingSet, SubkeyKind};
use meridian_storage::TolerantRead;

use crate::catalog::feature_level::FeatureLevel;
use crate::config::InjectedBugs;
use crate::error::Error;
use crate::limits::{
    INDEX_PAGE_ENTRIES_MAX, SMALL_MAP_BYTES_MAX, SMALL_MAP_FIELDS_MAX, SUBKEY_BYTES_SWEPT_MAX,
    SUBKEYS_SWEPT_MAX, UNINDEXED_SUBKEYS_MAX,
};
use crate::shard::applier::Applier;
use crate::shard::records::collection_reader::scan_members;
use crate::shard::records::indexed_members::decode_member;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::records::versions;
use crate::store::keys::{CollectionState, ShardPrefix, SubkeySummary};
use crate::store::member_index::{IndexWriter, MemberIndex};
use crate::store::record::RecordHeader;
use crate::store::write_workspace::WriteWorkspace;

/// The threshold for an index, and the size of its pages, if `tiny_collections` is on.
const TINY: usize = 3;

/// Members with their stored sibling sets, and the name at which the next batch starts.
pub(super) type MemberBatch = (Vec<(Bytes, SiblingSet)>, Option<Bytes>);

/// Returns whether a map is small enough for one log entry to delete its fields individually.
pub(super) const fn is_small(summary: SubkeySummary) -> bool {
    !summary.is_recounting
        && summary.fields <= SMALL_MAP_FIELDS_MAX as u64
        && summary.bytes <= SMALL_MAP_BYTES_MAX as u64
}

/// Reads the records of at most `limit` members of `key`, from the name `from` on.
pub(super) fn read_batch(
    work: &WriteWorkspace<'_>,
    prefix: ShardPrefix,
    start: (&[u8], &[u8]),
    limit: usize,
) -> Result<MemberBatch, Error> {
    let (mut members, mut bytes, mut next) = (Vec::new(), 0, None);
    scan_members(&TolerantRead(work), prefix, start, &mut |name, set| {
        let name = Bytes::copy_from_slice(name);
        if members.len() >= limit || bytes >= SUBKEY_BYTES_SWEPT_MAX {
            next = Some(name);
            return ControlFlow::Break(());
        }
        bytes += set
            .siblings()
            .iter()
            .map(|sibling| sibling.content.size_bytes())
            .sum::<usize>();
        members.push((name, set));
        ControlFlow::Continue(())
    })?;
    Ok((members, next))
}

impl<'e> Applier<'_, '_, 'e> {
    /// Returns whether a map without a member index should get one.
    pub(super) fn needs_index(&self, summary: SubkeySummary) -> bool {
        let records_max = if self.injected_bugs.tiny_collections.is_on() {
            TINY
        } else {
            UNINDEXED_SUBKEYS_MAX
        };
        self.meta.feature_level >= FeatureLevel::LARGE_COLLECTIONS
            && (summary.records > records_max as u64 || !is_small(summary))
    }

    pub(super) const fn collection<'c>(
        &'c mut self,
        key: &'c [u8],
        summary: &'c mut SubkeySummary,
        state: &'c mut CollectionState,
    ) -> Collection<'c, 'e> {
        Collection {
            index: MemberIndex::new(self.prefix, key),
            work: self.work,
            header: self.header,
            bugs: &self.injected_bugs,
            summary,
            state,
        }
    }

    /// Counts the next members of `key`, if a recount is in progress.
    pub(in crate::shard) fn continue_recount(&mut self, key: &[u8]) -> Result<(), Error> {
        let mut state = self.load_key(key)?;
        let Some((summary, collection)) = state
            .subkeys
            .as_mut()
            .filter(|summary| summary.is_recounting)
            .zip(state.collection.as_mut())
        else {
            return Ok(());
        };
        self.collection(key, summary, collection).count_batch()?;
        self.store_key_state(key, state)
    }

    /// Renames the writes in the state of the collection `key`, before those of its subkeys are renamed.
    /// The caller must continue the recount afterwards.
    pub(in crate::shard) fn rename_collection(
        &mut self,
        renaming: ActorRenaming,
        key: &[u8],
    ) -> Result<(), Error> {
        let mut state = self.load_key(key)?;
        let Some((summary, collection)) = state.subkeys.as_mut().zip(state.collection.as_mut())
        else {
            return Ok(());
        };
        collection.seen = renaming.rename_vector(&collection.seen);
        collection.added = renaming.rename_vector(&collection.added);
        collection.newest = collection
            .newest
            .map(|(written_at, dot)| (written_at, renaming.rename_dot(dot)));
        collection.clears = collection
            .clears
            .iter()
            .map(|clear| renaming.rename_clear(clear))
            .collect();
        (collection.sweep, collection.swept) = (None, None);
        self.collection(key, summary, collection)
            .reset(Some(Bytes::new()));
        self.store_key_state(key, state)
    }
}

/// A collection that a log entry changes. The caller stores its summary and its state.
pub(super) struct Collection<'c, 'e> {
    index: MemberIndex<'c>,
    work: &'c mut WriteWorkspace<'e>,
    header: RecordHeader,
    bugs: &'c InjectedBugs,
    summary: &'c mut SubkeySummary,
    state: &'c mut CollectionState,
}

impl<'e> Collection<'_, 'e> {
    /// Derives the state and the index from all subkeys, in one log entry. Only a map of an earlier
    /// release can have many, most of them tombstones.
    pub(super) fn create(&mut self) -> Result<(), Error> {
        let reader = LogicalKeyReader::as_logged(&*self.work, self.index.prefix);
        reader.with_stand_ins(|reader| {
            reader.scan_subkeys(self.index.key, &mut |kind, set| {
                record_writes(self.state, kind, &set);
            })
        })?;
        self.reset(Some(Bytes::new()));
        while self.summary.is_recounting {
            self.count_batch()?;
        }
        Ok(())
    }

    /// Applies the change of a subkey between `sets`. Returns whether readers may see a difference.
    pub(super) fn apply_change(
        &mut self,
        kind: SubkeyKind<'_>,
        sets @ [before, after]: [&SiblingSet; 2],
    ) -> Result<bool, Error> {
        let has_new_clear = record_writes(self.state, kind, after);
        match kind {
            SubkeyKind::Field(name) => {
                let [before, after] = sets.map(|set| self.state.visible(set.clone()));
                if self.state.has_counted(name) {
                    self.count_change(name, [&before, &after])?;
                }
                Ok(before.has_live() || after.has_live())
            }
            SubkeyKind::Expiry => {
                let cutoff_ms = after.expiry_cutoff_ms();
                let old_ms = std::mem::replace(&mut self.summary.cutoff_ms, cutoff_ms);
                if cutoff_ms != old_ms {
                    self.recount(cutoff_ms > old_ms)?;
                }
                Ok(cutoff_ms != old_ms || before.has_live() || after.has_live())
            }
            // Clearing a field's expired version can reveal another one that has not expired.
            SubkeyKind::Clear(_) if has_new_clear => {
                self.recount(self.summary.cutoff_ms == 0).map(|()| true)
            }
            SubkeyKind::Clear(_) => Ok(false),
        }
    }

    /// Determines the visible members after a clear, an expiry, or the revocation of an expiry. With
    /// `only_hides`, all of them were visible before.
    fn recount(&mut self, only_hides: bool) -> Result<(), Error> {
        let started_ms = self.state.started_ms;
        let hides_all = |clear: &Clear| {
            clear.before_ms > started_ms && clear.covered.includes(&self.state.added)
        };
        if self.summary.cutoff_ms > started_ms || self.state.clears.iter().any(hides_all) {
            self.reset(None);
            return Ok(());
        }
        // The old index has the few candidates, however many records earlier clears have left.
        let is_tiny_scan = self.bugs.tiny_collections.is_on() && self.summary.fields % 2 == 1;
        // An index that omits a field would fail an assertion here before any client has read it.
        let is_index_wrong = self.bugs.index_skips_readded.is_on();
        if only_hides && is_small(*self.summary) && !is_tiny_scan && !is_index_wrong {
            let mut names = Vec::new();
            self.index.visit(self.work, &[], &mut |name| {
                names.push(name.clone());
                Ok(ControlFlow::Continue(()))
            })?;
            self.reset(None);
            return names.iter().try_for_each(|name| {
                let subkey = meridian_causal::Subkey {
                    key: self.index.key,
                    kind: SubkeyKind::Field(name),
                };
                self.count_member(
                    name,
                    versions::load_tolerant(self.work, self.index.prefix, &subkey.name())?,
                )
            });
        }
        self.reset(Some(Bytes::new()));
        self.count_batch()
    }

    /// Empties the index and the totals, and sets the recount's cursor.
    fn reset(&mut self, recount_from: Option<Bytes>) {
        self.writer().clear();
        (
            self.summary.fields,
            self.summary.bytes,
            self.summary.is_recounting,
        ) = (0, 0, recount_from.is_some());
        self.state.recount_from = recount_from;
        self.state.members.clear();
    }

    fn count_batch(&mut self) -> Result<(), Error> {
        let from = self.state.recount_from.take().unwrap_or_default();
        let limit = if self.bugs.tiny_collections.is_on() {
            2 * TINY
        } else {
            SUBKEYS_SWEPT_MAX
        };
        let (members, next) =
            read_batch(self.work, self.index.prefix, (self.index.key, &from), limit)?;
        (self.summary.is_recounting, self.state.recount_from) = (next.is_some(), next);
        members
            .into_iter()
            .try_for_each(|(name, set)| self.count_member(&name, set))
    }

    fn count_member(&mut self, name: &[u8], stored: SiblingSet) -> Result<(), Error> {
        self.count_change(name, [&SiblingSet::new(), &self.state.visible(stored)])
    }

    fn count_change(
        &mut self,
        name: &[u8],
        sets @ [before, _]: [&SiblingSet; 2],
    ) -> Result<(), Error> {
        let change = self.summary.apply_field_change(name, sets);
        self.state.has_been_large |= !is_small(SubkeySummary {
            is_recounting: false,
            ..*self.summary
        });
        let kind = CollectionKind::of_field(name).map(|(kind, _)| kind);
        if change == Some(true) {
            self.state.last_kind = kind;
        }
        if let Some((kind, is_visible)) = kind.zip(change) {
            let count = self.state.members.entry(kind).or_default();
            versions::adjust_total(count, (!is_visible).into(), is_visible.into());
            self.state.members.retain(|_, count| *count > 0);
        }
        if kind == Some(CollectionKind::SortedSet) {
            self.reorder(name, sets)?;
        }
        match change {
            Some(true)
                if self.bugs.index_skips_readded.is_on()
                    && kind.is_none()
                    && !before.is_empty() =>
            {
                Ok(())
            }
            Some(is_visible) => self.writer().set(name, is_visible),
            None => Ok(()),
        }
    }

    /// Moves a member of a sorted set that changes between `sets` in the tree of scores.
    fn reorder(&mut self, name: &[u8], sets: [&SiblingSet; 2]) -> Result<(), Error> {
        let [before, after] = sets.map(|set| decode_member(name, set, self.summary.cutoff_ms));
        let [before, after] =
            [before?, after?].map(|member| member.map(|member| member.sort_key()));
        if before == after {
            return Ok(());
        }
        let mut writer = self.writer();
        writer.index = writer.index.by_score();
        before.map_or(Ok(()), |key| writer.set(&key, false))?;
        after.map_or(Ok(()), |key| writer.set(&key, true))
    }

    fn writer(&mut self) -> IndexWriter<'_, 'e> {
        let page_entries_max = if self.bugs.tiny_collections.is_on() {
            TINY
        } else {
            INDEX_PAGE_ENTRIES_MAX
        };
        IndexWriter {
            index: self.index,
            work: self.work,
            header: self.header,
            last_page: &mut self.state.last_page,
            page_entries_max,
        }
    }
}

/// Adds the writes in a subkey's `set` to `state`. Returns whether one of them is a new clear.
fn record_writes(state: &mut CollectionState, kind: SubkeyKind<'_>, set: &SiblingSet) -> bool {
    for sibling in set.siblings() {
        let dot = sibling.dot;
        state.seen.advance(dot.incarnation, dot.counter);
        if sibling.is_live() && matches!(kind, SubkeyKind::Field(_)) {
            state.started_ms = state.started_ms.max(sibling.start_time_ms());
            state.added.advance(dot.incarnation, dot.counter);
            state.newest = state.newest.max(Some((sibling.written_at, dot)));
        }
    }
    set.clears()
        .filter(|clear| clear.add_to(&mut state.clears))
        .count()
        > 0
}
