//! Serves the read-only `/metrics` page over HTTP.

use std::future::Future;
use std::sync::Arc;

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use meridian_core::catalog::users::Right;

use super::scrape::Scraper;
use crate::access::{Access, Caller, What, log_in};
use crate::connections::{Port, Remote};

/// Serves metrics until `stop` completes.
pub(crate) async fn serve(
    port: Port,
    scraper: Arc<Scraper>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let pages = Router::new()
        .route("/metrics", get(metrics))
        .with_state(scraper)
        .into_make_service_with_connect_info::<Remote>();
    axum::serve(port, pages).with_graceful_shutdown(stop).await
}

/// Checks that the caller may read metrics. If permissions are determined by certificate alone, any
/// certificate of this cluster is sufficient, because metrics contain no keys or values.
async fn judge(
    access: &Access,
    remote: &Remote,
    headers: &HeaderMap,
) -> Result<(), (StatusCode, String)> {
    let refused = |code, why: &str| Err((code, format!("{why}\n")));
    if headers.contains_key(header::AUTHORIZATION) {
        let named = log_in(remote, headers, &access.people, &access.passwords).await;
        let judged =
            named.and_then(|bearer| bearer.rights().judge(Right::Metrics, What::Everything));
        return match judged {
            Ok(_) => Ok(()),
            Err(failure) => refused(StatusCode::UNAUTHORIZED, failure.to_status().message()),
        };
    }
    match &remote.caller {
        Caller::Known(identity) if *identity.cluster() == *access.cluster => {}
        Caller::Anyone => {}
        Caller::PlainText => {
            return refused(
                StatusCode::UPGRADE_REQUIRED,
                "the metrics port requires TLS: use https://",
            );
        }
        Caller::Stranger | Caller::Known(_) | Caller::LoggedIn(_) => {
            return refused(
                StatusCode::UNAUTHORIZED,
                "authentication required: present a client certificate of this cluster, or a user name and password",
            );
        }
    }
    let bearer = remote.bearers.own(&remote.caller, &access.people);
    let rights = bearer.rights();
    let judged = if rights.by_certificate {
        Ok(())
    } else {
        rights.judge(Right::Metrics, What::Everything).map(drop)
    };
    judged.or_else(|failure| refused(StatusCode::FORBIDDEN, failure.to_status().message()))
}

async fn metrics(
    State(scraper): State<Arc<Scraper>>,
    ConnectInfo(remote): ConnectInfo<Remote>,
    headers: HeaderMap,
) -> Response {
    if let Err(refusal) = judge(&scraper.access, &remote, &headers).await {
        return refusal.into_response();
    }
    match scraper.text().await {
        Ok(text) => {
            let form = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, form)], text).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
