//! Sends the requests that acquire a lease. `acquire_schedule` decides when.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_proto::kv::v1 as wire;

use super::abandoned::ReleaseOnDrop;
use super::acquire_schedule::AcquireSchedule;
use super::{LeaseHeld, LeaseOptions, NodeClient, held_lease_from_wire};
use crate::calls::client::Client;
use crate::retries::retry::backoff;
use crate::values::error::Error;
use crate::values::options::millis;
use crate::values::tokens_and_op_ids::OpId;

impl Client {
    pub(super) async fn acquire_with_retries(
        &self,
        name: Bytes,
        options: &LeaseOptions,
    ) -> Result<LeaseHeld, Error> {
        let schedule = self.acquire_schedule(options.wait);
        if let Some(op_id) = options.op_id {
            return self.acquire_as(op_id, &name, options.ttl, schedule).await;
        }

        let op_id = OpId::fresh(self.fetch_stamp_ms(&name, schedule.deadline()).await?);
        let release = ReleaseOnDrop::arm(self, &name, op_id);
        let result = self.acquire_as(op_id, &name, options.ttl, schedule).await;
        release.disarm();
        result
    }

    pub(super) fn acquire_schedule(&self, wait: Duration) -> AcquireSchedule {
        AcquireSchedule::new(Instant::now(), wait, self.inner().timeout)
    }

    /// Acquires the lease for the owner `op_id`, or returns it if that owner already holds it.
    pub(super) async fn acquire_as(
        &self,
        op_id: OpId,
        name: &Bytes,
        ttl: Duration,
        mut schedule: AcquireSchedule,
    ) -> Result<LeaseHeld, Error> {
        let mut in_flight = FuturesUnordered::new();
        loop {
            let next_at = schedule.next_at();
            if next_at.is_some_and(|next_at| next_at <= Instant::now()) {
                let attempt = schedule.start(Instant::now());
                let request = wire::LeaseAcquireRequest {
                    // The name to send depends on the node.
                    keyspace: String::new(),
                    name: name.clone(),
                    ttl_ms: millis(ttl),
                    op_id: Some(op_id.to_wire()),
                    wait: attempt.is_waiting,
                };
                let result = self.acquire_once(request, attempt.timeout, attempt.number);
                in_flight.push(async move { (attempt, result.await) });
                continue;
            }

            let due = tokio::time::sleep_until(next_at.unwrap_or_else(Instant::now).into());
            tokio::select! {
                Some((attempt, result)) = in_flight.next() => match result {
                    Ok(held) => return Ok(held),
                    Err(error) => schedule
                        .record_failure(Instant::now(), attempt, error, rand::random())
                        .map_err(|error| error.with_op_id(Some(op_id)))?,
                },
                () = due, if next_at.is_some() => {}
            }
        }
    }

    async fn acquire_once(
        &self,
        message: wire::LeaseAcquireRequest,
        timeout: Duration,
        attempts: u32,
    ) -> Result<LeaseHeld, Error> {
        let sent_at = Instant::now();
        let is_waiting = message.wait;
        let name = message.name.clone();
        let message = |keyspace| wire::LeaseAcquireRequest {
            keyspace,
            ..message
        };
        let call = |mut node: NodeClient, request| async move { node.lease_acquire(request).await };
        let (held, received_at) = self
            .send_lease_request(&name, message, (timeout, is_waiting), attempts, call)
            .await?;
        // A client that waited for the lease does not know when it was granted, only that this was
        // after the request was sent. After a long wait, renew immediately so that the TTL is
        // measured from now.
        let held = held_lease_from_wire(held, sent_at)?;
        if is_waiting && received_at.saturating_duration_since(sent_at) > held.ttl / 10 {
            let renewed = self.lease_renew_once(&held.lease, timeout, attempts).await;
            // Report a failed renewal as retryable. A retry with the same op id returns this
            // acquisition immediately, or acquires the lease again if it has expired in the
            // meantime.
            return renewed.map_err(|error| Error::outcome_unknown(error.message()));
        }
        Ok(held)
    }

    async fn fetch_stamp_ms(&self, name: &Bytes, deadline: Instant) -> Result<u64, Error> {
        let timeout = self.inner().timeout / 2;
        for attempts in 0.. {
            let call = |mut node: NodeClient, request| async move { node.hello(request).await };
            let hello = |_keyspace| wire::HelloRequest {};
            match self
                .send_lease_request(name, hello, (timeout, false), attempts, call)
                .await
            {
                Ok((hello, _)) => return Ok(hello.stamp_ms),
                Err(error) if error.is_retryable() && Instant::now() < deadline => {
                    tokio::time::sleep(backoff(attempts + 1, rand::random())).await;
                }
                Err(error) => return Err(error.without_effect()),
            }
        }
        Ok(0)
    }
}
