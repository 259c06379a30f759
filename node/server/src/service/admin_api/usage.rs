//! The `Usage` service of `admin.v1`, which collects the usage reports of all nodes and sets quotas.

use std::collections::BTreeMap;
use std::time::Duration;

use az::SaturatingAs;
use meridian_core::api::request::ControlRequest;
use meridian_core::catalog::quotas::QuotaChange;
use meridian_core::catalog::setting_values::{SettingValue as _, ZoneNames};
use meridian_core::ids::NodeId;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::top_request::Order;
use meridian_proto::admin::v1::usage_server::Usage;
use meridian_proto::peer::v1 as peer;
use tonic::{Request, Response, Status};

use super::catalog_change::{self, Resend};
use super::{AdminCtx, authorize_operator, to_status};
use crate::access::Principal;
use crate::api_error::ApiError;
use crate::limits::{SLOW_REQUESTS_MAX, TOP_ROWS_MAX, USAGE_REPORT_TIMEOUT};
use crate::links::PeerRpcClient;
use crate::reports::{indexes, sizes};
use crate::service::AdminService;
use crate::service::keyspace_lookup::find_keyspace;
use crate::service::watch::history_starts;
use crate::usage::{Viewer, top};

const TOP_ROWS_DEFAULT: usize = 10;
const SLOW_REQUESTS_DEFAULT: usize = 20;

/// The round trips of a call to a peer that needs a new TLS connection.
const CALL_ROUND_TRIPS: u32 = 3;

impl AdminService {
    fn report_timeout(&self) -> Duration {
        USAGE_REPORT_TIMEOUT + self.calls.cluster.round_trips.longest() * CALL_ROUND_TRIPS
    }

    /// Returns the reader of a report on `keyspace`, which is empty for all keyspaces.
    fn viewer<T>(&self, request: &Request<T>, keyspace: &str) -> Result<Viewer, Status> {
        let catalog = self.calls.cluster.catalog();
        if !keyspace.is_empty() {
            find_keyspace(&self.calls, &catalog, keyspace).map_err(to_status)?;
        }
        let principal = request.extensions().get::<Principal>();
        Ok(Viewer::new(
            principal.ok_or_else(|| to_status(ApiError::login_failed()))?,
            catalog,
        ))
    }

    /// Returns the names of the peers that have no entry in `reports`.
    fn missing_nodes<T>(&self, reports: &BTreeMap<NodeId, T>) -> Vec<String> {
        let (own, catalog) = (self.calls.cluster.local.id, self.calls.cluster.catalog());
        let missing = catalog
            .nodes
            .iter()
            .filter(|(id, _)| **id != own && !reports.contains_key(id));
        missing.map(|(_, record)| record.name.clone()).collect()
    }

    /// Serves a call that changes the one setting `name` of a keyspace.
    async fn change_setting(
        &self,
        keyspace: String,
        (name, text): (&str, String),
        ctx: AdminCtx,
    ) -> Result<Response<pb::LimitResponse>, Status> {
        let request = pb::KeyspaceAlterRequest {
            name: keyspace,
            settings: [(name.to_owned(), text)].into(),
            ..pb::KeyspaceAlterRequest::default()
        };
        self.alter_keyspace(request, ctx).await.map_err(to_status)?;
        Ok(Response::new(pb::LimitResponse {}))
    }
}

fn invalid(message: String) -> Status {
    to_status(ApiError::invalid("INVALID_ARGUMENT", message))
}

fn check_limit(requested: u32, default: usize, max: usize) -> Result<usize, Status> {
    match requested.saturating_as::<usize>() {
        0 => Ok(default),
        limit if limit <= max => Ok(limit),
        limit => Err(invalid(format!(
            "the limit is {limit}, but must be at most {max}"
        ))),
    }
}

#[tonic::async_trait]
impl Usage for AdminService {
    async fn sizes(
        &self,
        _request: Request<pb::SizesRequest>,
    ) -> Result<Response<pb::SizesResponse>, Status> {
        let rpc = |mut node: PeerRpcClient| async move {
            node.replica_sizes(peer::ReplicaSizesRequest { with_backlog: true })
                .await
        };
        let peers = self.calls.links.call_all_peers(self.report_timeout(), rpc);
        let starts = history_starts(&self.calls, self.report_timeout());
        let (own, peers, starts) = tokio::join!(sizes::of_node(&self.calls, true), peers, starts);
        let replicas: Vec<_> = peers
            .into_values()
            .map(|report| report.replicas)
            .chain(own)
            .flatten()
            .collect();

        let (catalog, zone) = (self.calls.cluster.catalog(), self.calls.cluster.local.zone);
        let keyspaces = catalog.open_keyspaces().map(|keyspace| pb::KeyspaceSize {
            history_since_ms: starts.get(&keyspace.id).copied(),
            indexes: indexes::describe(&catalog, keyspace, zone, &replicas),
            ..sizes::total(&catalog, keyspace, zone, &replicas)
        });
        Ok(Response::new(pb::SizesResponse {
            keyspaces: keyspaces.collect(),
        }))
    }

    async fn top(
        &self,
        request: Request<pb::TopRequest>,
    ) -> Result<Response<pb::TopResponse>, Status> {
        let viewer = self.viewer(&request, &request.get_ref().keyspace)?;
        let query = request.into_inner();
        let limit = check_limit(query.limit, TOP_ROWS_DEFAULT, TOP_ROWS_MAX)?;
        let order = Order::try_from(query.order)
            .map_err(|error| invalid(format!("invalid order: {error}")))?;

        let request = &peer::TopRequest {
            query: Some(query),
            user: viewer.only_user.clone(),
            zone: self.calls.cluster.local.zone.0.into(),
        };
        let rpc = |mut node: PeerRpcClient| async move { node.top(request.clone()).await };
        let mut reports = self
            .calls
            .links
            .call_all_peers(self.report_timeout(), rpc)
            .await;
        reports.insert(
            self.calls.cluster.local.id,
            top::of_node(&self.calls.cluster, &self.calls.usage, request.clone()),
        );

        let missing_nodes = self.missing_nodes(&reports);
        let mut response = pb::TopResponse {
            missing_nodes,
            ..top::merge(reports.into_values(), order, limit)
        };
        for row in &mut response.keys {
            viewer.redact(&row.keyspace, &mut row.key);
        }
        Ok(Response::new(response))
    }

    async fn slow_log(
        &self,
        request: Request<pb::SlowLogRequest>,
    ) -> Result<Response<pb::SlowLogResponse>, Status> {
        let viewer = self.viewer(&request, &request.get_ref().keyspace)?;
        let mut query = request.into_inner();
        let limit = check_limit(query.limit, SLOW_REQUESTS_DEFAULT, SLOW_REQUESTS_MAX)?;
        query.limit = limit.saturating_as();

        let request = &peer::SlowLogRequest {
            query: Some(query),
            user: viewer.only_user.clone(),
            zone: self.calls.cluster.local.zone.0.into(),
        };
        let rpc = |mut node: PeerRpcClient| async move { node.slow_log(request.clone()).await };
        let reports = self
            .calls
            .links
            .call_all_peers(self.report_timeout(), rpc)
            .await;
        let missing_nodes = self.missing_nodes(&reports);

        let mut requests = self.calls.usage.slow_log.select(request.clone());
        requests.extend(reports.into_values().flat_map(|report| report.requests));
        requests.sort_by_key(|entry| std::cmp::Reverse(entry.at_ms));
        requests.truncate(limit);
        for entry in &mut requests {
            viewer.redact(&entry.keyspace, &mut entry.key);
        }
        Ok(Response::new(pb::SlowLogResponse {
            requests,
            missing_nodes,
        }))
    }

    async fn set_max_size(
        &self,
        request: Request<pb::MaxSizeRequest>,
    ) -> Result<Response<pb::LimitResponse>, Status> {
        let (ctx, request) = (authorize_operator(&request)?, request.into_inner());
        self.change_setting(
            request.keyspace,
            ("max-size", request.max_bytes.to_string()),
            ctx,
        )
        .await
    }

    async fn set_leaders(
        &self,
        request: Request<pb::LeadersRequest>,
    ) -> Result<Response<pb::LimitResponse>, Status> {
        let (ctx, request) = (authorize_operator(&request)?, request.into_inner());
        self.change_setting(request.keyspace, ("leaders", request.layout), ctx)
            .await
    }

    async fn set_history(
        &self,
        request: Request<pb::HistoryRequest>,
    ) -> Result<Response<pb::LimitResponse>, Status> {
        let (ctx, request) = (authorize_operator(&request)?, request.into_inner());
        self.change_setting(
            request.keyspace,
            ("history", request.history_ms.to_string()),
            ctx,
        )
        .await
    }

    async fn set_strict_zones(
        &self,
        request: Request<pb::StrictZonesRequest>,
    ) -> Result<Response<pb::LimitResponse>, Status> {
        let (ctx, request) = (authorize_operator(&request)?, request.into_inner());
        self.change_setting(
            request.keyspace,
            ("strict-zones", request.is_strict.print(&ZoneNames::new())),
            ctx,
        )
        .await
    }

    async fn leases(
        &self,
        request: Request<pb::LeasesRequest>,
    ) -> Result<Response<pb::LeasesResponse>, Status> {
        let principal = request.extensions().get::<Principal>();
        let permissions = principal
            .ok_or_else(|| to_status(ApiError::login_failed()))?
            .permissions();
        let page = super::leases::list(
            &self.calls,
            &permissions,
            request.get_ref(),
            self.report_timeout(),
        );
        page.await.map(Response::new).map_err(to_status)
    }

    async fn set_rate_limit(
        &self,
        request: Request<pb::RateLimitRequest>,
    ) -> Result<Response<pb::LimitResponse>, Status> {
        let ctx = authorize_operator(&request)?;
        let pb::RateLimitRequest {
            user: name,
            per_second,
        } = request.into_inner();
        let per_second = (per_second > 0).then_some(per_second);

        let change = QuotaChange::UserRate {
            name: name.clone(),
            per_second,
        };
        let request = ControlRequest::SetQuota(change).into();
        let sent = catalog_change::send(&self.calls, &request, Resend::UntilDecided, ctx).await;
        sent.map_err(|failed| to_status(failed.into_error()))?;

        let applied = self.await_catalog(ctx.1, |catalog| {
            catalog.user_rates.get(&name) == per_second.as_ref()
        });
        applied.await.map_err(to_status)?;
        Ok(Response::new(pb::LimitResponse {}))
    }

    async fn rate_limits(
        &self,
        request: Request<pb::RateLimitsRequest>,
    ) -> Result<Response<pb::RateLimitsResponse>, Status> {
        authorize_operator(&request)?;
        let per_second = self
            .calls
            .cluster
            .catalog()
            .user_rates
            .clone()
            .into_iter()
            .collect();
        Ok(Response::new(pb::RateLimitsResponse { per_second }))
    }
}
