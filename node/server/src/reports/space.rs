//! This node's report on its disk space, from which any node checks whether a planned copy fits.

use std::sync::Arc;

use meridian_core::ids::KeyspaceId;
use meridian_core::limits::KEYSPACES_MAX;
use meridian_core::store::keys::keyspace_data_ranges;
use meridian_proto::peer::v1::{SpaceRequest, SpaceResponse};
use meridian_storage::Engine;
use tonic::Status;

use crate::metrics::Metrics;
use crate::status::LocalStatus;
use crate::support::task::read_blocking;

/// Returns the free disk space, and estimates the sizes of the requested keyspaces without a scan.
pub(crate) async fn measure(
    status: &LocalStatus,
    metrics: &Metrics,
    engine: &Arc<dyn Engine>,
    request: SpaceRequest,
) -> Result<SpaceResponse, Status> {
    if request.keyspaces.len() > KEYSPACES_MAX {
        let message = format!("cannot measure more than {KEYSPACES_MAX} keyspaces");
        return Err(Status::invalid_argument(message));
    }
    let (free_bytes, total_bytes) = metrics.disk_space();
    if total_bytes == 0 {
        return Err(Status::unavailable("the disk has not been measured yet"));
    }

    let keyspaces = request.keyspaces.into_iter().map(KeyspaceId);
    let ranges: Vec<_> = keyspaces.map(keyspace_data_ranges).collect();
    let per_keyspace = keyspace_data_ranges(KeyspaceId::DEFAULT).len();
    let engine = Arc::clone(engine);
    let sizes = read_blocking(move || engine.estimate_bytes(ranges.as_flattened())).await;
    let sizes = sizes.map_err(|error| {
        tracing::warn!(%error, "cannot estimate the sizes of keyspaces");
        Status::internal(error.to_string())
    })?;

    Ok(SpaceResponse {
        free_bytes,
        kept_free_bytes: status.disk_space.kept_free_bytes(),
        keyspace_bytes: sizes
            .chunks(per_keyspace)
            .map(|sizes| sizes.iter().sum())
            .collect(),
    })
}
