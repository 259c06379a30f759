//! Wakes this node's watchers when a shard changes of which the node has no replica.
//!
//! One task per such shard long-polls another node for the shard's position, however many watchers
//! there are. It runs for as long as a watcher holds its handle.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_core::Error;
use meridian_core::api::watch::{ChangesRequest, WatchResult};
use meridian_core::ids::GroupId;
use meridian_core::reads::watch::ChangePosition;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::change_source::{changes_call, changes_result};
use crate::access::Authorized;
use crate::core_client::CoreClient;
use crate::limits::WATCH_REMOTE_TIMEOUT;

/// Delay before the next poll after one has failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The running pollers of this node, by group.
#[derive(Debug, Default)]
pub struct RemoteShardPollers(Mutex<BTreeMap<GroupId, Weak<RemoteShardPoller>>>);

/// A handle to the task that polls one group. Dropping it ends the task.
#[derive(Debug)]
pub(super) struct RemoteShardPoller {
    position: watch::Receiver<Option<ChangePosition>>,
}

impl RemoteShardPollers {
    /// Returns the poller of `group`, and starts it if none is running. A new poller wakes the
    /// shard's watchers once, so no change is missed between a read and this call.
    pub(super) fn subscribe(
        &self,
        calls: &Arc<CoreClient>,
        group: GroupId,
    ) -> Arc<RemoteShardPoller> {
        let mut pollers = self.0.lock();
        if let Some(running) = pollers.get(&group).and_then(Weak::upgrade) {
            return running;
        }
        pollers.retain(|_, poller| poller.strong_count() > 0);
        let (sender, position) = watch::channel(None);
        tokio::spawn(poll(Arc::clone(calls), group, sender));
        let poller = Arc::new(RemoteShardPoller { position });
        pollers.insert(group, Arc::downgrade(&poller));
        poller
    }
}

impl RemoteShardPoller {
    /// Returns whether some replica is known to have changes after `position`.
    pub(super) fn has_changes_after(&self, position: ChangePosition) -> bool {
        self.position.borrow().is_some_and(|known| {
            known.incarnation == position.incarnation && known.change > position.change
        })
    }
}

/// Polls `group` until no watcher needs it or the node stops. A failed poll also wakes the watchers.
/// Their own reads then either succeed or end their watches with the error.
async fn poll(
    calls: Arc<CoreClient>,
    group: GroupId,
    known: watch::Sender<Option<ChangePosition>>,
) {
    while !known.is_closed() && !calls.status.lifecycle.is_draining() {
        let request = known
            .borrow()
            .map_or(ChangesRequest::Position, ChangesRequest::NextPosition);
        // Each watcher has been authorized for its keys, and a position reveals none of them.
        let call = changes_call(group, request, Authorized::internal()).with_forwarding(true);
        match changes_result(calls.call(call, WATCH_REMOTE_TIMEOUT).await) {
            Err(Error::Stale { .. }) => {}
            Ok(WatchResult::Page { through, .. }) => {
                known.send_replace(Some(through));
                calls.cores.change_notifier().notify_changed(&[group]);
            }
            Ok(_) | Err(_) => {
                calls.cores.change_notifier().notify_changed(&[group]);
                sleep(RETRY_DELAY).await;
            }
        }
    }
}
