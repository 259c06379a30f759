//! Reads one page of a scan of one shard.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, Sibling, SiblingSet, VersionVector, ZoneId,
};
use meridian_storage::prefix_end;

use crate::api::field_selection::FieldSelection;
use crate::api::redis_script_keys;
use crate::api::request::{ReadResult, ScanFilter};
use crate::error::Error;
use crate::limits::{PAGE_READ_BYTES_MAX, SCAN_BYTES_MAX, SCAN_KEYS_MAX};
use crate::shard::records::key_reader::{LogicalKeyReader, map_bytes};
use crate::store::keys::{ConflictKey, VersionKey, successor};

/// Returns the directory that contains `key`, relative to a parent directory of `within` bytes.
/// That is the key up to and including its next `/` or `:`, or `None` if it has no further
/// separator.
pub fn dir_of(key: &[u8], within: usize) -> Option<&[u8]> {
    let mut rest = key.get(within..)?.iter();
    let separator = rest.position(|byte| matches!(byte, b'/' | b':'))?;
    key.get(..=within + separator)
}

/// The parameters of a scan.
pub(super) struct ShardScan<'q> {
    pub(super) from: &'q [u8],
    pub(super) to: Option<&'q [u8]>,
    pub(super) limit: usize,
    pub(super) filter: ScanFilter,
    pub(super) keys_only: bool,
}

/// A scan page under construction.
#[derive(Default)]
pub(super) struct ScanPageBuilder {
    keys: Vec<(Bytes, SiblingSet)>,
    bytes: usize,
    /// The size of the records that were visited, including those that are not returned.
    pub(super) read_bytes: usize,
    more: bool,
}

impl ScanPageBuilder {
    /// Adds a key to the page. If the page is full, records that more keys exist and returns
    /// `Break`.
    pub(super) fn add_key(&mut self, key: &[u8], set: SiblingSet, limit: usize) -> ControlFlow<()> {
        self.bytes += key.len()
            + set
                .siblings()
                .iter()
                .map(|s| s.content.size_bytes())
                .sum::<usize>();
        if self.keys.len() >= limit
            || ((self.bytes > SCAN_BYTES_MAX || self.read_bytes > PAGE_READ_BYTES_MAX)
                && !self.keys.is_empty())
        {
            self.more = true;
            return ControlFlow::Break(());
        }
        self.keys.push((Bytes::copy_from_slice(key), set));
        ControlFlow::Continue(())
    }

    /// Passes over a key that is not listed. If the page has read too much, a deleted key ends it, and shows
    /// where the next page starts.
    pub(super) fn skip_key(&mut self, key: &[u8], set: &SiblingSet) -> ControlFlow<()> {
        if self.read_bytes <= PAGE_READ_BYTES_MAX || set.has_live() {
            return ControlFlow::Continue(());
        }

        if self.keys.is_empty() {
            self.keys
                .push((Bytes::copy_from_slice(key), as_deleted(set)));
        }
        self.more = true;
        ControlFlow::Break(())
    }

    pub(super) fn into_result(self) -> ReadResult {
        ReadResult::Page {
            keys: self.keys,
            more: self.more,
        }
    }
}

impl ShardScan<'_> {
    pub(super) fn read_page(&self, reader: LogicalKeyReader<'_>) -> Result<ReadResult, Error> {
        match self.filter {
            ScanFilter::Live | ScanFilter::LiveDescending => self.scan_live(reader),
            ScanFilter::Conflicts => self.scan_conflicts(reader),
            ScanFilter::FieldConflicts => self.scan_field_conflicts(reader),
            ScanFilter::Directories { prefix_len: within } => self.scan_dirs(reader, within),
        }
    }

    /// Returns the maximum number of keys in the page. It is at least one, so that paging always
    /// makes progress.
    fn limit(&self) -> usize {
        self.limit.clamp(1, SCAN_KEYS_MAX)
    }

    fn selection(&self) -> Option<&'static FieldSelection> {
        static NO_FIELDS: FieldSelection = FieldSelection::NONE;
        self.keys_only.then_some(&NO_FIELDS)
    }

    fn is_hidden(&self, key: &[u8]) -> bool {
        redis_script_keys::is_hidden(key, self.from, self.to)
    }

    fn project(&self, set: SiblingSet) -> SiblingSet {
        if self.keys_only {
            without_values(&set)
        } else {
            set
        }
    }

    fn scan_live(&self, reader: LogicalKeyReader<'_>) -> Result<ReadResult, Error> {
        let mut page = ScanPageBuilder::default();
        let scan = if self.filter == ScanFilter::LiveDescending {
            LogicalKeyReader::scan_back
        } else {
            LogicalKeyReader::scan
        };
        scan(reader, (self.from, self.to), &mut |stored, record| {
            let set = reader.load_scanned(stored, record, self.selection())?;
            page.read_bytes += stored.len() + record.len();
            if !set.has_live() || self.is_hidden(VersionKey::user_key(stored)?) {
                let key = VersionKey::user_key(stored)?;
                return Ok(page.skip_key(key, &set));
            }
            // A map's subkeys are read even in a keys-only scan, so they count toward the byte
            // limit.
            page.bytes += if self.keys_only { map_bytes(&set) } else { 0 };
            Ok(page.add_key(
                VersionKey::user_key(stored)?,
                self.project(set),
                self.limit(),
            ))
        })?;
        Ok(page.into_result())
    }

    /// Lists keys and directories. Each directory costs one seek, regardless of its size. A page
    /// that starts right after a directory's name continues after that directory.
    fn scan_dirs(&self, reader: LogicalKeyReader<'_>, within: usize) -> Result<ReadResult, Error> {
        let mut page = ScanPageBuilder::default();
        let inside = dir_of(self.from, within).filter(|dir| successor(dir) == self.from);
        let mut next = Some(inside.map_or_else(|| self.from.to_vec(), prefix_end));
        while let Some(from) = next.take() {
            reader.scan((&from, self.to), &mut |stored, record| {
                let set = reader.load_scanned(stored, record, self.selection())?;
                let key = VersionKey::user_key(stored)?;
                page.read_bytes += stored.len() + record.len();
                if !set.has_live() || self.is_hidden(key) {
                    // The page after a directory's own name would skip the directory.
                    if dir_of(key, within) == Some(key) {
                        return Ok(ControlFlow::Continue(()));
                    }
                    return Ok(page.skip_key(key, &set));
                }
                // All data that is read counts toward the byte limit, even if it is not returned.
                page.bytes += record.len() + map_bytes(&set);
                let Some(dir) = dir_of(key, within) else {
                    return Ok(page.add_key(key, self.project(set), self.limit()));
                };
                let flow = page.add_key(dir, SiblingSet::new(), self.limit());
                next = flow.is_continue().then(|| prefix_end(dir));
                Ok(ControlFlow::Break(()))
            })?;
        }
        Ok(page.into_result())
    }

    /// Lists the keys in conflict by reading the conflict index one page at a time. A key whose
    /// conflict was resolved between the index read and the record read is skipped, and the scan
    /// continues.
    fn scan_conflicts(&self, reader: LogicalKeyReader<'_>) -> Result<ReadResult, Error> {
        let mut page = ScanPageBuilder::default();
        let mut from = self.from.to_vec();
        loop {
            let keys = self.next_conflict_keys(reader, &from)?;
            let Some(last) = keys.last() else {
                return Ok(page.into_result());
            };
            from = successor(last);
            for key in &keys {
                let (_, set) = LogicalKeyReader::as_logged(reader.read, reader.prefix)
                    .load_stamped(key, self.selection())?;
                let is_listed = set.is_conflict() && !self.is_hidden(key);
                if is_listed
                    && page
                        .add_key(key, self.project(set), self.limit())
                        .is_break()
                {
                    return Ok(page.into_result());
                }
            }
        }
    }

    fn scan_field_conflicts(&self, reader: LogicalKeyReader<'_>) -> Result<ReadResult, Error> {
        let mut page = ScanPageBuilder::default();
        let mut from = self.from.to_vec();
        while let Some((key, set)) = super::field_conflicts::next_map(reader, &from, self.to)? {
            if page.add_key(&key, set, self.limit()).is_break() {
                break;
            }
            from = successor(&key);
        }
        Ok(page.into_result())
    }

    /// Returns the next keys of the conflict index, up to one more than the page limit.
    fn next_conflict_keys(
        &self,
        reader: LogicalKeyReader<'_>,
        from: &[u8],
    ) -> Result<Vec<Bytes>, Error> {
        let (first, end) = ConflictKey::range(reader.prefix, from, self.to);
        let mut keys = Vec::new();
        let mut outcome = Ok(());
        reader.read.scan(&first, &end, &mut |stored, _| {
            outcome =
                ConflictKey::user_key(stored).map(|key| keys.push(Bytes::copy_from_slice(key)));
            if outcome.is_err() || keys.len() > self.limit() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        outcome.map(|()| keys)
    }
}

/// Returns a set that has no live version, and is not empty like that of a directory. A mirror stores an
/// empty set for a key that was removed.
pub(super) fn as_deleted(set: &SiblingSet) -> SiblingSet {
    let mut deleted = set.clone();
    if deleted.is_empty() {
        let tombstone = Sibling {
            dot: Dot::new(Incarnation::new(ZoneId::GLOBAL, 0), 1),
            content: Content::Tombstone,
            written_at: Hlc::default(),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
            ttl_change: None,
        };
        deleted = SiblingSet::new();
        deleted.apply(tombstone, &CausalContext::new(), &VersionVector::new());
    }
    deleted
}

/// Returns the same siblings with empty values. Siblings that count as one version because their
/// values are equal get the same op id, because their values can no longer show that they are
/// equal.
pub(super) fn without_values(set: &SiblingSet) -> SiblingSet {
    let (replaced, received) = (CausalContext::new(), VersionVector::new());
    let mut stripped = SiblingSet::new();
    for version in set.versions() {
        let op_id = version.newest().and_then(|newest| newest.op_id);
        for sibling in version.siblings() {
            // All siblings of a counter form one version, whatever their content.
            let content = if let Some(map) = sibling.content.map() {
                Content::Map(map.without_fields().into())
            } else if sibling.is_live() || (version.is_counter() && version.is_live()) {
                Content::Value(Bytes::new())
            } else {
                Content::Tombstone
            };
            let sibling = Sibling {
                content,
                op_id: op_id.or(sibling.op_id),
                ..(*sibling).clone()
            };
            stripped.apply(sibling, &replaced, &received);
        }
    }
    stripped.with_map_context()
}
