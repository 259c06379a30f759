//! The index of a collection's visible members: a B+ tree of their names, with counts in its inner pages.
//!
//! A scan of the members' own records would also cross every deleted member, whose tombstone stays while
//! a zone is down. The index is read by point lookups, and has no trace of them.
//!
//! A sorted set has a second tree, of its scores and names.
//!
//! Invariants:
//! * the root has a fixed page id, and exists exactly if there is a member;
//! * no page is empty. Pages are not merged, so the height follows the largest size since the root
//!   last had a single child.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use meridian_storage::Read;

use super::keys::{self, IndexEntry, IndexPage, MemberIndexKey, ShardPrefix};
use super::record::RecordHeader;
use super::write_workspace::WriteWorkspace;
use crate::error::Error;
use crate::limits::INDEX_PAGE_BYTES_MAX;

/// The page id of the root of the tree of names.
const ROOT: u64 = 0;

/// The page id of the root of the tree of scores.
const SCORE_ROOT: u64 = u64::MAX;

/// The fewest entries with which a page is split, so that both halves can branch.
const SPLIT_ENTRIES_MIN: usize = 4;

/// The highest page id up to which an index is deleted page by page. Range deletes slow down all reads.
const PAGES_DELETED_SINGLY_MAX: u64 = 64;

/// A callback that receives the name of a member.
pub(crate) type NameVisitor<'v> = dyn FnMut(&Bytes) -> Result<ControlFlow<()>, Error> + 'v;

/// Identifies the index of one key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberIndex<'k> {
    pub(crate) prefix: ShardPrefix,
    pub(crate) key: &'k [u8],
    root: u64,
}

impl<'k> MemberIndex<'k> {
    /// Returns the tree of the names of the fields of `key`.
    pub(crate) const fn new(prefix: ShardPrefix, key: &'k [u8]) -> Self {
        Self {
            prefix,
            key,
            root: ROOT,
        }
    }

    /// Returns the same key's tree of the sort keys of a sorted set.
    pub(crate) const fn by_score(self) -> Self {
        Self {
            root: SCORE_ROOT,
            ..self
        }
    }

    /// Returns whether `read` has this tree.
    pub(crate) fn exists(self, read: &dyn Read) -> Result<bool, Error> {
        Ok(read.get(&self.page_key(self.root))?.is_some())
    }

    /// Returns the number of names that are less than `name`. The tree must exist.
    pub(crate) fn rank(self, read: &dyn Read, name: &[u8]) -> Result<u64, Error> {
        let (mut page, mut rank) = (self.load(read, self.root)?, 0);
        loop {
            let at = position(&page, name);
            rank += page
                .entries
                .iter()
                .take(at)
                .map(|entry| entry.members)
                .sum::<u64>();
            match page.entries.get(at).filter(|_| !page.is_leaf) {
                Some(entry) => page = self.load(read, entry.child)?,
                None => return Ok(rank),
            }
        }
    }

    /// Returns the names with these ranks. The tree must exist.
    pub(crate) fn names(self, read: &dyn Read, ranks: Range<u64>) -> Result<Vec<Bytes>, Error> {
        let mut names = Vec::new();
        self.collect_names(read, self.root, ranks, &mut names)
            .map(|()| names)
    }

    fn collect_names(
        self,
        read: &dyn Read,
        id: u64,
        ranks: Range<u64>,
        names: &mut Vec<Bytes>,
    ) -> Result<(), Error> {
        let (page, mut first) = (self.load(read, id)?, 0);
        for entry in page.entries {
            if first < ranks.end && ranks.start < first + entry.members {
                if page.is_leaf {
                    names.push(entry.name);
                } else {
                    self.collect_names(
                        read,
                        entry.child,
                        ranks.start.saturating_sub(first)..ranks.end - first,
                        names,
                    )?;
                }
            }
            first += entry.members;
        }
        Ok(())
    }

    /// Visits the members from the name `from` on, in order. Returns `false` if `read` has no index.
    pub(crate) fn visit(
        self,
        read: &dyn Read,
        from: &[u8],
        visit: &mut NameVisitor<'_>,
    ) -> Result<bool, Error> {
        let Some(root) = self.find(read, self.root)? else {
            return Ok(false);
        };
        self.visit_page(read, &root, from, visit).map(|_flow| true)
    }

    fn visit_page(
        self,
        read: &dyn Read,
        page: &IndexPage,
        from: &[u8],
        visit: &mut NameVisitor<'_>,
    ) -> Result<ControlFlow<()>, Error> {
        for entry in page.entries.iter().skip(position(page, from)) {
            let flow = if page.is_leaf {
                visit(&entry.name)?
            } else {
                self.visit_page(read, &self.load(read, entry.child)?, from, visit)?
            };
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn find(self, read: &dyn Read, id: u64) -> Result<Option<IndexPage>, Error> {
        let store_key = self.page_key(id);
        let record = read.get(&store_key)?;
        record
            .map(|record| MemberIndexKey::decode_record(&store_key, &record))
            .transpose()
    }

    fn load(self, read: &dyn Read, id: u64) -> Result<IndexPage, Error> {
        let missing =
            || keys::corruption_error(&self.page_key(id), "a page of a member index is missing");
        self.find(read, id)?.ok_or_else(missing)
    }

    fn page_key(self, id: u64) -> Vec<u8> {
        MemberIndexKey::encode(self.prefix, self.key, id)
    }
}

/// Returns the place of `name` in a leaf, or the child of an inner page that would have it.
fn position(page: &IndexPage, name: &[u8]) -> usize {
    if page.is_leaf {
        page.entries.partition_point(|entry| entry.name < name)
    } else {
        page.entries
            .get(1..)
            .unwrap_or_default()
            .partition_point(|entry| entry.name <= name)
    }
}

/// Changes the index of one key.
pub(crate) struct IndexWriter<'a, 'e> {
    pub(crate) index: MemberIndex<'a>,
    pub(crate) work: &'a mut WriteWorkspace<'e>,
    pub(crate) header: RecordHeader,
    /// The highest id that a page has had.
    pub(crate) last_page: &'a mut u64,
    pub(crate) page_entries_max: usize,
}

impl IndexWriter<'_, '_> {
    /// Adds the member `name` if `is_present` is set, and otherwise removes it.
    pub(crate) fn set(&mut self, name: &[u8], is_present: bool) -> Result<(), Error> {
        let empty = IndexPage {
            is_leaf: true,
            entries: Vec::new(),
        };
        let mut root = self
            .index
            .find(self.work, self.index.root)?
            .unwrap_or(empty);
        self.change(&mut root, name, is_present)?;
        while let (false, [only]) = (root.is_leaf, root.entries.as_slice()) {
            let child = only.child;
            root = self.index.load(self.work, child)?;
            self.work.delete(self.index.page_key(child));
        }
        if let Some(upper) = self.split(&mut root) {
            let entries = vec![self.store_new(&root), self.store_new(&upper)];
            root = IndexPage {
                is_leaf: false,
                entries,
            };
        }
        self.store(self.index.root, &root);
        Ok(())
    }

    /// Removes all members, from both trees.
    pub(crate) fn clear(&mut self) {
        let last = std::mem::take(self.last_page);
        if last <= PAGES_DELETED_SINGLY_MAX {
            (ROOT..=last)
                .chain([SCORE_ROOT])
                .for_each(|id| self.work.delete(self.index.page_key(id)));
        } else {
            let (from, to) = MemberIndexKey::range(self.index.prefix, self.index.key);
            self.work.delete_range(from, to);
        }
    }

    /// Applies the change to `page`, and stores the pages below it.
    fn change(&mut self, page: &mut IndexPage, name: &[u8], is_present: bool) -> Result<(), Error> {
        let at = position(page, name);
        if page.is_leaf {
            match (
                page.entries.get(at).is_some_and(|entry| entry.name == name),
                is_present,
            ) {
                (false, true) => page.entries.insert(
                    at,
                    IndexEntry {
                        name: Bytes::copy_from_slice(name),
                        child: 0,
                        members: 1,
                    },
                ),
                (true, false) => drop(page.entries.remove(at)),
                (true, true) | (false, false) => {}
            }
            return Ok(());
        }
        let Some(entry) = page.entries.get_mut(at) else {
            return Ok(());
        };
        let mut child = self.index.load(self.work, entry.child)?;
        self.change(&mut child, name, is_present)?;
        let upper = self.split(&mut child);
        entry.members = member_count(&child);
        self.store(entry.child, &child);
        if let Some(upper) = upper {
            page.entries.insert(at + 1, self.store_new(&upper));
        } else if child.entries.is_empty() {
            page.entries.remove(at);
        }
        Ok(())
    }

    /// Removes and returns the upper half of a page that is too large.
    fn split(&self, page: &mut IndexPage) -> Option<IndexPage> {
        let count = page.entries.len();
        let bytes: usize = page.entries.iter().map(|entry| entry.name.len()).sum();
        let is_full = count >= SPLIT_ENTRIES_MIN
            && (count > self.page_entries_max || bytes > INDEX_PAGE_BYTES_MAX);
        is_full.then(|| IndexPage {
            is_leaf: page.is_leaf,
            entries: page.entries.split_off(count / 2),
        })
    }

    /// Stores `page` under a new id, and returns its entry for the parent.
    fn store_new(&mut self, page: &IndexPage) -> IndexEntry {
        *self.last_page += 1;
        self.store(*self.last_page, page);
        let name = page
            .entries
            .first()
            .map(|first| first.name.clone())
            .unwrap_or_default();
        IndexEntry {
            name,
            child: *self.last_page,
            members: member_count(page),
        }
    }

    fn store(&mut self, id: u64, page: &IndexPage) {
        if page.entries.is_empty() {
            self.work.delete(self.index.page_key(id));
        } else {
            self.work.put(
                self.index.page_key(id),
                MemberIndexKey::encode_record(self.header, page),
            );
        }
    }
}

fn member_count(page: &IndexPage) -> u64 {
    page.entries.iter().map(|entry| entry.members).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use meridian_storage::MemoryEngine;

    use super::*;

    const INDEX: MemberIndex<'static> = MemberIndex::new(ShardPrefix::NODE, b"k");

    fn writer<'a, 'e>(
        work: &'a mut WriteWorkspace<'e>,
        last_page: &'a mut u64,
    ) -> IndexWriter<'a, 'e> {
        IndexWriter {
            index: INDEX,
            work,
            header: RecordHeader::default(),
            last_page,
            page_entries_max: 3,
        }
    }

    fn names(read: &dyn Read, from: &[u8]) -> Result<Vec<Bytes>, Error> {
        let mut names = Vec::new();
        INDEX.visit(read, from, &mut |name| {
            names.push(name.clone());
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(names)
    }

    fn page_count(read: &dyn Read) -> usize {
        let ((from, to), mut count) = (MemberIndexKey::range(INDEX.prefix, INDEX.key), 0);
        let mut visit = |_: &[u8], _: &[u8]| {
            count += 1;
            ControlFlow::Continue(())
        };
        read.scan(&from, &to, &mut visit).unwrap();
        count
    }

    #[test]
    fn index_equals_a_sorted_set_and_leaves_no_page_when_emptied() {
        let (engine, mut last_page, mut model) = (MemoryEngine::new(), 0, BTreeSet::new());
        let (mut work, mut random) = (WriteWorkspace::new(&engine, false), 7_u64);
        for step in 0..4000 {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let name = Bytes::from(((random >> 40) % 200).to_string());
            // Phases of growth alternate with phases of shrinking.
            let is_present = ((random >> 20) % 16 == 0) == (step / 1000 % 2 == 1);
            writer(&mut work, &mut last_page)
                .set(&name, is_present)
                .unwrap();
            let _changed = if is_present {
                model.insert(name.clone())
            } else {
                model.remove(&name)
            };
            assert!(
                names(&work, &name).unwrap().iter().eq(model.range(name..)),
                "step {step}"
            );
            let root = INDEX.find(&work, ROOT).unwrap();
            assert_eq!(root.as_ref().map_or(0, member_count), model.len() as u64);
        }
        for name in &model {
            writer(&mut work, &mut last_page).set(name, false).unwrap();
        }
        assert_eq!(page_count(&work), 0);
    }

    #[test]
    fn missing_page_is_corruption_and_clearing_removes_all_pages() {
        for members in [20_u8, 250] {
            let (engine, mut last_page) = (MemoryEngine::new(), 0);
            let mut work = WriteWorkspace::new(&engine, false);
            (0..members).for_each(|name| {
                writer(&mut work, &mut last_page)
                    .set(&[name], true)
                    .unwrap();
            });
            work.delete(INDEX.page_key(1));
            assert!(matches!(names(&work, b""), Err(Error::Corruption { .. })));
            writer(&mut work, &mut last_page).clear();
            assert_eq!(page_count(&work), 0);
        }
    }
}
