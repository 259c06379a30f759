//! What clients ask, as requests to a core: every limit of the edge is checked here, before anything is begun.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::fields::check_unreserved;
use meridian_core::api::request::{Query, Read, ReadLevel, Request, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::users::Right;
use meridian_core::ids::ShardId;
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, VALUE_SIZE_BYTES_MAX};
use meridian_proto::kv::v1 as kv;

use super::failure::Failure;
use super::scope::{Prepared, Scope};
use super::{leases, maps, views};
use crate::limits::{OP_ID_AHEAD_MS_MAX, SESSION_SIZE_BYTES_MAX};

impl Scope<'_> {
    /// A read of one key.
    pub(crate) fn get(&self, get: kv::Get) -> Result<Prepared, Failure> {
        check_key(&get.key)?;
        let verdict = self.may(Right::Read, &get.key)?;
        let shard = self.keyspace.shard_of(&get.key);
        let level = self.level_of_get(&get, shard)?;
        let session = self.session_of(&get.session, get.level.as_ref(), level, shard)?;
        let key = get.key.clone();
        let query = if get.stamped {
            Query::Examine { key }
        } else {
            Query::Get { key }
        };
        Ok(Prepared {
            shard,
            request: Request::Read(Read {
                keyspace: self.keyspace.id,
                level,
                query,
                session,
            }),
            key: get.key,
            session: get.session,
            level,
            every_version: get.every_version,
            op_id: None,
            action_keys: None,
            verdict,
        })
    }

    /// A stamped read of one key's metadata.
    pub(crate) fn metadata(&self, get: kv::Get) -> Result<Prepared, Failure> {
        let key = get.key.clone();
        let mut prepared = self.get(get)?;
        if let Request::Read(read) = &mut prepared.request {
            read.query = Query::Metadata { key };
        }
        Ok(prepared)
    }

    /// The level of a read: the one it names, or else the keyspace's. What is stamped can only be linearizable.
    pub(crate) fn read_level(
        &self,
        named: Option<kv::ReadLevel>,
        stamped: bool,
    ) -> Result<ReadLevel, Failure> {
        match named {
            Some(named) => read_level(named),
            None if stamped => Ok(ReadLevel::Linearizable),
            None => Ok(self.keyspace.policy.read_level.level()),
        }
    }

    /// What a read of `shard` is to reflect: a view if one is named.
    fn level_of_get(&self, get: &kv::Get, shard: ShardId) -> Result<ReadLevel, Failure> {
        if get.view.is_empty() {
            let level = self.read_level(get.level, get.stamped)?;
            check_stamped(get.stamped, level)?;
            return Ok(level);
        }
        let level = views::level_of(&self.view(&get.view)?, shard)?;
        check_stamped(get.stamped, level)?;
        Ok(level)
    }

    /// A put. `fresh` makes an op id for a client that gave none.
    pub(crate) fn put(
        &self,
        put: kv::Put,
        fresh: impl FnOnce() -> u128,
    ) -> Result<Prepared, Failure> {
        check_value(&put.value)?;
        let expires_at_ms = self.end_ms(put.expires_at_ms, put.ttl_ms);
        let lease = put.lease.map(leases::lease_from_wire).transpose()?;
        if lease.is_some() && self.zones_of(put.level)?.is_some() {
            let level =
                "a write that is attached to a lease cannot use the write level `zones:N` or `all`";
            return Err(Failure::level_unsupported(level));
        }
        let prepared = self.write(
            WriteParts {
                key: put.key,
                content: Content::Value(put.value),
                intent: put.intent,
                context: put.context,
                level: put.level,
                op_id: put.op_id,
                session: put.session,
                expected: put.expected,
                expires_at_ms,
            },
            fresh,
        )?;
        Ok(match lease {
            Some(lease) => prepared.attached_to(lease),
            None => prepared,
        })
    }

    /// A delete.
    pub(crate) fn delete(
        &self,
        delete: kv::Delete,
        fresh: impl FnOnce() -> u128,
    ) -> Result<Prepared, Failure> {
        self.write(
            WriteParts {
                key: delete.key,
                content: Content::Tombstone,
                intent: delete.intent,
                context: delete.context,
                level: delete.level,
                op_id: delete.op_id,
                session: delete.session,
                expected: delete.expected,
                expires_at_ms: None,
            },
            fresh,
        )
    }

    /// An add to a number. Its answer tells the sum, so it needs the right to read, too.
    pub(crate) fn add(
        &self,
        add: kv::Add,
        fresh: impl FnOnce() -> u128,
    ) -> Result<Prepared, Failure> {
        self.may(Right::Read, &add.key)?;
        let parts = WriteParts {
            content: content_of(&add),
            key: add.key,
            level: add.level,
            op_id: add.op_id,
            session: add.session,
            expires_at_ms: self.end_ms(add.expires_at_ms, add.ttl_ms),
            ..WriteParts::default()
        };
        self.write(parts, fresh)
    }

    /// Another time to live.
    pub(crate) fn expire(
        &self,
        expire: kv::Expire,
        fresh: impl FnOnce() -> u128,
    ) -> Result<Prepared, Failure> {
        self.may(Right::Read, &expire.key)?;
        let parts = WriteParts {
            key: expire.key,
            content: Content::Same,
            level: expire.level,
            op_id: expire.op_id,
            session: expire.session,
            expires_at_ms: self.end_ms(expire.expires_at_ms, expire.ttl_ms),
            ..WriteParts::default()
        };
        self.write(parts, fresh)
    }

    /// A change of fields. Its answer tells what was there, so it needs the right to read, too.
    pub(crate) fn change_fields(
        &self,
        change: kv::ChangeFields,
        fresh: impl FnOnce() -> u128,
    ) -> Result<Prepared, Failure> {
        self.may(Right::Read, &change.key)?;
        let parts = WriteParts {
            key: change.key,
            content: maps::content_of(change.fields, change.renews)?,
            intent: change.intent,
            context: change.context,
            level: change.level,
            op_id: change.op_id,
            session: change.session,
            expected: change.expected,
            expires_at_ms: self.end_ms(change.expires_at_ms, change.ttl_ms),
        };
        self.write(parts, fresh)
    }

    fn write(&self, parts: WriteParts, fresh: impl FnOnce() -> u128) -> Result<Prepared, Failure> {
        check_key(&parts.key)?;
        self.session(&parts.session)?;
        let zones = self.zones_of(parts.level)?;
        let op_id = self.op_id(parts.op_id, fresh)?;
        let intent = self.intent(&parts.key, parts.intent, &parts.context, &parts.expected)?;
        let verdict = self.may(Right::Write, &parts.key)?;
        if intent.tells() {
            self.may(Right::Read, &parts.key)?;
        }
        let write = Write {
            keyspace: self.keyspace.id,
            key: parts.key.clone(),
            content: parts.content,
            intent,
            op_id,
            expires_at_ms: parts.expires_at_ms,
        };
        Ok(Prepared {
            shard: self.keyspace.shard_of(&parts.key),
            request: match zones {
                Some(zones) => Request::WriteAt { write, zones },
                None => Request::Write(write),
            },
            key: parts.key,
            session: parts.session,
            level: ReadLevel::Linearizable,
            every_version: false,
            op_id: Some(op_id),
            action_keys: None,
            verdict,
        })
    }

    /// When a version with this time to live expires, by the clock that the nodes agree on; 0: never.
    pub(super) fn expires_at_ms(&self, ttl_ms: u64) -> Option<u64> {
        (ttl_ms > 0).then(|| self.times.wall_ms.saturating_add(ttl_ms))
    }

    /// The same where the moment may be given.
    pub(super) fn end_ms(&self, at_ms: u64, ttl_ms: u64) -> Option<u64> {
        (at_ms > 0).then_some(at_ms).or(self.expires_at_ms(ttl_ms))
    }

    pub(super) fn op_id(
        &self,
        given: Option<kv::OpId>,
        fresh: impl FnOnce() -> u128,
    ) -> Result<OpId, Failure> {
        let Some(given) = given else {
            return Ok(OpId {
                stamp_ms: self.times.stamp_ms,
                id: fresh(),
            });
        };
        let op_id = op_id_from_wire(&given)?;
        let ahead = op_id.stamp_ms.saturating_sub(self.times.stamp_ms);
        if ahead > OP_ID_AHEAD_MS_MAX {
            let message = format!(
                "the timestamp in the op id (idempotency key) is {ahead} ms in the future, and the limit is {OP_ID_AHEAD_MS_MAX} \
                 ms; check the client's clock"
            );
            return Err(Failure::invalid("BAD_OP_ID", message));
        }
        Ok(op_id)
    }

    pub(super) fn intent(
        &self,
        key: &[u8],
        intent: i32,
        context: &[u8],
        expected: &Bytes,
    ) -> Result<WriteIntent, Failure> {
        let intent = kv::Intent::try_from(intent)
            .map_err(|unknown| Failure::intent_unsupported(unknown.0))?;
        let needs_context = matches!(intent, kv::Intent::Context | kv::Intent::IfContext);
        if !needs_context && !context.is_empty() {
            return Err(Failure::invalid(
                "INVALID_ARGUMENT",
                "the write includes a context token from a read, but its `intent` field is neither INTENT_CONTEXT nor \
                 INTENT_IF_CONTEXT; set one of them or omit the token",
            ));
        }
        if intent != kv::Intent::IfValue && !expected.is_empty() {
            return Err(Failure::invalid(
                "INVALID_ARGUMENT",
                "the write has an expected value, but its `intent` field is not INTENT_IF_VALUE; set that intent or omit the \
                 expected value",
            ));
        }
        Ok(match intent {
            kv::Intent::Blind => WriteIntent::Blind,
            kv::Intent::Overwrite => WriteIntent::Overwrite,
            kv::Intent::IfAbsent => WriteIntent::IfAbsent,
            kv::Intent::IfValue => WriteIntent::IfValue(expected.clone()),
            kv::Intent::Context => WriteIntent::Context(self.open(key, context)?),
            kv::Intent::IfContext => WriteIntent::IfContext(self.open(key, context)?),
        })
    }
}

/// What an add asks for.
pub(super) const fn content_of(add: &kv::Add) -> Content {
    if add.renews {
        Content::AddAndExpire(add.by)
    } else {
        Content::Add(add.by)
    }
}

/// What writes have in common.
struct WriteParts {
    key: Bytes,
    content: Content,
    intent: i32,
    context: Bytes,
    level: Option<kv::WriteLevel>,
    op_id: Option<kv::OpId>,
    session: Bytes,
    expected: Bytes,
    expires_at_ms: Option<u64>,
}

impl Default for WriteParts {
    fn default() -> Self {
        Self {
            key: Bytes::new(),
            content: Content::Tombstone,
            intent: kv::Intent::Blind.into(),
            context: Bytes::new(),
            level: None,
            op_id: None,
            session: Bytes::new(),
            expected: Bytes::new(),
            expires_at_ms: None,
        }
    }
}

fn op_id_from_wire(op_id: &kv::OpId) -> Result<OpId, Failure> {
    let id = <[u8; 16]>::try_from(op_id.id.as_ref()).map_err(|_size| {
        Failure::invalid(
            "BAD_OP_ID",
            format!(
                "the `id` field of an op id (idempotency key) must be 16 bytes long, not {}",
                op_id.id.len()
            ),
        )
    })?;
    Ok(OpId {
        stamp_ms: op_id.stamp_ms,
        id: u128::from_be_bytes(id),
    })
}

/// A key that may be stored.
pub(crate) fn check_key(key: &[u8]) -> Result<(), Failure> {
    match key.len() {
        0 => Err(Failure::invalid("KEY_EMPTY", "the key must not be empty")),
        bytes if bytes > KEY_SIZE_BYTES_MAX => Err(Failure::too_large(
            "KEY_TOO_LARGE",
            "key",
            bytes,
            KEY_SIZE_BYTES_MAX,
        )),
        _ => check_unreserved(key).map_err(Failure::from_core),
    }
}

/// A value that may be stored.
pub(crate) fn check_value(value: &[u8]) -> Result<(), Failure> {
    if value.len() > VALUE_SIZE_BYTES_MAX {
        return Err(Failure::too_large(
            "VALUE_TOO_LARGE",
            "value",
            value.len(),
            VALUE_SIZE_BYTES_MAX,
        ));
    }
    Ok(())
}

/// Stamps are given for what is newest only: a transaction that compares them could not commit otherwise.
pub(crate) fn check_stamped(stamped: bool, level: ReadLevel) -> Result<(), Failure> {
    match level {
        ReadLevel::Linearizable => Ok(()),
        ReadLevel::Eventual
        | ReadLevel::View { .. }
        | ReadLevel::Session
        | ReadLevel::Bounded { .. }
        | ReadLevel::Zones { .. }
        | ReadLevel::Mirror { .. }
            if !stamped =>
        {
            Ok(())
        }
        ReadLevel::Eventual
        | ReadLevel::View { .. }
        | ReadLevel::Session
        | ReadLevel::Bounded { .. }
        | ReadLevel::Zones { .. }
        | ReadLevel::Mirror { .. } => Err(Failure::invalid(
            "INVALID_ARGUMENT",
            "the `stamped` option requires the linearizable read level; the option returns the key's version for use in a later \
             transaction",
        )),
    }
}

/// A session token that may be handed back.
pub(crate) fn check_session(session: &[u8]) -> Result<(), Failure> {
    if session.len() > SESSION_SIZE_BYTES_MAX {
        return Err(Failure::too_large(
            "BAD_TOKEN",
            "session token",
            session.len(),
            SESSION_SIZE_BYTES_MAX,
        ));
    }
    Ok(())
}

/// The read level asked for, if there is one of that number.
fn read_level(level: kv::ReadLevel) -> Result<ReadLevel, Failure> {
    use kv::read_level::Kind;
    match Kind::try_from(level.kind) {
        Ok(Kind::Linearizable) => Ok(ReadLevel::Linearizable),
        Ok(Kind::Eventual) => Ok(ReadLevel::Eventual),
        Ok(Kind::Session) => Ok(ReadLevel::Session),
        Ok(Kind::Bounded) => Ok(ReadLevel::Bounded {
            max_age_ms: level.max_age_ms,
        }),
        Ok(Kind::Zones) => Ok(ReadLevel::Zones {
            count: zone_count(level.zones)?,
        }),
        Err(unknown) => Err(Failure::level_unsupported(&unknown.0.to_string())),
    }
}

/// A number of zones; whether the keyspace has as many is for the core to say.
fn zone_count(zones: u32) -> Result<u16, Failure> {
    u16::try_from(zones)
        .ok()
        .filter(|zones| *zones > 0)
        .ok_or_else(|| {
            Failure::invalid(
                "INVALID_ARGUMENT",
                format!("invalid level zones:{zones}: the number of zones is out of range"),
            )
        })
}

impl Scope<'_> {
    /// How many zones a write is to be in before it is acknowledged; `None` when its own is enough.
    fn zones_of(&self, level: Option<kv::WriteLevel>) -> Result<Option<u16>, Failure> {
        use kv::write_level::Kind;
        let level = level.unwrap_or_default();
        match Kind::try_from(level.kind) {
            Ok(Kind::Zone) => Ok(None),
            Ok(Kind::Zones) if level.zones == 1 => Ok(None),
            Ok(Kind::Zones) => zone_count(level.zones).map(Some),
            Ok(Kind::All) => {
                let zones = u32::try_from(self.keyspace.policy.zones.len()).unwrap_or(u32::MAX);
                zone_count(zones.max(1)).map(Some)
            }
            Err(unknown) => Err(Failure::level_unsupported(&unknown.0.to_string())),
        }
    }
}
