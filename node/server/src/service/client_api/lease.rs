//! The lease RPCs of `kv.v1`. They are unary calls rather than stream operations, because acquiring
//! may wait for a long time and the other calls are infrequent.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::lease::LeaseRef;
use meridian_core::api::request::{DriverRequest, ReadResult, Request, Response, ShardRequest};
use meridian_core::catalog::users::Permission;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_proto::kv::v1 as kv;

use super::dispatch::fresh_op_id;
use super::lease_acquire::AcquireAttempt;
use crate::access::{Authorized, Permissions, Principal};
use crate::api_error::ApiError;
use crate::convert::leases;
use crate::convert::request_scope::{RequestScope, find_keyspace};
use crate::core_client::CoreCall;
use crate::service::keyspace_lookup::find_scope;
use crate::service::{CallContext, KvService};
use crate::usage::RequestKind;

/// The keyspace and shard that store a lease, and the proof that the caller may access it.
type LeaseLocation = (KeyspaceId, ShardId, Authorized);

/// Returns the name of the keyspace that a request refers to. An empty name means `default`.
const fn keyspace_or_default(keyspace: &str) -> &str {
    if keyspace.is_empty() {
        "default"
    } else {
        keyspace
    }
}

impl KvService {
    pub(super) async fn acquire_lease(
        &self,
        forward: bool,
        message: kv::LeaseAcquireRequest,
        principal: Option<Principal>,
        timeout: Duration,
    ) -> Result<kv::LeaseResponse, ApiError> {
        let (keyspace, name) = (message.keyspace.clone(), message.name.clone());
        let permissions = || {
            principal
                .as_ref()
                .map_or_else(Arc::default, Principal::permissions)
        };
        let acquire = |scope: &RequestScope<'_>| scope.prepare_lease_acquire(message, fresh_op_id);
        let (shard, acquire, authorized) = self.with_scope(&keyspace, &permissions(), acquire)?;
        let op_id = acquire.op_id;
        let attempt =
            AcquireAttempt::start(&self.calls, shard, acquire, authorized, forward, timeout);
        let result = attempt.result().await;
        let result = result.map_err(|error| ApiError::from_core(error).with_op_id(Some(op_id)))?;
        // Check the permission again, because it may have been revoked while the call waited for
        // the lease.
        let rechecked = self.lease_target(&keyspace, &permissions(), Permission::Write, &name);
        match (rechecked, &result) {
            (Err(failure), Response::LeaseHeld(holding)) => {
                let lease = holding.lease.clone();
                self.release_lease(&keyspace, lease, timeout).await;
                Err(failure)
            }
            _ => self.lease_response(result),
        }
    }

    async fn release_lease(&self, keyspace: &str, lease: LeaseRef, timeout: Duration) {
        let catalog = self.calls.cluster.catalog();
        let Ok(found) = find_keyspace(&catalog, keyspace) else {
            return;
        };
        let (keyspace, shard) = (found.id, catalog.sharding(found).shard_of(&lease.name));
        let target = (keyspace, shard, Authorized::internal());
        let request =
            Request::from(ShardRequest::LeaseEnd { keyspace, lease }).with_forwarding(true);
        // Errors are ignored: the lease expires anyway, because no client renews it.
        drop(self.send_lease_request(target, request, timeout).await);
    }

    pub(super) async fn renew_lease(
        &self,
        message: kv::LeaseRenewRequest,
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
    ) -> Result<kv::LeaseResponse, ApiError> {
        let lease = leases::lease_from_wire(message.lease.unwrap_or_default())?;
        let target = self.lease_target(
            &message.keyspace,
            permissions,
            Permission::Write,
            &lease.name,
        )?;
        let keyspace = target.0;
        // A failover can move the home zone away from the holder's zone, so forward the request to
        // the home zone.
        let request =
            Request::from(ShardRequest::LeaseRenew { keyspace, lease }).with_forwarding(true);
        let result = self.send_lease_request(target, request, timeout);
        self.lease_response(result.await?)
    }

    pub(super) async fn end_lease(
        &self,
        message: kv::LeaseEndRequest,
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
    ) -> Result<kv::LeaseEndResponse, ApiError> {
        let lease = leases::lease_from_wire(message.lease.unwrap_or_default())?;
        let target = self.lease_target(
            &message.keyspace,
            permissions,
            Permission::Write,
            &lease.name,
        )?;
        let keyspace = target.0;
        let request =
            Request::from(ShardRequest::LeaseEnd { keyspace, lease }).with_forwarding(true);
        let result = self.send_lease_request(target, request, timeout);
        let Response::LeaseEnded = result.await? else {
            return Err(ApiError::unexpected_response());
        };
        Ok(kv::LeaseEndResponse {
            served_by: Some(self.calls.cluster.local.served_by()),
        })
    }

    pub(super) async fn get_lease(
        &self,
        forward: bool,
        message: kv::LeaseGetRequest,
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
    ) -> Result<kv::LeaseGetResponse, ApiError> {
        let (keyspace, name) = (message.keyspace.clone(), message.name.clone());
        let (target, request) = self.with_scope(&keyspace, permissions, |scope| {
            let authorized = scope.authorize_lease(Permission::Read, &message.name)?;
            let (shard, request) = scope.prepare_lease_get(message)?;
            Ok(((scope.keyspace.id, shard, authorized), request))
        })?;
        let request = request.with_forwarding(forward);
        let result = self.send_lease_request(target, request, timeout);
        let Response::Read(ReadResult::Leases(mut leases)) = result.await? else {
            return Err(ApiError::unexpected_response());
        };
        let (lease, served_by) = (leases.pop().flatten(), self.calls.cluster.local.served_by());
        if lease.is_none() && self.has_lost_leases(target) {
            return Err(ApiError::lease_holder_unknown(keyspace_or_default(
                &keyspace,
            )));
        }
        Ok(leases::lease_get_response(name, lease, served_by))
    }

    /// Returns whether the shard has lost its records of leases in a disk failure, while clients
    /// may still hold those leases.
    fn has_lost_leases(&self, (keyspace, shard, _): LeaseLocation) -> bool {
        let catalog = self.calls.cluster.catalog();
        let group = catalog.serving_group(keyspace, shard, self.calls.cluster.local.zone);
        group.is_some_and(|group| catalog.is_in_lease_grace(group.id))
    }

    fn lease_response(&self, response: Response) -> Result<kv::LeaseResponse, ApiError> {
        let Response::LeaseHeld(holding) = response else {
            return Err(ApiError::unexpected_response());
        };
        let served_by = self.calls.cluster.local.served_by();
        Ok(leases::lease_response(
            holding,
            served_by,
            self.calls.cluster.clock.stamp_ms(),
        ))
    }

    /// Checks that the node is serving, looks up the named keyspace, and calls `act` with the
    /// request's context: the keyspace, this zone, the current time and the caller's permissions.
    fn with_scope<T>(
        &self,
        keyspace: &str,
        permissions: &Permissions,
        act: impl FnOnce(&RequestScope<'_>) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        self.admit()?;
        let catalog = self.calls.cluster.catalog();
        act(&find_scope(&self.calls, &catalog, keyspace)?.with_permissions(permissions))
    }

    /// Checks that the caller has `permission` on the lease called `name`, and returns the keyspace
    /// and shard that store the lease.
    fn lease_target(
        &self,
        keyspace: &str,
        permissions: &Permissions,
        permission: Permission,
        name: &[u8],
    ) -> Result<LeaseLocation, ApiError> {
        self.with_scope(keyspace, permissions, |scope| {
            let authorized = scope.authorize_lease(permission, name)?;
            Ok((scope.keyspace.id, scope.shard_of(name), authorized))
        })
    }

    async fn send_lease_request(
        &self,
        (keyspace, shard, authorized): LeaseLocation,
        request: DriverRequest,
        timeout: Duration,
    ) -> Result<Response, ApiError> {
        let call = CoreCall {
            kind: RequestKind::Lease,
            keyspace,
            shard,
            request,
            authorized,
        };
        let result = self.calls.call(call, timeout).await;
        result.map_err(ApiError::from_core)
    }
}
