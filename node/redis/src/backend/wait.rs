//! Implements `WAIT`, which returns the number of other zones that have the connection's last write
//! on disk.
//!
//! A single write is resent with the same op id and a write level that requires the requested
//! number of zones. It takes effect only once, and the response arrives when enough zones have it.
//! After a transaction, `WAIT` waits for all writes that the local zone has acknowledged in the
//! keyspace.

use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::error::Error;
use meridian_node_server::limits::DEADLINE_MAX;
use meridian_node_server::service::{CallContext, ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;

use super::{KeyspaceClient, OpResult};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The interval between two checks of the replication lag.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The last write of a connection, which `WAIT` refers to.
#[derive(Clone, Debug)]
pub(crate) enum LastWrite {
    /// A single write that `WAIT` can resend without applying it twice. It is stored with its op id
    /// and without its value.
    Operation(Box<ShardOp>),
    /// A transaction, or another command with several writes.
    Several {
        /// The op id timestamp of the first such command that no `WAIT` has confirmed.
        since_ms: u64,
        is_confirmed: bool,
    },
}

impl LastWrite {
    pub(crate) const fn several(since_ms: u64) -> Self {
        Self::Several {
            since_ms,
            is_confirmed: false,
        }
    }

    /// Records a later write. It does not replace a transaction that no `WAIT` has confirmed, because the
    /// wait for that covers both.
    pub(crate) fn record(last: &mut Option<Self>, write: Option<Self>) {
        if write.is_some()
            && !matches!(
                last,
                Some(Self::Several {
                    is_confirmed: false,
                    ..
                })
            )
        {
            *last = write;
        }
    }

    /// Returns the write that `op` performed according to `result`, or `None` if it wrote nothing.
    pub(crate) fn from_result(op: &ShardOp, result: &OpResult) -> Option<Self> {
        match result {
            Ok(WireResponse::Write(write)) => {
                let op_id = write.receipt.as_ref()?.op_id.clone();
                Some(Self::Operation(Box::new(
                    op.with_op_id(op_id).without_value(),
                )))
            }
            Ok(WireResponse::Transact(done)) if done.succeeded => {
                Some(Self::several(done.op_id.as_ref()?.stamp_ms))
            }
            Ok(WireResponse::Get(_) | WireResponse::Transact(_) | WireResponse::Validate(_))
            | Err(_) => None,
        }
    }
}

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
    /// Waits until `min_zones` other zones have the connection's last write or until the timeout,
    /// and returns the number of other zones that have it.
    pub(crate) async fn wait(
        &self,
        last_write: Option<&mut LastWrite>,
        min_zones: usize,
        timeout: Duration,
    ) -> Result<Reply, Reply> {
        let other_zones = self.service.zone_count(self.keyspace).saturating_sub(1);
        // Do not wait for more zones than exist.
        let min_zones = min_zones.min(other_zones);
        let reached = match last_write {
            None => other_zones,
            Some(LastWrite::Operation(op)) => self.wait_for_write(op, min_zones, timeout).await?,
            Some(LastWrite::Several {
                since_ms,
                is_confirmed,
            }) => {
                let reached = self
                    .wait_for_all_writes(*since_ms, min_zones, timeout)
                    .await?;
                *is_confirmed = reached >= min_zones.max(1);
                reached
            }
        };
        Ok(Reply::Number(reached.saturating_as::<i64>()))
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
        if !self.has_feature_level(FeatureLevel::TRANSACTION_LEVELS) {
            return Ok(self.wait_for_zero_lag(min_zones, timeout).await);
        }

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

    async fn wait_for_zero_lag(&self, min_zones: usize, timeout: Duration) -> usize {
        let deadline = Instant::now() + timeout;
        loop {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let zones = self
                .service
                .caught_up_zones(self.keyspace, time_left.max(LAG_POLL_INTERVAL));
            let zones = zones.await;
            if zones >= min_zones || time_left <= LAG_POLL_INTERVAL {
                return zones;
            }
            tokio::time::sleep(LAG_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op_id() -> kv::OpId {
        kv::OpId {
            stamp_ms: 7,
            id: vec![9; 16].into(),
        }
    }

    #[test]
    fn last_write_is_stored_without_its_value_and_cannot_apply_again() {
        let put = ShardOp::Put(kv::Put {
            key: "k".into(),
            value: vec![1; 1 << 20].into(),
            ..kv::Put::default()
        });
        let result = Ok(WireResponse::Write(kv::WriteResponse {
            receipt: Some(kv::Receipt {
                op_id: Some(op_id()),
                ..kv::Receipt::default()
            }),
            ..kv::WriteResponse::default()
        }));
        let Some(LastWrite::Operation(kept)) = LastWrite::from_result(&put, &result) else {
            unreachable!("one write")
        };
        let ShardOp::Put(kept) = *kept else {
            unreachable!("of the same kind")
        };
        assert_eq!((kept.key, kept.op_id), ("k".into(), Some(op_id())));
        assert!(kept.value.is_empty());
        assert_eq!(kept.intent, i32::from(kv::Intent::IfValue));
        assert_eq!(kept.expected, vec![9; 16]);
    }
}
