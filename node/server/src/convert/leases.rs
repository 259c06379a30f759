//! Wire conversions for lease requests and responses.

use meridian_core::api::lease::{LeaseAcquire, LeaseGrant, LeaseRecord, LeaseRef};
use meridian_core::api::request::{Query, Read, ReadLevel, Request, ShardRequest, WriteKind};
use meridian_core::catalog::users::Permission;
use meridian_core::ids::ShardId;
use meridian_core::limits::{LEASE_NAME_BYTES_MAX, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN};
use meridian_proto::kv::v1 as kv;

use super::request_scope::{PreparedRequest, RequestScope};
use crate::access::{Authorized, ProtectedResource};
use crate::api_error::ApiError;

impl RequestScope<'_> {
    /// Validates and authorizes a request to acquire a lease, and returns it with the lease's
    /// shard. `new_id` generates the op id if the client sent none.
    pub(crate) fn prepare_lease_acquire(
        &self,
        request: kv::LeaseAcquireRequest,
        new_id: impl FnOnce() -> u128,
    ) -> Result<(ShardId, LeaseAcquire, Authorized), ApiError> {
        check_name(&request.name)?;
        let authorized = self.authorize_lease(Permission::Write, &request.name)?;
        check_ttl(request.ttl_ms)?;
        if !self.catalog.allows_leases(self.keyspace) {
            return Err(ApiError::lease_not_allowed(&self.keyspace.name));
        }

        let op_id = self.resolve_op_id(request.op_id, new_id)?;
        let shard = self.shard_of(&request.name);
        let acquire = LeaseAcquire {
            keyspace: self.keyspace.id,
            name: request.name,
            ttl_ms: request.ttl_ms,
            op_id,
            wait: request.wait,
        };
        Ok((shard, acquire, authorized))
    }

    /// Checks that the caller has `permission` on the lease `name`. Lease names are authorized like
    /// keys.
    pub(crate) fn authorize_lease(
        &self,
        permission: Permission,
        name: &[u8],
    ) -> Result<Authorized, ApiError> {
        self.permissions
            .authorize(permission, ProtectedResource::Key(self.keyspace, name))
    }

    /// Validates a request to read a lease, and returns it with the lease's shard.
    pub(crate) fn prepare_lease_get(
        &self,
        request: kv::LeaseGetRequest,
    ) -> Result<(ShardId, Request), ApiError> {
        check_name(&request.name)?;
        let shard = self.shard_of(&request.name);
        let names = vec![request.name];
        let read = Read {
            keyspace: self.keyspace.id,
            level: ReadLevel::Linearizable,
            query: Query::Leases { shard, names },
            session: None,
        };
        Ok((shard, Request::from(read)))
    }
}

impl PreparedRequest {
    /// Attaches the write to `lease`, so that the key is deleted when the lease ends.
    pub(crate) fn with_lease(mut self, lease: LeaseRef) -> Self {
        if let Request::Shard(ShardRequest::Write(_, kind)) = &mut self.request {
            *kind = WriteKind::Leased(lease);
        }
        self
    }
}

/// Validates and converts a reference to a lease.
pub(crate) fn lease_from_wire(lease: kv::LeaseRef) -> Result<LeaseRef, ApiError> {
    check_name(&lease.name)?;
    Ok(LeaseRef {
        name: lease.name,
        token: lease.token,
    })
}

/// Builds the response for a lease that the client now holds.
pub(crate) fn lease_response(
    holding: LeaseGrant,
    served_by: kv::ServedBy,
    stamp_ms: u64,
) -> kv::LeaseResponse {
    kv::LeaseResponse {
        lease: Some(kv::LeaseRef {
            name: holding.lease.name,
            token: holding.lease.token,
        }),
        ttl_ms: holding.ttl_ms,
        served_by: Some(served_by),
        stamp_ms,
    }
}

/// Builds the response to a read of a lease. `lease` is `None` if the lease is not held.
pub(crate) fn lease_get_response(
    name: bytes::Bytes,
    lease: Option<LeaseRecord>,
    served_by: kv::ServedBy,
) -> kv::LeaseGetResponse {
    let Some(lease) = lease else {
        return kv::LeaseGetResponse {
            served_by: Some(served_by),
            ..kv::LeaseGetResponse::default()
        };
    };
    kv::LeaseGetResponse {
        lease: Some(kv::LeaseRef {
            name,
            token: lease.token,
        }),
        ttl_ms: lease.ttl_ms,
        acquired_at_ms: lease.acquired.wall_ms(),
        served_by: Some(served_by),
    }
}

/// Checks that a lease TTL is within the allowed range. A TTL of 0 must be rejected here, because
/// the lease's shard would treat it as a cancellation.
fn check_ttl(ttl_ms: u64) -> Result<(), ApiError> {
    if (LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&ttl_ms) {
        return Ok(());
    }
    let message = format!(
        "lease TTL of {ttl_ms} ms is out of range: it must be between {LEASE_TTL_MS_MIN} and {LEASE_TTL_MS_MAX} ms"
    );
    Err(ApiError::invalid("INVALID_ARGUMENT", message))
}

fn check_name(name: &[u8]) -> Result<(), ApiError> {
    match name.len() {
        0 => Err(ApiError::invalid(
            "INVALID_ARGUMENT",
            "the lease name must not be empty",
        )),
        bytes if bytes > LEASE_NAME_BYTES_MAX => Err(ApiError::too_large(
            "INVALID_ARGUMENT",
            "lease name",
            bytes,
            LEASE_NAME_BYTES_MAX,
        )),
        _ => Ok(()),
    }
}
