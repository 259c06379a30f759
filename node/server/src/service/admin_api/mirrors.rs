//! The `Mirror` RPC, which returns the state of a `snapshot` keyspace's read-only mirrors as the
//! home zone knows it. It can also make the home zone take a new cut immediately.

use meridian_core::api::mirror::{MirrorRequest, MirrorStatus, ZoneMirrorStatus};
use meridian_core::api::request::{Response, ShardRequest};
use meridian_core::catalog::Catalog;
use meridian_core::ids::ShardId;
use meridian_proto::admin::v1 as pb;

use super::AdminCtx;
use crate::api_error::ApiError;
use crate::core_client::CoreCall;
use crate::service::AdminService;
use crate::service::keyspace_lookup::find_keyspace;
use crate::usage::RequestKind;

impl AdminService {
    pub(super) async fn mirror_status(
        &self,
        request: &pb::MirrorRequest,
        (authorized, timeout): AdminCtx,
    ) -> Result<pb::MirrorResponse, ApiError> {
        let catalog = self.calls.cluster.catalog();
        let keyspace = find_keyspace(&self.calls, &catalog, &request.keyspace)?.id;
        let call = CoreCall {
            kind: RequestKind::Admin,
            keyspace,
            shard: ShardId(0),
            request: ShardRequest::Mirrors {
                keyspace,
                request: if request.now {
                    MirrorRequest::CutNow
                } else {
                    MirrorRequest::Status
                },
            }
            .into(),
            authorized,
        };
        let result = self.calls.call(call, timeout).await;
        let Response::Mirror(status) = result.map_err(ApiError::from_core)? else {
            return Err(ApiError::unexpected_response());
        };
        Ok(status_to_wire(&catalog, &status))
    }
}

fn status_to_wire(catalog: &Catalog, status: &MirrorStatus) -> pb::MirrorResponse {
    let zones = status.zones.iter();
    pb::MirrorResponse {
        home: catalog.zones.get(&status.home).cloned().unwrap_or_default(),
        interval_ms: status.interval_ms,
        zones: zones.map(|mirror| zone_to_wire(catalog, mirror)).collect(),
    }
}

fn zone_to_wire(catalog: &Catalog, mirror: &ZoneMirrorStatus) -> pb::ZoneMirror {
    let report = &mirror.report;
    pb::ZoneMirror {
        zone: catalog.zones.get(&mirror.zone).cloned().unwrap_or_default(),
        generation: report.generation,
        cut_time_ms: report.cut_ms,
        age_ms: mirror.age_ms.unwrap_or_default(),
        bytes: report.bytes,
        keys: report.keys,
        receiving: report.receiving.is_some(),
        received_bytes: report.received_bytes,
        heard: mirror.since_contact_ms.is_some(),
        heard_ms: mirror.since_contact_ms.unwrap_or_default(),
    }
}
