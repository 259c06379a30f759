//! Checks whether this replica's state allows an access. [`Group::reject_reason`] applies the same
//! checks in the same order to client requests, parts of views and transactions, requests from
//! other zones, and the availability that `kv status` reports.
//!
//! Routing to the leader and argument validation are in `requests`, and write throttling is in
//! `leader::backpressure`. An operation that passed these checks before the group was sealed is
//! rejected when it is applied (`shard`).
//!
//! Invariant: a reason that rejects linearizable reads also rejects new writes.

use super::Group;
use crate::error::Error;
use crate::ids::ReplicaId;
use crate::node::Node;

/// The kind of access that a request needs from a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    /// A read of the local replica's current state, which may be stale.
    Held,
    /// A read that must include every acknowledged write: a linearizable read, a view, or a
    /// staleness probe.
    Newest,
    /// A write or a transaction.
    Write {
        /// Whether the write stores data, and so needs free disk space.
        takes_room: bool,
        /// Whether the outcome depends on the data that is already stored.
        heeds_past: bool,
    },
    /// A lease request. A quorum grants a lease, regardless of how many zones writes wait for.
    Lease,
    /// A check for status reports: predicts the result of a client's put, whichever replica leads
    /// the group.
    Foretold {
        /// Whether other zones lag more than the keyspace allows. Real writes are throttled before
        /// they reach these checks.
        held_back: bool,
    },
}

/// The reason why a group rejects an access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The group is missing writes that were acknowledged before its disk was lost.
    DiskLost,
    /// The group lost its disk and has not logged the loss marker yet, so it could execute a
    /// retried operation twice.
    LossUnmarked,
    /// The keyspace is being altered, and its successor may already be accepting writes elsewhere.
    Sealed,
    /// The group's store is an old copy.
    Quarantined,
    /// Leadership is about to be transferred to another voter.
    GivesWay,
    /// Other zones lag more than the keyspace allows.
    HeldBack,
    /// Too few replicas have free disk space.
    NoRoom,
    /// Writes must reach all zones, and some zones are unreachable.
    ZonesShort,
}

/// The order in which reasons are checked. Reasons that reject the most kinds of access come first.
/// Among the reasons that reject only writes, transient ones come first. A client that retries
/// therefore receives a persistent reason once it is the only one left.
const ORDER: [Refusal; 8] = [
    Refusal::DiskLost,
    Refusal::LossUnmarked,
    Refusal::Sealed,
    Refusal::Quarantined,
    Refusal::GivesWay,
    Refusal::HeldBack,
    Refusal::NoRoom,
    Refusal::ZonesShort,
];

impl Asked {
    /// Whether `reason` rejects this kind of access when its condition holds.
    const fn heeds(self, reason: Refusal) -> bool {
        let is_new = !matches!(self, Self::Held | Self::Newest);
        let is_foretold = matches!(self, Self::Foretold { .. });
        match reason {
            Refusal::DiskLost => !matches!(
                self,
                Self::Write {
                    heeds_past: false,
                    ..
                }
            ),
            Refusal::Sealed => !matches!(self, Self::Held),
            Refusal::LossUnmarked | Refusal::Quarantined | Refusal::NoRoom => is_new,
            // A transfer is not reported as an outage, because a client that retries reaches the
            // new leader.
            Refusal::GivesWay => is_new && !is_foretold,
            Refusal::HeldBack => is_foretold,
            Refusal::ZonesShort => is_new && !matches!(self, Self::Lease),
        }
    }

    const fn takes_room(self) -> bool {
        match self {
            Self::Held | Self::Newest => false,
            Self::Write { takes_room, .. } => takes_room,
            Self::Lease | Self::Foretold { .. } => true,
        }
    }
}

impl Group {
    /// Returns the first reason why this replica must reject `access`, or `None` if the access is
    /// allowed.
    pub(crate) fn refusal(&self, asked: Asked) -> Option<Refusal> {
        let mut heeded = ORDER.into_iter().filter(|reason| asked.heeds(*reason));
        heeded.find(|reason| match reason {
            Refusal::DiskLost => self.disk_lost,
            Refusal::LossUnmarked => self.is_to_mark_loss(),
            Refusal::Sealed => self.sealed(),
            Refusal::Quarantined => self.quarantined(),
            Refusal::GivesWay => self.gives_way_to().is_some(),
            Refusal::HeldBack => asked == Asked::Foretold { held_back: true },
            Refusal::NoRoom => !self.has_room(asked.takes_room()),
            Refusal::ZonesShort => self.short_of_zones().is_some(),
        })
    }

    /// Checks `access` like `reject_reason`, and converts a rejection to the error that the client
    /// receives.
    pub(crate) fn gate(&self, node: &Node, asked: Asked) -> Result<(), Error> {
        Err(match self.refusal(asked) {
            None => return Ok(()),
            Some(Refusal::DiskLost | Refusal::LossUnmarked) => Error::DiskLost,
            Some(Refusal::Sealed) => Error::KeyspaceMoving,
            Some(Refusal::Quarantined) => Error::Quarantined,
            Some(Refusal::GivesWay) => Error::NotLeader {
                leader: self.gives_way_to().map(ReplicaId::node),
            },
            // Only status probes get this reason, so no client uses the retry delay.
            Some(Refusal::HeldBack) => Error::RateLimited {
                retry_after_ms: 0,
                lag_ms: 0,
            },
            Some(Refusal::NoRoom) => Error::DiskFull,
            Some(Refusal::ZonesShort) => node.zones_short(self),
        })
    }
}

impl Node {
    fn zones_short(&self, group: &Group) -> Error {
        let missing = group.short_of_zones().unwrap_or_default();
        let keyspace = self.catalog.keyspaces.get(&group.id.keyspace);
        let zones = keyspace.map_or(&[][..], |keyspace| &keyspace.policy.zones);
        let there = zones.iter().filter(|zone| !missing.contains(zone));
        Error::ZonesShort {
            zones: there.copied().collect(),
            need: u16::try_from(zones.len()).unwrap_or(u16::MAX),
        }
    }
}
