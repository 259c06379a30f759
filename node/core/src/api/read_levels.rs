//! Types for read consistency levels: the read-your-writes session that a read carries, and the
//! freshness metadata that its result carries.

use meridian_causal::{Dot, SiblingSet, VersionVector, ZoneId};
use serde::{Deserialize, Serialize};

use crate::api::mirror::MirrorReadInfo;
use crate::api::request::ReadResult;
use crate::ids::{GroupId, NodeId};

/// The part of a client's read-your-writes session that concerns the shard being read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSession {
    /// The writes that the session has read or made in this shard. At every read level, only a
    /// replica that has received all of them serves the read.
    pub after: VersionVector,
    /// The action to take if the local replica has not received all writes in `after`.
    pub on_behind: OnReplicaBehind,
}

/// The action to take if the local replica has not received the writes that a read requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnReplicaBehind {
    /// The read waits for the writes, up to its deadline.
    #[default]
    Wait,
    /// The read fails with [`Error::Stale`], which names a node that is more up to date.
    Redirect,
    /// The read fails with [`Error::Stale`].
    Fail,
}

/// A read result with metadata about the state from which it was read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AnnotatedRead {
    /// The result of the read.
    pub result: ReadResult,
    /// The node that served the read.
    pub served_by: NodeId,
    /// The writes that the serving replica had received, including every write in the result. A
    /// session token records them, so that later reads see at least as much.
    pub seen: VersionVector,
    /// The staleness bound: the result reflects every write that any zone acknowledged more than
    /// this many milliseconds ago. `None` if unknown.
    pub age_ms: Option<u64>,
    /// For [`ReadLevel::Zones`], the zones that responded.
    pub zones: Vec<ZoneId>,
    /// For [`ReadLevel::Zones`], the responding zones that store each sibling.
    pub sibling_zones: Vec<(Dot, Vec<ZoneId>)>,
    /// For [`ReadLevel::Zones`], the snapshot that each responding mirror serves.
    pub mirrors: Vec<(ZoneId, MirrorReadInfo)>,
}

/// The group, node and staleness of the state from which a read is served.
#[derive(Clone, Debug)]
pub(crate) struct ReadMetadata {
    pub(crate) group: GroupId,
    pub(crate) served_by: NodeId,
    pub(crate) age_ms: Option<u64>,
}

/// The state of one key in one zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneKeyState {
    /// Orders the states of different zones: it increases with the log position. The home zone
    /// ranks above all its mirrors.
    pub rank: u64,
    /// The key's siblings.
    pub set: SiblingSet,
    /// The writes that the zone had received.
    pub seen: VersionVector,
    /// The snapshot from which the key was read, if the zone is a mirror.
    pub mirror: Option<MirrorReadInfo>,
}
