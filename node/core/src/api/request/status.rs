//! What a core tells of its groups.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::ids::NodeId;

/// How far a zone is behind this one in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneLag {
    /// The zone that is behind.
    pub to: ZoneId,
    /// Age of the oldest effect of ours it has not acknowledged, in milliseconds; 0 when it has all.
    pub lag_ms: u64,
    /// Effects of ours it has not acknowledged.
    pub entries: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl ZoneLag {
    /// As bytes: no effect is that small, and nodes of earlier releases read it as what it is, a number.
    const UNTOLD: u64 = 1;

    /// The same where the zone has not told what it has since the group has its leader: that is the most that it may lack.
    #[must_use]
    pub const fn untold(self) -> Self {
        Self {
            bytes: if self.entries == 0 { 0 } else { Self::UNTOLD },
            ..self
        }
    }

    /// Whether the zone has told what it has.
    pub const fn is_told(&self) -> bool {
        self.bytes != Self::UNTOLD
    }
}

/// What a core tells about one of its groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The group.
    pub group: crate::ids::GroupId,
    /// Its leader as known here.
    pub leader: Option<NodeId>,
    /// This node leads it.
    pub leads: bool,
    /// Raft term.
    pub term: u64,
    /// Commit index.
    pub commit: u64,
    /// Applied index.
    pub applied: u64,
    /// Entries of log kept.
    pub log_entries: u64,
    /// Bytes of log kept.
    pub log_bytes: u64,
    /// Bytes of effects kept for other zones.
    pub outbox_bytes: u64,
    /// Op ids remembered.
    pub op_ids: u64,
    /// The shard is catching up by comparing.
    pub comparing: bool,
    /// The shard has lost its disk, and does not have back what it had acknowledged.
    pub disk_lost: bool,
    /// Zones without which `ack = all` does for now.
    pub degraded: Vec<ZoneId>,
    /// Age of the oldest effect that some zone lacks, while it is past the keyspace's bound and this node leads.
    pub breach_ms: Option<u64>,
    /// What a client of this node would be refused. Never sent to another node.
    #[serde(skip)]
    pub refused: Refused,
    /// When the cut of the last whole backup was taken, in milliseconds since 1970; 0: none is known. Never sent, either.
    #[serde(skip)]
    pub backup_ms: u64,
    /// What the shard holds. Never sent, either.
    #[serde(skip)]
    pub holds: ShardCounts,
    /// Until when this leader grants no lease, as some may be held of which it knows nothing; in milliseconds since 1970. Never sent,
    /// either.
    #[serde(skip)]
    pub leases_from_ms: Option<u64>,
}

/// Counts of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardCounts {
    /// Live keys.
    pub keys: u64,
    /// Those of them in conflict.
    pub conflicts: u64,
    /// Writes that the group has ever taken from clients.
    pub written: u64,
}

/// Why a group takes no writes or reads: reasons as [`Error::reason`](crate::Error::reason) names them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Refused {
    /// Of writes that put something.
    pub writes: Option<&'static str>,
    /// Of linearizable reads.
    pub reads: Option<&'static str>,
}

impl Refused {
    /// Both, for one reason.
    pub const fn both(error: &Error) -> Self {
        let reason = Some(error.reason());
        Self {
            writes: reason,
            reads: reason,
        }
    }
}
