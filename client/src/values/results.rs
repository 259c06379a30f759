//! Result types of reads, writes and scans.

use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use crate::values::entry::{Entry, Expiry, Map};
use crate::values::options::{ReadLevel, WriteLevel};
use crate::values::tokens_and_op_ids::{Context, OpId, SessionToken};

/// The node that served a request, and its zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServedBy {
    /// The name of the zone.
    pub zone: String,
    /// The name of the node.
    pub node: String,
}

impl From<wire::ServedBy> for ServedBy {
    fn from(wire: wire::ServedBy) -> Self {
        Self {
            zone: wire.zone,
            node: wire.node,
        }
    }
}

/// Identifies the snapshot from which a mirror of a `snapshot` keyspace served a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorStamp {
    /// The generation number of the snapshot. A mirror zone gives each snapshot that it copies from
    /// the home zone a new number.
    pub generation: u64,
    /// The time of the snapshot by the home zone's clock, in milliseconds since the Unix epoch.
    pub cut_time_ms: u64,
}

impl MirrorStamp {
    fn boxed(wire: wire::MirrorStamp) -> Box<Self> {
        Box::new(Self {
            generation: wire.generation,
            cut_time_ms: wire.cut_time_ms,
        })
    }
}

/// The snapshot that one zone's mirror used for a read at [`ReadLevel::Zones`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneMirrored {
    /// The zone of the mirror.
    pub zone: String,
    /// The snapshot that the mirror read from.
    pub mirror: MirrorStamp,
    /// The age of the snapshot at the time of the read.
    pub age: Duration,
}

impl ZoneMirrored {
    fn from_wire(wire: wire::ZoneMirrored) -> Self {
        Self {
            zone: wire.zone,
            mirror: *MirrorStamp::boxed(wire.mirror.unwrap_or_default()),
            age: Duration::from_millis(wire.age_ms),
        }
    }
}

/// One version of a key. A key has several siblings after concurrent writes, where neither writer
/// had seen the other's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The value, which is empty for a tombstone.
    pub value: Bytes,
    /// Whether this version is a tombstone: a delete that is concurrent with another version.
    pub deleted: bool,
    /// The unique id (dot) of the write that created this version, such as
    /// `us-east.94b1b405216a:2`.
    pub dot: String,
    /// The dots of all writes that are merged into this version, or an empty list if there is only
    /// one.
    ///
    /// Writes are merged when a retried write was applied in two zones, or when concurrent writes
    /// stored the same value.
    pub dots: Vec<String>,
    /// The zone in which the version was written.
    pub zone: String,
    /// The time of the write by the clock of its zone, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
    /// The time since the version was written.
    pub age: Duration,
    /// The op id (idempotency key) of the write that created this version.
    pub op_id: Option<OpId>,
    /// The zones that have this version. It is set only for reads at [`ReadLevel::Zones`].
    pub held_by: Vec<String>,
}

impl From<wire::Sibling> for Sibling {
    fn from(wire: wire::Sibling) -> Self {
        Self {
            value: wire.value,
            deleted: wire.deleted,
            dot: wire.dot.map(|dot| dot.text).unwrap_or_default(),
            dots: wire.dots.into_iter().map(|dot| dot.text).collect(),
            zone: wire.zone,
            written_at_ms: wire.written_at_ms,
            age: Duration::from_millis(wire.age_ms),
            op_id: wire.op_id.as_ref().and_then(OpId::from_wire),
            held_by: wire.held_by,
        }
    }
}

/// All versions of one key, with the causal context that a write can pass to replace exactly these
/// versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The key that was read.
    pub key: Bytes,
    /// Whether the key has at least one version that is not a tombstone.
    pub found: bool,
    /// The versions of the key. There are several if the key is in conflict.
    pub siblings: Vec<Sibling>,
    /// The causal context of the read. Pass it to a write to replace exactly these versions.
    pub context: Context,
    /// The consistency level at which the read was served.
    pub level: ReadLevel,
    /// The node that served the read.
    pub served_by: ServedBy,
    /// An upper bound on staleness: the result includes every write acknowledged longer ago than
    /// this. `None` if unknown.
    ///
    /// For a linearizable read the bound covers the writes of the serving zone. For other levels it
    /// covers all zones.
    pub staleness: Option<Duration>,
    /// The zones that responded. It is set only for reads at [`ReadLevel::Zones`].
    pub zones: Vec<String>,
    /// The snapshot that the read was served from, if a mirror of a `snapshot` keyspace served it.
    pub mirror: Option<Box<MirrorStamp>>,
    /// For each responding zone that is a mirror of a `snapshot` keyspace, the snapshot that it
    /// read from. It is set only for reads at [`ReadLevel::Zones`].
    pub mirrors: Vec<ZoneMirrored>,
    /// The session token to send with the next request of the session.
    pub session: SessionToken,
}

impl Versions {
    /// Returns whether the key has more than one sibling.
    pub fn in_conflict(&self) -> bool {
        self.siblings.len() > 1
    }

    /// Returns the value, or `None` if the key is absent or in conflict.
    pub fn value(&self) -> Option<&Bytes> {
        match self.siblings.as_slice() {
            [only] if !only.deleted => Some(&only.value),
            _ => None,
        }
    }

    pub(crate) fn from_wire(key: Bytes, wire: wire::GetResponse) -> Self {
        Self {
            key,
            found: wire.found,
            siblings: wire.siblings.into_iter().map(Sibling::from).collect(),
            context: wire.context.into(),
            level: ReadLevel::from_wire(wire.level.as_ref()),
            served_by: wire.served_by.map(ServedBy::from).unwrap_or_default(),
            staleness: staleness(wire.staleness_ms, wire.staleness_unknown),
            zones: wire.zones,
            mirror: wire.mirror.map(MirrorStamp::boxed),
            mirrors: wire
                .mirrors
                .into_iter()
                .map(ZoneMirrored::from_wire)
                .collect(),
            session: wire.session.into(),
        }
    }
}

fn staleness(ms: u64, unknown: bool) -> Option<Duration> {
    (!unknown).then(|| Duration::from_millis(ms))
}

/// The acknowledgement of a write, with its id and the zones in which it is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The dot of the write, such as `us-east.94b1b405216a:2`.
    pub dot: String,
    /// The replication mode of the keyspace at the time of the write: `async`, `sync` or
    /// `snapshot`.
    pub mode: String,
    /// The durability level that the write reached.
    pub level: WriteLevel,
    /// The zones in which the write is durable.
    pub zones: Vec<String>,
    /// Whether only a majority of zones acknowledged the write, although the keyspace normally
    /// requires all of them (`--ack all`), because some zones were unavailable.
    pub degraded: bool,
    /// The version of the keyspace's settings at the time of the write. Each `kv keyspace alter`
    /// increases it.
    pub epoch: u64,
    /// The op id of the write.
    pub op_id: Option<OpId>,
}

impl From<wire::Receipt> for Receipt {
    fn from(wire: wire::Receipt) -> Self {
        Self {
            dot: wire.dot.map(|dot| dot.text).unwrap_or_default(),
            mode: wire.mode,
            level: WriteLevel::from_wire(wire.level.as_ref()),
            zones: wire.zones,
            degraded: wire.degraded,
            epoch: wire.epoch,
            op_id: wire.op_id.as_ref().and_then(OpId::from_wire),
        }
    }
}

/// The result of a successful write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The key that was written.
    pub key: Bytes,
    /// The acknowledgement of the write.
    pub receipt: Receipt,
    /// A causal context that identifies the new version and the versions that it replaced. Pass it
    /// to a later write to replace the new version.
    pub context: Context,
    /// The session token to send with the next request of the session.
    pub session: SessionToken,
}

impl Written {
    pub(crate) fn from_wire(key: Bytes, wire: wire::WriteResponse) -> Self {
        Self {
            key,
            receipt: wire.receipt.unwrap_or_default().into(),
            context: wire.context.into(),
            session: wire.session.into(),
        }
    }
}

/// One page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The entries of the page, in key order.
    pub entries: Vec<Versions>,
}

/// Returns the entries of a scan response and the token of the next page.
pub(crate) fn parse_scan_response(wire: wire::ScanResponse) -> (Vec<Entry>, Bytes) {
    let level = ReadLevel::from_wire(wire.level.as_ref());
    let served_by = wire.served_by.map(ServedBy::from).unwrap_or_default();
    let staleness = staleness(wire.staleness_ms, wire.staleness_unknown);
    let session = SessionToken::from(wire.session);
    let mirror = wire.mirror.map(MirrorStamp::boxed);
    let entries = wire.entries.into_iter().map(|mut entry| Entry {
        map: Map::take_from(&mut entry.siblings),
        collection: crate::values::entry::CollectionSibling::take_from(&mut entry.siblings),
        expiries: Expiry::from_siblings(&entry.siblings),
        versions: Versions {
            key: entry.key,
            found: entry.siblings.iter().any(|sibling| !sibling.deleted),
            siblings: entry.siblings.into_iter().map(Sibling::from).collect(),
            context: entry.context.into(),
            level,
            served_by: served_by.clone(),
            staleness,
            zones: Vec::new(),
            mirrors: Vec::new(),
            mirror: mirror.clone(),
            session: session.clone(),
        },
    });
    (entries.collect(), wire.next_page_token)
}
