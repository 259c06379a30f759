//! Serves transactions, checks of their conditions, and the opening and closing of views.

use std::time::Duration;

use az::SaturatingAs;
use meridian_core::api::request::{LocalRequest, ReadResult, Request, Response};
use meridian_core::catalog::users::Permission;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::limits::VIEW_MS_MAX;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::dispatch::{ShardOp, WireResponse};
use crate::access::{Authorized, ProtectedResource};
use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::convert::transactions::ShardComparisons;
use crate::convert::view_tokens;
use crate::core_client::CoreCall;
use crate::service::keyspace_lookup::find_scope;
use crate::service::{CallContext, KvService};
use crate::usage::RequestKind;

/// The index of the core that receives all requests to close a view. It notifies the other cores.
const CLOSING_CORE: usize = 0;

/// Builds the request that checks whether a transaction's conditions on one shard hold.
pub(super) fn validation_call(
    scope: &RequestScope<'_>,
    part: ShardComparisons,
) -> Result<CoreCall, ApiError> {
    let prepared = scope.prepare_validation(part)?;
    Ok(CoreCall {
        kind: RequestKind::Validate,
        keyspace: scope.keyspace.id,
        shard: prepared.shard,
        request: prepared.request.into(),
        authorized: prepared.authorized,
    })
}

impl KvService {
    /// Sends each shard its request to check a transaction's conditions, and returns whether all
    /// conditions hold.
    pub(super) async fn validate_shards(
        &self,
        requests: Vec<CoreCall>,
        timeout: Duration,
    ) -> Result<bool, ApiError> {
        let mut all = true;
        let keyspaces: Vec<KeyspaceId> = requests.iter().map(|call| call.keyspace).collect();
        let results = self.calls.call_all(requests, timeout).await;
        let catalog = self.calls.cluster.catalog();
        for (keyspace, result) in keyspaces.into_iter().zip(results) {
            let Response::Read(ReadResult::Validated(holds)) =
                result.map_err(|error| self.operation_error(error, &catalog, keyspace))?
            else {
                return Err(ApiError::unexpected_response());
            };
            all &= holds;
        }
        Ok(all)
    }

    /// Executes a transaction that a client sent as a single unary request, with its conditions and
    /// its operations.
    pub(super) async fn transact_once(
        &self,
        keyspace: &str,
        transact: kv::Transact,
        ctx: CallContext<'_>,
    ) -> Result<kv::TransactResponse, ApiError> {
        let ops = vec![ShardOp::Client(Operation::Transact(transact))];
        let mut results = self.execute_batch(keyspace, ops, ctx).await?;
        match results.pop() {
            Some(Ok(WireResponse::Transact(response))) => Ok(response),
            Some(Ok(WireResponse::Get(_) | WireResponse::Write(_) | WireResponse::Validate(_))) => {
                Err(ApiError::unexpected_response())
            }
            Some(Err(error)) => Err(error),
            None => Err(ApiError::no_response(None)),
        }
    }

    /// Opens a view of a keyspace. The node's replica threads take turns coordinating new views.
    pub(in crate::service) async fn open_view(
        &self,
        keyspace: &str,
        forward: bool,
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
    ) -> Result<kv::ViewOpenResponse, ApiError> {
        self.admit()?;
        let catalog = self.calls.cluster.catalog();
        let scope = find_scope(&self.calls, &catalog, keyspace)?;
        let authorized =
            permissions.authorize(Permission::Read, ProtectedResource::AnyKey(scope.keyspace))?;
        let keyspace = scope.keyspace.id;
        let call = view_call(
            keyspace,
            Request::Local(LocalRequest::ViewOpen { keyspace }),
            authorized,
        )
        .with_forwarding(forward);
        let core = self.calls.next_core();
        let result = self.calls.call_core(core, call, timeout).await;
        let Response::ViewOpened(view) = result.map_err(ApiError::from_core)? else {
            return Err(ApiError::unexpected_response());
        };
        Ok(kv::ViewOpenResponse {
            view: view_tokens::seal(&catalog, &view),
            open_ms_max: VIEW_MS_MAX.saturating_as::<u32>(),
            served_by: Some(self.calls.cluster.local.served_by()),
            stamp_ms: scope.times.stamp_ms,
        })
    }

    /// Closes a view on all nodes that hold it.
    pub(super) async fn close_view(
        &self,
        token: &[u8],
        CallContext {
            permissions,
            timeout,
        }: CallContext<'_>,
    ) -> Result<(), ApiError> {
        let catalog = self.calls.cluster.catalog();
        let view = view_tokens::open(&catalog, token)?;
        let authorized = match catalog.keyspaces.get(&view.keyspace) {
            Some(keyspace) => {
                permissions.authorize(Permission::Read, ProtectedResource::AnyKey(keyspace))?
            }
            // The keyspace has been deleted, so the rest of the view is cleaned up without a
            // request.
            None => return Ok(()),
        };
        let call = view_call(
            view.keyspace,
            Request::Local(LocalRequest::ViewClose { view }),
            authorized,
        );
        let result = self.calls.call_core(CLOSING_CORE, call, timeout).await;
        let Response::ViewClosed = result.map_err(ApiError::from_core)? else {
            return Err(ApiError::unexpected_response());
        };
        Ok(())
    }
}

fn view_call(keyspace: KeyspaceId, request: Request, authorized: Authorized) -> CoreCall {
    CoreCall {
        kind: RequestKind::View,
        keyspace,
        shard: ShardId(0),
        request: request.into(),
        authorized,
    }
}
