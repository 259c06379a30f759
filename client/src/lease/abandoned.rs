//! Releases a lease that was granted to a call whose future has been dropped.
//!
//! A node withdraws a request that the client cancels, but it cannot do so once it has sent the
//! grant. Without this clean-up, such a lease would have no holder until its TTL ends.

use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;

use super::LeaseOptions;
use crate::calls::client::Client;
use crate::reason;
use crate::values::error::Error;
use crate::values::tokens_and_op_ids::OpId;

/// Releases the lease of an acquisition in the background when dropped, unless it is disarmed.
pub(super) struct ReleaseOnDrop<'a> {
    client: &'a Client,
    name: &'a Bytes,
    /// The op id that identifies the lease's owner. `None` once disarmed.
    op_id: Option<OpId>,
}

impl<'a> ReleaseOnDrop<'a> {
    /// No other call may know `op_id`, because a retry with it would be the rightful holder.
    pub(super) fn arm(client: &'a Client, name: &'a Bytes, op_id: OpId) -> Self {
        Self {
            client,
            name,
            op_id: Some(op_id),
        }
    }

    pub(super) fn disarm(mut self) {
        self.op_id = None;
    }
}

impl Drop for ReleaseOnDrop<'_> {
    fn drop(&mut self) {
        let (Some(op_id), Ok(runtime)) = (self.op_id, Handle::try_current()) else {
            return;
        };

        let (client, name) = (self.client.clone(), self.name.clone());
        runtime.spawn(async move {
            if let Err(error) = release_if_granted(&client, name, op_id).await {
                tracing::warn!(%error, "a cancelled call may hold its lease until the TTL ends");
            }
        });
    }
}

async fn release_if_granted(client: &Client, name: Bytes, op_id: OpId) -> Result<(), Error> {
    // The retry below would acquire a free lease, and briefly keep other clients from it.
    if client.lease_show(name.clone()).await?.is_none() {
        return Ok(());
    }

    // Only a retry reveals whether the lease belongs to this op id.
    let (ttl, no_wait) = (
        LeaseOptions::default().ttl,
        client.acquire_schedule(Duration::ZERO),
    );
    match client.acquire_as(op_id, &name, ttl, no_wait).await {
        Ok(held) => client.lease_end(&held.lease).await,
        Err(error) if error.reason() == reason::LEASE_HELD => Ok(()),
        Err(error) => Err(error),
    }
}
