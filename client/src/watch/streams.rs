//! The streams that watches return.

use super::event::Followed;
use super::event::WatchEvent;
use crate::keys::result_streams::streams;

streams! {
    /// A stream of the changes that a watch receives. It resumes after outages, and ends after a
    /// permanent error.
    Changes:
    /// Waits for the next change. This method is cancel safe: dropping the future loses no change.
    WatchEvent;

    /// A stream of the current entries under a prefix and then their changes, returned by
    /// [`Keyspace::follow`](crate::Keyspace::follow).
    ///
    /// It resumes after outages, and ends after a permanent error.
    Follow:
    /// Waits for the next item. This method is cancel safe: dropping the future loses no item.
    Followed;
}
