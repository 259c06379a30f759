//! Wire conversions for session tokens, the metadata of read responses, and errors that name zones
//! and nodes.
//!
//! A session token records the writes that a client has made or read in one keyspace, so that its
//! later reads are at least as recent. Everything that a response revealed is merged into it
//! (protocol rule 28). For a key that has any version, this is the key's causal context. An absent
//! key has no context, so the version vector of all writes that the replica had received is merged
//! instead.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CausalContext, SessionVector, VersionVector, ZoneId};
use meridian_core::Error;
use meridian_core::api::mirror::MirrorReadInfo;
use meridian_core::api::read_levels::{AnnotatedRead, OnReplicaBehind, ShardSession};
use meridian_core::api::request::{ReadLevel, ReadResult, Receipt, Response};
use meridian_core::catalog::Catalog;
use meridian_core::ids::{NodeId, ShardId};
use meridian_proto::kv::v1 as kv;

use super::operations::check_session;
use super::request_scope::RequestScope;
use super::responses::mirror_to_wire;
use crate::api_error::ApiError;
use crate::limits::SESSION_SIZE_BYTES_MAX;

/// The token that a client sends to start a read-your-writes session.
const NEW_SESSION: [u8; 1] = [0];

/// The first byte of a bundle of session tokens. A client with concurrent requests receives several
/// tokens and cannot merge them, so it sends them as a bundle.
const BUNDLE_TAG: u8 = 255;

/// Splits a bundle of session tokens into its tokens, each of which has a four-byte length prefix.
/// Input that is not a bundle is returned as a single token.
fn split_bundle(bundle: &[u8]) -> Result<Vec<&[u8]>, ApiError> {
    let Some((&BUNDLE_TAG, mut rest)) = bundle.split_first() else {
        return Ok(vec![bundle]);
    };
    let truncated = || {
        ApiError::invalid(
            "BAD_TOKEN",
            "the session token is truncated; pass it exactly as it was returned",
        )
    };
    let mut tokens = Vec::new();
    while !rest.is_empty() {
        let (length, after) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
        let length = u32::from_be_bytes(*length).saturating_as::<usize>();
        let (token, after) = after.split_at_checked(length).ok_or_else(truncated)?;
        tokens.push(token);
        rest = after;
    }
    Ok(tokens)
}

impl RequestScope<'_> {
    /// Verifies and decodes a request's session token, or merges its bundle of several tokens.
    /// Returns `None` if the request has no session.
    pub(crate) fn decode_session(&self, token: &[u8]) -> Result<Option<SessionVector>, ApiError> {
        check_session(token)?;
        if token.is_empty() {
            return Ok(None);
        }
        let mut session = self.match_shard_count(SessionVector::new())?;
        for token in split_bundle(token)? {
            session.absorb(&self.match_shard_count(self.open_session(token)?)?);
        }
        Ok(Some(session))
    }

    /// Converts a session to the keyspace's shard count. Fails with a retryable error if the session
    /// comes from a node that knows of a later split than this one.
    fn match_shard_count(&self, mut session: SessionVector) -> Result<SessionVector, ApiError> {
        let original = self.catalog.original_shard_count(self.keyspace);
        if session.shard_count(original) > self.keyspace.shards {
            return Err(ApiError::from_core(Error::KeyspaceMoving));
        }
        session.split(original, self.keyspace.shards);
        Ok(session)
    }

    fn open_session(&self, token: &[u8]) -> Result<SessionVector, ApiError> {
        if token == NEW_SESSION {
            return Ok(SessionVector::new());
        }
        let opened = SessionVector::open(&self.token_key(), self.token_scope(), token);
        opened.map_err(ApiError::bad_token)
    }

    /// Returns the writes of the client's session that a read of `shard` must reflect, and what to
    /// do if the replica lacks them.
    ///
    /// `requested` is the read level in the request, and `level` is the level at which the read is
    /// served. A request that explicitly specifies a level other than `session` does not wait for
    /// its session.
    pub(crate) fn session_for_read(
        &self,
        token: &[u8],
        requested: Option<&kv::ReadLevel>,
        level: ReadLevel,
        shard: ShardId,
    ) -> Result<Option<Box<ShardSession>>, ApiError> {
        let behind = on_behind_from_wire(requested.map_or(0, |level| level.on_behind))?;
        let session = self.decode_session(token)?;
        // A read that is not linearizable reports its staleness, so it needs a `Session` even
        // without a token.
        let reports_staleness = !matches!(level, ReadLevel::Linearizable | ReadLevel::View { .. });
        Ok((reports_staleness || session.is_some()).then(|| {
            let session = session.filter(|_| requested.is_none() || level == ReadLevel::Session);
            let after = session.unwrap_or_default().for_shard(shard.0);
            Box::new(ShardSession {
                after,
                on_behind: behind,
            })
        }))
    }

    /// Encodes `session` as the authenticated token for the client's next request. If it exceeds
    /// the size limit, the entries of incarnations that no Raft group uses any more are dropped.
    fn seal_session(&self, mut session: SessionVector) -> Bytes {
        let (key, scope) = (self.token_key(), self.token_scope());
        let token = session.seal(&key, scope);
        if token.len() <= SESSION_SIZE_BYTES_MAX {
            return token;
        }
        session.retain(|shard, incarnation| {
            let mut groups = self.keyspace.groups.iter();
            groups.any(|group| group.id.shard.0 == shard && group.incarnation == incarnation)
        });
        session.seal(&key, scope)
    }

    /// Returns the session token after a write, or an empty token if the request had no session.
    pub(crate) fn session_after_write(
        &self,
        token: &[u8],
        shard: ShardId,
        receipt: &Receipt,
    ) -> Bytes {
        self.update_session(token, |session| {
            session.join(
                shard.0,
                &self.surviving_writes(&receipt.context, &VersionVector::new()),
            );
            session.join_dot(shard.0, receipt.dot);
        })
    }

    /// Returns the session token after a read of one key.
    pub(crate) fn session_after_read(
        &self,
        token: &[u8],
        shard: ShardId,
        result: &ReadResult,
        seen: &VersionVector,
    ) -> Bytes {
        self.update_session(token, |session| {
            if let ReadResult::Key(set) | ReadResult::StampedKey { set, .. } = result
                && !set.is_empty()
            {
                session.join(shard.0, &self.surviving_writes(set.context(), seen));
            } else {
                session.join(
                    shard.0,
                    &self.catalog.without_lost_writes(self.keyspace, seen),
                );
            }
        })
    }

    /// Converts `context` to a version vector, capping the counters of retired zones at their
    /// values in `received`.
    ///
    /// A context can contain writes that were lost with their zone, if a client read them there and
    /// then wrote in another zone. A session that merely encounters that context has not observed
    /// those writes, and must not get `SESSION_LOST` because of them.
    fn surviving_writes(&self, context: &CausalContext, received: &VersionVector) -> VersionVector {
        let dots = context.dots().iter();
        let dots = dots.map(|dot| (dot.incarnation, dot.counter));
        let mut surviving = VersionVector::new();
        for (incarnation, mut counter) in context.vector().iter().chain(dots) {
            if self.catalog.has_removed_zone(incarnation.zone()) {
                counter = counter.min(received.get(incarnation));
            }
            surviving.advance(incarnation, counter);
        }
        self.catalog.without_lost_writes(self.keyspace, &surviving)
    }

    /// Returns the session token after a read of several shards.
    pub(crate) fn session_after_scan(
        &self,
        token: &[u8],
        seen: &[(ShardId, VersionVector)],
    ) -> Bytes {
        self.update_session(token, |session| {
            for (shard, seen) in seen {
                session.join(
                    shard.0,
                    &self.catalog.without_lost_writes(self.keyspace, seen),
                );
            }
        })
    }

    fn update_session(&self, token: &[u8], join: impl FnOnce(&mut SessionVector)) -> Bytes {
        // The token was already verified when the request arrived, so an error is not expected
        // here.
        let Ok(Some(mut session)) = self.decode_session(token) else {
            return Bytes::new();
        };
        join(&mut session);
        self.seal_session(session)
    }

    /// Adds read metadata to a response: its staleness, the zones and mirrors that responded, and
    /// the zones that store each sibling.
    pub(crate) fn add_read_metadata(&self, get: &mut kv::GetResponse, annotated: &AnnotatedRead) {
        get.staleness_ms = annotated.age_ms.unwrap_or(0);
        get.staleness_unknown = annotated.age_ms.is_none();
        get.zones = self.zone_names(&annotated.zones);
        let mirrored = |(zone, stamp): &(ZoneId, MirrorReadInfo)| kv::ZoneMirrored {
            zone: self.catalog.zones.get(zone).cloned().unwrap_or_default(),
            mirror: Some(mirror_to_wire(*stamp)),
            age_ms: stamp.age_ms,
        };
        get.mirrors = annotated.mirrors.iter().map(mirrored).collect();
        for sibling in &mut get.siblings {
            let mut holders = annotated.sibling_zones.iter().filter(|(dot, _)| {
                let sibling_dots = sibling.dot.iter().chain(&sibling.dots);
                let is_same_dot = |other: &kv::Dot| {
                    other.incarnation == dot.incarnation.raw() && other.counter == dot.counter
                };
                sibling_dots.into_iter().any(is_same_dot)
            });
            let mut zones: Vec<ZoneId> = Vec::new();
            holders
                .by_ref()
                .for_each(|(_, holder_zones)| zones.extend(holder_zones));
            zones.sort();
            zones.dedup();
            sibling.held_by = self.zone_names(&zones);
        }
    }
}

fn on_behind_from_wire(number: i32) -> Result<OnReplicaBehind, ApiError> {
    match kv::OnBehind::try_from(number) {
        Ok(kv::OnBehind::Wait) => Ok(OnReplicaBehind::Wait),
        Ok(kv::OnBehind::Redirect) => Ok(OnReplicaBehind::Redirect),
        Ok(kv::OnBehind::Fail) => Ok(OnReplicaBehind::Fail),
        Err(unknown) => {
            let level = format!("session with on_behind {}", unknown.0);
            Err(ApiError::level_unsupported(&level))
        }
    }
}

/// Splits a read response into the plain response and the metadata that is attached to it, such as
/// its staleness. A response without such metadata is returned unchanged.
pub(crate) fn split_metadata(response: Response) -> (Response, Option<Box<AnnotatedRead>>) {
    if let Response::Read(ReadResult::Annotated(mut annotated)) = response {
        let result = std::mem::replace(&mut annotated.result, ReadResult::Validated(false));
        (Response::Read(result), Some(annotated))
    } else {
        (response, None)
    }
}

impl ApiError {
    /// Converts a core error, and adds the names of the zones and nodes that it refers to.
    pub(crate) fn from_core_with_names(error: Error, catalog: &Catalog) -> Self {
        let name = |zone: &ZoneId| {
            let name = catalog.zones.get(zone).cloned();
            name.unwrap_or_else(|| zone.to_string())
        };
        let names = |zones: &[ZoneId]| zones.iter().map(name).collect::<Vec<_>>().join(",");
        let api_error = Self::from_core(error.clone());
        if let Error::LevelNotReached { dot, zones, .. } = error {
            let (zone, nonce) = (name(&dot.zone()), dot.incarnation.nonce());
            let text = format!("{zone}.{nonce:012x}:{}", dot.counter);
            api_error.with("dot", text).with("zones", names(&zones))
        } else if let Error::ZonesShort { zones, .. }
        | Error::TransactionLevelNotReached { zones, .. } = error
        {
            api_error.with("zones", names(&zones))
        } else if let Error::Stale {
            node: Some(node), ..
        } = error
        {
            api_error.with_node(node, catalog, name)
        } else {
            api_error
        }
    }

    fn with_node(self, node: NodeId, catalog: &Catalog, name: impl Fn(&ZoneId) -> String) -> Self {
        match catalog.nodes.get(&node) {
            Some(record) => self
                .with("zone", name(&record.zone))
                .with("node", &record.name)
                .with("addr", &record.addr),
            None => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::{Dot, Incarnation, OpId, SiblingSet};
    use meridian_core::catalog::{Keyspace, Policy};
    use meridian_core::ids::KeyspaceId;

    fn catalog() -> Catalog {
        let keyspace = |id, name: &str| Keyspace::new(KeyspaceId(id), name, 2, Policy::default());
        let keyspaces = [keyspace(1, "default"), keyspace(2, "other")];
        Catalog {
            revision: 1,
            zones: [(ZoneId(1), "east".to_owned())].into(),
            keyspaces: keyspaces
                .into_iter()
                .map(|entry| (entry.id, entry))
                .collect(),
            ..Catalog::default()
        }
    }

    fn dot(counter: u64) -> Dot {
        Dot::new(Incarnation::new(ZoneId(1), 9), counter)
    }

    fn receipt(counter: u64) -> Receipt {
        Receipt {
            results: Vec::new(),
            dot: dot(counter),
            context: CausalContext::from_dot(dot(counter)),
            zones: vec![ZoneId(1)],
            op_id: OpId { stamp_ms: 1, id: 1 },
            degraded: false,
            number: None,
            repeated: false,
        }
    }

    fn split_catalog(shards: u16) -> Catalog {
        let mut catalog = catalog();
        catalog
            .lineages
            .update(KeyspaceId(1), |record| record.original_shards = Some(2));
        catalog.keyspaces.get_mut(&KeyspaceId(1)).unwrap().shards = shards;
        catalog
    }

    #[test]
    fn writes_to_a_parent_are_required_of_its_children_across_two_splits() {
        let catalogs = [catalog(), split_catalog(4), split_catalog(8)];
        let [two, four, eight] = catalogs
            .each_ref()
            .map(|catalog| RequestScope::find(catalog, "", ZoneId(1), 0).unwrap());
        let token = two.session_after_write(&NEW_SESSION, ShardId(1), &receipt(5));
        let token = four.session_after_write(&token, ShardId(3), &receipt(7));
        let session = eight.decode_session(&token).unwrap().unwrap();
        let counters = (0..8).map(|shard| session.for_shard(shard).get(dot(1).incarnation));
        assert_eq!(counters.collect::<Vec<_>>(), [0, 5, 0, 7, 0, 5, 0, 7]);
    }

    #[test]
    fn token_from_after_a_split_is_retryable_on_a_node_that_has_not_seen_the_split() {
        let catalogs = [split_catalog(2), split_catalog(4)];
        let [before, after] = catalogs
            .each_ref()
            .map(|catalog| RequestScope::find(catalog, "", ZoneId(1), 0).unwrap());
        let token = after.session_after_write(&NEW_SESSION, ShardId(3), &receipt(5));
        assert_eq!(
            before.decode_session(&token).unwrap_err().reason(),
            "KEYSPACE_MOVING"
        );
        // Nodes of earlier releases can open every token of a keyspace that has not been split.
        assert_eq!(
            before.session_after_write(&NEW_SESSION, ShardId(1), &receipt(5))[0],
            1
        );
    }

    #[test]
    fn session_starts_with_a_zero_byte_and_records_its_writes() {
        let catalog = catalog();
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let token = scope.session_after_write(&NEW_SESSION, ShardId(1), &receipt(5));
        let session = scope.decode_session(&token).unwrap().unwrap();
        assert!(session.for_shard(1).covers(dot(5)) && session.for_shard(0).is_empty());
        assert!(scope.decode_session(&[]).unwrap().is_none());
        let none = scope.session_after_write(&[], ShardId(1), &receipt(5));
        assert!(none.is_empty());
    }

    #[test]
    fn bundle_merges_its_tokens_and_a_truncated_bundle_is_rejected() {
        let catalog = catalog();
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let tokens = [1, 0]
            .map(|shard| scope.session_after_write(&NEW_SESSION, ShardId(shard), &receipt(5)));
        let mut bundle = vec![BUNDLE_TAG];
        for token in &tokens {
            bundle.extend_from_slice(&u32::try_from(token.len()).unwrap().to_be_bytes());
            bundle.extend_from_slice(token);
        }
        let session = scope.decode_session(&bundle).unwrap().unwrap();
        assert!(session.for_shard(0).covers(dot(5)) && session.for_shard(1).covers(dot(5)));
        bundle.pop();
        assert_eq!(
            scope.decode_session(&bundle).unwrap_err().reason(),
            "BAD_TOKEN"
        );
    }

    #[test]
    fn token_of_another_keyspace_is_rejected() {
        let catalog = catalog();
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let token = scope.session_after_write(&NEW_SESSION, ShardId(1), &receipt(5));
        let other = RequestScope::find(&catalog, "other", ZoneId(1), 0).unwrap();
        assert_eq!(
            other.decode_session(&token).unwrap_err().reason(),
            "BAD_TOKEN"
        );
    }

    #[test]
    fn read_of_an_absent_key_adds_all_received_writes_to_the_session() {
        let catalog = catalog();
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let seen = [(dot(1).incarnation, 8)].into_iter().collect();
        let absent = ReadResult::Key(SiblingSet::new());
        let token = scope.session_after_read(&NEW_SESSION, ShardId(0), &absent, &seen);
        assert_eq!(
            scope.decode_session(&token).unwrap().unwrap().for_shard(0),
            seen
        );
    }

    #[test]
    fn reads_add_no_write_that_a_recovery_may_have_lost_and_remove_none() {
        let mut catalog = catalog();
        let incarnation = dot(1).incarnation;
        let before = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let (lineage, old) = (
            before.keyspace.lineage,
            before.session_after_write(&NEW_SESSION, ShardId(0), &receipt(7)),
        );
        catalog
            .recovery
            .final_counters
            .insert(lineage, [(incarnation, 5)].into());
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let seen = [(ShardId(0), [(incarnation, 8)].into_iter().collect())];
        let counters = [&NEW_SESSION[..], &old].map(|token| {
            let token = scope.session_after_scan(token, &seen);
            scope
                .decode_session(&token)
                .unwrap()
                .unwrap()
                .for_shard(0)
                .get(incarnation)
        });
        assert_eq!(counters, [5, 7]);
    }

    #[test]
    fn level_not_reached_error_names_the_zones_that_have_the_write() {
        let error = Error::LevelNotReached {
            dot: dot(3),
            zones: vec![ZoneId(1)],
            need: 2,
            op_id: OpId { stamp_ms: 1, id: 1 },
        };
        let wire = ApiError::from_core_with_names(error, &catalog()).into_wire();
        assert_eq!(wire.metadata["zones"], "east");
        assert_eq!(wire.effect(), kv::Effect::Applied);
    }

    #[test]
    fn context_adds_no_lost_write_of_a_retired_zone_to_a_session() {
        let mut catalog = catalog();
        catalog.zone_states.last_id = ZoneId(2);
        let scope = RequestScope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let [retired, newer] = [2, 3].map(|zone| Incarnation::new(ZoneId(zone), 9));
        let mut receipt = receipt(5);
        receipt.context.insert(Dot::new(retired, 12));
        receipt.context.insert(Dot::new(newer, 12));
        let received = [(retired, 10)].into_iter().collect();
        let read = scope.surviving_writes(&receipt.context, &received);
        assert_eq!((read.get(retired), read.get(newer)), (10, 12));
        let token = scope.session_after_write(&NEW_SESSION, ShardId(0), &receipt);
        let written = scope.decode_session(&token).unwrap().unwrap().for_shard(0);
        assert_eq!((written.get(retired), written.get(newer)), (0, 12));
        assert!(written.covers(dot(5)));
    }
}
