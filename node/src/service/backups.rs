//! The `Backups` service of `admin.v1`, through which backups read data and restores write it.

use std::time::Duration;

use meridian_core::api::backup::{BackupAsk, Received};
use meridian_core::api::request::{
    Answer, KeyspaceAsk, KeyspaceConflicts, KeyspaceCreate, Query, Read, Request as CoreRequest,
    Response as CoreResponse,
};
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::level::Level;
use meridian_core::catalog::users::Right;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::error::Error;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::backups_server::Backups;
use tonic::{Request, Response, Status};

use super::AdminService;
use super::admin::{By, by_operator, control};
use crate::access::Verdict;
use crate::calls::Ask;
use crate::convert::Failure;
use crate::convert::backups as convert;
use crate::convert::policy::{self, keyspace_to_wire};
use crate::convert::scope::Scope;
use crate::convert::views;
use crate::cores::Kind;

/// Builds one backup request for each shard of a keyspace. Shards for which `build` returns `None`
/// are skipped.
fn of_shards(
    keyspace: KeyspaceId,
    shards: u16,
    verdict: Verdict,
    ask: impl Fn(ShardId) -> Option<BackupAsk>,
) -> Vec<Ask> {
    let asks = (0..shards)
        .map(ShardId)
        .filter_map(|shard| Some((shard, ask(shard)?)));
    asks.map(|(shard, ask)| Ask {
        kind: Kind::Admin,
        keyspace,
        shard,
        request: CoreRequest::Backup(ask),
        verdict,
    })
    .collect()
}

/// Builds the request that starts a restore.
///
/// Nodes of earlier releases cannot restore into a last-writer-wins keyspace. While the feature
/// level allows such nodes, the keyspace is created with the default conflict policy, and the
/// response reports that policy. The restoring client then sets the requested policy once the
/// keyspace has its final name.
fn begin_ask(level: Level, create: KeyspaceCreate, conflicts: Conflicts) -> CoreRequest {
    if conflicts == Conflicts::default() || level < Level::AGREED_TIME {
        return CoreRequest::Backup(BackupAsk::RestoreBegin(Box::new(create)));
    }
    CoreRequest::Conflicts(Box::new(KeyspaceConflicts {
        name: create.name.clone(),
        conflicts,
        with: Some(KeyspaceAsk::Restore(create)),
    }))
}

impl AdminService {
    async fn changed_page(
        &self,
        request: pb::ChangedRequest,
        (verdict, timeout): By,
    ) -> Result<pb::ChangedResponse, Failure> {
        let catalog = self.calls.shared.catalog();
        let scope = Scope::find(
            &catalog,
            &request.keyspace,
            self.calls.shared.zone,
            self.calls.shared.clock.times(),
        )?;
        let view = scope.view(&request.view)?;
        let shard = ShardId(u16::try_from(request.shard).unwrap_or(u16::MAX));
        let level = views::level_of(&view, shard)?;
        let read = Read {
            keyspace: scope.keyspace.id,
            level,
            query: Query::Changed(convert::changed_from_wire(shard, request)?),
            session: None,
        };
        let ask = Ask {
            kind: Kind::View,
            keyspace: scope.keyspace.id,
            shard,
            request: CoreRequest::Read(read),
            verdict,
        };
        let answer = self.calls.ask_one(ask, timeout).await;
        let answer = answer.map_err(Failure::from_core)?;
        let CoreResponse::Read(Answer::Changed(page)) = answer else {
            return Err(Failure::unexpected_answer());
        };
        Ok(convert::page_to_wire(&catalog, *page))
    }

    /// Sends the requests to their shards, and returns the first error if any of them fails.
    async fn tell_shards(&self, asks: Vec<Ask>, timeout: Duration) -> Result<(), Failure> {
        for answer in self.calls.ask(asks, timeout).await {
            answer.map_err(Failure::from_core)?;
        }
        Ok(())
    }

    fn shards_of(&self, name: &str) -> Result<(KeyspaceId, u16), Failure> {
        let catalog = self.calls.shared.catalog();
        let scope = Scope::find(
            &catalog,
            name,
            self.calls.shared.zone,
            self.calls.shared.clock.times(),
        )?;
        Ok((scope.keyspace.id, scope.keyspace.shards))
    }

    async fn begin_restore(
        &self,
        request: pb::RestoreBeginRequest,
        (verdict, timeout): By,
    ) -> Result<pb::RestoreBeginResponse, Failure> {
        let catalog = self.calls.shared.catalog();
        let conflicts = policy::conflicts_from_wire(Conflicts::default(), request.policy.as_ref())?;
        let shards = Some(request.shards).filter(|shards| *shards > 0);
        let create = KeyspaceCreate {
            name: request.name,
            shards: shards.map(|shards| u16::try_from(shards).unwrap_or(u16::MAX)),
            policy: policy::from_wire(&catalog, "", request.policy)?,
            near: self.calls.shared.zone,
        };
        let ask = begin_ask(catalog.level, create, conflicts.unwrap_or_default());
        let answer = self.calls.ask_one(control(ask, verdict), timeout);
        let CoreResponse::KeyspaceCreated(id) = answer.await.map_err(Failure::from_core)? else {
            return Err(Failure::unexpected_answer());
        };
        let has = |catalog: &Catalog| catalog.keyspaces.contains_key(&id);
        let catalog = self.await_catalog(timeout, has).await?;
        let made = catalog
            .keyspaces
            .get(&id)
            .ok_or_else(Failure::unexpected_answer)?;
        let told = keyspace_to_wire(&catalog, made);
        Ok(pb::RestoreBeginResponse {
            keyspace: u64::from(id.0),
            shards: told.shards,
            policy: told.policy,
        })
    }

    async fn write_restored(
        &self,
        request: pb::RestoreWriteRequest,
        (verdict, timeout): By,
    ) -> Result<Received, Failure> {
        let restored = convert::restored_from_wire(&self.calls.shared.catalog(), request)?;
        let ask = Ask {
            kind: Kind::Admin,
            keyspace: restored.keyspace,
            shard: restored.shard,
            request: CoreRequest::Backup(BackupAsk::RestoreWrite(Box::new(restored))),
            verdict,
        };
        match self.calls.ask_one(ask, timeout).await {
            Ok(CoreResponse::Backup(received)) => Ok(received),
            Ok(_) => Err(Failure::unexpected_answer()),
            Err(error) => Err(Failure::from_core(error)),
        }
    }

    /// Completes or abandons a restore. Returns once this node's catalog has the change, so that
    /// the next request to this node sees it.
    async fn end_restore(
        &self,
        request: pb::RestoreEndRequest,
        (verdict, timeout): By,
    ) -> Result<pb::RestoreEndResponse, Failure> {
        let (id, give_up) = (convert::keyspace_of(request.keyspace)?, request.give_up);
        let ask = BackupAsk::RestoreEnd {
            keyspace: id,
            give_up,
        };
        let answer = self
            .calls
            .ask_one(control(CoreRequest::Backup(ask), verdict), timeout)
            .await;
        match answer {
            // This is a retry: an earlier attempt removed the keyspace, but its response was lost.
            Err(Error::KeyspaceNotFound) if give_up => {}
            answer => {
                answer.map_err(Failure::from_core)?;
            }
        }
        let done = |catalog: &Catalog| {
            let found = catalog.keyspaces.get(&id);
            found.map_or(give_up, Keyspace::is_open)
        };
        let catalog = self.await_catalog(timeout, done).await?;
        let open = catalog.keyspaces.get(&id);
        Ok(pb::RestoreEndResponse {
            keyspace: open.map(|open| keyspace_to_wire(&catalog, open)),
        })
    }
}

fn status(failure: Failure) -> Status {
    failure.to_status()
}

fn told<T>(answer: Result<T, Failure>) -> Result<Response<T>, Status> {
    answer.map(Response::new).map_err(status)
}

#[tonic::async_trait]
impl Backups for AdminService {
    async fn changed(
        &self,
        request: Request<pb::ChangedRequest>,
    ) -> Result<Response<pb::ChangedResponse>, Status> {
        let by = self.by_right(&request, Right::Read, &request.get_ref().keyspace)?;
        told(self.changed_page(request.into_inner(), by).await)
    }

    async fn backup_begin(
        &self,
        request: Request<pb::BackupBeginRequest>,
    ) -> Result<Response<pb::BackupBeginResponse>, Status> {
        let (verdict, timeout) =
            self.by_right(&request, Right::Read, &request.get_ref().keyspace)?;
        let of = self.shards_of(&request.into_inner().keyspace);
        let (keyspace, shards) = of.map_err(status)?;
        let asks = of_shards(keyspace, shards, verdict, |shard| {
            Some(BackupAsk::Begins { keyspace, shard })
        });
        let done = self.tell_shards(asks, timeout).await;
        told(done.map(|()| pb::BackupBeginResponse {}))
    }

    async fn backup_done(
        &self,
        request: Request<pb::BackupDoneRequest>,
    ) -> Result<Response<pb::BackupDoneResponse>, Status> {
        let (verdict, timeout) =
            self.by_right(&request, Right::Read, &request.get_ref().keyspace)?;
        let request = request.into_inner();
        let of = self.shards_of(&request.keyspace);
        let (keyspace, shards) = of.map_err(status)?;
        let asks = of_shards(keyspace, shards, verdict, |shard| {
            let place = request.places.get(usize::from(shard.0))?;
            Some(BackupAsk::Whole {
                keyspace,
                shard,
                place: convert::place_from_wire(*place),
                cut_ms: request.cut_time_ms,
            })
        });
        let done = self.tell_shards(asks, timeout).await;
        told(done.map(|()| pb::BackupDoneResponse {}))
    }

    async fn restore_begin(
        &self,
        request: Request<pb::RestoreBeginRequest>,
    ) -> Result<Response<pb::RestoreBeginResponse>, Status> {
        let by = by_operator(&request)?;
        told(self.begin_restore(request.into_inner(), by).await)
    }

    async fn restore_write(
        &self,
        request: Request<pb::RestoreWriteRequest>,
    ) -> Result<Response<pb::RestoreWriteResponse>, Status> {
        let by = by_operator(&request)?;
        let received = self.write_restored(request.into_inner(), by).await;
        told(received.map(|received| pb::RestoreWriteResponse {
            received: received.through,
            op_floor_ms: received.op_floor_ms,
        }))
    }

    async fn restore_end(
        &self,
        request: Request<pb::RestoreEndRequest>,
    ) -> Result<Response<pb::RestoreEndResponse>, Status> {
        let by = by_operator(&request)?;
        told(self.end_restore(request.into_inner(), by).await)
    }
}
