//! Implements `WAIT`, which returns the number of other zones that have all writes of the connection
//! on disk.
//!
//! A single write is resent with the same op id and a write level that requires the requested
//! number of zones. It takes effect only once, and the response arrives when enough zones have it.
//! After several writes, `WAIT` waits for all writes that the local zone has acknowledged in the
//! keyspace. So it does for a user who may not read the key.

use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_core::error::Error;
use meridian_node_server::limits::DEADLINE_MAX;
use meridian_node_server::service::{CallContext, ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;

use super::KeyspaceClient;
use super::awaited_writes::{AwaitedWrite, DatabaseWrites};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The interval between two checks of the replication lag.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Converts the timeout argument of `WAIT`. In Redis, 0 means no timeout; here it means the maximum
/// deadline of a request.
pub(crate) fn parse_timeout(ms: i64) -> Result<Duration, Reply> {
    let ms = u64::try_from(ms).map_err(|_negative| Reply::error("ERR timeout is negative"))?;
    Ok(match ms {
        0 => DEADLINE_MAX,
        ms => Duration::from_millis(ms).min(DEADLINE_MAX),
    })
}

impl KeyspaceClient<'_> {
    /// Waits until `min_zones` other zones have `writes` or until the timeout, and returns the number of
    /// other zones that have them.
    pub(crate) async fn wait(
        &self,
        writes: &DatabaseWrites,
        min_zones: usize,
        timeout: Duration,
    ) -> Result<usize, Reply> {
        let other_zones = self.service.zone_count(self.keyspace).saturating_sub(1);
        // Do not wait for more zones than exist.
        let min_zones = min_zones.min(other_zones);
        let confirmed = writes
            .confirmed_zones
            .unwrap_or(other_zones)
            .min(other_zones);

        let since_ms = match &writes.unconfirmed {
            None if confirmed >= min_zones => return Ok(confirmed),
            None => {
                let now_ms = self.service.calls.cluster.clock.stamp_ms();
                let zones = self.wait_for_all_writes(now_ms, min_zones, timeout).await?;
                return Ok(zones.max(confirmed));
            }
            Some(AwaitedWrite::Unknown) => return Ok(0),
            Some(AwaitedWrite::Operation { op, .. })
                if confirmed >= min_zones && self.may_resend(op) =>
            {
                let zones = self.wait_for_write(op, min_zones, timeout).await?;
                return Ok(zones.min(confirmed));
            }
            Some(AwaitedWrite::Operation { stamp_ms, .. } | AwaitedWrite::Several { stamp_ms }) => {
                *stamp_ms
            }
        };
        self.wait_for_all_writes(since_ms, min_zones, timeout).await
    }

    /// Returns whether the client may resend `op`. Its condition requires the permission to read.
    fn may_resend(&self, op: &ShardOp) -> bool {
        op.key()
            .is_some_and(|key| self.service.may_read(self.keyspace, key, &self.permissions))
    }

    async fn wait_for_write(
        &self,
        op: &ShardOp,
        min_zones: usize,
        timeout: Duration,
    ) -> Result<usize, Reply> {
        let zones = (min_zones + 1).saturating_as::<u32>();
        let op = op.with_level(kv::WriteLevel {
            kind: kv::write_level::Kind::Zones.into(),
            zones,
        });
        let results = self
            .service
            .execute_batch(
                self.keyspace,
                vec![op],
                CallContext::new(&self.permissions, timeout),
            )
            .await;
        let result = results.and_then(|mut results| match results.pop() {
            Some(result) => result,
            None => Err(meridian_node_server::api_error::ApiError::no_response(None)),
        });
        let error = match result.map_err(meridian_node_server::api_error::ApiError::into_wire) {
            Ok(WireResponse::Write(write)) => {
                let zones = write.receipt.map_or(1, |receipt| receipt.zones.len());
                return Ok(zones.saturating_sub(1));
            }
            Ok(_) => return Ok(0),
            Err(error) => error,
        };
        match error.reason.as_str() {
            "LEVEL_NOT_REACHED" => {
                let reached = error
                    .metadata
                    .get("held")
                    .and_then(|reached| reached.parse().ok());
                Ok(reached.unwrap_or(1_usize).saturating_sub(1))
            }
            // Report no zones. Mirrors receive the write only with their next cut, and nothing is
            // known about a write that this zone no longer remembers, for example after a
            // promotion.
            "LEVEL_UNSUPPORTED" | "VERSION_MISMATCH" => Ok(0),
            _ => Err(errors::from_service(&error)),
        }
    }

    async fn wait_for_all_writes(
        &self,
        since_ms: u64,
        min_zones: usize,
        timeout: Duration,
    ) -> Result<usize, Reply> {
        let (zones, deadline) = ((min_zones + 1).saturating_as(), Instant::now() + timeout);
        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            match self
                .service
                .await_zones(self.keyspace, zones, since_ms, time_left)
                .await
            {
                Ok(zones) => return Ok(zones.saturating_sub(1)),
                // An alter may be replacing the keyspace.
                Err(Error::OutcomeUnknown { .. }) if !time_left.is_zero() => {
                    tokio::time::sleep(LAG_POLL_INTERVAL).await;
                }
                Err(Error::OutcomeUnknown { .. } | Error::LevelUnsupported { .. }) => return Ok(0),
                Err(error) => {
                    return Err(errors::from_service(
                        &meridian_node_server::api_error::ApiError::from_core(error).into_wire(),
                    ));
                }
            }
        }
    }
}
