//! A cache of recently written values, which lets several records share one stored copy.
//!
//! The value in a Raft log entry is written again in the key's version and in the outbox entry for
//! other zones. The cache holds a bounded number of pointers, and never the values themselves.

use std::collections::{BTreeMap, VecDeque};

use super::place::Place;

/// The maximum number of cached pointers. The cache can be small, because a Raft entry is applied
/// soon after it is logged.
const RECENT_MAX: usize = 1 << 12;

/// The checksum and the length of a value.
type Looks = (u32, u32);

/// A FIFO cache that maps the fingerprints of recently written values to their pointers.
#[derive(Debug, Default)]
pub(super) struct Recent {
    places: BTreeMap<Looks, Place>,
    order: VecDeque<Place>,
}

fn looks(place: &Place) -> Looks {
    (place.checksum, place.len)
}

impl Recent {
    /// Returns the pointer of a value with this checksum and length. The caller must compare the
    /// bytes to confirm that the values are equal.
    pub(super) fn find(&self, checksum: u32, len: u32) -> Option<Place> {
        self.places.get(&(checksum, len)).copied()
    }

    /// Adds the pointer of a value that is durable, and evicts the oldest entry if the cache is
    /// full.
    pub(super) fn add(&mut self, place: Place) {
        self.places.insert(looks(&place), place);
        self.order.push_back(place);
        while self.order.len() > RECENT_MAX {
            if let Some(oldest) = self.order.pop_front()
                && self.places.get(&looks(&oldest)) == Some(&oldest)
            {
                self.places.remove(&looks(&oldest));
            }
        }
    }

    /// Evicts all pointers into `file`, which is about to be deleted.
    pub(super) fn forget_file(&mut self, file: u32) {
        self.order.retain(|place| place.file != file);
        self.places.retain(|_, place| place.file != file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(file: u32, at: u32) -> Place {
        Place {
            file,
            at,
            len: 5,
            checksum: at,
        }
    }

    #[test]
    fn the_newest_of_equal_values_is_found_until_so_many_came_after_it() {
        let mut recent = Recent::default();
        recent.add(place(1, 7));
        recent.add(place(2, 7));
        assert_eq!(recent.find(7, 5), Some(place(2, 7)));
        assert_eq!(recent.find(7, 6), None);
        let others = (8..).take(RECENT_MAX);
        others.for_each(|at| recent.add(place(3, at)));
        assert_eq!(recent.find(7, 5), None);
        assert_eq!(recent.places.len(), RECENT_MAX);
    }

    #[test]
    fn nothing_of_a_file_that_goes_is_found() {
        let mut recent = Recent::default();
        recent.add(place(1, 7));
        recent.add(place(2, 8));
        recent.forget_file(1);
        assert_eq!(
            (recent.find(7, 5), recent.find(8, 5)),
            (None, Some(place(2, 8)))
        );
    }
}
