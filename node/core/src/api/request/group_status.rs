//! The status that a core reports for its groups.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::api::catch_up::GroupBacklogs;
use crate::api::index_query::IndexStatus;
use crate::error::Error;
use crate::ids::NodeId;

/// The replication lag of another zone behind this zone, in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneLag {
    /// The zone that is behind.
    pub to: ZoneId,
    /// The age in milliseconds of this zone's oldest write that the other zone has not
    /// acknowledged. 0 if it has acknowledged all.
    pub lag_ms: u64,
    /// The number of this zone's writes that the other zone has not acknowledged.
    pub entries: u64,
    /// The total size of this zone's writes that the other zone has not acknowledged.
    pub bytes: u64,
}

impl ZoneLag {
    /// The value of `bytes` which marks that the other zone has not reported its progress. No
    /// replicated write is this small, and nodes of earlier releases read the value as an ordinary
    /// size.
    const UNREPORTED_BYTES: u64 = 1;

    /// Marks the lag as an upper bound, because the other zone has not reported its progress since
    /// the current leader was elected.
    #[must_use]
    pub const fn into_unreported(self) -> Self {
        Self {
            bytes: if self.entries == 0 {
                0
            } else {
                Self::UNREPORTED_BYTES
            },
            ..self
        }
    }

    /// Returns whether the other zone has reported its progress, so that the lag is more than an
    /// upper bound.
    pub const fn is_reported(&self) -> bool {
        self.bytes != Self::UNREPORTED_BYTES
    }
}

/// The status of one group, as reported by the core that runs a replica of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent of each other"
)]
pub struct GroupStatus {
    /// The group.
    pub group: crate::ids::GroupId,
    /// The group's leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// Whether this node leads the group.
    pub is_leader: bool,
    /// The Raft term.
    pub term: u64,
    /// The commit index.
    pub commit: u64,
    /// The applied index.
    pub applied: u64,
    /// The number of retained log entries.
    pub log_entries: u64,
    /// The total size of the retained log entries.
    pub log_bytes: u64,
    /// The total size of the writes that the group keeps until the other zones have received them.
    pub outbox_bytes: u64,
    /// The number of stored op ids.
    pub op_ids: u64,
    /// Whether the shard is catching up by anti-entropy.
    pub in_anti_entropy: bool,
    /// Whether the shard has lost its disk and has not yet recovered the writes that it had
    /// acknowledged.
    pub disk_lost: bool,
    /// The zones for which `ack = all` currently does not wait.
    pub degraded: Vec<ZoneId>,
    /// The age of the oldest write that some zone is missing. Set only while the age exceeds the
    /// keyspace's maximum lag and this node leads the group.
    pub breach_ms: Option<u64>,
    /// The reasons for which this node would reject a client's writes or reads. Never sent to
    /// another node.
    #[serde(skip)]
    pub rejections: RejectReasons,
    /// The snapshot time of the last complete backup, in milliseconds since 1970, or 0 if none is
    /// known. Never sent to another node.
    #[serde(skip)]
    pub backup_ms: u64,
    /// The shard's key and write counts. Never sent to another node.
    #[serde(skip)]
    pub counts: ShardKeyStats,
    /// The end of the lease grace period, in milliseconds since 1970. Until then this leader grants
    /// no lease, because clients may hold leases of which it has no record. Never sent to another
    /// node.
    #[serde(skip)]
    pub lease_grace_until_ms: Option<u64>,
    /// Whether this replica is a witness, which serves no keys. Never sent to another node.
    #[serde(skip)]
    pub is_witness: bool,
    /// The witness's log, if this replica leads and commits with the witness because a data zone
    /// lags. Never sent to another node.
    #[serde(skip)]
    pub witness_log: Option<WitnessLogUsage>,
    /// The time for which this replica has rested without a disturbance, or `None` if it is awake. Never
    /// sent to another node.
    #[serde(skip)]
    pub rested_ms: Option<u64>,
    /// The catch-ups and the cleanup. Never sent to another node.
    #[serde(skip)]
    pub backlogs: GroupBacklogs,
    /// The shard's secondary indexes. Never sent to another node.
    #[serde(skip)]
    pub indexes: Vec<IndexStatus>,
}

/// The part of a shard's log that only the leader's zone and the witness have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WitnessLogUsage {
    /// The size of that part.
    pub bytes: u64,
    /// The shard's share of the limit.
    pub bytes_max: u64,
}

impl WitnessLogUsage {
    /// Returns how full the log is, from 0 to 100.
    pub fn percent(self) -> u32 {
        let percent = self.bytes.saturating_mul(100) / self.bytes_max.max(1);
        u32::try_from(percent.min(100)).unwrap_or(100)
    }
}

/// The numbers of live keys, conflicting keys and accepted writes of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardKeyStats {
    /// The number of live keys.
    pub keys: u64,
    /// The number of live keys that are in conflict.
    pub conflicts: u64,
    /// The total number of client writes that the group has accepted.
    pub written: u64,
    /// The size of the live keys and values.
    pub live_bytes: u64,
    /// The part of `live_bytes` that no read returns.
    pub hidden_bytes: u64,
    /// Whether `live_bytes` includes the records that an earlier release wrote.
    pub is_size_complete: bool,
}

/// The reasons why a group currently rejects writes or reads, as returned by
/// [`Error::reason`](crate::Error::reason).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RejectReasons {
    /// The reason for rejecting writes that put a value.
    pub writes: Option<&'static str>,
    /// The reason for rejecting linearizable reads.
    pub reads: Option<&'static str>,
}

impl RejectReasons {
    /// Returns a value that rejects both writes and reads with the reason of `error`.
    pub const fn both(error: &Error) -> Self {
        let reason = Some(error.reason());
        Self {
            writes: reason,
            reads: reason,
        }
    }
}
