//! Keeps several pages of a Raft snapshot in flight to one follower.
//!
//! The follower requests each page when the previous one arrives, and ignores pages that are out of
//! order. The leader sends ahead of those requests, and treats them as acknowledgments. Any other
//! request means that a page was lost, and restarts the window from there.

use std::collections::VecDeque;

use bytes::Bytes;

/// The pages that one follower has been sent and has not acknowledged.
#[derive(Debug, Default)]
pub(super) struct PageWindow {
    /// The last key and the size of each of those pages, oldest first. The snapshot's last page is not
    /// listed.
    ends: VecDeque<(Bytes, u64)>,
    /// The last key that the follower has, and the size of the pages up to it.
    pub(super) acked_key: Bytes,
    pub(super) acked_bytes: u64,
    /// The key after which the next page starts. `None` once the last page has been sent.
    next: Option<Bytes>,
    /// The number of pages that the requests since the last read allow.
    allowed: usize,
}

impl PageWindow {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns whether the follower lacks at most the last page, which has been sent.
    pub(super) fn is_finished(&self) -> bool {
        self.next.is_none() && self.ends.is_empty()
    }

    /// Handles the request for the page that follows the key `after`. Returns whether that changes which
    /// page is next. Two pages for each acknowledgment double the window in every round trip.
    pub(super) fn record_request(&mut self, after: Bytes) -> bool {
        self.acked_key = after.clone();
        if let Some(position) = self.ends.iter().position(|(end, _)| *end == after) {
            let acked = self.ends.drain(..=position).map(|(_, bytes)| bytes);
            self.acked_bytes = acked.fold(self.acked_bytes, u64::saturating_add);
            self.allowed = self.allowed.saturating_add(2);
            return false;
        }

        self.ends.clear();
        self.allowed = 1;
        self.next.replace(after) != self.next
    }

    /// Returns the key after which the next page starts, and how many pages to read so that at most
    /// `pages_max` are in flight. One page in flight is always allowed.
    pub(super) fn take_next_pages(&mut self, pages_max: usize) -> Option<(Bytes, usize)> {
        let room = pages_max.max(1).saturating_sub(self.len());
        let count = std::mem::take(&mut self.allowed).min(room);
        self.next
            .clone()
            .filter(|_| count > 0)
            .map(|after| (after, count))
    }

    /// Records that the next page was sent. `end` is its last key, unless it ends the snapshot.
    pub(super) fn record_sent(&mut self, end: Option<Bytes>, bytes: u64) {
        self.ends.extend(end.clone().map(|end| (end, bytes)));
        self.next = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests the page after `after` of a snapshot of nine pages, each of which ends with its number.
    /// Returns the numbers of the pages that are sent.
    fn request(window: &mut PageWindow, after: u8, pages_max: usize) -> Vec<u8> {
        window.record_request(vec![after].into());
        let Some((after, count)) = window.take_next_pages(pages_max) else {
            return Vec::new();
        };
        let pages: Vec<u8> = (after[0] + 1..=9).take(count).collect();
        for &page in &pages {
            window.record_sent((page < 9).then(|| vec![page].into()), 1);
        }
        pages
    }

    #[test]
    fn window_grows_to_its_limit_and_sends_each_page_once() {
        let mut window = PageWindow::default();
        let sent: Vec<usize> = (0..9)
            .map(|after| request(&mut window, after, 3).len())
            .collect();
        assert_eq!(sent, [1, 2, 2, 1, 1, 1, 1, 0, 0]);
    }

    #[test]
    fn repeated_request_resends_from_the_missing_page_even_without_capacity() {
        let mut window = PageWindow::default();
        request(&mut window, 0, 3);
        assert_eq!(request(&mut window, 1, 3), [2, 3]);
        assert_eq!(request(&mut window, 1, 0), [2]);
        assert_eq!(request(&mut window, 2, 0), [3]);
    }
}
