//! The `Backups` service of `admin.v1`, through which backups read data and restores write it.

use std::time::Duration;

use az::SaturatingAs;
use meridian_core::api::backup::{BackupQuery, BackupRequest, RestoreProgress};
use meridian_core::api::request::{
    ControlRequest, KeyspaceChange, KeyspaceCreate, Query, Read, ReadLevel, ReadResult,
    Response as CoreResponse, ShardRequest,
};
use meridian_core::api::transaction::ViewHandle;
use meridian_core::api::users::UsersRequest;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::users::Permission;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::error::{EffectStatus, Error};
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::backups_server::Backups;
use tonic::{Request, Response, Status};

use super::catalog_change::combine_shards;
use super::keyspace_changes::take_separate;
use super::split_backups::open_backup_view;
use super::{AdminCtx, authorize_operator};
use crate::access::Authorized;
use crate::api_error::ApiError;
use crate::convert::indexes::take_changes;
use crate::convert::keyspace_policy::{self, keyspace_to_wire};
use crate::convert::keyspace_settings::{restored_from_wire, settings_from_wire, settings_to_wire};
use crate::convert::maps::require_whole;
use crate::convert::request_scope::{RequestScope, take_hash_tags_suffix};
use crate::convert::{backups as convert, view_tokens};
use crate::core_client::{CoreCall, control_call};
use crate::service::AdminService;
use crate::service::keyspace_lookup::find_scope;
use crate::usage::RequestKind;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;

/// Builds one backup request for each shard of a keyspace. Shards for which `build` returns `None`
/// are skipped.
fn shard_requests(
    keyspace: KeyspaceId,
    shards: u16,
    authorized: Authorized,
    build: impl Fn(ShardId) -> Option<BackupRequest>,
) -> Vec<CoreCall> {
    let requests = (0..shards)
        .map(ShardId)
        .filter_map(|shard| Some((shard, build(shard)?)));
    requests
        .map(|(shard, build)| CoreCall {
            kind: RequestKind::Admin,
            keyspace,
            shard,
            request: ShardRequest::Backup(build).into(),
            authorized,
        })
        .collect()
}

/// Builds the call that runs a backup's `query` on the node that holds its shard of `view`.
pub(super) fn view_read(
    view: &ViewHandle,
    query: BackupQuery,
    authorized: Authorized,
) -> Result<CoreCall, ApiError> {
    let (keyspace, shard) = (view.keyspace, query.shard);
    let read = Read {
        keyspace,
        level: view_tokens::read_level_for(view, shard)?,
        query: Query::BackupDelta(query),
        session: None,
    };
    Ok(CoreCall {
        kind: RequestKind::View,
        keyspace,
        shard,
        request: read.into(),
        authorized,
    })
}

/// Builds the call that runs a backup's query on any replica or mirror of a shard, without a quorum.
fn stale_read(
    keyspace: &Keyspace,
    shard: ShardId,
    request: pb::ChangedRequest,
    authorized: Authorized,
) -> Result<CoreCall, ApiError> {
    if !request.view.is_empty() || request.since.is_some() || shard.0 >= keyspace.shards {
        let message = "a request with `stale` must name a shard of the keyspace, and must not set `view` or `since`";
        return Err(ApiError::invalid("INVALID_ARGUMENT", message));
    }
    let query = Query::BackupDelta(convert::changed_from_wire(shard, request)?);
    let read = Read {
        keyspace: keyspace.id,
        level: ReadLevel::Eventual,
        query,
        session: None,
    };
    Ok(CoreCall {
        kind: RequestKind::View,
        keyspace: keyspace.id,
        shard,
        request: read.into(),
        authorized,
    })
}

/// Rejects a backup that would record the wrong sharding, because a restore would misplace its keys.
fn check_hash_tags_expected(scope: &RequestScope<'_>, is_expected: bool) -> Result<(), ApiError> {
    let name = &scope.keyspace.name;
    let message = match (
        scope.catalog.sharding(scope.keyspace).has_hash_tags,
        is_expected,
    ) {
        (true, false) => format!(
            "keyspace {name} has hash tags, which this client cannot back up; use a current kv"
        ),
        (false, true) => format!("keyspace {name} has no hash tags, but the request expects them"),
        (true, true) | (false, false) => return Ok(()),
    };
    Err(ApiError::invalid("INVALID_ARGUMENT", message))
}

impl AdminService {
    async fn read_changed_page(
        &self,
        request: pb::ChangedRequest,
        expects_hash_tags: bool,
        (authorized, timeout): AdminCtx,
    ) -> Result<pb::ChangedResponse, ApiError> {
        let (catalog, accepts_large_maps) = (self.calls.cluster.catalog(), request.large_maps);
        let scope = find_scope(&self.calls, &catalog, &request.keyspace)?;
        check_hash_tags_expected(&scope, expects_hash_tags)?;
        let shard = ShardId(request.shard.saturating_as::<u16>());
        let call = if request.stale {
            stale_read(scope.keyspace, shard, request, authorized)?
        } else {
            let view = open_backup_view(&scope, &request.view)?;
            let query = convert::changed_from_wire(shard, request)?;
            self.check_shard_count_known(&scope, &view, &query, (authorized, timeout))
                .await?;
            view_read(&view, query, authorized)?
        };
        let CoreResponse::Read(mut result) = self
            .calls
            .call(call, timeout)
            .await
            .map_err(ApiError::from_core)?
        else {
            return Err(ApiError::unexpected_response());
        };
        if let ReadResult::Mirrored(inner, _) = result {
            result = *inner;
        }
        let ReadResult::BackupDelta(page) = result else {
            return Err(ApiError::unexpected_response());
        };
        if !accepts_large_maps {
            page.keys.iter().try_for_each(|entry| {
                if let Some(kind) = entry.set.map().and_then(meridian_causal::Map::kind) {
                    let message = format!(
                        "key {} is a {}, which this client cannot back up; use a current kv",
                        entry.key.escape_ascii(),
                        kind.name()
                    );
                    return Err(ApiError::invalid("WRONG_TYPE", message));
                }
                require_whole(&entry.key, entry.set.map(), EffectStatus::None)
            })?;
        }
        Ok(convert::page_to_wire(&catalog, *page))
    }

    /// Sends the requests to their shards, and returns the first error if any of them fails.
    async fn send_to_shards(
        &self,
        requests: Vec<CoreCall>,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        combine_shards(self.calls.call_all(requests, timeout).await)
    }

    fn keyspace_shards(&self, name: &str) -> Result<(KeyspaceId, u16), ApiError> {
        let catalog = self.calls.cluster.catalog();
        let scope = find_scope(&self.calls, &catalog, name)?;
        Ok((scope.keyspace.id, scope.keyspace.shards))
    }

    async fn begin_restore(
        &self,
        mut request: pb::RestoreBeginRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<pb::RestoreBeginResponse, ApiError> {
        let has_hash_tags = take_hash_tags_suffix(&mut request.name);
        let mut indexes = take_changes(&mut request.backed_up_settings)?;
        indexes.extend(take_changes(&mut request.settings)?);
        let catalog = self.calls.cluster.catalog();
        let requested = settings_from_wire(
            &catalog,
            ConflictPolicy::default(),
            request.policy.as_ref(),
            &request.settings,
        )?;
        let restored = restored_from_wire(&catalog, &request.backed_up_settings)?;
        let mut settings: KeyspaceSettings =
            restored.specified().chain(requested.specified()).collect();
        let deferred = take_separate(&mut settings, catalog.level);

        let shards = Some(request.shards).filter(|shards| *shards > 0);
        let epoch = request.policy.as_ref().map_or(0, |policy| policy.epoch);
        let mut policy = keyspace_policy::from_wire(&catalog, "", request.policy)?;
        policy.epoch = epoch;
        let create = KeyspaceCreate {
            name: request.name,
            shards: shards.map(SaturatingAs::saturating_as::<u16>),
            policy,
            local_zone: self.calls.cluster.local.zone,
        };

        if request.deny_unknown_names {
            self.apply_user_change(UsersRequest::DenyUnknownNames, (authorized, timeout))
                .await?;
        }

        let begin = KeyspaceChange::restore(create)
            .with_settings(settings)
            .with_indexes(indexes)
            .with_hash_tags(has_hash_tags);
        let result = self.calls.call(control_call(begin, authorized), timeout);
        let CoreResponse::KeyspaceCreated(id) = result.await.map_err(ApiError::from_core)? else {
            return Err(ApiError::unexpected_response());
        };
        let is_applied = |catalog: &Catalog| catalog.keyspaces.contains_key(&id);
        let catalog = self.await_catalog(timeout, is_applied).await?;
        let created = catalog
            .keyspaces
            .get(&id)
            .ok_or_else(ApiError::unexpected_response)?;
        let encoded = keyspace_to_wire(&catalog, created);
        Ok(pb::RestoreBeginResponse {
            keyspace: u64::from(id.0),
            shards: encoded.shards,
            policy: encoded.policy,
            deferred_settings: settings_to_wire(&catalog, deferred),
        })
    }

    /// Authorizes a request that carries keys for the hidden keyspace with the id `keyspace`.
    fn authorize_load<T>(&self, request: &Request<T>, keyspace: u64) -> Result<AdminCtx, Status> {
        let (ctx, catalog) = (authorize_operator(request)?, self.calls.cluster.catalog());
        if let Some(keyspace) = catalog.keyspaces.get(&KeyspaceId(keyspace.saturating_as())) {
            crate::service::permissions_of(request)
                .check_route(keyspace)
                .map_err(to_status)?;
        }
        Ok(ctx)
    }

    async fn write_restored(
        &self,
        request: pb::RestoreWriteRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<RestoreProgress, ApiError> {
        let restored = convert::restored_from_wire(&self.calls.cluster.catalog(), request)?;
        let call = CoreCall {
            kind: RequestKind::Admin,
            keyspace: restored.keyspace,
            shard: restored.shard,
            request: ShardRequest::Backup(BackupRequest::RestoreWrite(Box::new(restored))).into(),
            authorized,
        };
        match self.calls.call(call, timeout).await {
            Ok(CoreResponse::Backup(received)) => Ok(received),
            Ok(_) => Err(ApiError::unexpected_response()),
            Err(error) => Err(ApiError::from_core(error)),
        }
    }

    async fn load_restored(
        &self,
        request: pb::RestoreLoadRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<pb::RestoreLoadResponse, ApiError> {
        let catalog = self.calls.cluster.catalog();

        // A page has thousands of versions, and would delay the other calls of this thread.
        let convert = move || convert::restore_page_from_wire(&catalog, request);
        let page = tokio::task::spawn_blocking(convert).await;
        let page = page.map_err(|_panic| ApiError::unexpected_response())??;

        let call = CoreCall {
            kind: RequestKind::Admin,
            keyspace: page.keyspace,
            shard: page.shard,
            request: ShardRequest::Backup(BackupRequest::RestoreLoad(Box::new(page))).into(),
            authorized,
        };
        match self.calls.call(call, timeout).await {
            Ok(CoreResponse::RestoreLoaded(progress)) => Ok(pb::RestoreLoadResponse {
                received: progress.received,
                loaded: progress.loaded,
            }),
            Ok(_) => Err(ApiError::unexpected_response()),
            Err(error) => Err(ApiError::from_core(error)),
        }
    }

    /// Completes or abandons a restore. Returns once this node's copy of the cluster metadata has
    /// the change, so that the next request to this node sees it.
    async fn end_restore(
        &self,
        request: pb::RestoreEndRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<pb::RestoreEndResponse, ApiError> {
        let (id, give_up) = (
            convert::keyspace_id_from_wire(request.keyspace)?,
            request.give_up,
        );
        let end = ControlRequest::RestoreEnd {
            keyspace: id,
            abort: give_up,
        };
        let result = self
            .calls
            .call(control_call(end, authorized), timeout)
            .await;
        match result {
            // This is a retry: an earlier attempt removed the keyspace, but its response was lost.
            Err(Error::KeyspaceNotFound) if give_up => {}
            result => {
                result.map_err(ApiError::from_core)?;
            }
        }
        let is_applied = |catalog: &Catalog| {
            let found = catalog.keyspaces.get(&id);
            found.map_or(give_up, Keyspace::is_open)
        };
        let catalog = self.await_catalog(timeout, is_applied).await?;
        let open = catalog.keyspaces.get(&id);
        Ok(pb::RestoreEndResponse {
            keyspace: open.map(|open| keyspace_to_wire(&catalog, open)),
        })
    }
}

fn to_status(error: ApiError) -> Status {
    error.to_status()
}

fn to_response<T>(result: Result<T, ApiError>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(to_status)
}

#[tonic::async_trait]
impl Backups for AdminService {
    async fn changed(
        &self,
        mut request: Request<pb::ChangedRequest>,
    ) -> Result<Response<pb::ChangedResponse>, Status> {
        let expects_hash_tags = take_hash_tags_suffix(&mut request.get_mut().keyspace);
        let ctx =
            self.authorize_keyspace(&request, Permission::Read, &request.get_ref().keyspace)?;
        to_response(
            self.read_changed_page(request.into_inner(), expects_hash_tags, ctx)
                .await,
        )
    }

    async fn backup_begin(
        &self,
        request: Request<pb::BackupBeginRequest>,
    ) -> Result<Response<pb::BackupBeginResponse>, Status> {
        let (authorized, timeout) =
            self.authorize_keyspace(&request, Permission::Read, &request.get_ref().keyspace)?;
        let target = self.keyspace_shards(&request.into_inner().keyspace);
        let (keyspace, shards) = target.map_err(to_status)?;
        let requests = shard_requests(keyspace, shards, authorized, |shard| {
            Some(BackupRequest::Started { keyspace, shard })
        });
        let result = self.send_to_shards(requests, timeout).await;
        to_response(result.map(|()| pb::BackupBeginResponse {}))
    }

    async fn backup_done(
        &self,
        request: Request<pb::BackupDoneRequest>,
    ) -> Result<Response<pb::BackupDoneResponse>, Status> {
        let (authorized, timeout) =
            self.authorize_keyspace(&request, Permission::Read, &request.get_ref().keyspace)?;
        let request = request.into_inner();
        let target = self.keyspace_shards(&request.keyspace);
        let (keyspace, shards) = target.map_err(to_status)?;
        let requests = shard_requests(keyspace, shards, authorized, |shard| {
            let position = request.places.get(usize::from(shard.0))?;
            Some(BackupRequest::Completed {
                keyspace,
                shard,
                position: convert::log_position_from_wire(*position),
                cut_ms: request.cut_time_ms,
            })
        });
        let result = self.send_to_shards(requests, timeout).await;
        to_response(result.map(|()| pb::BackupDoneResponse {}))
    }

    async fn restore_begin(
        &self,
        request: Request<pb::RestoreBeginRequest>,
    ) -> Result<Response<pb::RestoreBeginResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        to_response(self.begin_restore(request.into_inner(), ctx).await)
    }

    async fn restore_write(
        &self,
        request: Request<pb::RestoreWriteRequest>,
    ) -> Result<Response<pb::RestoreWriteResponse>, Status> {
        let ctx = self.authorize_load(&request, request.get_ref().keyspace)?;
        let received = self.write_restored(request.into_inner(), ctx).await;
        to_response(received.map(|received| pb::RestoreWriteResponse {
            received: received.through,
            op_floor_ms: received.op_floor_ms,
        }))
    }

    async fn restore_load(
        &self,
        request: Request<pb::RestoreLoadRequest>,
    ) -> Result<Response<pb::RestoreLoadResponse>, Status> {
        let ctx = self.authorize_load(&request, request.get_ref().keyspace)?;
        to_response(self.load_restored(request.into_inner(), ctx).await)
    }

    async fn restore_end(
        &self,
        request: Request<pb::RestoreEndRequest>,
    ) -> Result<Response<pb::RestoreEndResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        to_response(self.end_restore(request.into_inner(), ctx).await)
    }
}
