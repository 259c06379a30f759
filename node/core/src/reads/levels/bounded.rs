//! The read level `bounded(max_age)`, which requires a replica that is known to have every write
//! acknowledged more than `max_age` ago.
//!
//! If the replica's data is too old or its age is unknown, the replica sends a staleness probe
//! immediately, and the read waits for the result. Concurrent reads share one probe. If the bound
//! is still not met after a short time, the read fails and reports the known age.

use super::ages::ASK_MS;
use super::is_ready;
use crate::api::request::Read;
use crate::core::Core;
use crate::desk::Routed;

/// Maximum time that a read waits for its replica to become fresh enough, in milliseconds. A
/// partitioned zone therefore fails the read quickly, regardless of the caller's deadline.
pub(super) const BOUNDED_WAIT_MS_MAX: u64 = 1_000;

impl Core {
    /// Serves a `bounded` read if the local replica is fresh enough. Otherwise queues the read and
    /// sends a staleness probe. This node must have a complete replica.
    pub(super) fn read_bounded(&mut self, routed: &Routed, read: Read) {
        let group = routed.group;
        let ready = self.in_group(group, |replica, node, desk| {
            replica.ages.is_wanted = true;
            if is_ready(replica, node, &read) {
                return Some(read);
            }
            replica.readers.wait_for_replica(node, desk, routed, read);
            None
        });
        match ready {
            Some(read) => self.serve((routed.origin, read, (None, 0))),
            None => self.measure(group, ASK_MS),
        }
    }
}
