//! Serves the read-only `/metrics` page and the probes over HTTP.

use std::future::Future;
use std::sync::Arc;

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use meridian_core::catalog::users::Permission;

use super::probes;
use super::scrape::Scraper;
use crate::access::{AccessLayer, Caller, ProtectedResource, RemoteInfo, log_in};
use crate::connections::LimitedListener;

/// Serves metrics until `stop` completes.
pub async fn serve(
    port: LimitedListener,
    scraper: Arc<Scraper>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let router = Router::new()
        .route("/metrics", get(get_metrics))
        .route("/livez", get(probes::livez))
        .route("/readyz", get(probes::readyz))
        .with_state(scraper)
        .into_make_service_with_connect_info::<RemoteInfo>();
    axum::serve(port, router).with_graceful_shutdown(stop).await
}

/// Checks that the caller may read metrics. If permissions are determined by certificate alone, any
/// certificate of this cluster is sufficient, because metrics contain no keys or values.
async fn authorize(
    access: &AccessLayer,
    remote: &RemoteInfo,
    headers: &HeaderMap,
) -> Result<(), (StatusCode, String)> {
    let reject = |code, reason: &str| Err((code, format!("{reason}\n")));
    if headers.contains_key(header::AUTHORIZATION) {
        let logged_in = log_in(remote, headers, &access.directory, &access.passwords).await;
        let decision = logged_in.and_then(|principal| {
            principal
                .permissions()
                .authorize(Permission::Metrics, ProtectedResource::Cluster)
        });
        return match decision {
            Ok(_) => Ok(()),
            Err(failure) => reject(StatusCode::UNAUTHORIZED, failure.to_status().message()),
        };
    }
    match &remote.caller {
        Caller::Certificate(identity) if *identity.cluster() == *access.cluster => {}
        Caller::Anonymous => {}
        Caller::PlainText => {
            return reject(
                StatusCode::UPGRADE_REQUIRED,
                "the metrics port requires TLS: use https://",
            );
        }
        Caller::NoCertificate | Caller::Certificate(_) | Caller::LoggedIn(_) => {
            return reject(
                StatusCode::UNAUTHORIZED,
                "authentication required: present a client certificate of this cluster, or a user name and password",
            );
        }
    }
    let principal = remote
        .principals
        .connection_principal(&remote.caller, &access.directory);
    let permissions = principal.permissions();
    let permissions = permissions.for_node_state();
    let decision = if permissions.from_certificate {
        Ok(())
    } else {
        permissions
            .authorize(Permission::Metrics, ProtectedResource::Cluster)
            .map(drop)
    };
    decision.or_else(|failure| reject(StatusCode::FORBIDDEN, failure.to_status().message()))
}

async fn get_metrics(
    State(scraper): State<Arc<Scraper>>,
    ConnectInfo(remote): ConnectInfo<RemoteInfo>,
    headers: HeaderMap,
) -> Response {
    if let Err(rejection) = authorize(&scraper.access, &remote, &headers).await {
        return rejection.into_response();
    }
    match scraper.render().await {
        Ok(text) => {
            let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, content_type)], text).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
