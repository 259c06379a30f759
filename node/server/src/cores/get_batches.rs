//! Passes batches of gets to the cores, which serve them by the round.

use std::sync::atomic::Ordering;

use meridian_core::api::round_gets::{RoundGet, RoundValue};
use meridian_core::catalog::Sharding;
use meridian_core::ids::KeyspaceId;
use tokio::sync::oneshot;

use super::{CoreSubmission, Cores, GetBatch, InboxItem};
use crate::limits::CORE_REQUESTS_MAX;
use crate::memory::Reservation;
use crate::status::LocalStatus;

impl Cores {
    /// Returns the memory in which `batch` may wait for a round, if there is enough.
    pub(crate) fn reserve_round(&self, batch: &[CoreSubmission]) -> Option<Reservation> {
        self.context.request_memory.reserve_round(batch)
    }

    /// Returns the value of each get that a round has served.
    pub(crate) async fn get_by_round(
        &self,
        keyspace: KeyspaceId,
        sharding: Sharding,
        gets: Vec<RoundGet>,
    ) -> Vec<Option<RoundValue>> {
        let _in_flight = InFlight::new(&self.context.status);
        let mut values = vec![None; gets.len()];
        let mut by_core = vec![(Vec::new(), Vec::new()); self.inboxes.len()];
        for (position, get) in gets.into_iter().enumerate() {
            if let Some((positions, gets)) =
                by_core.get_mut(self.index_of(sharding.shard_of(&get.key)))
            {
                positions.push(position);
                gets.push(get);
            }
        }

        let mut replies = Vec::new();
        for (inbox, (positions, gets)) in self.inboxes.iter().zip(by_core) {
            let queued = &inbox.depth.requests;
            if gets.is_empty() || queued.load(Ordering::Relaxed) + gets.len() > CORE_REQUESTS_MAX {
                continue;
            }
            queued.fetch_add(gets.len(), Ordering::Relaxed);
            let (reply, receiver) = oneshot::channel();
            drop(inbox.send(InboxItem::Gets(GetBatch {
                keyspace,
                gets,
                reply,
            })));
            replies.push((positions, receiver));
        }

        for (positions, receiver) in replies {
            for (position, value) in positions
                .into_iter()
                .zip(receiver.await.unwrap_or_default())
            {
                if let Some(slot) = values.get_mut(position) {
                    *slot = value;
                }
            }
        }
        values
    }
}

/// Makes a shutdown wait for a batch.
struct InFlight<'s>(&'s LocalStatus);

impl<'s> InFlight<'s> {
    fn new(status: &'s LocalStatus) -> Self {
        status.lifecycle.add_in_flight(1);
        Self(status)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.lifecycle.remove_in_flight(1);
    }
}
