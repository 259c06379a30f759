//! The `Nodes` service of `admin.v1`, which adds, moves, drains and removes nodes, and adds,
//! removes and retires zones.

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::node_requests::{NodeAdd, NodeRequest};
use meridian_core::api::request::{
    ControlRequest, Request as CoreRequest, Response as CoreResponse, WanChange,
};
use meridian_core::api::store_validity::{StoreRejection, StoreValidity};
use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;
use meridian_core::scrub::rebuild_policy::RebuildCause;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::nodes_server::Nodes;
use tonic::{Request, Response, Status};

use super::catalog_change::{self, Resend};
use super::{AdminCtx, authorize_operator, zone_settings};
use crate::api_error::ApiError;
use crate::config::check_address;
use crate::convert::keyspace_policy::zone_id_by_name;
use crate::core_client::control_call;
use crate::service::AdminService;

/// The validity status of this node's store once peers have reported that the node was removed from
/// the cluster.
const REMOVED: StoreValidity = StoreValidity::Rejected(StoreRejection::Removed);

/// The ids in the response to the removal of a node or zone that does not exist.
const NO_NODE: NodeId = NodeId(0);
const NO_ZONE: ZoneId = ZoneId(0);

fn to_status(error: ApiError) -> Status {
    error.to_status()
}

fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Checks that `address` has the form `host:port`, as in a cluster file, and returns it.
fn checked_address(field: &'static str, address: String) -> Result<String, ApiError> {
    match check_address(field, &address) {
        Ok(()) => Ok(address),
        Err(error) => Err(ApiError::invalid("INVALID_ARGUMENT", error.to_string())),
    }
}

impl AdminService {
    /// Submits a change to the cluster's nodes or zones, and returns once this node's copy of the
    /// cluster metadata has the change.
    pub(crate) async fn change_nodes(
        &self,
        change: NodeRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<CoreResponse, ApiError> {
        let before = self.calls.cluster.catalog().revision;
        let is_removal = matches!(change, NodeRequest::ZoneRemove { .. });
        let result = self
            .send_node_request(&change, (authorized, timeout))
            .await?;
        // A request that changes nothing creates no new catalog revision, so also check for the
        // requested state.
        let is_applied = |catalog: &Catalog| {
            let is_in_effect = if matches!(
                result,
                CoreResponse::NodeChanged(NO_NODE) | CoreResponse::ZoneAdded(NO_ZONE)
            ) {
                true
            } else if let CoreResponse::ZoneAdded(zone) = &result {
                catalog.zones.contains_key(zone) != is_removal
            } else if let CoreResponse::NodeChanged(node) = &result {
                catalog.nodes.contains_key(node)
            } else {
                true
            };
            is_in_effect || catalog.revision > before
        };
        self.await_catalog(timeout, is_applied).await?;
        Ok(result)
    }

    /// Sends a membership change to the control group, and retries after a timeout for as long as
    /// the call's deadline allows.
    ///
    /// That group's leader may be the very node that is being removed, in which case it never
    /// responds. Retrying is safe because the request is idempotent.
    async fn send_node_request(
        &self,
        change: &NodeRequest,
        ctx: AdminCtx,
    ) -> Result<CoreResponse, ApiError> {
        let request = CoreRequest::from(change.clone());
        let mut validity = self.calls.status.store.watch_validity();
        let result = tokio::select! {
            result = catalog_change::send(&self.calls, &request, Resend::AfterTimeout, ctx) => result,
            _ = validity.wait_for(|found| *found == REMOVED) => return Err(ApiError::no_response(None)),
        };
        result.or_else(|failed| {
            already_removed(change, &failed.last).ok_or_else(|| failed.into_error())
        })
    }

    async fn change_node(
        &self,
        change: NodeRequest,
        ctx: AdminCtx,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        match self.change_nodes(change, ctx).await {
            Ok(CoreResponse::NodeChanged(NodeId(id))) => Ok(Response::new(pb::NodeResponse { id })),
            Ok(_) => Err(to_status(ApiError::unexpected_response())),
            Err(error) => Err(to_status(error)),
        }
    }

    fn add_request(&self, request: pb::NodeAddRequest) -> Result<NodeRequest, ApiError> {
        Ok(NodeRequest::Add(NodeAdd {
            id: Some(NodeId(request.id)).filter(|id| id.0 > 0),
            name: request.name,
            zone: zone_id_by_name(&self.calls.cluster.catalog(), &request.zone)?,
            addr: checked_address("addr", request.addr)?,
            peer_addr: checked_address("peer_addr", request.peer_addr)?,
        }))
    }
}

/// Returns the response to a removal that was rejected because the cluster has no node or zone of
/// that name. It succeeds, because it may be a retry of an attempt whose response was lost.
///
/// Only the rejection by the metadata's Raft leader can decide this, because this node's own copy
/// of the metadata may be stale or not exist yet.
fn already_removed(change: &NodeRequest, error: &Error) -> Option<CoreResponse> {
    let Error::InvalidArgument { message } = error else {
        return None;
    };
    if matches!(change, NodeRequest::Remove { .. }) && message.starts_with("no node is named") {
        return Some(CoreResponse::NodeChanged(NO_NODE));
    }
    let removes_zone = matches!(
        change,
        NodeRequest::ZoneRemove { .. } | NodeRequest::ZoneRetire { .. }
    );
    (removes_zone && message.starts_with("no zone is named"))
        .then_some(CoreResponse::ZoneAdded(NO_ZONE))
}

fn move_request(request: pb::NodeMoveRequest) -> Result<NodeRequest, ApiError> {
    let addr = non_empty(request.addr).map(|addr| checked_address("addr", addr));
    let peer_addr = non_empty(request.peer_addr).map(|addr| checked_address("peer_addr", addr));
    Ok(NodeRequest::Address {
        name: request.name,
        addr: addr.transpose()?,
        peer_addr: peer_addr.transpose()?,
    })
}

fn zone_add_response(
    result: Result<CoreResponse, ApiError>,
) -> Result<Response<pb::ZoneAddResponse>, Status> {
    let CoreResponse::ZoneAdded(zone) = result.map_err(to_status)? else {
        return Err(to_status(ApiError::unexpected_response()));
    };
    let id = u32::from(zone.0);
    Ok(Response::new(pb::ZoneAddResponse { id }))
}

/// Changes a region or a bandwidth cap, and waits until this node's catalog reflects that.
async fn change_zone_setting(
    service: &AdminService,
    change: WanChange,
    (authorized, timeout): AdminCtx,
) -> Result<Response<pb::ZoneSettingResponse>, Status> {
    let call = control_call(
        CoreRequest::Control(ControlRequest::Wan(change.clone())),
        authorized,
    );
    let result = service.calls.call(call, timeout).await;
    result
        .map_err(ApiError::from_core)
        .map_err(super::to_status)?;
    let applied = service.await_catalog(timeout, |catalog: &Catalog| {
        zone_settings::is_applied(catalog, &change)
    });
    applied.await.map_err(super::to_status)?;
    Ok(Response::new(pb::ZoneSettingResponse {}))
}

#[tonic::async_trait]
impl Nodes for AdminService {
    async fn add(
        &self,
        request: Request<pb::NodeAddRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let request = request.into_inner();
        let change = self.add_request(request).map_err(to_status)?;
        self.change_node(change, ctx).await
    }

    async fn r#move(
        &self,
        request: Request<pb::NodeMoveRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let request = request.into_inner();
        self.change_node(move_request(request).map_err(to_status)?, ctx)
            .await
    }

    async fn drain(
        &self,
        request: Request<pb::NodeDrainRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let request = request.into_inner();
        let name = request.name;
        let change = if request.undo {
            NodeRequest::Resume { name }
        } else {
            let checked = Box::pin(self.check_space_for_drain(&name, ctx.1)).await;
            checked.map_err(to_status)?;
            NodeRequest::Drain { name }
        };
        self.change_node(change, ctx).await
    }

    async fn hold(
        &self,
        request: Request<pb::NodeHoldRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let change = self.hold_request(request.into_inner()).map_err(to_status)?;
        self.change_node(change, ctx).await
    }

    async fn set_dead_after(
        &self,
        request: Request<pb::DeadAfterRequest>,
    ) -> Result<Response<pb::DeadAfterResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let change = NodeRequest::DeadAfter {
            ms: request.into_inner().ms,
        };
        self.change_nodes(change, ctx).await.map_err(to_status)?;
        Ok(Response::new(pb::DeadAfterResponse {}))
    }

    async fn scrub(
        &self,
        request: Request<pb::ScrubRequest>,
    ) -> Result<Response<pb::ScrubStatus>, Status> {
        authorize_operator(&request)?;
        let calls = &self.calls;
        if request.get_ref().start {
            calls.status.scrub.start(calls.cluster.clock.now().wall_ms);
        }
        Ok(Response::new(calls.status.scrub_status()))
    }

    async fn rebuild(
        &self,
        request: Request<pb::NodeRebuildRequest>,
    ) -> Result<Response<pb::NodeRebuildResponse>, Status> {
        authorize_operator(&request)?;
        let calls = &self.calls;
        if !calls.status.scrub_status().rebuilding {
            let checked =
                crate::rebuild::check(&self.calls, calls.cluster.local.id, RebuildCause::Operator)
                    .await;
            checked.map_err(|obstacle| {
                let message = format!(
                    "node {} cannot be rebuilt now: {obstacle}",
                    calls.cluster.local.name
                );
                to_status(ApiError::invalid("INVALID_ARGUMENT", message))
            })?;
            calls.status.rebuild.request();
        }
        Ok(Response::new(pb::NodeRebuildResponse {}))
    }

    async fn remove(
        &self,
        request: Request<pb::NodeRemoveRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let request = request.into_inner();
        let name = request.name;
        let change = NodeRequest::Remove { name: name.clone() };
        let result = self.change_node(change, ctx).await;
        let calls = &self.calls;
        let is_removed = *calls.status.store.watch_validity().borrow() == REMOVED;
        if result.is_err() && is_removed && name == calls.cluster.local.name {
            return Ok(Response::new(pb::NodeResponse {
                id: calls.cluster.local.id.0,
            }));
        }
        result
    }

    async fn add_zone(
        &self,
        request: Request<pb::ZoneAddRequest>,
    ) -> Result<Response<pb::ZoneAddResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let name = request.into_inner().name;
        zone_add_response(self.change_nodes(NodeRequest::ZoneAdd { name }, ctx).await)
    }

    async fn set_region(
        &self,
        request: Request<pb::ZoneRegionRequest>,
    ) -> Result<Response<pb::ZoneSettingResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let pb::ZoneRegionRequest { zones, region } = request.into_inner();
        let region = Some(region).filter(|name| !name.is_empty());
        change_zone_setting(self, WanChange::Region { zones, region }, ctx).await
    }

    async fn set_bandwidth_cap(
        &self,
        request: Request<pb::ZoneBandwidthRequest>,
    ) -> Result<Response<pb::ZoneSettingResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let request = request.into_inner();
        let change = WanChange::BandwidthCap {
            zones: [request.zone, request.other_zone],
            bits_per_s: Some(request.bits_per_s).filter(|cap| *cap > 0),
        };
        change_zone_setting(self, change, ctx).await
    }

    async fn add_witness(
        &self,
        request: Request<pb::ZoneAddRequest>,
    ) -> Result<Response<pb::ZoneAddResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let name = request.into_inner().name;
        zone_add_response(
            self.change_nodes(NodeRequest::WitnessAdd { name }, ctx)
                .await,
        )
    }

    async fn remove_zone(
        &self,
        request: Request<pb::ZoneRemoveRequest>,
    ) -> Result<Response<pb::ZoneRemoveResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let request = request.into_inner();
        let change = NodeRequest::ZoneRemove { name: request.name };
        let result = self.change_nodes(change, ctx).await;
        let result = result.map_err(to_status);
        match result {
            Ok(CoreResponse::ZoneAdded(zone)) => Ok(Response::new(pb::ZoneRemoveResponse {
                id: u32::from(zone.0),
            })),
            Ok(_) => Err(to_status(ApiError::unexpected_response())),
            Err(error) => Err(error),
        }
    }

    async fn recover(
        &self,
        request: Request<pb::RecoverRequest>,
    ) -> Result<Response<pb::RecoverResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let result = self.recover_cluster(request.into_inner(), ctx).await;
        result.map(Response::new).map_err(to_status)
    }

    async fn retire_zone(
        &self,
        request: Request<pb::ZoneRetireRequest>,
    ) -> Result<Response<pb::ZoneRetireResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let pb::ZoneRetireRequest { name, force } = request.into_inner();
        let result = self
            .change_nodes(NodeRequest::ZoneRetire { name, force }, ctx)
            .await;
        let result = result.map_err(to_status);
        match result {
            Ok(CoreResponse::ZoneAdded(zone)) => Ok(Response::new(pb::ZoneRetireResponse {
                id: u32::from(zone.0),
            })),
            Ok(_) => Err(to_status(ApiError::unexpected_response())),
            Err(error) => Err(error),
        }
    }

    async fn rest(
        &self,
        request: Request<pb::NodeRestRequest>,
    ) -> Result<Response<pb::NodeRestResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let calls = &self.calls;
        calls.status.lifecycle.prepare_restart();
        self.calls.publish_condition();
        let hold_error = self.hold_for_restart(ctx).await.err().map(to_status);
        let leaders = calls.cluster.leaders();
        let led_here = leaders
            .values()
            .filter(|leader| leader.node == calls.cluster.local.id);
        let led = led_here.count().saturating_as::<u32>();
        let catalog = calls.cluster.catalog();
        let required = catalog.groups_requiring(calls.cluster.local.id).count();
        let required = required.saturating_as::<u32>();
        let mut others = catalog.live_nodes(calls.cluster.local.zone);
        let can_move = others.any(|node| node != calls.cluster.local.id);
        Ok(Response::new(pb::NodeRestResponse {
            led,
            hold_error: hold_error.map_or_else(String::new, |error| error.message().to_owned()),
            required_moving: if can_move { required } else { 0 },
            required_staying: if can_move { 0 } else { required },
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_name_error_counts_as_already_removed() {
        let succeeds = |change, message: &str| {
            let message = message.to_owned();
            already_removed(change, &Error::InvalidArgument { message }).is_some()
        };
        let name = "n9".to_owned();
        let (remove, drain) = (
            NodeRequest::Remove { name: name.clone() },
            NodeRequest::Drain { name },
        );

        assert!(succeeds(&remove, "no node is named \"n9\""));
        assert!(!succeeds(&drain, "no node is named \"n9\""));
        assert!(!succeeds(&remove, "n9 is not drained: kv node drain n9"));
        assert!(already_removed(&remove, &Error::NoQuorum).is_none());
    }
}
