//! Wire conversions for sessions and read levels: session tokens, the metadata of read responses,
//! and errors that name zones and nodes.
//!
//! A session token belongs to one keyspace. Everything that a response revealed is merged into it
//! (protocol rule 28). For a key that has any version, this is the key's context. An absent key has
//! no context, so the version vector of all writes that the replica had received is merged instead.

use bytes::Bytes;
use meridian_causal::{CausalContext, SessionVector, VersionVector, ZoneId};
use meridian_core::Error;
use meridian_core::api::levels::{OnBehind, Session, Shown};
use meridian_core::api::mirror::MirrorStamp;
use meridian_core::api::request::{Answer, ReadLevel, Receipt, Response};
use meridian_core::catalog::Catalog;
use meridian_core::ids::{NodeId, ShardId};
use meridian_proto::kv::v1 as kv;

use super::answers::mirror_to_wire;
use super::failure::Failure;
use super::operations::check_session;
use super::scope::Scope;
use crate::limits::SESSION_SIZE_BYTES_MAX;

/// The token that a client sends to start a session.
const BEGIN: [u8; 1] = [0];

/// The first byte of a bundle of session tokens. A client with concurrent requests receives several
/// tokens and cannot merge them, so it sends them as a bundle.
const BUNDLE: u8 = 255;

/// Splits a bundle into its tokens, each of which has a four-byte length prefix. Input that is not
/// a bundle is returned as a single token.
fn tokens_of(bundle: &[u8]) -> Result<Vec<&[u8]>, Failure> {
    let Some((&BUNDLE, mut rest)) = bundle.split_first() else {
        return Ok(vec![bundle]);
    };
    let cut = || {
        Failure::invalid(
            "BAD_TOKEN",
            "the session token is truncated; pass it exactly as it was returned",
        )
    };
    let mut tokens = Vec::new();
    while !rest.is_empty() {
        let (length, after) = rest.split_first_chunk::<4>().ok_or_else(cut)?;
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let (token, after) = after.split_at_checked(length).ok_or_else(cut)?;
        tokens.push(token);
        rest = after;
    }
    Ok(tokens)
}

impl Scope<'_> {
    /// Verifies and decodes a request's session token or bundle. Returns `None` if the request has
    /// no session.
    pub(crate) fn session(&self, token: &[u8]) -> Result<Option<SessionVector>, Failure> {
        check_session(token)?;
        if token.is_empty() {
            return Ok(None);
        }
        let mut session = SessionVector::new();
        for token in tokens_of(token)? {
            session.absorb(&self.open_session(token)?);
        }
        Ok(Some(session))
    }

    fn open_session(&self, token: &[u8]) -> Result<SessionVector, Failure> {
        if token == BEGIN {
            return Ok(SessionVector::new());
        }
        let opened = SessionVector::open(&self.token_key(), self.token_scope(), token);
        opened.map_err(Failure::bad_token)
    }

    /// Returns the part of the session that a read of `shard` needs.
    ///
    /// `requested` is the level in the request, and `level` is the level at which the read is
    /// served. A request that explicitly specifies a level other than `session` does not wait for
    /// its session.
    pub(crate) fn session_of(
        &self,
        token: &[u8],
        named: Option<&kv::ReadLevel>,
        level: ReadLevel,
        shard: ShardId,
    ) -> Result<Option<Box<Session>>, Failure> {
        let behind = on_behind(named.map_or(0, |level| level.on_behind))?;
        let session = self.session(token)?;
        // A read that is not linearizable reports its staleness, so it needs a `Session` even
        // without a token.
        let asked = !matches!(level, ReadLevel::Linearizable | ReadLevel::View { .. });
        Ok((asked || session.is_some()).then(|| {
            let session = session.filter(|_| named.is_none() || level == ReadLevel::Session);
            let after = session.unwrap_or_default().of(shard.0);
            Box::new(Session { after, behind })
        }))
    }

    /// Encodes the token for the client's next request. If it exceeds the size limit, incarnations
    /// that no group uses any more are dropped.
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
        self.session_after(token, |session| {
            session.join(
                shard.0,
                &self.surviving(&receipt.context, &VersionVector::new()),
            );
            session.join_dot(shard.0, receipt.dot);
        })
    }

    /// Returns the session token after a read of one key.
    pub(crate) fn session_after_read(
        &self,
        token: &[u8],
        shard: ShardId,
        answer: &Answer,
        seen: &VersionVector,
    ) -> Bytes {
        self.session_after(token, |session| {
            if let Answer::Key(set) | Answer::Examined { set, .. } = answer
                && !set.is_empty()
            {
                session.join(shard.0, &self.surviving(set.context(), seen));
            } else {
                session.join(shard.0, seen);
            }
        })
    }

    /// Converts `context` to a version vector, capping the counters of retired zones at their
    /// values in `received`.
    ///
    /// A context can contain writes that were lost with their zone, if a client read them there and
    /// then wrote in another zone. A session that merely encounters that context has not observed
    /// those writes, and must not get `SESSION_LOST` because of them.
    fn surviving(&self, context: &CausalContext, received: &VersionVector) -> VersionVector {
        let dots = context.dots().iter();
        let dots = dots.map(|dot| (dot.incarnation, dot.counter));
        let mut surviving = VersionVector::new();
        for (incarnation, mut counter) in context.vector().iter().chain(dots) {
            if self.catalog.has_removed_zone(incarnation.zone()) {
                counter = counter.min(received.get(incarnation));
            }
            surviving.advance(incarnation, counter);
        }
        surviving
    }

    /// Returns the session token after a read of several shards.
    pub(crate) fn session_after_scan(
        &self,
        token: &[u8],
        seen: &[(ShardId, VersionVector)],
    ) -> Bytes {
        self.session_after(token, |session| {
            for (shard, seen) in seen {
                session.join(shard.0, seen);
            }
        })
    }

    fn session_after(&self, token: &[u8], join: impl FnOnce(&mut SessionVector)) -> Bytes {
        // The token was already verified when the request arrived, so an error is not expected
        // here.
        let Ok(Some(mut session)) = self.session(token) else {
            return Bytes::new();
        };
        join(&mut session);
        self.seal_session(session)
    }

    /// Adds read metadata to a response: its staleness, the zones and mirrors that responded, and
    /// the zones that store each sibling.
    pub(crate) fn say_shown(&self, get: &mut kv::GetResponse, shown: &Shown) {
        get.staleness_ms = shown.age_ms.unwrap_or(0);
        get.staleness_unknown = shown.age_ms.is_none();
        get.zones = self.zone_names(&shown.zones);
        let mirrored = |(zone, stamp): &(ZoneId, MirrorStamp)| kv::ZoneMirrored {
            zone: self.catalog.zones.get(zone).cloned().unwrap_or_default(),
            mirror: Some(mirror_to_wire(*stamp)),
            age_ms: stamp.age_ms,
        };
        get.mirrors = shown.mirrors.iter().map(mirrored).collect();
        for sibling in &mut get.siblings {
            let mut holders = shown.held.iter().filter(|(dot, _)| {
                let named = sibling.dot.iter().chain(&sibling.dots);
                let is = |one: &kv::Dot| {
                    one.incarnation == dot.incarnation.raw() && one.counter == dot.counter
                };
                named.into_iter().any(is)
            });
            let mut zones: Vec<ZoneId> = Vec::new();
            holders.by_ref().for_each(|(_, more)| zones.extend(more));
            zones.sort();
            zones.dedup();
            sibling.held_by = self.zone_names(&zones);
        }
    }
}

fn on_behind(number: i32) -> Result<OnBehind, Failure> {
    match kv::OnBehind::try_from(number) {
        Ok(kv::OnBehind::Wait) => Ok(OnBehind::Wait),
        Ok(kv::OnBehind::Redirect) => Ok(OnBehind::Redirect),
        Ok(kv::OnBehind::Fail) => Ok(OnBehind::Fail),
        Err(unknown) => {
            let level = format!("session with on_behind {}", unknown.0);
            Err(Failure::level_unsupported(&level))
        }
    }
}

/// Splits an annotated read response into the plain response and its metadata. Other responses are
/// returned unchanged.
pub(crate) fn unwrap(response: Response) -> (Response, Option<Box<Shown>>) {
    if let Response::Read(Answer::Shown(mut shown)) = response {
        let answer = std::mem::replace(&mut shown.answer, Answer::Holds(false));
        (Response::Read(answer), Some(shown))
    } else {
        (response, None)
    }
}

impl Failure {
    /// Converts a core error, and adds the names of the zones and nodes that it refers to.
    pub(crate) fn named(error: Error, catalog: &Catalog) -> Self {
        let name = |zone: &ZoneId| {
            let name = catalog.zones.get(zone).cloned();
            name.unwrap_or_else(|| zone.to_string())
        };
        let names = |zones: &[ZoneId]| zones.iter().map(name).collect::<Vec<_>>().join(",");
        let failure = Self::from_core(error.clone());
        if let Error::LevelNotReached { dot, zones, .. } = error {
            let (zone, nonce) = (name(&dot.zone()), dot.incarnation.nonce());
            let text = format!("{zone}.{nonce:012x}:{}", dot.counter);
            failure.with("dot", text).with("zones", names(&zones))
        } else if let Error::ZonesShort { zones, .. } = error {
            failure.with("zones", names(&zones))
        } else if let Error::Stale {
            node: Some(node), ..
        } = error
        {
            failure.with_node(node, catalog, name)
        } else {
            failure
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
            keyspaces: keyspaces.into_iter().map(|one| (one.id, one)).collect(),
            ..Catalog::default()
        }
    }

    fn dot(counter: u64) -> Dot {
        Dot::new(Incarnation::new(ZoneId(1), 9), counter)
    }

    fn receipt(counter: u64) -> Receipt {
        Receipt {
            dot: dot(counter),
            context: CausalContext::from_dot(dot(counter)),
            zones: vec![ZoneId(1)],
            op_id: OpId { stamp_ms: 1, id: 1 },
            degraded: false,
            number: None,
            repeated: false,
        }
    }

    #[test]
    fn a_session_begins_with_a_zero_byte_and_keeps_what_it_wrote() {
        let catalog = catalog();
        let scope = Scope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let token = scope.session_after_write(&BEGIN, ShardId(1), &receipt(5));
        let session = scope.session(&token).unwrap().unwrap();
        assert!(session.of(1).covers(dot(5)) && session.of(0).is_empty());
        assert!(scope.session(&[]).unwrap().is_none());
        let none = scope.session_after_write(&[], ShardId(1), &receipt(5));
        assert!(none.is_empty());
    }

    #[test]
    fn a_bundle_is_the_join_of_its_tokens_and_a_cut_one_is_refused() {
        let catalog = catalog();
        let scope = Scope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let tokens =
            [1, 0].map(|shard| scope.session_after_write(&BEGIN, ShardId(shard), &receipt(5)));
        let mut bundle = vec![BUNDLE];
        for token in &tokens {
            bundle.extend_from_slice(&u32::try_from(token.len()).unwrap().to_be_bytes());
            bundle.extend_from_slice(token);
        }
        let session = scope.session(&bundle).unwrap().unwrap();
        assert!(session.of(0).covers(dot(5)) && session.of(1).covers(dot(5)));
        bundle.pop();
        assert_eq!(scope.session(&bundle).unwrap_err().reason(), "BAD_TOKEN");
    }

    #[test]
    fn a_token_of_another_keyspace_is_refused() {
        let catalog = catalog();
        let scope = Scope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let token = scope.session_after_write(&BEGIN, ShardId(1), &receipt(5));
        let other = Scope::find(&catalog, "other", ZoneId(1), 0).unwrap();
        assert_eq!(other.session(&token).unwrap_err().reason(), "BAD_TOKEN");
    }

    #[test]
    fn an_absent_key_is_remembered_by_all_that_had_been_received() {
        let catalog = catalog();
        let scope = Scope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let seen = [(dot(1).incarnation, 8)].into_iter().collect();
        let absent = Answer::Key(SiblingSet::new());
        let token = scope.session_after_read(&BEGIN, ShardId(0), &absent, &seen);
        assert_eq!(scope.session(&token).unwrap().unwrap().of(0), seen);
    }

    #[test]
    fn a_level_not_reached_names_the_zones_that_have_the_write() {
        let error = Error::LevelNotReached {
            dot: dot(3),
            zones: vec![ZoneId(1)],
            need: 2,
            op_id: OpId { stamp_ms: 1, id: 1 },
        };
        let wire = Failure::named(error, &catalog()).into_wire();
        assert_eq!(wire.metadata["zones"], "east");
        assert_eq!(wire.effect(), kv::Effect::Applied);
    }

    #[test]
    fn a_context_adds_no_lost_write_of_a_retired_zone_to_a_session() {
        let mut catalog = catalog();
        catalog.zone_states.last = ZoneId(2);
        let scope = Scope::find(&catalog, "", ZoneId(1), 0).unwrap();
        let [retired, newer] = [2, 3].map(|zone| Incarnation::new(ZoneId(zone), 9));
        let mut receipt = receipt(5);
        receipt.context.insert(Dot::new(retired, 12));
        receipt.context.insert(Dot::new(newer, 12));
        let received = [(retired, 10)].into_iter().collect();
        let read = scope.surviving(&receipt.context, &received);
        assert_eq!((read.get(retired), read.get(newer)), (10, 12));
        let token = scope.session_after_write(&BEGIN, ShardId(0), &receipt);
        let written = scope.session(&token).unwrap().unwrap().of(0);
        assert_eq!((written.get(retired), written.get(newer)), (0, 12));
        assert!(written.covers(dot(5)));
    }
}
