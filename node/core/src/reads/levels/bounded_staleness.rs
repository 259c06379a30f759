//! The read level `bounded(max_age)`, which requires a replica that is known to have every write
//! acknowledged more than `max_age` ago.
//!
//! If the replica's data is too old or its age is unknown, the replica sends a staleness probe
//! immediately, and the read waits for the result. Concurrent reads share one probe. If the bound
//! is still not met after a short time, the read fails and reports the known age.

use super::can_serve;
use super::staleness_probes::PROBE_INTERVAL_MS_MIN;
use crate::api::request::Read;
use crate::core::Core;
use crate::tracker::RoutedRequest;

/// Maximum time that a read waits for its replica to become fresh enough, in milliseconds. A
/// partitioned zone therefore fails the read quickly, regardless of the caller's deadline.
pub(super) const BOUNDED_WAIT_MS_MAX: u64 = 1_000;

impl Core {
    /// Serves a `bounded` read if the local replica is fresh enough. Otherwise queues the read and
    /// sends a staleness probe. This node must have a complete replica.
    pub(super) fn read_bounded(&mut self, routed: &RoutedRequest, read: Read) {
        let group = routed.group;
        let ready = self.with_group(group, |replica, node, tracker| {
            replica.staleness.has_bounded_readers = true;
            if can_serve(replica, node, &read) {
                return Some(read);
            }
            replica
                .waiting_reads
                .wait_for_replica(node, tracker, routed, read);
            None
        });
        match ready {
            Some(read) => self.execute_read((routed.origin, read, (None, 0))),
            None => self.probe_staleness(group, PROBE_INTERVAL_MS_MIN),
        }
    }
}
