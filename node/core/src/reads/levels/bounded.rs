//! The level `bounded(max_age)`: a replica that surely lacks nothing that was acknowledged longer ago than that.
//!
//! A replica that is too old, or does not know its age, measures at once and lets the read wait for the outcome; many
//! reads share one question. When that does not help within a short time, the read fails with the age that is known.

use super::ages::ASK_MS;
use super::is_ready;
use crate::api::request::Read;
use crate::core::Core;
use crate::desk::Routed;

/// Longest time that a read waits for its replica to be young enough, in milliseconds: a zone that is cut off says so
/// at once, whatever the caller's deadline.
pub(super) const BOUNDED_WAIT_MS_MAX: u64 = 1_000;

impl Core {
    /// Where a whole replica is here.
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
