//! Checks one shard with requests that are routed like a client's, and write nothing.
//!
//! A shard that this node leads needs no request, because a leader without a quorum steps down. The read
//! goes to the leader instead of using a fast path, so that it starts no read lease and moves no leader.

use std::time::Duration;

use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{GroupStatus, Query, Read, ReadLevel, Request, ShardRequest};
use meridian_core::catalog::{Catalog, Keyspace, Mode};
use meridian_core::ids::{GroupId, ShardId};
use meridian_core::limits::REQUEST_ROUND_TRIPS;

use super::evidence::Expectation;
use crate::access::Authorized;
use crate::core_client::{CoreCall, CoreClient};
use crate::status::health::{Rejected, Rejection};
use crate::usage::RequestKind;

/// Timeout of one request, in addition to the round trips between zones that it may need.
const TIMEOUT: Duration = Duration::from_millis(1_200);

/// The number of keys among which one of a given shard is sought. With 256 shards, the chance that none
/// belongs to it is below one in a trillion.
const KEY_ATTEMPTS: u32 = 8_192;

const NO_QUORUM: &str = Error::NoQuorum.reason();

/// A shard as the clients of this node's zone use it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardProbe<'a> {
    catalog: &'a Catalog,
    keyspace: &'a Keyspace,
    /// The group that serves the shard. For a mirror, that of the home zone.
    pub(crate) group: GroupId,
    is_mirror: bool,
    /// The status of this node's replica, unless it has none or is a witness.
    local: Option<&'a GroupStatus>,
}

impl<'a> ShardProbe<'a> {
    /// Returns `None` if `zone` does not serve the shard.
    pub(crate) fn new(
        catalog: &'a Catalog,
        keyspace: &'a Keyspace,
        shard: ShardId,
        zone: ZoneId,
        local: impl FnOnce(GroupId) -> Option<&'a GroupStatus>,
    ) -> Option<Self> {
        let group = catalog.serving_group(keyspace.id, shard, zone)?.id;
        let is_mirror = keyspace.policy.mode == Mode::Snapshot && group.zone != zone;
        (!is_mirror || keyspace.policy.zones.contains(&zone)).then(|| Self {
            catalog,
            keyspace,
            group,
            is_mirror,
            local: local(group).filter(|status| !status.is_witness),
        })
    }

    /// Returns whether checking the shard takes any request.
    pub(crate) fn needs_requests(&self) -> bool {
        !self.is_led_here() || self.default_level().is_some()
    }

    /// Returns what this node knows about the shard. `calm` is the time for which the cluster has not
    /// changed, and stands in for a replica's rest if this node has none.
    pub(crate) fn expectation(&self, calm: Duration) -> Expectation {
        let rested = self.local.map_or(Some(calm), |status| {
            status.rested_ms.map(Duration::from_millis)
        });
        if self.local_rejection().is_some() {
            Expectation::Doubted
        } else if self.default_level().is_some() {
            // Such reads also depend on other zones.
            Expectation::Unknown
        } else {
            rested.map_or(Expectation::Unknown, Expectation::Undisturbed)
        }
    }

    /// Returns the requests that the shard rejects, if any.
    pub(crate) async fn run(&self, calls: &CoreClient) -> Option<Rejection> {
        if self.is_mirror {
            return self.check_mirror(calls).await;
        }

        let rejection = if self.catalog.is_recovered(self.keyspace.id) {
            Some(Rejection {
                requests: Rejected::All,
                reason: NO_QUORUM,
            })
        } else if self.is_led_here() {
            self.local_rejection()
        } else {
            self.check_leader(calls).await
        };
        if rejection.is_some() {
            return rejection;
        }

        let reason = self
            .send(calls, self.get(self.default_level()?)?)
            .await
            .err()?;
        Some(Rejection {
            requests: Rejected::DefaultReads,
            reason,
        })
    }

    fn is_led_here(&self) -> bool {
        self.local.is_some_and(|status| status.is_leader)
    }

    fn local_rejection(&self) -> Option<Rejection> {
        let rejected = self.local?.rejections;
        let requests = if rejected.reads.is_some() {
            Rejected::All
        } else {
            Rejected::Writes
        };
        rejected.writes.map(|reason| Rejection { requests, reason })
    }

    /// Returns the keyspace's default read level, if it can fail although the shard has a leader.
    fn default_level(&self) -> Option<ReadLevel> {
        let level = self.keyspace.policy.read_level.to_read_level();
        matches!(level, ReadLevel::Bounded { .. } | ReadLevel::Zones { .. }).then_some(level)
    }

    async fn check_leader(&self, calls: &CoreClient) -> Option<Rejection> {
        let (keyspace, shard) = (self.keyspace.id, self.group.shard);
        let no_leases = Query::Leases {
            shard,
            names: Vec::new(),
        };
        if let Err(reason) = self
            .send(calls, self.read(ReadLevel::Linearizable, no_leases))
            .await
        {
            return Some(Rejection {
                requests: Rejected::All,
                reason,
            });
        }

        let check = ShardRequest::WriteCheck { keyspace, shard };
        let reason = self.send(calls, check.into()).await.err()?;
        Some(Rejection {
            requests: Rejected::Writes,
            reason,
        })
    }

    /// A mirror that still waits for its first snapshot is not failing.
    async fn check_mirror(&self, calls: &CoreClient) -> Option<Rejection> {
        let bounded = self
            .default_level()
            .filter(|level| matches!(level, ReadLevel::Bounded { .. }));
        let read = self.get(bounded.unwrap_or(ReadLevel::Eventual))?;

        let reason = self.send(calls, read).await.err()?;
        let requests = match reason {
            NO_QUORUM => Rejected::MirrorReads,
            _ if bounded.is_some() => Rejected::DefaultReads,
            _ => return None,
        };
        Some(Rejection { requests, reason })
    }

    /// Returns a read of some key of the shard.
    fn get(&self, level: ReadLevel) -> Option<Request> {
        let mut keys =
            (0..KEY_ATTEMPTS).map(|number| Bytes::from(format!("health-probe/{number}")));
        let key = keys
            .find(|key| self.catalog.sharding(self.keyspace).shard_of(key) == self.group.shard)?;
        Some(self.read(level, Query::Get { key }))
    }

    fn read(&self, level: ReadLevel, query: Query) -> Request {
        Request::from(Read {
            keyspace: self.keyspace.id,
            level,
            query,
            session: None,
        })
    }

    /// Sends a request, and returns the error reason that a client would end with.
    async fn send(&self, calls: &CoreClient, request: Request) -> Result<(), &'static str> {
        let (keyspace, shard) = (self.keyspace.id, self.group.shard);
        let round_trips = u32::try_from(REQUEST_ROUND_TRIPS).unwrap_or(u32::MAX);
        let is_local =
            self.group.zone == calls.cluster.local.zone && self.default_level().is_none();
        let distance = if is_local {
            Duration::ZERO
        } else {
            calls.cluster.round_trips.longest()
        };
        let attempt = || {
            let call = CoreCall {
                kind: RequestKind::Probe,
                keyspace,
                shard,
                request: request.clone().into(),
                authorized: Authorized::internal(),
            };
            calls.call(call, TIMEOUT + distance * round_trips)
        };

        calls.successes.take(keyspace, shard);
        let mut result = attempt().await;
        if matches!(result, Err(Error::NotLeader { .. })) {
            result = attempt().await;
        }

        match result {
            // An overloaded node serves as many requests as it can.
            Ok(_) | Err(Error::Overloaded { .. }) => Ok(()),
            Err(Error::DeadlineExceeded { .. } | Error::NoQuorum)
                if calls.successes.take(keyspace, shard) =>
            {
                Ok(())
            }
            Err(Error::DeadlineExceeded { .. } | Error::NotLeader { .. }) => Err(NO_QUORUM),
            Err(error) => Err(error.reason()),
        }
    }
}
