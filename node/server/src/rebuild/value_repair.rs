//! Repairs this node's damaged values with copies from other nodes, while its rebuild cannot start.
//! See `meridian_core::scrub::value_repair`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_core::ids::NodeId;
use meridian_core::scrub::value_repair::{
    ValueRequest, first_damaged_value, read_value, value_sources,
};
use meridian_proto::peer::v1::{StoredValueRequest, StoredValueResponse};
use meridian_storage::{Engine, StorageError};
use tokio::time::timeout;
use tonic::Status;

use crate::core_client::CoreClient;
use crate::support::task::read_blocking;

/// The deadline for fetching one value, which may cross a slow link between zones.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns one of this node's values to another node.
pub(crate) async fn serve_value(
    engine: &Arc<dyn Engine>,
    request: &StoredValueRequest,
) -> Result<StoredValueResponse, Status> {
    let request: ValueRequest = postcard::from_bytes(&request.request).map_err(|error| {
        Status::invalid_argument(format!("invalid request for a stored value: {error}"))
    })?;
    let engine = Arc::clone(engine);
    let value = read_blocking(move || read_value(&*engine, &request)).await;
    let value = value.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(StoredValueResponse {
        value: value.unwrap_or_default(),
    })
}

/// Tries to repair one value of each record that is known to be damaged.
pub(super) async fn repair_values(
    calls: &CoreClient,
    engine: &Arc<dyn Engine>,
) -> Result<(), StorageError> {
    let mut sources = value_sources(&calls.cluster.catalog(), calls.cluster.local.id);
    for record in engine.damaged_records()? {
        if repair_first_value(calls, engine, record.key.to_vec(), &mut sources).await? {
            tracing::warn!(damage = %record.error, "repaired a damaged value with another node's copy");
        }
    }
    Ok(())
}

/// Returns whether a value was repaired. Nodes that do not respond are removed from `sources`.
async fn repair_first_value(
    calls: &CoreClient,
    engine: &Arc<dyn Engine>,
    key: Vec<u8>,
    sources: &mut BTreeSet<NodeId>,
) -> Result<bool, StorageError> {
    let engine = Arc::clone(engine);
    let found = read_blocking(move || first_damaged_value(&*engine, &key)).await?;
    let Some((damaged, request)) = found else {
        return Ok(false);
    };
    let request = postcard::to_stdvec(&request).map_err(|error| StorageError::Io {
        detail: error.to_string(),
    })?;
    let request = StoredValueRequest {
        request: request.into(),
    };
    for source in sources.clone() {
        let request = request.clone();
        let call = calls.links.call_peer(source, |mut client| async move {
            client.stored_value(request).await
        });
        match timeout(FETCH_TIMEOUT, call).await.ok().flatten() {
            Some(copy) if damaged.matches(&copy.value) => {
                return read_blocking(move || damaged.repair(&copy.value)).await;
            }
            Some(_) => {}
            None => sources.retain(|other| *other != source),
        }
    }
    Ok(false)
}
