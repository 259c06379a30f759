//! Implements `WAIT`, which returns the number of other zones that have the connection's last write
//! on disk.
//!
//! A single write is resent with the same op id and the requested write level. It takes effect only
//! once, and the response arrives when enough zones have it. Transactions have no write level, so
//! after a transaction `WAIT` counts the zones that have all writes of the keyspace.

use std::time::{Duration, Instant};

use meridian_proto::kv::v1 as kv;

use super::asking::{Answer, Asker};
use super::refusals;
use super::reply::Reply;
use crate::limits::DEADLINE_MAX;
use crate::service::CallContext;
use crate::service::{Single, Worded};

/// The interval between two checks of the replication lag.
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// The last write of a connection, which `WAIT` refers to.
#[derive(Clone, Debug)]
pub(super) enum Written {
    /// A single operation that can be resent. It is stored with its op id and without its value.
    One(Box<Single>),
    Several,
}

impl Written {
    /// Returns the write that `op` performed according to `result`, or `None` if it wrote nothing.
    pub(super) fn by(single: &Single, answer: &Answer) -> Option<Self> {
        match answer {
            Ok(Worded::Write(write)) => {
                let op_id = write.receipt.as_ref()?.op_id.clone();
                Some(Self::One(Box::new(single.named(op_id).without_value())))
            }
            Ok(Worded::Transact(done)) if done.succeeded => Some(Self::Several),
            Ok(Worded::Get(_) | Worded::Transact(_) | Worded::Validate(_)) | Err(_) => None,
        }
    }
}

/// Converts the timeout argument of `WAIT`. In Redis, 0 means no timeout; here it means the maximum
/// deadline of a request.
pub(super) fn timeout(ms: i64) -> Result<Duration, Reply> {
    let ms = u64::try_from(ms).map_err(|_negative| Reply::error("ERR timeout is negative"))?;
    Ok(match ms {
        0 => DEADLINE_MAX,
        ms => Duration::from_millis(ms).min(DEADLINE_MAX),
    })
}

impl Asker<'_> {
    /// Waits until `min_zones` other zones have the last write or until the timeout, and returns
    /// the number of other zones that have it.
    pub(super) async fn wait(
        &self,
        written: Option<&Written>,
        wanted: usize,
        timeout: Duration,
    ) -> Result<Reply, Reply> {
        let others = self.service.zones_of(self.keyspace).saturating_sub(1);
        // Do not wait for more zones than exist.
        let wanted = wanted.min(others);
        let held = match written {
            None => others,
            Some(Written::One(single)) => self.holders(single, wanted, timeout).await?,
            Some(Written::Several) => self.without_lag(wanted, timeout).await,
        };
        Ok(Reply::Number(i64::try_from(held).unwrap_or(i64::MAX)))
    }

    async fn holders(
        &self,
        single: &Single,
        wanted: usize,
        timeout: Duration,
    ) -> Result<usize, Reply> {
        let zones = u32::try_from(wanted + 1).unwrap_or(u32::MAX);
        let single = single.at_level(kv::WriteLevel {
            kind: kv::write_level::Kind::Zones.into(),
            zones,
        });
        let answers = self
            .service
            .singles(
                self.keyspace,
                vec![single],
                CallContext {
                    rights: &self.rights,
                    timeout,
                },
            )
            .await;
        let answer = answers.and_then(|mut answers| match answers.pop() {
            Some(answer) => answer,
            None => Err(crate::convert::Failure::unanswered(None)),
        });
        let error = match answer.map_err(crate::convert::Failure::into_wire) {
            Ok(Worded::Write(write)) => {
                let zones = write.receipt.map_or(1, |receipt| receipt.zones.len());
                return Ok(zones.saturating_sub(1));
            }
            Ok(_) => return Ok(0),
            Err(error) => error,
        };
        match error.reason.as_str() {
            "LEVEL_NOT_REACHED" => {
                let held = error
                    .metadata
                    .get("held")
                    .and_then(|held| held.parse().ok());
                Ok(held.unwrap_or(1_usize).saturating_sub(1))
            }
            // Report no zones. Mirrors receive the write only with their next cut, and nothing is
            // known about a write that this zone no longer remembers, for example after a
            // promotion.
            "LEVEL_UNSUPPORTED" | "VERSION_MISMATCH" => Ok(0),
            _ => Err(refusals::of(&error)),
        }
    }

    async fn without_lag(&self, wanted: usize, timeout: Duration) -> usize {
        let until = Instant::now() + timeout;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let zones = self
                .service
                .zones_without_lag(self.keyspace, left.max(LOOK_PAUSE));
            let zones = zones.await;
            if zones >= wanted || left <= LOOK_PAUSE {
                return zones;
            }
            tokio::time::sleep(LOOK_PAUSE).await;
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
    fn the_last_write_is_kept_without_its_value_and_can_write_nothing_else() {
        let put = Single::Put(kv::Put {
            key: "k".into(),
            value: vec![1; 1 << 20].into(),
            ..kv::Put::default()
        });
        let answer = Ok(Worded::Write(kv::WriteResponse {
            receipt: Some(kv::Receipt {
                op_id: Some(op_id()),
                ..kv::Receipt::default()
            }),
            ..kv::WriteResponse::default()
        }));
        let Some(Written::One(kept)) = Written::by(&put, &answer) else {
            unreachable!("one write")
        };
        let Single::Put(kept) = *kept else {
            unreachable!("of the same kind")
        };
        assert_eq!((kept.key, kept.op_id), ("k".into(), Some(op_id())));
        assert!(kept.value.is_empty());
        assert_eq!(kept.intent, i32::from(kv::Intent::IfValue));
        assert_eq!(kept.expected, vec![9; 16]);
    }
}
