//! Converts client operations, such as gets, puts and deletes, from protobuf to `meridian_core`
//! requests. All API limits are checked here, before any work starts.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{CausalContext, Content, OpId};
use meridian_core::Error;
use meridian_core::api::map_validation::check_unreserved;
use meridian_core::api::request::{
    Query, Read, ReadLevel, Request, ShardRequest, Write, WriteKind,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Mode;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::users::Permission;
use meridian_core::ids::ShardId;
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, VALUE_SIZE_BYTES_MAX, ZONES_MAX};
use meridian_proto::kv::v1 as kv;

use super::request_scope::{PreparedRequest, RequestScope};
use super::{leases, maps, view_tokens};
use crate::api_error::ApiError;
use crate::limits::{OP_ID_AHEAD_MS_MAX, SESSION_SIZE_BYTES_MAX};

impl RequestScope<'_> {
    /// Validates and authorizes a read of one key.
    pub(crate) fn prepare_get(&self, get: kv::Get) -> Result<PreparedRequest, ApiError> {
        check_key(&get.key)?;
        let authorized = self.authorize_key(Permission::Read, &get.key)?;
        let shard = self.shard_of(&get.key);
        let level = self.level_for_get(&get, shard)?;
        let session = self.session_for_read(&get.session, get.level.as_ref(), level, shard)?;
        let key = get.key.clone();
        let member_ops = if get.members.is_empty() {
            Vec::new()
        } else {
            self.member_ops_from_wire(get.members)?
        };
        let selection = match (get.fields, member_ops.is_empty()) {
            (fields, true) => fields.map(maps::selection_from_wire).transpose()?,
            (None, false) => Some(
                meridian_core::api::field_selection::FieldSelection::Members(member_ops.clone()),
            ),
            (Some(_), false) => {
                return Err(ApiError::invalid(
                    "INVALID_ARGUMENT",
                    "a read has either `fields` or `members`, not both",
                ));
            }
        };
        // Only whole maps can be merged across zones.
        let can_select = !matches!(level, ReadLevel::Zones { .. });
        let query = match selection.filter(|_| can_select) {
            Some(selection) => Query::Fields {
                key,
                selection,
                is_stamped: get.stamped,
            },
            None if get.stamped => Query::StampedGet { key },
            None => Query::Get { key },
        };
        Ok(PreparedRequest {
            shard,
            request: Request::from(Read {
                keyspace: self.keyspace.id,
                level,
                query,
                session,
            }),
            key: get.key,
            session: get.session,
            level,
            all_versions: get.every_version,
            op_id: None,
            action_keys: None,
            member_ops,
            authorized,
        })
    }

    /// Validates and authorizes a read of one key's metadata. The result includes the key's stamp,
    /// which identifies its version so that a transaction can later check that it has not changed.
    pub(crate) fn prepare_metadata(&self, get: kv::Get) -> Result<PreparedRequest, ApiError> {
        let key = get.key.clone();
        let mut prepared = self.prepare_get(get)?;
        if let Request::Shard(ShardRequest::Read(read)) = &mut prepared.request {
            read.query = Query::Metadata { key };
        }
        Ok(prepared)
    }

    /// Validates and authorizes a read with a reservation, which delays the writes of others.
    pub(crate) fn prepare_reserving_get(
        &self,
        reserving: kv::ReservingGet,
    ) -> Result<PreparedRequest, ApiError> {
        let kv::ReservingGet {
            key,
            stamped,
            op_id,
            release,
            session,
        } = reserving;
        let op_id = op_id.ok_or_else(|| ApiError::missing("op_id"))?;
        let op_id = self.resolve_op_id(Some(op_id), || 0)?;
        let mut prepared = self.prepare_get(kv::Get {
            key: key.clone(),
            level: Some(kv::ReadLevel::default()),
            session,
            stamped,
            ..kv::Get::default()
        })?;
        self.authorize_key(Permission::Write, &key)?;

        if let Request::Shard(ShardRequest::Read(read)) = &mut prepared.request {
            read.query = Query::Reserving {
                key,
                is_stamped: stamped,
                op_id,
                releases: release,
            };
        }
        Ok(prepared)
    }

    /// Returns the consistency level for a read: the requested level, or else the keyspace's
    /// default. A `stamped` read (one that returns the key's version for a later transaction to
    /// compare) can only be linearizable, so that is its default.
    pub(crate) fn resolve_read_level(
        &self,
        requested: Option<kv::ReadLevel>,
        stamped: bool,
    ) -> Result<ReadLevel, ApiError> {
        match requested {
            Some(requested) => read_level_from_wire(requested),
            None if stamped => Ok(ReadLevel::Linearizable),
            None => Ok(self.keyspace.policy.read_level.to_read_level()),
        }
    }

    /// Returns the consistency level for a read of `shard`. If the request has the token of a view,
    /// the read is served from that snapshot.
    fn level_for_get(&self, get: &kv::Get, shard: ShardId) -> Result<ReadLevel, ApiError> {
        if get.view.is_empty() {
            let level = self.resolve_read_level(get.level, get.stamped)?;
            // Stamps are log indexes, so those of any replica can be compared at the leader.
            let is_tentative =
                level == ReadLevel::Eventual && self.keyspace.policy.mode == Mode::Sync;
            check_stamped(get.stamped && !is_tentative, level)?;
            // Two zones would be all that have the data, so the read would fail while one is down. A
            // linearizable read returns every acknowledged write too.
            let needs_both_sites =
                self.keyspace.policy.witness.is_some() && level == ReadLevel::Zones { count: 2 };
            return Ok(if needs_both_sites {
                ReadLevel::Linearizable
            } else {
                level
            });
        }
        let level = view_tokens::read_level_for(&self.open_view_token(&get.view)?, shard)?;
        check_stamped(get.stamped, level)?;
        Ok(level)
    }

    /// Validates and authorizes a put. `new_id` generates the op id if the client sent none.
    pub(crate) fn prepare_put(
        &self,
        put: kv::Put,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        check_value(&put.value)?;
        let expires_at_ms = self.resolve_expiry(put.expires_at_ms, put.ttl_ms);
        let lease = put.lease.map(leases::lease_from_wire).transpose()?;
        if lease.is_some() && self.required_zones(put.level)?.is_some() {
            let level =
                "a write that is attached to a lease cannot use the write level `zones:N` or `all`";
            return Err(ApiError::level_unsupported(level));
        }
        let prepared = self.prepare_write(
            WriteArgs {
                key: put.key,
                content: Content::Value(put.value),
                intent: put.intent,
                context: put.context,
                level: put.level,
                op_id: put.op_id,
                session: put.session,
                expected: put.expected,
                earlier_writes: put.earlier_writes,
                merges_if_equal: put.merges_if_equal,
                expires_at_ms,
            },
            new_id,
        )?;
        Ok(match lease {
            Some(lease) => prepared.with_lease(lease),
            None => prepared,
        })
    }

    /// Validates and authorizes a delete.
    pub(crate) fn prepare_delete(
        &self,
        delete: kv::Delete,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        self.prepare_write(
            WriteArgs {
                key: delete.key,
                content: Content::Tombstone,
                intent: delete.intent,
                context: delete.context,
                level: delete.level,
                op_id: delete.op_id,
                session: delete.session,
                expected: delete.expected,
                earlier_writes: delete.earlier_writes,
                ..WriteArgs::default()
            },
            new_id,
        )
    }

    /// Validates and authorizes a counter increment. The response contains the sum, so the caller
    /// also needs the read permission.
    pub(crate) fn prepare_add(
        &self,
        add: kv::Add,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        self.authorize_key(Permission::Read, &add.key)?;
        let args = WriteArgs {
            content: increment_content(&add),
            key: add.key,
            level: add.level,
            op_id: add.op_id,
            session: add.session,
            expires_at_ms: self.resolve_expiry(add.expires_at_ms, add.ttl_ms),
            ..WriteArgs::default()
        };
        self.prepare_write(args, new_id)
    }

    /// Validates and authorizes a change of a key's TTL.
    pub(crate) fn prepare_expire(
        &self,
        expire: kv::Expire,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        self.authorize_key(Permission::Read, &expire.key)?;
        let args = WriteArgs {
            key: expire.key,
            content: Content::SetExpiry,
            level: expire.level,
            op_id: expire.op_id,
            session: expire.session,
            expires_at_ms: self.resolve_expiry(expire.expires_at_ms, expire.ttl_ms),
            ..WriteArgs::default()
        };
        self.prepare_write(args, new_id)
    }

    /// Validates and authorizes a change of map fields. The response reveals the map's previous
    /// state, so the caller also needs the read permission.
    pub(crate) fn prepare_change_fields(
        &self,
        mut change: kv::ChangeFields,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        self.authorize_key(Permission::Read, &change.key)?;
        let args = WriteArgs {
            content: maps::content_from_wire(&mut change, self.catalog.level)?,
            key: change.key,
            intent: change.intent,
            context: change.context,
            level: change.level,
            op_id: change.op_id,
            session: change.session,
            expected: change.expected,
            earlier_writes: Vec::new(),
            merges_if_equal: change.merges_if_equal,
            expires_at_ms: self.resolve_expiry(change.expires_at_ms, change.ttl_ms),
        };
        self.prepare_write(args, new_id)
    }

    /// Validates and authorizes a change of a set, a sorted set or a list. Its results reveal members, so
    /// the caller also needs the read permission.
    pub(crate) fn prepare_change_members(
        &self,
        mut change: kv::ChangeMembers,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        self.authorize_key(Permission::Read, &change.key)?;
        let args = WriteArgs {
            content: self.member_content_from_wire(&mut change)?.0,
            key: change.key,
            intent: change.intent,
            context: change.context,
            level: change.level,
            op_id: change.op_id,
            session: change.session,
            expires_at_ms: self.resolve_expiry(change.expires_at_ms, change.ttl_ms),
            ..WriteArgs::default()
        };
        self.prepare_write(args, new_id)
    }

    fn prepare_write(
        &self,
        mut args: WriteArgs,
        new_id: impl FnOnce() -> u128,
    ) -> Result<PreparedRequest, ApiError> {
        check_key(&args.key)?;
        self.decode_session(&args.session)?;
        let zones = self.required_zones(args.level)?;
        let op_id = self.resolve_op_id(args.op_id, new_id)?;
        let intent =
            self.intent_from_wire(&args.key, args.intent, &args.context, &args.expected)?;
        let authorized = self.authorize_key(Permission::Write, &args.key)?;
        if intent.is_conditional() {
            self.authorize_key(Permission::Read, &args.key)?;
        }
        if !args.merges_if_equal {
            self.mark_derived(&mut args.content, &intent, false);
        }

        let intent = self.after_earlier_writes(&args.key, intent, &args.earlier_writes)?;
        let write = Write {
            keyspace: self.keyspace.id,
            key: args.key.clone(),
            content: args.content,
            intent,
            op_id,
            expires_at_ms: args.expires_at_ms,
        };
        Ok(PreparedRequest {
            shard: self.shard_of(&args.key),
            request: ShardRequest::Write(write, zones.map_or(WriteKind::Plain, WriteKind::Zones))
                .into(),
            key: args.key,
            session: args.session,
            level: ReadLevel::Linearizable,
            all_versions: false,
            op_id: Some(op_id),
            action_keys: None,
            member_ops: Vec::new(),
            authorized,
        })
    }

    /// Extends an unconditional `intent` to the client's writes in other zones, whose contexts are `tokens`.
    fn after_earlier_writes(
        &self,
        key: &[u8],
        intent: WriteIntent,
        tokens: &[Bytes],
    ) -> Result<WriteIntent, ApiError> {
        if tokens.is_empty() || self.catalog.level < FeatureLevel::SAFE_DEFAULTS {
            return Ok(intent);
        }
        if tokens.len() > ZONES_MAX {
            let what = "the number of `earlier_writes`";
            return Err(ApiError::from_core(Error::too_large(
                what,
                tokens.len(),
                ZONES_MAX,
            )));
        }

        // A client cannot know that the keyspace was deleted or restored since, which invalidates its tokens.
        let mut earlier = CausalContext::new();
        for context in tokens
            .iter()
            .flat_map(|token| self.open_context(key, token))
        {
            earlier.join(&context);
        }
        Ok(if intent == WriteIntent::Blind {
            WriteIntent::BlindAfter(earlier)
        } else if intent == WriteIntent::Overwrite {
            WriteIntent::OverwriteAfter(earlier)
        } else {
            intent
        })
    }

    /// Returns the expiry time, by the cluster's agreed clock, of a version with the given TTL.
    /// Returns `None` for a TTL of 0, which means no expiry.
    pub(super) fn expiry_from_ttl(&self, ttl_ms: u64) -> Option<u64> {
        (ttl_ms > 0).then(|| self.times.wall_ms.saturating_add(ttl_ms))
    }

    /// Returns the absolute expiry time `at_ms` if it is not 0, or else the expiry time for
    /// `ttl_ms`.
    pub(super) fn resolve_expiry(&self, at_ms: u64, ttl_ms: u64) -> Option<u64> {
        (at_ms > 0)
            .then_some(at_ms)
            .or(self.expiry_from_ttl(ttl_ms))
    }

    pub(super) fn resolve_op_id(
        &self,
        given: Option<kv::OpId>,
        new_id: impl FnOnce() -> u128,
    ) -> Result<OpId, ApiError> {
        let Some(given) = given else {
            return Ok(OpId {
                stamp_ms: self.times.stamp_ms,
                id: new_id(),
            });
        };
        let op_id = op_id_from_wire(&given)?;
        let ahead_ms = op_id.stamp_ms.saturating_sub(self.times.stamp_ms);
        if ahead_ms > OP_ID_AHEAD_MS_MAX {
            let message = format!(
                "the timestamp in the op id is {ahead_ms} ms in the future, and the limit is {OP_ID_AHEAD_MS_MAX} \
                 ms; check the client's clock"
            );
            return Err(ApiError::invalid("BAD_OP_ID", message));
        }
        Ok(op_id)
    }

    pub(super) fn intent_from_wire(
        &self,
        key: &[u8],
        intent: i32,
        context: &[u8],
        expected: &Bytes,
    ) -> Result<WriteIntent, ApiError> {
        let intent = kv::Intent::try_from(intent)
            .map_err(|unknown| ApiError::intent_unsupported(unknown.0))?;
        let needs_context = matches!(intent, kv::Intent::Context | kv::Intent::IfContext);
        if !needs_context && !context.is_empty() {
            return Err(ApiError::invalid(
                "INVALID_ARGUMENT",
                "the write includes a context token from a read, but its `intent` field is neither INTENT_CONTEXT nor \
                 INTENT_IF_CONTEXT; set one of them or omit the token",
            ));
        }
        if intent != kv::Intent::IfValue && !expected.is_empty() {
            return Err(ApiError::invalid(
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
            kv::Intent::Context => WriteIntent::Context(self.open_context(key, context)?),
            kv::Intent::IfContext => WriteIntent::IfContext(self.open_context(key, context)?),
        })
    }
}

/// Converts a counter increment to the content of a write.
pub(super) const fn increment_content(add: &kv::Add) -> Content {
    if add.renews {
        Content::AddAndExpire(add.by)
    } else {
        Content::Add(add.by)
    }
}

/// The arguments that all kinds of writes have in common.
struct WriteArgs {
    key: Bytes,
    content: Content,
    intent: i32,
    context: Bytes,
    level: Option<kv::WriteLevel>,
    op_id: Option<kv::OpId>,
    session: Bytes,
    expected: Bytes,
    merges_if_equal: bool,
    earlier_writes: Vec<Bytes>,
    expires_at_ms: Option<u64>,
}

impl Default for WriteArgs {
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
            merges_if_equal: false,
            earlier_writes: Vec::new(),
            expires_at_ms: None,
        }
    }
}

fn op_id_from_wire(op_id: &kv::OpId) -> Result<OpId, ApiError> {
    let id = <[u8; 16]>::try_from(op_id.id.as_ref()).map_err(|_size| {
        ApiError::invalid(
            "BAD_OP_ID",
            format!(
                "the `id` field of an op id must be 16 bytes long, not {}",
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
pub(crate) fn check_key(key: &[u8]) -> Result<(), ApiError> {
    match key.len() {
        0 => Err(ApiError::invalid("KEY_EMPTY", "the key must not be empty")),
        bytes if bytes > KEY_SIZE_BYTES_MAX => Err(ApiError::too_large(
            "KEY_TOO_LARGE",
            "key",
            bytes,
            KEY_SIZE_BYTES_MAX,
        )),
        _ => check_unreserved(key).map_err(ApiError::from_core),
    }
}

/// Checks that a value is within the size limit.
pub(crate) fn check_value(value: &[u8]) -> Result<(), ApiError> {
    if value.len() > VALUE_SIZE_BYTES_MAX {
        return Err(ApiError::too_large(
            "VALUE_TOO_LARGE",
            "value",
            value.len(),
            VALUE_SIZE_BYTES_MAX,
        ));
    }
    Ok(())
}

/// Checks that a read is linearizable if it is `stamped`, which means that it returns the key's
/// version for a later transaction to compare. With a stale version, that transaction could not
/// commit.
pub(crate) fn check_stamped(stamped: bool, level: ReadLevel) -> Result<(), ApiError> {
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
        | ReadLevel::Mirror { .. } => Err(ApiError::invalid(
            "INVALID_ARGUMENT",
            "the `stamped` option requires the linearizable read level; the option returns the key's version for use in a later \
             transaction",
        )),
    }
}

/// Checks that a client's session token is within the size limit.
pub(crate) fn check_session(session: &[u8]) -> Result<(), ApiError> {
    if session.len() > SESSION_SIZE_BYTES_MAX {
        return Err(ApiError::too_large(
            "BAD_TOKEN",
            "session token",
            session.len(),
            SESSION_SIZE_BYTES_MAX,
        ));
    }
    Ok(())
}

/// Converts the requested read consistency level from its protobuf form. An unknown kind of level
/// is rejected.
fn read_level_from_wire(level: kv::ReadLevel) -> Result<ReadLevel, ApiError> {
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
        Err(unknown) => Err(ApiError::level_unsupported(&unknown.0.to_string())),
    }
}

/// Validates and converts the `N` of the consistency level `zones:N`. Whether the keyspace has that
/// many zones is checked later, when the request is executed.
fn zone_count(zones: u32) -> Result<u16, ApiError> {
    u16::try_from(zones)
        .ok()
        .filter(|zones| *zones > 0)
        .ok_or_else(|| {
            ApiError::invalid(
                "INVALID_ARGUMENT",
                format!("invalid level zones:{zones}: the number of zones is out of range"),
            )
        })
}

impl RequestScope<'_> {
    /// Returns the number of zones that must have a write before it is acknowledged, or `None` if
    /// the local zone is enough.
    pub(super) fn required_zones(
        &self,
        level: Option<kv::WriteLevel>,
    ) -> Result<Option<u16>, ApiError> {
        use kv::write_level::Kind;
        let level = level.unwrap_or_default();
        match Kind::try_from(level.kind) {
            Ok(Kind::Zone) => Ok(None),
            Ok(Kind::Zones) if level.zones == 1 => Ok(None),
            Ok(Kind::Zones) => zone_count(level.zones).map(Some),
            Ok(Kind::All) => {
                let zones = self.keyspace.policy.zones.len().saturating_as::<u32>();
                zone_count(zones.max(1)).map(Some)
            }
            Err(unknown) => Err(ApiError::level_unsupported(&unknown.0.to_string())),
        }
    }
}
