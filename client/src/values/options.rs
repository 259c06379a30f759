//! Options for reads, writes and scans.

use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use crate::values::lease_ref::LeaseRef;
use crate::values::tokens_and_op_ids::{Context, OpId, SessionToken};

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadLevel {
    /// Uses the keyspace's default read level, which is linearizable unless an operator has changed
    /// it.
    #[default]
    OfKeyspace,
    /// Returns the latest committed value: of the zone in an `async` keyspace, and of the whole
    /// cluster in a `sync` keyspace.
    Linearizable,
    /// Returns the value on the nearest replica, which may be stale.
    Eventual,
    /// Returns data that is at least as new as everything the session has read or written.
    Session,
    /// Returns data that includes every write acknowledged, in any zone, more than this duration
    /// ago. Otherwise fails with `STALE`.
    Bounded(Duration),
    /// Reads the key in this many zones and merges the results. Scans do not support this level.
    Zones(u32),
}

impl ReadLevel {
    pub(crate) fn to_wire(self) -> Option<wire::ReadLevel> {
        use wire::read_level::Kind;
        let (kind, max_age_ms, zones) = match self {
            Self::OfKeyspace => return None,
            Self::Linearizable => (Kind::Linearizable, 0, 0),
            Self::Eventual => (Kind::Eventual, 0, 0),
            Self::Session => (Kind::Session, 0, 0),
            Self::Bounded(age) => (Kind::Bounded, millis(age), 0),
            Self::Zones(zones) => (Kind::Zones, 0, zones),
        };
        Some(wire::ReadLevel {
            kind: kind.into(),
            max_age_ms,
            zones,
            on_behind: 0,
        })
    }

    pub(crate) fn from_wire(level: Option<&wire::ReadLevel>) -> Self {
        use wire::read_level::Kind;
        let Some(level) = level else {
            return Self::OfKeyspace;
        };
        match Kind::try_from(level.kind) {
            Ok(Kind::Linearizable) => Self::Linearizable,
            Ok(Kind::Session) => Self::Session,
            Ok(Kind::Bounded) => Self::Bounded(Duration::from_millis(level.max_age_ms)),
            Ok(Kind::Zones) => Self::Zones(level.zones),
            // A level that only newer nodes support is treated as the weakest level.
            Ok(Kind::Eventual) | Err(_) => Self::Eventual,
        }
    }
}

/// The behavior of a read at [`ReadLevel::Session`] when the replica has not yet received all
/// writes that the session has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnBehind {
    /// Waits for the replica to catch up, at most until the deadline.
    #[default]
    Wait,
    /// Retries at a node that is further ahead, which may be in another zone if the client is
    /// allowed to leave its zone.
    Redirect,
    /// Fails immediately with `STALE`.
    Fail,
}

/// The number of zones in which a write must be durable before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteLevel {
    /// Requires only the durability of the keyspace's mode: one zone, or at least two in a `sync`
    /// keyspace.
    #[default]
    Zone,
    /// Requires the write to be durable in this many zones.
    Zones(u32),
    /// Requires the write to be durable in all zones of the keyspace.
    All,
}

impl WriteLevel {
    pub(crate) fn to_wire(self) -> Option<wire::WriteLevel> {
        use wire::write_level::Kind;
        let (kind, zones) = match self {
            Self::Zone => return None,
            Self::Zones(zones) => (Kind::Zones, zones),
            Self::All => (Kind::All, 0),
        };
        Some(wire::WriteLevel {
            kind: kind.into(),
            zones,
        })
    }

    pub(crate) fn from_wire(level: Option<&wire::WriteLevel>) -> Self {
        use wire::write_level::Kind;
        let Some(level) = level else {
            return Self::Zone;
        };
        match Kind::try_from(level.kind) {
            Ok(Kind::Zones) => Self::Zones(level.zones),
            Ok(Kind::All) => Self::All,
            // A level that only newer nodes support is treated as the weakest level.
            Ok(Kind::Zone) | Err(_) => Self::Zone,
        }
    }
}

/// Specifies which existing versions a write replaces, and under which condition it is applied.
///
/// A write whose condition is not met fails with `VERSION_MISMATCH`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Intent {
    /// Replaces the current version. If the key is in conflict, a put replaces only the newest sibling
    /// written in the same zone, and a delete replaces all.
    #[default]
    Blind,
    /// Replaces exactly the versions that an earlier read returned, as identified by that read's
    /// causal context. Any other versions remain as siblings.
    Context(Context),
    /// Replaces all versions of the key that the zone accepting the write has, including siblings
    /// that no client has read.
    Overwrite,
    /// Writes only if the key is absent.
    IfAbsent,
    /// Writes only if the key has no version beyond those that an earlier read returned, as
    /// identified by that read's causal context, and replaces them.
    IfContext(Context),
    /// Writes only if the key has exactly one version and that version has this value
    /// (compare-and-swap).
    IfValue(Bytes),
}

/// The protobuf fields that encode an [`Intent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WireIntent {
    pub(crate) intent: i32,
    pub(crate) context: Bytes,
    pub(crate) expected: Bytes,
}

impl Intent {
    pub(crate) fn to_wire(&self) -> WireIntent {
        let empty = Bytes::new();
        let (intent, context, expected) = match self {
            Self::Blind => (wire::Intent::Blind, &empty, &empty),
            Self::Context(context) => (wire::Intent::Context, context.as_bytes(), &empty),
            Self::Overwrite => (wire::Intent::Overwrite, &empty, &empty),
            Self::IfAbsent => (wire::Intent::IfAbsent, &empty, &empty),
            Self::IfContext(context) => (wire::Intent::IfContext, context.as_bytes(), &empty),
            Self::IfValue(value) => (wire::Intent::IfValue, &empty, value),
        };
        WireIntent {
            intent: intent.into(),
            context: context.clone(),
            expected: expected.clone(),
        }
    }

    /// Returns the size in bytes of the causal context or expected value that this write condition
    /// carries, or 0 if it has neither.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Blind | Self::Overwrite | Self::IfAbsent => 0,
            Self::Context(context) | Self::IfContext(context) => context.as_bytes().len(),
            Self::IfValue(value) => value.len(),
        }
    }
}

/// The consistency level and session of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// The consistency level of the read.
    pub level: ReadLevel,
    /// The token of the session that the read belongs to, which records the writes that the read
    /// must reflect. The result has a new token that also records this read.
    pub session: SessionToken,
    /// What to do if the replica has not yet received all writes that the session has seen. It
    /// applies only to [`ReadLevel::Session`].
    pub on_behind: OnBehind,
}

impl ReadOptions {
    pub(crate) fn level_to_wire(&self) -> Option<wire::ReadLevel> {
        let on_behind = match self.on_behind {
            OnBehind::Wait => wire::OnBehind::Wait,
            OnBehind::Redirect => wire::OnBehind::Redirect,
            OnBehind::Fail => wire::OnBehind::Fail,
        };
        self.level.to_wire().map(|level| wire::ReadLevel {
            on_behind: on_behind.into(),
            ..level
        })
    }

    /// Returns options for a read at `level`, without a session.
    pub fn level(level: ReadLevel) -> Self {
        Self {
            level,
            ..Self::default()
        }
    }
}

/// The condition, durability level, TTL and other options of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// The versions that the write replaces, and the condition under which it is applied.
    pub intent: Intent,
    /// The number of zones in which the write must be durable before it is acknowledged.
    pub level: WriteLevel,
    /// The idempotency key of the write. Set it to that of an earlier write to retry that write. If
    /// `None`, the client generates one.
    pub op_id: Option<OpId>,
    /// The time after which the written data expires. Deletes ignore it.
    pub ttl: Option<Duration>,
    /// The lease to attach the value to, so that the value is deleted when the lease ends.
    ///
    /// It applies only to puts, and the lease must have been acquired in the same zone.
    pub lease: Option<LeaseRef>,
    /// The token of the session that the write belongs to. The result has a new token that also
    /// records this write.
    pub session: SessionToken,
}

impl WriteOptions {
    /// Returns options for a write that replaces exactly the versions that were returned by the
    /// read from which `context` came.
    pub fn replacing(context: Context) -> Self {
        Self {
            intent: Intent::Context(context),
            ..Self::default()
        }
    }
}

/// The key range, page size and read options of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanQuery {
    /// The prefix that all returned keys must have.
    pub prefix: Bytes,
    /// The first key of the range, inclusive. If empty, the range has no lower bound.
    pub from: Bytes,
    /// The end of the range, exclusive. If empty, the range has no upper bound.
    pub to: Bytes,
    /// The maximum number of entries per page, or 0 for the server's default.
    pub page_size: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// Whether to return only keys that are in conflict.
    pub conflicts_only: bool,
    /// The consistency level and session of the scan.
    pub read: ReadOptions,
}

impl ScanQuery {
    pub(crate) fn to_wire(&self, page_token: Bytes) -> wire::Scan {
        wire::Scan {
            prefix: self.prefix.clone(),
            from: self.from.clone(),
            to: self.to.clone(),
            limit: self.page_size,
            keys_only: self.keys_only,
            conflicts_only: self.conflicts_only,
            level: self.read.level_to_wire(),
            page_token,
            session: self.read.session.as_bytes().clone(),
            stamped: false,
            view: Bytes::new(),
            large_maps: false,
            field_conflicts: false,
        }
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().saturating_as::<u64>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_round_trip_through_protobuf() {
        for level in [
            ReadLevel::OfKeyspace,
            ReadLevel::Linearizable,
            ReadLevel::Eventual,
            ReadLevel::Session,
            ReadLevel::Bounded(Duration::from_millis(500)),
            ReadLevel::Zones(2),
        ] {
            assert_eq!(ReadLevel::from_wire(level.to_wire().as_ref()), level);
        }
        for level in [WriteLevel::Zone, WriteLevel::Zones(2), WriteLevel::All] {
            assert_eq!(WriteLevel::from_wire(level.to_wire().as_ref()), level);
        }
    }

    #[test]
    fn unknown_level_is_treated_as_the_weakest() {
        let read = wire::ReadLevel {
            kind: 77,
            ..wire::ReadLevel::default()
        };
        let write = wire::WriteLevel { kind: 77, zones: 9 };
        assert_eq!(ReadLevel::from_wire(Some(&read)), ReadLevel::Eventual);
        assert_eq!(WriteLevel::from_wire(Some(&write)), WriteLevel::Zone);
    }

    #[test]
    fn empty_context_differs_from_no_context() {
        let blind = Intent::Blind.to_wire();
        let with_empty = Intent::Context(Context::default()).to_wire();
        assert_ne!(blind.intent, with_empty.intent);
        assert!(with_empty.context.is_empty());
    }
}
