//! Wire conversions for lease requests and responses.

use meridian_core::api::lease::{Holding, LeaseAcquire, LeaseRecord, LeaseRef};
use meridian_core::api::request::{Query, Read, ReadLevel, Request};
use meridian_core::catalog::users::Right;
use meridian_core::ids::ShardId;
use meridian_core::limits::{LEASE_NAME_BYTES_MAX, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN};
use meridian_proto::kv::v1 as kv;

use super::failure::Failure;
use super::scope::{Prepared, Scope};
use crate::access::{Verdict, What};

impl Scope<'_> {
    /// Validates and authorizes a request to acquire a lease, and returns it with the lease's
    /// shard. `new_id` generates the op id if the client sent none.
    pub(crate) fn lease_acquire(
        &self,
        asked: kv::LeaseAcquireRequest,
        fresh: impl FnOnce() -> u128,
    ) -> Result<(ShardId, LeaseAcquire, Verdict), Failure> {
        check_name(&asked.name)?;
        let verdict = self.lease(Right::Write, &asked.name)?;
        check_ttl(asked.ttl_ms)?;
        let op_id = self.op_id(asked.op_id, fresh)?;
        let shard = self.keyspace.shard_of(&asked.name);
        let acquire = LeaseAcquire {
            keyspace: self.keyspace.id,
            name: asked.name,
            ttl_ms: asked.ttl_ms,
            op_id,
            wait: asked.wait,
        };
        Ok((shard, acquire, verdict))
    }

    /// Checks that the caller has `permission` on the lease `name`. Lease names are authorized like
    /// keys.
    pub(crate) fn lease(&self, right: Right, name: &[u8]) -> Result<Verdict, Failure> {
        self.rights.judge(right, What::Key(self.keyspace, name))
    }

    /// Validates a request to read a lease, and returns it with the lease's shard.
    pub(crate) fn lease_get(
        &self,
        asked: kv::LeaseGetRequest,
    ) -> Result<(ShardId, Request), Failure> {
        check_name(&asked.name)?;
        let shard = self.keyspace.shard_of(&asked.name);
        let names = vec![asked.name];
        let read = Read {
            keyspace: self.keyspace.id,
            level: ReadLevel::Linearizable,
            query: Query::Leases { shard, names },
            session: None,
        };
        Ok((shard, Request::Read(read)))
    }
}

impl Prepared {
    /// Attaches the write to `lease`, so that the key is deleted when the lease ends.
    pub(crate) fn attached_to(mut self, lease: LeaseRef) -> Self {
        if let Request::Write(write) = self.request {
            self.request = Request::LeasedWrite { lease, write };
        }
        self
    }
}

/// Validates and converts a reference to a lease.
pub(crate) fn lease_from_wire(lease: kv::LeaseRef) -> Result<LeaseRef, Failure> {
    check_name(&lease.name)?;
    Ok(LeaseRef {
        name: lease.name,
        token: lease.token,
    })
}

/// Builds the response for a lease that the client now holds.
pub(crate) fn held(holding: Holding, served_by: kv::ServedBy, stamp_ms: u64) -> kv::LeaseResponse {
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
pub(crate) fn shown(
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

/// Checks that a lease TTL is within the allowed range. A TTL of 0 must not reach the core, which
/// treats it as a cancellation.
fn check_ttl(ttl_ms: u64) -> Result<(), Failure> {
    if (LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&ttl_ms) {
        return Ok(());
    }
    let message = format!(
        "lease TTL of {ttl_ms} ms is out of range: it must be between {LEASE_TTL_MS_MIN} and {LEASE_TTL_MS_MAX} ms"
    );
    Err(Failure::invalid("INVALID_ARGUMENT", message))
}

fn check_name(name: &[u8]) -> Result<(), Failure> {
    match name.len() {
        0 => Err(Failure::invalid(
            "INVALID_ARGUMENT",
            "the lease name must not be empty",
        )),
        bytes if bytes > LEASE_NAME_BYTES_MAX => Err(Failure::too_large(
            "INVALID_ARGUMENT",
            "lease name",
            bytes,
            LEASE_NAME_BYTES_MAX,
        )),
        _ => Ok(()),
    }
}
