//! Applies the user's rate limit to every gRPC call, unless it is exempt. A new service or method is thus limited.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;

use super::deadline;
use crate::access::Principal;
use crate::limits::DEADLINE_DEFAULT;
use crate::usage::NodeUsage;

/// The methods that do not count. `Operate` counts each operation instead. The others find a node, or keep or release
/// what a client already has, so that a busy user loses no connection, lock, snapshot or cache.
const EXEMPT_METHODS: [&str; 9] = [
    "/grpc.health.v1.Health/Check",
    "/admin.v1.Admin/Topology",
    "/kv.v1.Kv/Hello",
    "/kv.v1.Kv/Operate",
    "/kv.v1.Kv/LeaseRenew",
    "/kv.v1.Kv/LeaseEnd",
    "/kv.v1.Kv/ViewClose",
    "/kv.v1.Readers/PartsKeep",
    "/kv.v1.Readers/Touched",
];

/// Returns `services` behind the rate limits. The access layer must authenticate their calls first.
pub fn rate_limited(services: Routes, usage: &Arc<NodeUsage>) -> Routes {
    let layer = from_fn_with_state(Arc::clone(usage), admit);
    services.into_axum_router().layer(layer).into()
}

async fn admit(State(usage): State<Arc<NodeUsage>>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let principal = request.extensions().get::<Principal>();
    let limit = principal.and_then(|principal| usage.rate_limits.of(principal));
    let Some(limit) = limit.filter(|_| !EXEMPT_METHODS.contains(&path)) else {
        return next.run(request).await;
    };

    // Administrative calls wait for their turn, because released tools do not expect them to be rejected.
    let timeout = deadline::from_header(
        &MetadataMap::from_headers(request.headers().clone()),
        DEADLINE_DEFAULT,
    );
    let admitted = if !path.starts_with("/kv.v1.") {
        limit.wait(timeout).await
    } else if limit.take(1) == 0 {
        drop(request);
        return limit.reject(1, timeout).await.to_status().into_http();
    } else {
        Ok(())
    };
    match admitted {
        Ok(()) => next.run(request).await,
        Err(error) => error.to_status().into_http(),
    }
}
