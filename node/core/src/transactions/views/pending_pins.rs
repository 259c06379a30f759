//! Delays the pin of a view until the leaders on this core have applied every entry that their
//! followers may have exposed.
//!
//! The leaders announce no further entries meanwhile, so the wait ends within one commit.

use super::ViewTable;
use crate::ids::{KeyspaceId, RequestId};
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::{RequestTracker, RoutedRequest};

fn must_wait(groups: &Groups, keyspace: KeyspaceId) -> bool {
    groups.groups().any(|group| {
        group.id.keyspace == keyspace && group.fast_path.may_trail_followers(group.view())
    })
}

impl ViewTable {
    /// Handles `ViewPin`, either immediately or once the leaders have applied enough entries.
    pub(crate) fn pin_or_wait(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        groups: &mut Groups,
        routed: &RoutedRequest,
        view: u64,
    ) {
        let group = routed.group;
        let waits = group.spans_zones()
            && !self.pinned.contains_key(&view)
            && must_wait(groups, group.keyspace)
            && !node.config.injected_bugs.fast_path.view_pins_early.is_on();
        if !waits {
            self.handle_pin(node, tracker, groups, routed, view);
        } else if let Some(ticket) =
            tracker.register_request(routed, WaitReason::ViewPin(group, view))
        {
            self.pending_pins
                .entry(group.keyspace)
                .or_default()
                .push(ticket);
        }
    }

    /// Whether a view of the keyspace waits to be pinned.
    pub(crate) fn has_pending_pin(&self, keyspace: KeyspaceId) -> bool {
        self.pending_pins.contains_key(&keyspace)
    }

    /// Pins the views that need not wait any longer. All applied entries must be written.
    pub(crate) fn resume_pins(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        groups: &mut Groups,
    ) {
        let ready = self.pending_pins.extract_if(.., |keyspace, tickets| {
            tickets.retain(|ticket| tracker.waiters.get(*ticket).is_some());
            tickets.is_empty() || !must_wait(groups, *keyspace)
        });
        let tickets: Vec<RequestId> = ready.flat_map(|(_, tickets)| tickets).collect();
        for ticket in tickets {
            if let Some(waiter) = tracker.waiters.take(ticket)
                && let WaitReason::ViewPin(group, view) = waiter.reason
            {
                self.handle_pin(node, tracker, groups, &waiter.routed_to(group), view);
            }
        }
    }
}
