//! Converts client operations to core requests. All API limits are checked here, before any work
//! starts.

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
    /// Validates and authorizes a read of one key.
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

    /// Prepares a stamped read of one key's metadata.
    pub(crate) fn metadata(&self, get: kv::Get) -> Result<Prepared, Failure> {
        let key = get.key.clone();
        let mut prepared = self.get(get)?;
        if let Request::Read(read) = &mut prepared.request {
            read.query = Query::Metadata { key };
        }
        Ok(prepared)
    }

    /// Returns the level for a read: the requested level, or else the keyspace's default. A stamped
    /// read can only be linearizable, so that is its default.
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

    /// Returns the level for a read of `shard`. If the request has a view token, the read uses that
    /// view.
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

    /// Validates and authorizes a put. `new_id` generates the op id if the client sent none.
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

    /// Validates and authorizes a delete.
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

    /// Validates and authorizes a counter increment. The response contains the sum, so the caller
    /// also needs the read permission.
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

    /// Validates and authorizes a change of a key's TTL.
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

    /// Validates and authorizes a change of map fields. The response reveals the map's previous
    /// state, so the caller also needs the read permission.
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

    /// Returns the expiry time, by the cluster's agreed clock, of a version with the given TTL.
    /// Returns `None` for a TTL of 0, which means no expiry.
    pub(super) fn expires_at_ms(&self, ttl_ms: u64) -> Option<u64> {
        (ttl_ms > 0).then(|| self.times.wall_ms.saturating_add(ttl_ms))
    }

    /// Returns the absolute expiry time `at_ms` if it is not 0, or else the expiry time for
    /// `ttl_ms`.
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

/// Converts a counter increment to the content of a write.
pub(super) const fn content_of(add: &kv::Add) -> Content {
    if add.renews {
        Content::AddAndExpire(add.by)
    } else {
        Content::Add(add.by)
    }
}

/// The arguments that all kinds of writes have in common.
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

/// Checks that a key is not empty, too large or reserved.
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

/// Checks that a value is within the size limit.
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

/// Checks that a stamped read is linearizable. A stamp must identify the latest version, or else a
/// transaction that compares it could not commit.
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

/// Checks that a session token from a client is within the size limit.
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

/// Converts the requested read level. An unknown kind of level is rejected.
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

/// Converts the number of zones in a level. The core checks whether the keyspace has that many
/// zones.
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
    /// Returns the number of zones that must have a write before it is acknowledged, or `None` if
    /// the local zone is enough.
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
