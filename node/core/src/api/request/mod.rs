//! The requests that a driver (the server or the simulator) sends to a core, and their responses.
//!
//! Requests are grouped by who serves them. `crate::format` has their layouts between nodes.

mod control;
mod group_status;
mod keyspace;
mod local;
mod read;
mod read_result;
mod response;
mod shard;
mod wan_change;
mod write;

use crate::api::internal_requests::InternalRequest;
use crate::api::node_requests::NodeRequest;
use crate::api::transaction::Transaction;
use crate::catalog::Catalog;
use crate::catalog::feature_level::FeatureLevel;
use crate::ids::ShardId;

pub use control::ControlRequest;
pub use group_status::{GroupStatus, RejectReasons, ShardKeyStats, WitnessLogUsage, ZoneLag};
pub use keyspace::{AlterAction, KeyspaceAction, KeyspaceAlter, KeyspaceChange, KeyspaceCreate};
pub use local::LocalRequest;
pub use read::{Query, Read, ReadLevel, ScanFilter};
pub use read_result::{ReadResult, RecoveredKey, ShardDigest};
pub use response::{Receipt, Response};
pub use shard::ShardRequest;
pub use wan_change::WanChange;
pub use write::{Write, WriteKind};

/// A request to a core. Any node accepts any request. A core that is not the leader forwards the
/// request, at most once.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// A request that the group of one shard serves.
    Shard(ShardRequest),
    /// A request that the control group, which stores the cluster's metadata, serves.
    Control(ControlRequest),
    /// A request that needs no leader, and that the receiving core serves.
    Local(LocalRequest),
    /// A request that is sent only between cores, to a node or leader that the sender has chosen.
    Internal(Box<InternalRequest>),
}

impl Request {
    /// Returns the shard whose core handles this request.
    ///
    /// Requests for the control group or for the entire node map to shard 0, which is on the first
    /// core.
    pub fn shard(&self, catalog: &Catalog) -> ShardId {
        match self {
            Self::Shard(request) => {
                let sharding = catalog.sharding_of(request.keyspace());
                sharding.map_or_else(
                    || request.shard(|_| ShardId(0)),
                    |sharding| request.shard(|key| sharding.shard_of(key)),
                )
            }
            Self::Internal(inner) => inner.target_shard().1,
            Self::Local(LocalRequest::Recovery(request)) => ShardId(request.core),
            Self::Local(_) | Self::Control(_) => ShardId(0),
        }
    }

    /// Returns the read, if this request is one.
    pub const fn as_read(&self) -> Option<&Read> {
        if let Self::Shard(ShardRequest::Read(read)) = self {
            Some(read)
        } else {
            None
        }
    }

    /// Returns the put or delete, if this request is one.
    pub const fn as_write(&self) -> Option<&Write> {
        if let Self::Shard(ShardRequest::Write(write, _)) = self {
            Some(write)
        } else {
            None
        }
    }

    /// Returns whether the request is a put, a delete or a transaction.
    pub const fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Shard(ShardRequest::Write(..) | ShardRequest::Transact(..))
        )
    }

    /// Returns the op id, if the request is a write or a transaction.
    pub fn write_op_id(&self) -> Option<meridian_causal::OpId> {
        if let Self::Shard(ShardRequest::Transact(transaction, _)) = self {
            Some(transaction.op_id)
        } else {
            self.as_write().map(|write| write.op_id)
        }
    }

    /// Returns the request for a driver to submit. See [`DriverRequest::forward_to_home`].
    pub const fn with_forwarding(self, forward_to_home: bool) -> DriverRequest {
        DriverRequest {
            body: self,
            forward_to_home,
        }
    }

    /// Returns whether a node serves this request while its cluster is below the floor.
    pub(crate) const fn is_served_below_floor(&self) -> bool {
        matches!(
            self,
            Self::Local(_) | Self::Control(ControlRequest::UpgradeFinish)
        )
    }

    /// Returns the lowest feature level at which all nodes understand this request, or the first level if those of the
    /// previous release do.
    pub(crate) fn required_level(&self) -> FeatureLevel {
        if let Self::Control(ControlRequest::Keyspace(change)) = self {
            change.required_level()
        } else if let Self::Shard(ShardRequest::Erase(_)) = self {
            FeatureLevel::ERASURE
        } else {
            FeatureLevel::default()
        }
    }
}

/// A request as a driver submits it. Only the body is ever sent to another node.
#[derive(Clone, Debug, PartialEq)]
pub struct DriverRequest {
    /// The request.
    pub body: Request,
    /// Whether a mirror zone forwards the request to the keyspace's home zone. Otherwise it serves
    /// the request from the mirror, or rejects it with [`NotHomeZone`](crate::Error::NotHomeZone).
    pub forward_to_home: bool,
}

impl<T: Into<Request>> From<T> for DriverRequest {
    fn from(request: T) -> Self {
        request.into().with_forwarding(false)
    }
}

impl From<ShardRequest> for Request {
    fn from(request: ShardRequest) -> Self {
        Self::Shard(request)
    }
}

impl From<ControlRequest> for Request {
    fn from(request: ControlRequest) -> Self {
        Self::Control(request)
    }
}

impl From<LocalRequest> for Request {
    fn from(request: LocalRequest) -> Self {
        Self::Local(request)
    }
}

impl From<Write> for Request {
    fn from(write: Write) -> Self {
        Self::Shard(ShardRequest::Write(write, WriteKind::Plain))
    }
}

impl From<Read> for Request {
    fn from(read: Read) -> Self {
        Self::Shard(ShardRequest::Read(read))
    }
}

impl From<Transaction> for Request {
    fn from(transaction: Transaction) -> Self {
        Self::Shard(ShardRequest::Transact(Box::new(transaction), 1))
    }
}

impl From<KeyspaceChange> for Request {
    fn from(change: KeyspaceChange) -> Self {
        Self::Control(ControlRequest::Keyspace(Box::new(change)))
    }
}

impl From<KeyspaceCreate> for Request {
    fn from(create: KeyspaceCreate) -> Self {
        KeyspaceChange::create(create).into()
    }
}

impl From<KeyspaceAlter> for Request {
    fn from(alter: KeyspaceAlter) -> Self {
        KeyspaceChange::alter(alter).into()
    }
}

impl From<NodeRequest> for Request {
    fn from(request: NodeRequest) -> Self {
        Self::Control(ControlRequest::Nodes(Box::new(request)))
    }
}
