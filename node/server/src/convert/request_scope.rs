//! The context in which a client's operation is validated and authorized: its keyspace and its
//! caller. Validation produces a [`PreparedRequest`], which is ready to submit to a core thread.

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Incarnation, OpId, TokenKey, TokenScope, ZoneId, context_token,
};
use meridian_core::api::request::{ReadLevel, Request};
use meridian_core::catalog::users::Permission;
use meridian_core::catalog::{Catalog, Keyspace, Mode};
use meridian_core::ids::ShardId;
use meridian_core::limits::CONTEXT_SIZE_BYTES_MAX;
use meridian_proto::routing::{HASH_TAGS_SUFFIX, SYNC_ONLY_SUFFIX};

use crate::access::{Authorized, Permissions, ProtectedResource};
use crate::api_error::ApiError;
use crate::cluster::clock::RequestTimes;

/// The context of one client operation: its keyspace, and the zone, time and permissions of the
/// request. Tokens that the operation accepts or issues are valid only for this keyspace.
#[derive(Clone, Copy)]
pub(crate) struct RequestScope<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) keyspace: &'a Keyspace,
    /// The zone that received the request.
    pub(crate) zone: ZoneId,
    /// The clock readings at the time when the request arrived.
    pub(crate) times: RequestTimes,
    /// The caller's permissions.
    pub(crate) permissions: &'a Permissions,
}

/// A validated and authorized operation, with the data that is needed to build its response.
#[derive(Debug)]
pub(crate) struct PreparedRequest {
    pub(crate) shard: ShardId,
    pub(crate) request: Request,
    pub(crate) key: Bytes,
    pub(crate) session: Bytes,
    pub(crate) level: ReadLevel,
    /// Whether the read returns all versions, regardless of the keyspace's conflict policy.
    pub(crate) all_versions: bool,
    /// The op id of the operation, if it is a write.
    pub(crate) op_id: Option<OpId>,
    /// If the operation is a transaction, the keys that its actions read or write.
    pub(crate) action_keys: Option<Box<ActionKeys>>,
    /// The operations of a read of a set, a sorted set or a list.
    pub(crate) member_ops: Vec<meridian_causal::MemberOp>,
    /// Proof that the caller is allowed to perform the operation.
    pub(crate) authorized: Authorized,
}

/// The keys in a transaction's two action lists: `then`, which runs if its comparisons hold, and
/// `otherwise`. They are needed to build its response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ActionKeys {
    pub(crate) then: Vec<Bytes>,
    pub(super) otherwise: Vec<Bytes>,
    /// The number of zones that the transaction's write level requires, if it has one.
    pub(crate) level_zones: Option<u16>,
}

/// Returns the keyspace that a request names. An empty name selects `default`, and a name with
/// [`SYNC_ONLY_SUFFIX`] selects only a `sync` keyspace.
pub(crate) fn find_keyspace<'a>(
    catalog: &'a Catalog,
    name: &str,
) -> Result<&'a Keyspace, ApiError> {
    let sync_only = name.strip_suffix(SYNC_ONLY_SUFFIX);
    let name = match sync_only.unwrap_or(name) {
        "" => "default",
        name => name,
    };

    match catalog.keyspace_named(name) {
        Some(keyspace) if sync_only.is_none() || keyspace.policy.mode == Mode::Sync => Ok(keyspace),
        Some(_) => Err(ApiError::keyspace_not_found(&format!(
            "{name}{SYNC_ONLY_SUFFIX}"
        ))),
        None => Err(ApiError::keyspace_not_found(name)),
    }
}

/// Removes [`HASH_TAGS_SUFFIX`] from the name of a keyspace, and returns whether it was there.
pub(crate) fn take_hash_tags_suffix(name: &mut String) -> bool {
    let length = name.strip_suffix(HASH_TAGS_SUFFIX).map(str::len);
    name.truncate(length.unwrap_or(name.len()));
    length.is_some()
}

impl<'a> RequestScope<'a> {
    pub(crate) fn shard_of(&self, key: &[u8]) -> ShardId {
        self.catalog.sharding(self.keyspace).shard_of(key)
    }

    /// Sets the caller's permissions. Until they are set, every operation is denied, and `self` can
    /// only build responses.
    #[must_use]
    pub(crate) const fn with_permissions(self, permissions: &'a Permissions) -> Self {
        Self {
            permissions,
            ..self
        }
    }

    pub(super) fn authorize_key(
        &self,
        permission: Permission,
        key: &[u8],
    ) -> Result<Authorized, ApiError> {
        self.permissions
            .authorize(permission, ProtectedResource::Key(self.keyspace, key))
    }

    /// Looks up the keyspace `name` in `catalog`, and returns the context for a request to it that
    /// arrived in `zone`.
    pub(crate) fn find(
        catalog: &'a Catalog,
        name: &str,
        zone: ZoneId,
        times: impl Into<RequestTimes>,
    ) -> Result<Self, ApiError> {
        if catalog.revision == 0 {
            return Err(ApiError::from_core(meridian_core::Error::NotAdmitted));
        }
        let keyspace = find_keyspace(catalog, name)?;
        Ok(Self {
            catalog,
            keyspace,
            zone,
            times: times.into(),
            permissions: Permissions::none(),
        })
    }

    /// Returns the id of the log of the Raft group that serves `shard` in this zone. This id, the
    /// group's incarnation, changes if the group loses or rolls back its data.
    pub(crate) fn log_incarnation(&self, shard: ShardId) -> Incarnation {
        let group = self
            .catalog
            .serving_group(self.keyspace.id, shard, self.zone);
        group.map_or(Incarnation::from_raw(0), |group| group.incarnation)
    }

    /// Verifies and decodes the causal context token that a client sent for `key`, which identifies
    /// the versions that the client has read. An empty token is the empty context.
    pub(crate) fn open_context(
        &self,
        key: &[u8],
        context: &[u8],
    ) -> Result<CausalContext, ApiError> {
        if context.is_empty() {
            return Ok(CausalContext::new());
        }
        if context.len() > CONTEXT_SIZE_BYTES_MAX {
            return Err(ApiError::too_large(
                "BAD_TOKEN",
                "context",
                context.len(),
                CONTEXT_SIZE_BYTES_MAX,
            ));
        }
        context_token::open(&self.token_key(), self.token_scope(), key, context)
            .map_err(ApiError::bad_token)
    }

    pub(crate) fn token_key(&self) -> TokenKey {
        TokenKey::new(self.catalog.token_key)
    }

    pub(crate) const fn token_scope(&self) -> TokenScope {
        TokenScope {
            cluster: self.catalog.cluster_id,
            keyspace: self.keyspace.lineage.0,
        }
    }
}

impl RequestScope<'_> {
    pub(crate) fn zone_name(&self, zone: meridian_causal::ZoneId) -> String {
        self.catalog
            .zones
            .get(&zone)
            .cloned()
            .unwrap_or_else(|| zone.to_string())
    }
}
