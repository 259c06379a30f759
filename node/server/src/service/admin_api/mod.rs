//! The admin API: the services of `admin.v1`, which operators call.
//!
//! This file implements the `Admin` service and the helpers that all admin services share. The
//! `Admin` RPCs delegate to `status`, `peer_status`, `mirrors`, `recovered_writes`,
//! `keyspace_unlock` and `fault_injection`. The other services are in `nodes`, `users` and
//! `backups`.

mod backups;
mod catalog_change;
mod console_status;
mod erasure;
mod fault_injection;
mod keyspace_changes;
mod keyspace_unlock;
mod leases;
mod mirrors;
mod node_failures;
mod nodes;
mod quorum_recovery;
mod recovered_writes;
mod space_check;
mod split_backups;
mod status;
mod torn_transactions;
mod usage;
mod user_import;
mod users;
mod zone_settings;

use std::sync::Arc;
use std::time::Duration;

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::request::{ControlRequest, Request as CoreRequest};
use meridian_core::catalog::Catalog;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::users::Permission;
use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::admin_server::Admin;
use prost::Message as _;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::size_limit::PageBudget;
use super::{AdminService, deadline, permissions_of};
use crate::access::{Authorized, Principal, ProtectedResource, RemoteInfo};
use crate::api_error::ApiError;
use crate::convert::keyspace_policy::{keyspace_to_wire, keyspaces_to_wire};
use crate::core_client::control_call;
use crate::limits::PAGE_BYTES_MAX;
use crate::service::keyspace_lookup::{find_keyspace, lookup_error};

/// Timeout of an admin call that does not specify one. It is long because the `Digest` RPC reads
/// and hashes all data.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn call_timeout(metadata: &MetadataMap) -> Duration {
    deadline::from_header(metadata, DEFAULT_TIMEOUT)
}

/// Returns the requested duration of an injected fault in milliseconds. 0 means that the fault does
/// not expire.
fn fault_duration_ms(metadata: &MetadataMap) -> u64 {
    let header = metadata.get(meridian_proto::FAULT_FOR_MS_KEY);
    let header = header.and_then(|value| value.to_str().ok()?.parse().ok());
    header.unwrap_or(0)
}

fn to_status(error: ApiError) -> Status {
    error.to_status()
}

/// The context of an admin call: the proof that it is authorized, and its timeout.
pub(super) type AdminCtx = (Authorized, Duration);

/// Checks that the caller has admin permission on the whole cluster.
pub(super) fn authorize_operator<T>(request: &Request<T>) -> Result<AdminCtx, Status> {
    let authorized =
        permissions_of(request).authorize(Permission::Admin, ProtectedResource::Cluster);
    Ok((
        authorized.map_err(to_status)?,
        call_timeout(request.metadata()),
    ))
}

impl AdminService {
    /// Waits until a committed change has reached this node's catalog, as determined by
    /// `is_applied`, and returns that catalog.
    pub(super) async fn await_catalog(
        &self,
        timeout: Duration,
        is_applied: impl Fn(&Catalog) -> bool,
    ) -> Result<Arc<Catalog>, ApiError> {
        let mut catalogs = self.calls.cluster.watch_catalog();
        let applied = catalogs.wait_for(|catalog| is_applied(catalog));
        match tokio::time::timeout(timeout, applied).await {
            Ok(Ok(catalog)) => Ok(Arc::clone(&catalog)),
            Ok(Err(_)) | Err(_) => Err(ApiError::from_core(Error::DeadlineExceeded {
                effect: meridian_core::error::EffectStatus::Applied,
            })),
        }
    }

    /// Completes an upgrade by raising the cluster's feature level. Returns the new level once this
    /// node has learned of it.
    async fn finish_upgrade(&self, ctx: AdminCtx) -> Result<u32, ApiError> {
        let supported = self.calls.cluster.local.announcement.level;
        if self.calls.cluster.catalog().level >= FeatureLevel::FLOOR {
            return self.raise_level(supported, ctx).await;
        }

        self.raise_level(FeatureLevel::FLOOR, ctx).await?;
        let raised = self.raise_level(supported, ctx).await;
        raised.map_err(|error| error.with_effect(meridian_core::error::EffectStatus::Applied))
    }

    /// Raises the feature level by one step, which leads to `level`.
    async fn raise_level(
        &self,
        level: FeatureLevel,
        (authorized, timeout): AdminCtx,
    ) -> Result<u32, ApiError> {
        let call = control_call(
            CoreRequest::Control(ControlRequest::UpgradeFinish),
            authorized,
        );
        self.calls
            .call(call, timeout)
            .await
            .map_err(ApiError::from_core)?;
        let upgraded = self
            .await_catalog(timeout, |catalog| catalog.level >= level)
            .await?;
        Ok(upgraded.level.0)
    }

    /// Checks that the caller has `permission` on the named keyspace, or on all keyspaces if the
    /// name is empty.
    pub(super) fn authorize_keyspace<T>(
        &self,
        request: &Request<T>,
        permission: Permission,
        keyspace: &str,
    ) -> Result<AdminCtx, Status> {
        let catalog = self.calls.cluster.catalog();
        let authorized = permissions_of(request)
            .authorize_keyspace(&catalog, permission, keyspace)
            .map_err(|error| lookup_error(&self.calls, keyspace, error));
        Ok((
            authorized.map_err(to_status)?,
            call_timeout(request.metadata()),
        ))
    }

    fn current_topology(&self) -> pb::TopologyResponse {
        let cluster = &self.calls.cluster;
        let catalog = cluster.catalog();
        let zone = |id| catalog.zones.get(&id).cloned().unwrap_or_default();
        let leaders = cluster.leaders().into_iter().filter_map(|(group, leader)| {
            Some(pb::LeaderHint {
                keyspace: catalog.keyspaces.get(&group.keyspace)?.name.clone(),
                shard: u32::from(group.shard.0),
                zone: zone(group.zone),
                node: catalog.nodes.get(&leader.node)?.name.clone(),
                term: leader.term,
            })
        });
        let mut topology = pb::TopologyResponse {
            cluster: cluster.name.clone(),
            cluster_id: if catalog.revision > 0 {
                format!("{:032x}", catalog.cluster_id)
            } else {
                String::new()
            },
            zones: zones_to_wire(&catalog, &cluster.round_trips.last_known()),
            nodes: catalog
                .nodes
                .iter()
                .map(|(id, node)| pb::Node {
                    name: node.name.clone(),
                    id: id.0,
                    zone: zone(node.zone),
                    addr: node.addr.clone(),
                    peer_addr: node.peer_addr.clone(),
                    metrics_addr: cluster
                        .metrics_addrs
                        .get(&id.0)
                        .cloned()
                        .unwrap_or_default(),
                    replicas: replica_count(&catalog, *id),
                    draining: catalog.members.draining.contains(id),
                    awaited: node.is_pending_join(),
                    replacement: node_failures::replacement_to_wire(&catalog, *id),
                    held_until_ms: node_failures::held_until_ms(&catalog, *id),
                })
                .collect(),
            keyspaces: keyspaces_to_wire(&catalog),
            leaders: Vec::new(),
            zone: cluster.local.zone_name.clone(),
            node: cluster.local.name.clone(),
            moving: saturating_u32(meridian_core::remaining_moves(&catalog)),
            dead_after_ms: catalog.failures.dead_after_ms,
        };
        // Leaders are only hints, so those that do not fit are omitted. A client without a hint
        // sends its request to any node of the zone.
        let mut page = PageBudget::new(PAGE_BYTES_MAX, topology.encoded_len());
        let fitting = leaders.take_while(|hint| page.try_add(hint.encoded_len()));
        topology.leaders = fitting.collect();
        topology
    }
}

fn zones_to_wire(
    catalog: &Catalog,
    round_trips: &[(ZoneId, std::time::Duration)],
) -> Vec<pb::Zone> {
    let states = &catalog.zone_states;
    let name = |zone: &ZoneId| catalog.zones.get(zone).cloned().unwrap_or_default();
    let retiring = |retired: &ZoneId| {
        let retiring = states.retiring.get(retired)?;
        let survivors = catalog.surviving_zones(*retired);
        Some(pb::ZoneRetiring {
            stage: retiring.stage.name().to_owned(),
            waits_for: survivors.difference(&retiring.ready).map(name).collect(),
        })
    };
    let zones = catalog.zones.iter().map(|(zone, name)| pb::Zone {
        name: name.clone(),
        witness: states.witnesses.contains(zone),
        retiring: retiring(zone),
        round_trip_ms: round_trips
            .iter()
            .find(|(to, _)| to == zone)
            .map(|(_, time)| u32::try_from(time.as_millis()).unwrap_or(u32::MAX)),
        lost: catalog.recovery.lost_zones.contains(zone),
        region: catalog.wan.regions.get(zone).cloned().unwrap_or_default(),
        bandwidth_caps: zone_settings::caps_to_wire(catalog, *zone),
    });
    zones.collect()
}

fn saturating_u32(number: usize) -> u32 {
    number.saturating_as::<u32>()
}

/// Returns the number of shard replicas, including mirrors, that `node` has or is assigned to
/// receive.
fn replica_count(catalog: &Catalog, node: NodeId) -> u32 {
    let groups = catalog.keyspaces.values().flat_map(|found| &found.groups);
    let assigned = groups.filter(|group| catalog.member_on(group, node, 0).is_some());
    let mirrors = catalog.members.mirrors.values();
    let mirrored = mirrors.map(|mirror| mirror.shards_on(node));
    saturating_u32(assigned.count().saturating_add(mirrored.sum()))
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn topology(
        &self,
        request: Request<pb::TopologyRequest>,
    ) -> Result<Response<pb::TopologyResponse>, Status> {
        if !self.calls.status.is_member() {
            // Fail the call, so that the client tries another endpoint, which may know the cluster.
            return Err(to_status(ApiError::not_admitted(
                self.calls.links.join_wait_reason(),
            )));
        }
        // The middleware has not checked a call that arrived just before the node joined.
        permissions_of(&request).require_any().map_err(to_status)?;
        Ok(Response::new(self.current_topology()))
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        Ok(Response::new(
            self.current_status(call_timeout(request.metadata())).await,
        ))
    }

    async fn console_open(
        &self,
        request: Request<pb::ConsoleOpenRequest>,
    ) -> Result<Response<pb::ConsoleOpenResponse>, Status> {
        let principal = request.extensions().get::<Principal>();
        let link = principal.zip(self.console_sessions.as_ref());
        let remote = request.extensions().get::<RemoteInfo>();
        let deadline = remote.and_then(|remote| remote.cert_expiry);
        let link =
            link.map(|(principal, console)| console.create_login_link(principal.clone(), deadline));
        Ok(Response::new(pb::ConsoleOpenResponse {
            link: link.unwrap_or_default(),
        }))
    }

    async fn keyspace_create(
        &self,
        request: Request<pb::KeyspaceCreateRequest>,
    ) -> Result<Response<pb::KeyspaceCreateResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let keyspace = self
            .create_keyspace(request.into_inner(), ctx)
            .await
            .map_err(to_status)?;
        Ok(Response::new(pb::KeyspaceCreateResponse {
            keyspace: Some(keyspace),
        }))
    }

    async fn keyspace_show(
        &self,
        request: Request<pb::KeyspaceShowRequest>,
    ) -> Result<Response<pb::KeyspaceShowResponse>, Status> {
        let name = request.into_inner().name;
        let catalog = self.calls.cluster.catalog();
        let keyspace = find_keyspace(&self.calls, &catalog, &name).map_err(to_status)?;
        Ok(Response::new(pb::KeyspaceShowResponse {
            keyspace: Some(keyspace_to_wire(&catalog, keyspace)),
        }))
    }

    async fn keyspace_list(
        &self,
        _request: Request<pb::KeyspaceListRequest>,
    ) -> Result<Response<pb::KeyspaceListResponse>, Status> {
        let catalog = self.calls.cluster.catalog();
        let unfinished = catalog.keyspaces.values().filter_map(|keyspace| {
            Some(pb::UnfinishedKeyspace {
                id: keyspace.id.0.into(),
                name: keyspace.restore_target()?.to_owned(),
            })
        });
        Ok(Response::new(pb::KeyspaceListResponse {
            keyspaces: keyspaces_to_wire(&catalog),
            unfinished: unfinished.collect(),
        }))
    }

    async fn keyspace_alter(
        &self,
        request: Request<pb::KeyspaceAlterRequest>,
    ) -> Result<Response<pb::KeyspaceAlterResponse>, Status> {
        // The admin of a keyspace must not lift the limits that an operator has set.
        let mut settings = request.get_ref().settings.keys();
        let ctx = if settings.all(|name| name.starts_with(crate::convert::indexes::SETTING_PREFIX))
        {
            self.authorize_keyspace(&request, Permission::Admin, &request.get_ref().name)?
        } else {
            authorize_operator(&request)?
        };
        let keyspace = self.alter_keyspace(request.into_inner(), ctx).await;
        Ok(Response::new(pb::KeyspaceAlterResponse {
            keyspace: Some(keyspace.map_err(to_status)?),
        }))
    }

    async fn returned(
        &self,
        request: Request<pb::ReturnedRequest>,
    ) -> Result<Response<pb::ReturnedResponse>, Status> {
        let ctx =
            self.authorize_keyspace(&request, Permission::Read, &request.get_ref().keyspace)?;
        let result = self.recovered_writes_page(request.into_inner(), ctx).await;
        result.map(Response::new).map_err(to_status)
    }

    async fn keyspace_delete(
        &self,
        request: Request<pb::KeyspaceDeleteRequest>,
    ) -> Result<Response<pb::KeyspaceDeleteResponse>, Status> {
        let (authorized, timeout) =
            self.authorize_keyspace(&request, Permission::Admin, &request.get_ref().name)?;
        let delete = CoreRequest::Control(ControlRequest::KeyspaceDelete {
            name: request.into_inner().name,
        });
        let result = self
            .calls
            .call(control_call(delete, authorized), timeout)
            .await;
        result.map_err(|error| to_status(ApiError::from_core(error)))?;
        Ok(Response::new(pb::KeyspaceDeleteResponse {}))
    }

    async fn keyspace_unlock(
        &self,
        request: Request<pb::KeyspaceUnlockRequest>,
    ) -> Result<Response<pb::KeyspaceUnlockResponse>, Status> {
        let ctx = self.authorize_keyspace(&request, Permission::Admin, &request.get_ref().name)?;
        let zones = self.unlock_keyspace(request.into_inner(), ctx).await;
        Ok(Response::new(pb::KeyspaceUnlockResponse {
            zones: zones.map_err(to_status)?,
        }))
    }

    async fn upgrade_finish(
        &self,
        request: Request<pb::UpgradeFinishRequest>,
    ) -> Result<Response<pb::UpgradeFinishResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let level = self.finish_upgrade(ctx).await.map_err(to_status)?;
        Ok(Response::new(pb::UpgradeFinishResponse { level }))
    }

    async fn mirror(
        &self,
        request: Request<pb::MirrorRequest>,
    ) -> Result<Response<pb::MirrorResponse>, Status> {
        let message = request.get_ref();
        let permission = if message.now {
            Permission::Admin
        } else {
            Permission::Read
        };
        let ctx = self.authorize_keyspace(&request, permission, &message.keyspace)?;
        let result = self.mirror_status(&request.into_inner(), ctx).await;
        result.map(Response::new).map_err(to_status)
    }

    async fn lag(
        &self,
        request: Request<pb::LagRequest>,
    ) -> Result<Response<pb::LagResponse>, Status> {
        let ctx =
            self.authorize_keyspace(&request, Permission::Read, &request.get_ref().keyspace)?;
        let rows = self
            .lag_rows(&request.into_inner().keyspace, ctx)
            .await
            .map_err(to_status)?;
        Ok(Response::new(pb::LagResponse { rows }))
    }

    async fn digest(
        &self,
        request: Request<pb::DigestRequest>,
    ) -> Result<Response<pb::DigestResponse>, Status> {
        let (authorized, _) =
            self.authorize_keyspace(&request, Permission::Read, &request.get_ref().keyspace)?;
        let ctx = (
            authorized,
            deadline::of_digest(request.metadata(), DEFAULT_TIMEOUT),
        );
        let rows = self
            .digest_rows(&request.into_inner().keyspace, ctx)
            .await
            .map_err(to_status)?;
        Ok(Response::new(pb::DigestResponse { rows }))
    }

    async fn fault_block(
        &self,
        request: Request<pb::FaultBlockRequest>,
    ) -> Result<Response<pb::FaultBlockResponse>, Status> {
        let for_ms = fault_duration_ms(request.metadata());
        self.inject_block(&request.into_inner(), for_ms)
            .map_err(to_status)?;
        Ok(Response::new(pb::FaultBlockResponse {}))
    }

    async fn fault_heal(
        &self,
        request: Request<pb::FaultHealRequest>,
    ) -> Result<Response<pb::FaultHealResponse>, Status> {
        self.heal_faults(&request.into_inner()).map_err(to_status)?;
        Ok(Response::new(pb::FaultHealResponse {}))
    }

    async fn fault_delay(
        &self,
        request: Request<pb::FaultDelayRequest>,
    ) -> Result<Response<pb::FaultDelayResponse>, Status> {
        let for_ms = fault_duration_ms(request.metadata());
        self.inject_delay(&request.into_inner(), for_ms)
            .map_err(to_status)?;
        Ok(Response::new(pb::FaultDelayResponse {}))
    }

    async fn fault_bandwidth(
        &self,
        request: Request<pb::FaultBandwidthRequest>,
    ) -> Result<Response<pb::FaultBandwidthResponse>, Status> {
        let for_ms = fault_duration_ms(request.metadata());
        self.inject_bandwidth(&request.into_inner(), for_ms)
            .map_err(to_status)?;
        Ok(Response::new(pb::FaultBandwidthResponse {}))
    }

    async fn fault_loss(
        &self,
        request: Request<pb::FaultLossRequest>,
    ) -> Result<Response<pb::FaultLossResponse>, Status> {
        let for_ms = fault_duration_ms(request.metadata());
        self.inject_loss(&request.into_inner(), for_ms)
            .map_err(to_status)?;
        Ok(Response::new(pb::FaultLossResponse {}))
    }

    async fn fault_list(
        &self,
        _request: Request<pb::FaultListRequest>,
    ) -> Result<Response<pb::FaultListResponse>, Status> {
        Ok(Response::new(pb::FaultListResponse {
            faults: self.list_faults().map_err(to_status)?,
        }))
    }
}
