//! Reads the pages of a Raft snapshot from a view of the storage engine.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::View;

use crate::error::Error;
use crate::ids::GroupId;
use crate::store::keys;

/// The records that follow the key `after`.
pub(super) struct Page {
    pub(super) after: Bytes,
    pub(super) records: Vec<(Bytes, Bytes)>,
    pub(super) bytes: usize,
    /// Whether the page ends the snapshot.
    pub(super) done: bool,
}

impl Page {
    /// Returns the key after which the next page starts, if there is one.
    pub(super) fn end(&self) -> Option<Bytes> {
        let last = self.records.last().filter(|_| !self.done);
        last.map(|(key, _)| key.clone())
    }
}

/// The state of one group at one time.
pub(super) struct PageSource {
    pub(super) group: GroupId,
    pub(super) view: Box<dyn View>,
    pub(super) page_bytes: usize,
}

impl PageSource {
    /// Returns up to `count` consecutive pages, from the one that follows the key `after`.
    pub(super) fn read_pages(&self, after: Bytes, count: usize) -> Result<Vec<Page>, Error> {
        let (mut pages, mut next) = (Vec::new(), Some(after));
        while let Some(after) = next.filter(|_| pages.len() < count) {
            let page = self.read_page(after)?;
            next = page.end();
            pages.push(page);
        }
        Ok(pages)
    }

    fn read_page(&self, after: Bytes) -> Result<Page, Error> {
        let mut records = Vec::new();
        let mut bytes = 0_usize;
        let mut done = true;
        for (start, to) in ranges_after(self.group, &after) {
            self.view.scan(&start, &to, &mut |key, value| {
                if bytes >= self.page_bytes {
                    done = false;
                    return ControlFlow::Break(());
                }
                bytes = bytes.saturating_add(key.len()).saturating_add(value.len());
                records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                ControlFlow::Continue(())
            })?;
            if !done {
                break;
            }
        }
        Ok(Page {
            after,
            records,
            bytes,
            done,
        })
    }
}

/// Returns the key ranges of a group's state that follow the key `after`.
pub(super) fn ranges_after(group: GroupId, after: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let ranges = keys::group_state_ranges(group).into_iter();
    let clipped = ranges.map(|(from, to)| (from.max(keys::successor(after)), to));
    clipped.filter(|(from, to)| from < to).collect()
}
