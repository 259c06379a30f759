//! Converts the results that a core returns to responses of the client API.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Dot, GroupedVersion, OpId, SiblingDedup, SiblingSet, ZoneId, context_token};
use meridian_core::api::mirror::MirrorReadInfo;
use meridian_core::api::request::{ReadLevel, Receipt};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::reads::watch::WatchedChange;
use meridian_proto::kv::v1 as kv;

use super::request_scope::RequestScope;
use crate::api_error::op_id_to_wire;

/// The metadata of a response: the node that served it, and the timestamp and session token that
/// the client uses in its next requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResponseMeta {
    /// The node that served the request. `None` if the client's gRPC stream reports the node, so
    /// that individual responses omit it.
    pub(crate) served_by: Option<kv::ServedBy>,
    /// The timestamp that the client should put into new op ids. 0 if the client's gRPC stream
    /// reports it, so that individual responses omit it.
    pub(crate) stamp_ms: u64,
    pub(crate) session: Bytes,
    /// Identifies the snapshot from which the read was served, if a mirror served it.
    pub(crate) mirror: Option<MirrorReadInfo>,
}

impl RequestScope<'_> {
    /// Builds the response to a read of one key, applying the keyspace's conflict policy.
    pub(crate) fn get_response(
        &self,
        key: &[u8],
        set: &SiblingSet,
        level: ReadLevel,
        meta: ResponseMeta,
    ) -> kv::GetResponse {
        let set = &*self.conflict_policy().read(set);
        self.get_all_response(key, set, level, meta)
    }

    /// Returns the content and the expiry time of the only version of `set`, which is deleted if the key does not
    /// exist. Returns `None` if the read needs a whole response.
    pub(crate) fn bare_version(&self, set: &SiblingSet) -> Option<kv::Sibling> {
        match set.versions_by(SiblingDedup::Content).as_slice() {
            _ if !set.has_live() => Some(kv::Sibling {
                deleted: true,
                ..kv::Sibling::default()
            }),
            [version] if !set.has_oversized_map() => {
                Some(self.content_to_wire(version, version.newest()?))
            }
            _ => None,
        }
    }

    fn content_to_wire(
        &self,
        version: &GroupedVersion<'_>,
        newest: &meridian_causal::Sibling,
    ) -> kv::Sibling {
        kv::Sibling {
            value: super::maps::describe_oversized(&newest.content)
                .or_else(|| version.value())
                .unwrap_or_default(),
            count: version.is_counter(),
            map: self.map_to_wire(&newest.content),
            collection: super::members::collection_to_wire(&newest.content),
            deleted: !version.is_live(),
            expires_at_ms: version.expires_at_ms().unwrap_or(0),
            ..kv::Sibling::default()
        }
    }

    /// Returns the keyspace's conflict policy, which determines the siblings that reads return.
    pub(crate) fn conflict_policy(&self) -> ConflictPolicy {
        self.catalog.conflict_policy(self.keyspace)
    }

    /// Builds the response to a read of one key with all versions in `set`, regardless of the
    /// conflict policy.
    pub(crate) fn get_all_response(
        &self,
        key: &[u8],
        set: &SiblingSet,
        level: ReadLevel,
        meta: ResponseMeta,
    ) -> kv::GetResponse {
        let found = set.has_live();
        kv::GetResponse {
            found,
            siblings: if found {
                self.siblings_to_wire(set, SiblingDedup::Content)
            } else {
                Vec::new()
            },
            context: self.seal_context(key, set),
            level: Some(read_level_to_wire(level)),
            served_by: meta.served_by,
            staleness_ms: meta.mirror.map_or(0, |stamp| stamp.age_ms),
            session: meta.session,
            stamp_ms: meta.stamp_ms,
            stamp: Bytes::new(),
            span: None,
            zones: Vec::new(),
            staleness_unknown: false,
            mirror: meta.mirror.map(mirror_to_wire),
            mirrors: Vec::new(),
            results: Vec::new(),
        }
    }

    /// Builds the response to a write.
    pub(crate) fn write_response(
        &self,
        key: &[u8],
        receipt: &Receipt,
        meta: ResponseMeta,
    ) -> kv::WriteResponse {
        let context =
            context_token::seal(&self.token_key(), self.token_scope(), key, &receipt.context);
        let zones = self.zone_names(&receipt.zones);
        kv::WriteResponse {
            receipt: Some(kv::Receipt {
                degraded: receipt.degraded,
                ..self.receipt(Some(receipt.dot), zones, receipt.op_id)
            }),
            context,
            session: meta.session,
            served_by: meta.served_by,
            stamp_ms: meta.stamp_ms,
            number: receipt.number,
            results: super::members::results_to_wire(&receipt.results),
        }
    }

    /// Builds the receipt for a write that is on disk in `zones`.
    pub(super) fn receipt(&self, dot: Option<Dot>, zones: Vec<String>, op_id: OpId) -> kv::Receipt {
        kv::Receipt {
            dot: dot.map(|dot| self.dot_to_wire(dot)),
            mode: self.keyspace.policy.mode.name().to_owned(),
            level: Some(self.level_reached(zones.len())),
            zones,
            degraded: false,
            op_id: Some(op_id_to_wire(op_id)),
            epoch: self.keyspace.policy.epoch,
        }
    }

    /// Returns the write level that a write has reached when it is on disk in `zones` zones.
    fn level_reached(&self, zones: usize) -> kv::WriteLevel {
        use kv::write_level::Kind;
        let count = zones.saturating_as::<u32>();
        let (kind, zones) = match zones {
            0 | 1 => (Kind::Zone, 0),
            all if all >= self.keyspace.policy.zones.len() => (Kind::All, 0),
            _some => (Kind::Zones, count),
        };
        kv::WriteLevel {
            kind: i32::from(kind),
            zones,
        }
    }

    pub(super) fn zone_names(&self, zones: &[ZoneId]) -> Vec<String> {
        zones.iter().map(|zone| self.zone_name(*zone)).collect()
    }

    /// Builds the scan entry for one key.
    ///
    /// `dedup` determines which siblings are merged into one version. In a scan without values,
    /// siblings are compared by the operation that wrote them.
    pub(crate) fn scan_entry(
        &self,
        key: Bytes,
        set: &SiblingSet,
        dedup: SiblingDedup,
    ) -> kv::Entry {
        let context = self.seal_context(&key, set);
        kv::Entry {
            siblings: self.siblings_to_wire(set, dedup),
            context,
            key,
            field_conflicts: Vec::new(),
        }
    }

    fn seal_context(&self, key: &[u8], set: &SiblingSet) -> Bytes {
        context_token::seal(
            &self.token_key(),
            self.token_scope(),
            key,
            &set.read_context(),
        )
    }

    fn siblings_to_wire(&self, set: &SiblingSet, dedup: SiblingDedup) -> Vec<kv::Sibling> {
        set.versions_by(dedup)
            .iter()
            .filter_map(|version| self.sibling_to_wire(version))
            .collect()
    }

    /// Converts one version of a key to a single sibling on the wire. A version stands for one or
    /// more equal writes, each identified by a dot.
    fn sibling_to_wire(&self, version: &GroupedVersion<'_>) -> Option<kv::Sibling> {
        let newest = version.newest()?;
        let dots: Vec<Dot> = version.dots().collect();
        let first = dots.first().copied()?;
        let written_at_ms = newest.written_at.wall_ms();
        let content = self.content_to_wire(version, newest);
        Some(kv::Sibling {
            dot: Some(self.dot_to_wire(first)),
            zone: self.zone_name(first.zone()),
            written_at_ms,
            age_ms: self.times.wall_ms.saturating_sub(written_at_ms),
            op_id: newest.op_id.map(op_id_to_wire),
            dots: if dots.len() > 1 {
                dots.into_iter().map(|dot| self.dot_to_wire(dot)).collect()
            } else {
                Vec::new()
            },
            expires_in_ms: content.expires_at_ms.saturating_sub(self.times.wall_ms),
            ..content
        })
    }

    /// Builds a watch event, without its revision.
    pub(crate) fn watch_event(
        &self,
        change: WatchedChange,
        state: Option<&SiblingSet>,
    ) -> kv::WatchEvent {
        let read = |set| kv::GetResponse {
            staleness_unknown: true,
            ..self.get_all_response(
                &change.key,
                set,
                ReadLevel::Eventual,
                ResponseMeta::default(),
            )
        };
        kv::WatchEvent {
            state: state.map(read),
            deleted: !state.map_or_else(|| change.content.is_live(), SiblingSet::has_live),
            value: super::maps::describe_oversized(&change.content)
                .or_else(|| change.content.visible_value())
                .unwrap_or_default(),
            map: self.map_to_wire(&change.content),
            collection: super::members::collection_to_wire(&change.content),
            key: change.key,
            expired: change.expired,
            dot: Some(self.dot_to_wire(change.dot)),
            zone: self.zone_name(change.dot.zone()),
            written_at_ms: change.written_at.wall_ms(),
            transaction: change.transaction.map(|tag| kv::TransactionTag {
                id: Bytes::copy_from_slice(&tag.id.to_be_bytes()),
                parts: u32::from(tag.parts),
            }),
            ..kv::WatchEvent::default()
        }
    }

    fn dot_to_wire(&self, dot: Dot) -> kv::Dot {
        let zone = self.zone_name(dot.zone());
        kv::Dot {
            text: format!("{zone}.{:012x}:{}", dot.incarnation.nonce(), dot.counter),
            zone,
            incarnation: dot.incarnation.raw(),
            counter: dot.counter,
        }
    }
}

/// Converts the generation and time of the snapshot from which a mirror served a read.
pub(crate) const fn mirror_to_wire(stamp: MirrorReadInfo) -> kv::MirrorStamp {
    kv::MirrorStamp {
        generation: stamp.generation,
        cut_time_ms: stamp.cut_ms,
    }
}

/// Converts the consistency level at which a read was served to its wire form.
pub(crate) fn read_level_to_wire(level: ReadLevel) -> kv::ReadLevel {
    use kv::read_level::Kind;
    let (kind, max_age_ms, zones) = match level {
        // A view contains the latest data as of the time when it was opened.
        ReadLevel::Linearizable | ReadLevel::View { .. } => (Kind::Linearizable, 0, 0),
        ReadLevel::Eventual | ReadLevel::Mirror { .. } => (Kind::Eventual, 0, 0),
        ReadLevel::Session => (Kind::Session, 0, 0),
        ReadLevel::Bounded { max_age_ms } => (Kind::Bounded, max_age_ms, 0),
        ReadLevel::Zones { count } => (Kind::Zones, 0, u32::from(count)),
    };
    kv::ReadLevel {
        kind: i32::from(kind),
        max_age_ms,
        zones,
        ..kv::ReadLevel::default()
    }
}
