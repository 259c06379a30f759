//! Whether this node can serve: the one state that `/readyz`, `grpc.health.v1`, the `Status` RPC and the
//! metrics report.
//!
//! The state has two parts. A [`NodeFault`] concerns the node itself, so another node would serve its
//! clients better. [`RejectingShards`] concern one keyspace, and follow from evidence alone.
//! `monitors::health` collects both parts twice per second.

use meridian_core::catalog::Catalog;
use meridian_core::ids::{KeyspaceId, ShardId};

/// The error reason with which a keyspace rejects writes when its replication lag to other zones
/// exceeds the configured `--max-lag`.
const LAG_LIMIT_REASON: &str = "RATE_LIMITED";

/// A problem of the node itself, for which it should get no requests at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    Stopping,
    NotAdmitted,
    InvalidStore,
    DiskStalled,
    DiskSlow,
    CoreHung,
    CertificateExpired,
    CutOff,
}

impl NodeFault {
    /// Describes the fault without any path or address, because the HTTP probes are unauthenticated.
    pub(crate) const fn describe(self) -> &'static str {
        match self {
            Self::Stopping => "the node is stopping",
            Self::NotAdmitted => "the node has not been admitted to a cluster yet",
            Self::InvalidStore => {
                "the cluster does not accept the node's data directory, or has not checked it yet"
            }
            Self::DiskStalled => "the disk has stalled: an fsync does not return",
            Self::DiskSlow => "the disk is much slower than those of the zone's other nodes",
            Self::CoreHung => "one of the node's core threads is not responding",
            Self::CertificateExpired => "the node's TLS certificate has expired",
            Self::CutOff => "the node reaches no other node of its zone",
        }
    }
}

/// The requests that a shard rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rejected {
    /// Writes and linearizable reads.
    All,
    Writes,
    /// Reads of this zone's mirror.
    MirrorReads,
    /// Reads at the keyspace's default level, which needs other zones.
    DefaultReads,
}

/// The requests that a shard rejects, and the error reason that clients receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rejection {
    pub(crate) requests: Rejected,
    pub(crate) reason: &'static str,
}

/// The shards of one keyspace that reject the same requests for the same reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RejectingShards {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) rejection: Rejection,
    pub(crate) shards: Vec<ShardId>,
}

/// The result of a health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeHealth {
    /// The fault that the check has found. [`super::LocalStatus::fault`] adds those that need
    /// no check.
    pub(crate) fault: Option<NodeFault>,
    pub(crate) is_disk_full: bool,
    pub(crate) rejections: Vec<RejectingShards>,
}

impl NodeHealth {
    /// Returns whether the node rejects writes that another node might accept, so that a load balancer
    /// whose clients need every keyspace should avoid it.
    ///
    /// No other node would accept writes beyond a keyspace's lag limit. A mirror or a default read level
    /// fails in the whole zone, and must not take the zone's other keyspaces out of service.
    pub(crate) fn is_rejecting_writes(&self) -> bool {
        let rejects_writes = |shards: &RejectingShards| {
            let Rejection { requests, reason } = shards.rejection;
            matches!(requests, Rejected::All | Rejected::Writes) && reason != LAG_LIMIT_REASON
        };
        self.is_disk_full || self.rejections.iter().any(rejects_writes)
    }

    /// Returns whether the node rejects any linearizable reads.
    pub(crate) fn is_rejecting_reads(&self) -> bool {
        let mut rejections = self.rejections.iter();
        rejections.any(|shards| shards.rejection.requests == Rejected::All)
    }

    /// Describes why requests to `keyspace` are rejected, or returns `None` if they are served.
    pub(crate) fn keyspace_problem(&self, keyspace: KeyspaceId) -> Option<String> {
        if self.is_disk_full {
            return Some("the disk is full".to_owned());
        }

        let found = self
            .rejections
            .iter()
            .find(|shards| shards.keyspace == keyspace)?;
        let (count, reason) = (found.shards.len(), found.rejection.reason);
        Some(format!("unavailable shards: {count} ({reason})"))
    }

    /// Describes the first rejection for an operator.
    pub(crate) fn describe_rejection(&self, catalog: &Catalog) -> Option<String> {
        let first = self.rejections.first()?;
        let keyspace = catalog.keyspaces.get(&first.keyspace);
        let name = keyspace.map_or("(unknown)", |keyspace| &keyspace.name);

        let requests = match first.rejection.requests {
            Rejected::All | Rejected::MirrorReads => "requests",
            Rejected::Writes => "writes",
            Rejected::DefaultReads => "reads at its default level",
        };
        let (count, reason) = (first.shards.len(), first.rejection.reason);
        Some(format!(
            "keyspace {name} rejects {requests} in {count} shards: {reason}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_takes_the_node_out_of_service_only_if_another_node_might_do_better() {
        for (requests, reason, expected) in [
            (Rejected::All, "NO_QUORUM", (true, true)),
            (Rejected::Writes, "DISK_FULL", (true, false)),
            (Rejected::Writes, LAG_LIMIT_REASON, (false, false)),
            (Rejected::MirrorReads, "NO_QUORUM", (false, false)),
            (Rejected::DefaultReads, "STALE", (false, false)),
        ] {
            let shards = RejectingShards {
                keyspace: KeyspaceId::DEFAULT,
                rejection: Rejection { requests, reason },
                shards: vec![ShardId(0)],
            };
            let health = NodeHealth {
                rejections: vec![shards],
                ..NodeHealth::default()
            };

            assert_eq!(
                (health.is_rejecting_writes(), health.is_rejecting_reads()),
                expected
            );
            assert!(
                health
                    .keyspace_problem(KeyspaceId::DEFAULT)
                    .unwrap()
                    .contains(reason)
            );
            assert_eq!(health.keyspace_problem(KeyspaceId(9)), None);
        }
    }
}
