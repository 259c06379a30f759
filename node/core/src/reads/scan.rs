//! One page of a scan of one shard.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Sibling, SiblingSet, VersionVector};
use meridian_storage::prefix_end;

use crate::api::request::{Answer, Filter};
use crate::api::script_keys;
use crate::error::Error;
use crate::limits::{SCAN_BYTES_MAX, SCAN_KEYS_MAX};
use crate::shard::whole::{Whole, map_bytes};
use crate::store::keys::{ConflictKey, VersionKey, successor};

/// The folder in which a key stands, seen from one of so many bytes: the key up to its next `/` or `:`, and with it.
pub fn folder_of(key: &[u8], within: usize) -> Option<&[u8]> {
    let mut rest = key.get(within..)?.iter();
    let separator = rest.position(|byte| matches!(byte, b'/' | b':'))?;
    key.get(..=within + separator)
}

/// What is asked for.
pub(super) struct Scan<'q> {
    pub(super) from: &'q [u8],
    pub(super) to: Option<&'q [u8]>,
    pub(super) limit: usize,
    pub(super) filter: Filter,
    pub(super) keys_only: bool,
}

/// A page being filled.
#[derive(Default)]
struct Page {
    keys: Vec<(Bytes, SiblingSet)>,
    bytes: usize,
    more: bool,
}

impl Page {
    /// Takes a key, or notes that there is one more than the page holds.
    fn take(&mut self, key: &[u8], set: SiblingSet, limit: usize) -> ControlFlow<()> {
        self.bytes += key.len()
            + set
                .siblings()
                .iter()
                .map(|s| s.content.size_bytes())
                .sum::<usize>();
        if self.keys.len() >= limit || (self.bytes > SCAN_BYTES_MAX && !self.keys.is_empty()) {
            self.more = true;
            return ControlFlow::Break(());
        }
        self.keys.push((Bytes::copy_from_slice(key), set));
        ControlFlow::Continue(())
    }

    fn answer(self) -> Answer {
        Answer::Page {
            keys: self.keys,
            more: self.more,
        }
    }
}

impl Scan<'_> {
    pub(super) fn page(&self, whole: Whole<'_>) -> Result<Answer, Error> {
        match self.filter {
            Filter::Live => self.live(whole),
            Filter::Conflicts => self.conflicts(whole),
            Filter::Folders { within } => self.folders(whole, within),
        }
    }

    /// A page holds at least one key, so that whoever asks for the next one gets on.
    fn limit(&self) -> usize {
        self.limit.clamp(1, SCAN_KEYS_MAX)
    }

    fn hides(&self, key: &[u8]) -> bool {
        script_keys::is_hidden(key, self.from, self.to)
    }

    fn shown(&self, set: SiblingSet) -> SiblingSet {
        if self.keys_only {
            without_values(&set)
        } else {
            set
        }
    }

    fn live(&self, whole: Whole<'_>) -> Result<Answer, Error> {
        let mut page = Page::default();
        whole.scan((self.from, self.to), &mut |stored, record| {
            let set = whole.visited(stored, record)?;
            if !set.has_live() || self.hides(VersionKey::user_key(stored)?) {
                return Ok(ControlFlow::Continue(()));
            }
            // The parts of a map are read, whether or not they are shown.
            page.bytes += if self.keys_only { map_bytes(&set) } else { 0 };
            Ok(page.take(VersionKey::user_key(stored)?, self.shown(set), self.limit()))
        })?;
        Ok(page.answer())
    }

    /// Skips from folder to folder: one seek for each, however much it holds. A page that begins inside of one goes on behind it.
    fn folders(&self, whole: Whole<'_>, within: usize) -> Result<Answer, Error> {
        let mut page = Page::default();
        let inside = folder_of(self.from, within).filter(|folder| *folder != self.from);
        let mut next = Some(inside.map_or_else(|| self.from.to_vec(), prefix_end));
        while let Some(from) = next.take() {
            whole.scan((&from, self.to), &mut |stored, record| {
                let set = whole.visited(stored, record)?;
                if !set.has_live() || self.hides(VersionKey::user_key(stored)?) {
                    return Ok(ControlFlow::Continue(()));
                }
                // What is read counts, whether or not it is shown.
                page.bytes += record.len() + map_bytes(&set);
                let key = VersionKey::user_key(stored)?;
                let Some(folder) = folder_of(key, within) else {
                    return Ok(page.take(key, self.shown(set), self.limit()));
                };
                let taken = page.take(folder, SiblingSet::new(), self.limit());
                next = taken.is_continue().then(|| prefix_end(folder));
                Ok(ControlFlow::Break(()))
            })?;
        }
        Ok(page.answer())
    }

    /// Goes by the index, in steps of a page. A key that was resolved between index and record is passed over, and the
    /// page goes on behind it.
    fn conflicts(&self, whole: Whole<'_>) -> Result<Answer, Error> {
        let mut page = Page::default();
        let mut from = self.from.to_vec();
        loop {
            let keys = self.conflicting(whole, &from)?;
            let Some(last) = keys.last() else {
                return Ok(page.answer());
            };
            from = successor(last);
            for key in &keys {
                let set = Whole::logged(whole.read, whole.place).load(key)?;
                let is_listed = set.is_conflict() && !self.hides(key);
                if is_listed && page.take(key, self.shown(set), self.limit()).is_break() {
                    return Ok(page.answer());
                }
            }
        }
    }

    /// The next keys of the index, one more than a page holds.
    fn conflicting(&self, whole: Whole<'_>, from: &[u8]) -> Result<Vec<Bytes>, Error> {
        let (first, end) = ConflictKey::range(whole.place, from, self.to);
        let mut keys = Vec::new();
        let mut outcome = Ok(());
        whole.read.scan(&first, &end, &mut |stored, _| {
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

/// The same siblings with empty values. What is one version with them is one operation without: values do not tell any more.
fn without_values(set: &SiblingSet) -> SiblingSet {
    let (replaced, received) = (CausalContext::new(), VersionVector::new());
    let mut bare = SiblingSet::new();
    for version in set.versions() {
        let op_id = version.newest().and_then(|newest| newest.op_id);
        for sibling in version.siblings() {
            // Of a count all siblings are one, whatever they say.
            let content = if let Some(map) = sibling.content.map() {
                Content::Map(map.bare().into())
            } else if sibling.is_live() || (version.is_count() && version.is_live()) {
                Content::Value(Bytes::new())
            } else {
                Content::Tombstone
            };
            let sibling = Sibling {
                content,
                op_id: op_id.or(sibling.op_id),
                ..(*sibling).clone()
            };
            bare.apply(sibling, &replaced, &received);
        }
    }
    bare.covering_map()
}
