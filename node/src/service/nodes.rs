//! The `Nodes` service of `admin.v1`, which adds, moves, drains and removes nodes, and adds,
//! removes and retires zones.

use std::time::{Duration, Instant};

use meridian_core::Error;
use meridian_core::api::clearance::{Clearance, Denial};
use meridian_core::api::node::{NodeAdd, NodeAsk};
use meridian_core::api::request::{Request as CoreRequest, Response as CoreResponse};
use meridian_core::catalog::Catalog;
use meridian_core::error::EffectOf;
use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::nodes_server::Nodes;
use tonic::{Code, Request, Response, Status};

use super::AdminService;
use super::admin::{By, by_operator, control};
use super::attempts::Attempts;
use crate::config::check_address;
use crate::convert::Failure;
use crate::convert::policy::zone_named;

/// Delay between two attempts of the same request.
const PAUSE: Duration = Duration::from_millis(100);

/// Timeout of one attempt. A leader that has not responded by then may have died with the request,
/// and a retry reaches its successor.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// The store validity that peers report to a node that has been removed from the cluster.
const REMOVED: Clearance = Clearance::Denied(Denial::Removed);

const UNKNOWN: Error = Error::DeadlineExceeded {
    effect: EffectOf::Unknown,
};

fn status(failure: Failure) -> Status {
    failure.to_status()
}

fn optional(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Checks that `address` has the form `host:port`, as in a cluster file, and returns it.
fn checked(field: &'static str, address: String) -> Result<String, Failure> {
    match check_address(field, &address) {
        Ok(()) => Ok(address),
        Err(error) => Err(Failure::invalid("INVALID_ARGUMENT", error.to_string())),
    }
}

impl AdminService {
    /// Sends a membership change to the control group, and returns once this node's catalog has the
    /// change.
    pub(crate) async fn change_nodes(
        &self,
        ask: NodeAsk,
        (verdict, timeout): By,
    ) -> Result<CoreResponse, Failure> {
        let before = self.calls.shared.catalog().revision;
        let goes = matches!(ask, NodeAsk::ZoneRemove { .. });
        let answer = self.ask_until_answered(&ask, (verdict, timeout)).await;
        let answer = answer.map_err(Failure::from_core)?;
        // A request that changes nothing creates no new catalog revision, so also check for the
        // requested state.
        let has = |catalog: &Catalog| {
            let known = if let CoreResponse::ZoneAdded(zone) = &answer {
                catalog.zones.contains_key(zone) != goes
            } else if let CoreResponse::NodeChanged(node) = &answer {
                catalog.nodes.contains_key(node)
            } else {
                true
            };
            known || catalog.revision > before
        };
        self.await_catalog(timeout, has).await?;
        Ok(answer)
    }

    /// Sends a membership change to the control group, and retries after a timeout for as long as
    /// the call's deadline allows.
    ///
    /// The control group's leader may be the very node that is being removed, in which case it
    /// never responds. Retrying is safe because the request is idempotent.
    async fn ask_until_answered(
        &self,
        ask: &NodeAsk,
        (verdict, timeout): By,
    ) -> Result<CoreResponse, Error> {
        let until = Instant::now() + timeout;
        let mut clearance = self.calls.shared.watch_clearance();
        let mut attempts = Attempts::default();
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let request = CoreRequest::Nodes(Box::new(ask.clone()));
            let answer = tokio::select! {
                answer = self.calls.ask_one(control(request, verdict), left.min(ANSWER_MAX)) => answer,
                _ = clearance.wait_for(|found| *found == REMOVED) => return Err(UNKNOWN),
            };
            let is_repeated = matches!(answer, Err(Error::DeadlineExceeded { .. })) && left > PAUSE;
            let answer = answer.map_err(|error| attempts.record(error));
            if !is_repeated {
                return answer;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn node(&self, ask: NodeAsk, by: By) -> Result<Response<pb::NodeResponse>, Status> {
        match self.change_nodes(ask, by).await {
            Ok(CoreResponse::NodeChanged(NodeId(id))) => Ok(Response::new(pb::NodeResponse { id })),
            Ok(_) => Err(status(Failure::unexpected_answer())),
            Err(failure) => Err(status(failure)),
        }
    }

    fn addition(&self, request: pb::NodeAddRequest) -> Result<NodeAsk, Failure> {
        Ok(NodeAsk::Add(NodeAdd {
            id: Some(NodeId(request.id)).filter(|id| id.0 > 0),
            name: request.name,
            zone: zone_named(&self.calls.shared.catalog(), &request.zone)?,
            addr: checked("addr", request.addr)?,
            peer_addr: checked("peer_addr", request.peer_addr)?,
        }))
    }
}

/// Returns whether the control group's leader rejected the request because it has no node or zone
/// of that name. A removal treats this as success: it is a retry by a client that missed the
/// response to an earlier attempt.
///
/// This node's own catalog cannot decide this, because it may be stale or not exist yet.
fn is_gone<T>(answer: &Result<T, Status>) -> bool {
    let refused = answer.as_ref().err();
    refused.is_some_and(|refused| {
        let unknown = ["no node is named", "no zone is named"];
        let says = |text: &&str| refused.message().starts_with(text);
        refused.code() == Code::InvalidArgument && unknown.iter().any(says)
    })
}

fn moved(request: pb::NodeMoveRequest) -> Result<NodeAsk, Failure> {
    let addr = optional(request.addr).map(|addr| checked("addr", addr));
    let peer_addr = optional(request.peer_addr).map(|addr| checked("peer_addr", addr));
    Ok(NodeAsk::Address {
        name: request.name,
        addr: addr.transpose()?,
        peer_addr: peer_addr.transpose()?,
    })
}

fn zone_added(
    answer: Result<CoreResponse, Failure>,
) -> Result<Response<pb::ZoneAddResponse>, Status> {
    let CoreResponse::ZoneAdded(zone) = answer.map_err(status)? else {
        return Err(status(Failure::unexpected_answer()));
    };
    let id = u32::from(zone.0);
    Ok(Response::new(pb::ZoneAddResponse { id }))
}

#[tonic::async_trait]
impl Nodes for AdminService {
    async fn add(
        &self,
        request: Request<pb::NodeAddRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let by = by_operator(&request)?;
        let request = request.into_inner();
        let ask = self.addition(request).map_err(status)?;
        self.node(ask, by).await
    }

    async fn r#move(
        &self,
        request: Request<pb::NodeMoveRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let by = by_operator(&request)?;
        let request = request.into_inner();
        self.node(moved(request).map_err(status)?, by).await
    }

    async fn drain(
        &self,
        request: Request<pb::NodeDrainRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let by = by_operator(&request)?;
        let request = request.into_inner();
        let name = request.name;
        let ask = if request.undo {
            NodeAsk::Resume { name }
        } else {
            NodeAsk::Drain { name }
        };
        self.node(ask, by).await
    }

    async fn remove(
        &self,
        request: Request<pb::NodeRemoveRequest>,
    ) -> Result<Response<pb::NodeResponse>, Status> {
        let by = by_operator(&request)?;
        let request = request.into_inner();
        let name = request.name;
        let ask = NodeAsk::Remove { name: name.clone() };
        let answer = self.node(ask, by).await;
        let shared = &self.calls.shared;
        let is_removed = *shared.watch_clearance().borrow() == REMOVED;
        if answer.is_err() && is_removed && name == shared.node_name {
            return Ok(Response::new(pb::NodeResponse { id: shared.node.0 }));
        }
        if is_gone(&answer) {
            return Ok(Response::new(pb::NodeResponse { id: 0 }));
        }
        answer
    }

    async fn add_zone(
        &self,
        request: Request<pb::ZoneAddRequest>,
    ) -> Result<Response<pb::ZoneAddResponse>, Status> {
        let by = by_operator(&request)?;
        let name = request.into_inner().name;
        zone_added(self.change_nodes(NodeAsk::ZoneAdd { name }, by).await)
    }

    async fn add_witness(
        &self,
        request: Request<pb::ZoneAddRequest>,
    ) -> Result<Response<pb::ZoneAddResponse>, Status> {
        let by = by_operator(&request)?;
        let name = request.into_inner().name;
        zone_added(self.change_nodes(NodeAsk::WitnessAdd { name }, by).await)
    }

    async fn remove_zone(
        &self,
        request: Request<pb::ZoneRemoveRequest>,
    ) -> Result<Response<pb::ZoneRemoveResponse>, Status> {
        let by = by_operator(&request)?;
        let request = request.into_inner();
        let ask = NodeAsk::ZoneRemove { name: request.name };
        let done = self.change_nodes(ask, by).await;
        let done = done.map_err(status);
        if is_gone(&done) {
            return Ok(Response::new(pb::ZoneRemoveResponse { id: 0 }));
        }
        match done {
            Ok(CoreResponse::ZoneAdded(zone)) => Ok(Response::new(pb::ZoneRemoveResponse {
                id: u32::from(zone.0),
            })),
            Ok(_) => Err(status(Failure::unexpected_answer())),
            Err(refused) => Err(refused),
        }
    }

    async fn retire_zone(
        &self,
        request: Request<pb::ZoneRetireRequest>,
    ) -> Result<Response<pb::ZoneRetireResponse>, Status> {
        let by = by_operator(&request)?;
        let pb::ZoneRetireRequest { name, force } = request.into_inner();
        let done = self
            .change_nodes(NodeAsk::ZoneRetire { name, force }, by)
            .await;
        let done = done.map_err(status);
        if is_gone(&done) {
            return Ok(Response::new(pb::ZoneRetireResponse { id: 0 }));
        }
        match done {
            Ok(CoreResponse::ZoneAdded(zone)) => Ok(Response::new(pb::ZoneRetireResponse {
                id: u32::from(zone.0),
            })),
            Ok(_) => Err(status(Failure::unexpected_answer())),
            Err(refused) => Err(refused),
        }
    }

    async fn rest(
        &self,
        request: Request<pb::NodeRestRequest>,
    ) -> Result<Response<pb::NodeRestResponse>, Status> {
        by_operator(&request)?;
        let shared = &self.calls.shared;
        shared.rest();
        self.calls.tell_fitness();
        let leaders = shared.leaders();
        let own = leaders.values().filter(|leader| leader.node == shared.node);
        let led = u32::try_from(own.count()).unwrap_or(u32::MAX);
        Ok(Response::new(pb::NodeRestResponse { led }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_leader_does_not_know_has_gone() {
        let refused = |code, message: &str| Err::<(), _>(Status::new(code, message));
        let unknown = "no node is named \"n9\"";
        assert!(is_gone(&refused(Code::InvalidArgument, unknown)));
        assert!(!is_gone(&refused(Code::Unavailable, unknown)));
        let busy = "n2 is not drained: kv node drain n2";
        assert!(!is_gone(&refused(Code::InvalidArgument, busy)));
        assert!(!is_gone(&Ok(())));
    }
}
