//! The admin API: the services of `admin.v1`, which operators call.
//!
//! This file implements the `Admin` service and the helpers that all admin services share. The
//! `Admin` RPCs delegate to `status`, `peer_status`, `mirrors`, `recovered_writes`, `unlock` and
//! `faults`. The other services are in `nodes`, `users` and `backups`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{
    AlterAsk, KeyspaceAlter, KeyspaceAsk, KeyspaceConflicts, KeyspaceCreate,
    Request as CoreRequest, Response as CoreResponse,
};
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::users::Right;
use meridian_core::catalog::{Catalog, PolicyChange};
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::admin_server::Admin;
use prost::Message as _;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::attempts::Attempts;
use super::size::Page;
use super::{AdminService, deadline, rights};
use crate::access::{Bearer, Verdict, What};
use crate::calls::Ask;
use crate::connections::Remote;
use crate::convert::Failure;
use crate::convert::policy::{self, keyspace_to_wire, keyspaces_to_wire};
use crate::cores::Kind;
use crate::limits::PAGE_BYTES_MAX;

/// Timeout of a call that does not specify one. It is long because a digest reads all data.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout of one attempt to alter a keyspace, after which the request is sent again.
const ALTER_TRY: Duration = Duration::from_secs(2);

/// Delay between two attempts to alter a keyspace.
const ALTER_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn timeout_of(metadata: &MetadataMap) -> Duration {
    deadline::of_call(metadata, TIMEOUT)
}

/// Returns the requested duration of an injected fault in milliseconds. 0 means that the fault does
/// not expire.
fn fault_for_ms(metadata: &MetadataMap) -> u64 {
    let told = metadata.get(meridian_proto::FAULT_FOR_MS_KEY);
    let told = told.and_then(|value| value.to_str().ok()?.parse().ok());
    told.unwrap_or(0)
}

fn status(failure: Failure) -> Status {
    failure.to_status()
}

/// The context of an admin call: the proof that it is authorized, and its timeout.
pub(super) type By = (Verdict, Duration);

/// Checks that the caller has admin permission on the whole cluster.
pub(super) fn by_operator<T>(request: &Request<T>) -> Result<By, Status> {
    let verdict = rights(request).judge(Right::Admin, What::Everything);
    Ok((verdict.map_err(status)?, timeout_of(request.metadata())))
}

impl AdminService {
    async fn create(
        &self,
        request: pb::KeyspaceCreateRequest,
        (verdict, timeout): By,
    ) -> Result<pb::Keyspace, Failure> {
        let conflicts = policy::conflicts_from_wire(Conflicts::default(), request.policy.as_ref())?;
        let policy =
            policy::from_wire(&self.calls.shared.catalog(), &request.mode, request.policy)?;
        let shards = match request.shards {
            0 => None,
            shards => Some(u16::try_from(shards).unwrap_or(u16::MAX)),
        };
        let name = request.name.clone();
        let create = KeyspaceCreate {
            name: request.name,
            shards,
            policy,
            near: self.calls.shared.zone,
        };
        // Use `KeyspaceCreate` whenever possible, because nodes of earlier releases do not support
        // `Conflicts` requests.
        let create = match conflicts.filter(|conflicts| *conflicts != Conflicts::default()) {
            Some(conflicts) => CoreRequest::Conflicts(Box::new(KeyspaceConflicts {
                name,
                conflicts,
                with: Some(KeyspaceAsk::Create(create)),
            })),
            None => CoreRequest::KeyspaceCreate(Box::new(create)),
        };
        match self
            .calls
            .ask_one(control(create, verdict), timeout)
            .await
            .map_err(Failure::from_core)?
        {
            CoreResponse::KeyspaceCreated(id) => self.known(id, timeout).await,
            CoreResponse::KeyspaceDeleted(_)
            | CoreResponse::KeyspaceAltered { .. }
            | CoreResponse::Written(_)
            | CoreResponse::Read(_)
            | CoreResponse::Lag(_)
            | CoreResponse::Groups(_)
            | CoreResponse::Backup(_)
            | CoreResponse::Copies(_)
            | CoreResponse::Transacted(_)
            | CoreResponse::ViewOpened(_)
            | CoreResponse::ViewClosed
            | CoreResponse::Inner(_)
            | CoreResponse::Counted(..)
            | CoreResponse::LeasesFreed(_)
            | CoreResponse::LeaseHeld(_)
            | CoreResponse::LeaseEnded
            | CoreResponse::Mirror(_)
            | CoreResponse::NodeChanged(_)
            | CoreResponse::ZoneAdded(_)
            | CoreResponse::UsersChanged(_)
            | CoreResponse::MirrorShown(_) => Err(Failure::unexpected_answer()),
        }
    }

    async fn alter(
        &self,
        request: pb::KeyspaceAlterRequest,
        (verdict, timeout): By,
    ) -> Result<pb::Keyspace, Failure> {
        let catalog = self.calls.shared.catalog();
        let policy = request.policy.clone();
        let alter = KeyspaceAlter {
            ask: policy::ask_from_wire(&catalog, &request)?,
            name: request.name,
            near: self.calls.shared.zone,
        };
        let keyspace = catalog.keyspace_named(&alter.name);
        let now = keyspace.map(|keyspace| catalog.conflicts_of(keyspace));
        let now = now.unwrap_or_default();
        let conflicts = policy::conflicts_from_wire(now, policy.as_ref())?;
        let answer = self.ask_alter(&alter, conflicts, (verdict, timeout));
        match answer.await? {
            CoreResponse::KeyspaceAltered {
                keyspace,
                successor,
            } => {
                let known = successor.unwrap_or(keyspace);
                let seen = self.known(known, timeout).await?;
                let shown = |catalog: &Catalog| {
                    let named = catalog.keyspace_named(&alter.name);
                    let shows = named.map(|named| catalog.conflicts_of(named));
                    conflicts.is_none_or(|wanted| shows.is_none_or(|shows| shows == wanted))
                };
                let catalog = self.await_catalog(timeout, shown).await?;
                let named = catalog.keyspace_named(&alter.name);
                Ok(named.map_or(seen, |named| keyspace_to_wire(&catalog, named)))
            }
            CoreResponse::KeyspaceCreated(_)
            | CoreResponse::KeyspaceDeleted(_)
            | CoreResponse::Written(_)
            | CoreResponse::Read(_)
            | CoreResponse::Lag(_)
            | CoreResponse::Groups(_)
            | CoreResponse::Backup(_)
            | CoreResponse::Copies(_)
            | CoreResponse::Transacted(_)
            | CoreResponse::ViewOpened(_)
            | CoreResponse::ViewClosed
            | CoreResponse::Inner(_)
            | CoreResponse::Counted(..)
            | CoreResponse::LeasesFreed(_)
            | CoreResponse::LeaseHeld(_)
            | CoreResponse::LeaseEnded
            | CoreResponse::Mirror(_)
            | CoreResponse::NodeChanged(_)
            | CoreResponse::ZoneAdded(_)
            | CoreResponse::UsersChanged(_)
            | CoreResponse::MirrorShown(_) => Err(Failure::unexpected_answer()),
        }
    }

    /// Sends an alter request to the control group, and retries until it gets a result or the
    /// timeout expires.
    ///
    /// The control group's leader may have been lost in the very failure that the alter responds
    /// to. Retrying is safe because the request is idempotent.
    async fn ask_alter(
        &self,
        alter: &KeyspaceAlter,
        conflicts: Option<Conflicts>,
        (verdict, timeout): By,
    ) -> Result<CoreResponse, Failure> {
        let until = Instant::now() + timeout;
        let mut attempts = Attempts::default();
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let changes = alter.ask != AlterAsk::Change(PolicyChange::default());
            let request = match conflicts {
                Some(conflicts) => CoreRequest::Conflicts(Box::new(KeyspaceConflicts {
                    name: alter.name.clone(),
                    conflicts,
                    with: changes.then(|| KeyspaceAsk::Alter(alter.clone())),
                })),
                None => CoreRequest::KeyspaceAlter(Box::new(alter.clone())),
            };
            let ask = control(request, verdict);
            let answer = self.calls.ask_one(ask, left.min(ALTER_TRY)).await;
            match answer.map_err(|error| attempts.record(error)) {
                Err(Error::DeadlineExceeded { .. } | Error::NotLeader { .. } | Error::NoQuorum)
                    if left > ALTER_TRY =>
                {
                    tokio::time::sleep(ALTER_PAUSE).await;
                }
                answer => return answer.map_err(Failure::from_core),
            }
        }
    }

    /// Waits until this node's catalog contains the keyspace, and returns it. The next request to
    /// this node is then certain to find the keyspace.
    async fn known(&self, id: KeyspaceId, timeout: Duration) -> Result<pb::Keyspace, Failure> {
        let has = |catalog: &Catalog| catalog.keyspaces.contains_key(&id);
        let catalog = self.await_catalog(timeout, has).await?;
        let keyspace = catalog.keyspaces.get(&id);
        let keyspace = keyspace.map(|keyspace| keyspace_to_wire(&catalog, keyspace));
        keyspace.ok_or_else(Failure::unexpected_answer)
    }

    /// Waits until a committed change has reached this node's catalog, as determined by
    /// `is_applied`, and returns that catalog.
    pub(super) async fn await_catalog(
        &self,
        timeout: Duration,
        has: impl Fn(&Catalog) -> bool,
    ) -> Result<Arc<Catalog>, Failure> {
        let mut catalogs = self.calls.shared.watch_catalog();
        let here = catalogs.wait_for(|catalog| has(catalog));
        match tokio::time::timeout(timeout, here).await {
            Ok(Ok(catalog)) => Ok(Arc::clone(&catalog)),
            Ok(Err(_)) | Err(_) => Err(Failure::from_core(Error::DeadlineExceeded {
                effect: meridian_core::error::EffectOf::Applied,
            })),
        }
    }

    /// Raises the cluster's feature level, and returns the new level once this node's catalog has
    /// it.
    async fn finish_upgrade(&self, (verdict, timeout): By) -> Result<u32, Failure> {
        let ask = control(CoreRequest::UpgradeFinish, verdict);
        let answer = self.calls.ask_one(ask, timeout).await;
        answer.map_err(Failure::from_core)?;
        let known = self.calls.shared.announcement.level;
        let risen = self
            .await_catalog(timeout, |catalog| catalog.level >= known)
            .await?;
        Ok(risen.level.0)
    }

    /// Checks that the caller has `permission` on the named keyspace, or on all keyspaces if the
    /// name is empty.
    pub(super) fn by_right<T>(
        &self,
        request: &Request<T>,
        right: Right,
        keyspace: &str,
    ) -> Result<By, Status> {
        let catalog = self.calls.shared.catalog();
        let verdict = rights(request).judge_named(&catalog, right, keyspace);
        Ok((verdict.map_err(status)?, timeout_of(request.metadata())))
    }

    fn topology_now(&self) -> pb::TopologyResponse {
        let shared = &self.calls.shared;
        let catalog = shared.catalog();
        let zone = |id| catalog.zones.get(&id).cloned().unwrap_or_default();
        let leaders = shared.leaders().into_iter().filter_map(|(group, leader)| {
            Some(pb::LeaderHint {
                keyspace: catalog.keyspaces.get(&group.keyspace)?.name.clone(),
                shard: u32::from(group.shard.0),
                zone: zone(group.zone),
                node: catalog.nodes.get(&leader.node)?.name.clone(),
                term: leader.term,
            })
        });
        let mut topology = pb::TopologyResponse {
            cluster: shared.cluster.clone(),
            cluster_id: if catalog.revision > 0 {
                format!("{:032x}", catalog.cluster_id)
            } else {
                String::new()
            },
            zones: zones_to_wire(&catalog),
            nodes: catalog
                .nodes
                .iter()
                .map(|(id, node)| pb::Node {
                    name: node.name.clone(),
                    id: id.0,
                    zone: zone(node.zone),
                    addr: node.addr.clone(),
                    peer_addr: node.peer_addr.clone(),
                    metrics_addr: shared.metrics_addrs.get(&id.0).cloned().unwrap_or_default(),
                    replicas: replicas(&catalog, *id),
                    draining: catalog.members.draining.contains(id),
                    awaited: node.is_awaited(),
                })
                .collect(),
            keyspaces: keyspaces_to_wire(&catalog),
            leaders: Vec::new(),
            zone: shared.zone_name.clone(),
            node: shared.node_name.clone(),
            moving: count(catalog.on_the_move()),
        };
        // Leaders are only hints, so those that do not fit are omitted. A client without a hint
        // sends its request to any node of the zone.
        let mut page = Page::new(PAGE_BYTES_MAX, topology.encoded_len());
        let fitting = leaders.take_while(|hint| page.takes(hint.encoded_len()));
        topology.leaders = fitting.collect();
        topology
    }
}

fn zones_to_wire(catalog: &Catalog) -> Vec<pb::Zone> {
    let states = &catalog.zone_states;
    let name = |zone: &ZoneId| catalog.zones.get(zone).cloned().unwrap_or_default();
    let retiring = |lost: &ZoneId| {
        let retiring = states.retiring.get(lost)?;
        let survivors = catalog.survivors(*lost);
        Some(pb::ZoneRetiring {
            stage: retiring.stage.name().to_owned(),
            waits_for: survivors.difference(&retiring.ready).map(name).collect(),
        })
    };
    let zones = catalog.zones.iter().map(|(zone, name)| pb::Zone {
        name: name.clone(),
        witness: states.witnesses.contains(zone),
        retiring: retiring(zone),
    });
    zones.collect()
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Returns the number of shard replicas, including mirrors, that `node` has or is assigned to
/// receive.
fn replicas(catalog: &Catalog, node: NodeId) -> u32 {
    let groups = catalog.keyspaces.values().flat_map(|found| &found.groups);
    let held = groups.filter(|group| catalog.member_on(group, node, 0).is_some());
    let mirrors = catalog.members.mirrors.values();
    let mirrored = mirrors.map(|mirror| mirror.shards_on(node));
    count(held.count().saturating_add(mirrored.sum()))
}

pub(super) fn control(request: CoreRequest, verdict: Verdict) -> Ask {
    Ask {
        kind: Kind::Admin,
        keyspace: KeyspaceId::CONTROL,
        shard: ShardId(0),
        request,
        verdict,
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn topology(
        &self,
        _request: Request<pb::TopologyRequest>,
    ) -> Result<Response<pb::TopologyResponse>, Status> {
        if !self.calls.shared.is_member() {
            // Fail the call, so that the client tries another endpoint, which may know the cluster.
            return Err(status(Failure::withheld(self.calls.links.awaited())));
        }
        Ok(Response::new(self.topology_now()))
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        Ok(Response::new(
            self.status_now(timeout_of(request.metadata())).await,
        ))
    }

    async fn console_open(
        &self,
        request: Request<pb::ConsoleOpenRequest>,
    ) -> Result<Response<pb::ConsoleOpenResponse>, Status> {
        let bearer = request.extensions().get::<Bearer>();
        let link = bearer.zip(self.console.as_ref());
        let remote = request.extensions().get::<Remote>();
        let until = remote.and_then(|remote| remote.certified_until);
        let link = link.map(|(bearer, console)| console.invite(bearer.clone(), until));
        Ok(Response::new(pb::ConsoleOpenResponse {
            link: link.unwrap_or_default(),
        }))
    }

    async fn keyspace_create(
        &self,
        request: Request<pb::KeyspaceCreateRequest>,
    ) -> Result<Response<pb::KeyspaceCreateResponse>, Status> {
        let by = by_operator(&request)?;
        let keyspace = self
            .create(request.into_inner(), by)
            .await
            .map_err(status)?;
        Ok(Response::new(pb::KeyspaceCreateResponse {
            keyspace: Some(keyspace),
        }))
    }

    async fn keyspace_show(
        &self,
        request: Request<pb::KeyspaceShowRequest>,
    ) -> Result<Response<pb::KeyspaceShowResponse>, Status> {
        let name = request.into_inner().name;
        let catalog = self.calls.shared.catalog();
        let keyspace = catalog
            .keyspace_named(&name)
            .ok_or_else(|| status(Failure::keyspace_not_found(&name)))?;
        Ok(Response::new(pb::KeyspaceShowResponse {
            keyspace: Some(keyspace_to_wire(&catalog, keyspace)),
        }))
    }

    async fn keyspace_list(
        &self,
        _request: Request<pb::KeyspaceListRequest>,
    ) -> Result<Response<pb::KeyspaceListResponse>, Status> {
        let catalog = self.calls.shared.catalog();
        let keyspaces = keyspaces_to_wire(&catalog);
        Ok(Response::new(pb::KeyspaceListResponse { keyspaces }))
    }

    async fn keyspace_alter(
        &self,
        request: Request<pb::KeyspaceAlterRequest>,
    ) -> Result<Response<pb::KeyspaceAlterResponse>, Status> {
        let by = self.by_right(&request, Right::Admin, &request.get_ref().name)?;
        let keyspace = self.alter(request.into_inner(), by).await;
        Ok(Response::new(pb::KeyspaceAlterResponse {
            keyspace: Some(keyspace.map_err(status)?),
        }))
    }

    async fn returned(
        &self,
        request: Request<pb::ReturnedRequest>,
    ) -> Result<Response<pb::ReturnedResponse>, Status> {
        let by = self.by_right(&request, Right::Read, &request.get_ref().keyspace)?;
        let told = self.returned_page(request.into_inner(), by).await;
        told.map(Response::new).map_err(status)
    }

    async fn keyspace_delete(
        &self,
        request: Request<pb::KeyspaceDeleteRequest>,
    ) -> Result<Response<pb::KeyspaceDeleteResponse>, Status> {
        let (verdict, timeout) = self.by_right(&request, Right::Admin, &request.get_ref().name)?;
        let delete = CoreRequest::KeyspaceDelete {
            name: request.into_inner().name,
        };
        let answer = self.calls.ask_one(control(delete, verdict), timeout).await;
        answer.map_err(|error| status(Failure::from_core(error)))?;
        Ok(Response::new(pb::KeyspaceDeleteResponse {}))
    }

    async fn keyspace_unlock(
        &self,
        request: Request<pb::KeyspaceUnlockRequest>,
    ) -> Result<Response<pb::KeyspaceUnlockResponse>, Status> {
        let by = self.by_right(&request, Right::Admin, &request.get_ref().name)?;
        let zones = self.unlock(request.into_inner(), by).await;
        Ok(Response::new(pb::KeyspaceUnlockResponse {
            zones: zones.map_err(status)?,
        }))
    }

    async fn upgrade_finish(
        &self,
        request: Request<pb::UpgradeFinishRequest>,
    ) -> Result<Response<pb::UpgradeFinishResponse>, Status> {
        let by = by_operator(&request)?;
        let level = self.finish_upgrade(by).await.map_err(status)?;
        Ok(Response::new(pb::UpgradeFinishResponse { level }))
    }

    async fn mirror(
        &self,
        request: Request<pb::MirrorRequest>,
    ) -> Result<Response<pb::MirrorResponse>, Status> {
        let asked = request.get_ref();
        let right = if asked.now { Right::Admin } else { Right::Read };
        let by = self.by_right(&request, right, &asked.keyspace)?;
        let told = self.mirrors(&request.into_inner(), by).await;
        told.map(Response::new).map_err(status)
    }

    async fn lag(
        &self,
        request: Request<pb::LagRequest>,
    ) -> Result<Response<pb::LagResponse>, Status> {
        let by = self.by_right(&request, Right::Read, &request.get_ref().keyspace)?;
        let rows = self
            .lag_rows(&request.into_inner().keyspace, by)
            .await
            .map_err(status)?;
        Ok(Response::new(pb::LagResponse { rows }))
    }

    async fn digest(
        &self,
        request: Request<pb::DigestRequest>,
    ) -> Result<Response<pb::DigestResponse>, Status> {
        let by = self.by_right(&request, Right::Read, &request.get_ref().keyspace)?;
        let rows = self
            .digest_rows(&request.into_inner().keyspace, by)
            .await
            .map_err(status)?;
        Ok(Response::new(pb::DigestResponse { rows }))
    }

    async fn fault_block(
        &self,
        request: Request<pb::FaultBlockRequest>,
    ) -> Result<Response<pb::FaultBlockResponse>, Status> {
        let for_ms = fault_for_ms(request.metadata());
        self.block(&request.into_inner(), for_ms).map_err(status)?;
        Ok(Response::new(pb::FaultBlockResponse {}))
    }

    async fn fault_heal(
        &self,
        request: Request<pb::FaultHealRequest>,
    ) -> Result<Response<pb::FaultHealResponse>, Status> {
        self.heal(&request.into_inner()).map_err(status)?;
        Ok(Response::new(pb::FaultHealResponse {}))
    }

    async fn fault_delay(
        &self,
        request: Request<pb::FaultDelayRequest>,
    ) -> Result<Response<pb::FaultDelayResponse>, Status> {
        let for_ms = fault_for_ms(request.metadata());
        self.delay(&request.into_inner(), for_ms).map_err(status)?;
        Ok(Response::new(pb::FaultDelayResponse {}))
    }

    async fn fault_loss(
        &self,
        request: Request<pb::FaultLossRequest>,
    ) -> Result<Response<pb::FaultLossResponse>, Status> {
        let for_ms = fault_for_ms(request.metadata());
        self.lose(&request.into_inner(), for_ms).map_err(status)?;
        Ok(Response::new(pb::FaultLossResponse {}))
    }

    async fn fault_list(
        &self,
        _request: Request<pb::FaultListRequest>,
    ) -> Result<Response<pb::FaultListResponse>, Status> {
        Ok(Response::new(pb::FaultListResponse {
            faults: self.faults().map_err(status)?,
        }))
    }
}
