//! The console's HTTP server: static files, the login endpoints, and the entry point of all other
//! API requests.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde_json::{Value, json};

use super::error::ConsoleError;
use super::user::ConsoleUser;
use super::{Console, csrf, runbook};
use crate::access::console_sessions::ConsoleSession;
use crate::access::{Caller, RemoteInfo, log_in_with_password};
use crate::connections::LimitedListener;

const SCRIPT: &str = concat!(
    include_str!("page/dom.js"),
    include_str!("page/words.js"),
    include_str!("page/chart.js"),
    include_str!("page/session.js"),
    include_str!("page/headline.js"),
    include_str!("page/summary.js"),
    include_str!("page/zones.js"),
    include_str!("page/node.js"),
    include_str!("page/hour.js"),
    include_str!("page/json.js"),
    include_str!("page/values.js"),
    include_str!("page/conflicts.js"),
    include_str!("page/key.js"),
    include_str!("page/browse.js"),
    include_str!("page/indexes.js"),
    include_str!("page/keyspaces.js"),
    include_str!("page/backups.js"),
    include_str!("page/usage.js"),
    include_str!("page/address.js"),
    include_str!("page/console.js"),
);

const STYLE: &str = concat!(
    include_str!("page/chart.css"),
    include_str!("page/console.css")
);

/// Serves the console until the `stop` future completes.
pub async fn serve(
    listener: LimitedListener,
    console: Arc<Console>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let router = Router::new()
        .route(
            "/",
            get(|| static_file("text/html", include_str!("page/console.html"))),
        )
        .route(
            "/console.js",
            get(|| static_file("text/javascript", SCRIPT)),
        )
        .route(
            "/icon.svg",
            get(|| static_file("image/svg+xml", include_str!("page/icon.svg"))),
        )
        .route("/console.css", get(|| static_file("text/css", STYLE)))
        .route("/runbook/{section}", get(runbook::serve_section))
        .route("/api/{what}", post(handle_api))
        .layer(axum::middleware::from_fn_with_state(
            Arc::clone(&console),
            csrf::protect,
        ))
        .with_state(Arc::clone(&console))
        .into_make_service_with_connect_info::<RemoteInfo>();
    tokio::select! {
        served = axum::serve(listener, router).with_graceful_shutdown(stop) => served,
        () = console.peer_samples.poll(&console.calls) => Ok(()),
    }
}

fn static_file(content_type: &str, text: &'static str) -> std::future::Ready<Response> {
    let content_type = format!("{content_type}; charset=utf-8");
    std::future::ready(([(header::CONTENT_TYPE, content_type)], text).into_response())
}

async fn handle_api(
    State(console): State<Arc<Console>>,
    ConnectInfo(remote): ConnectInfo<RemoteInfo>,
    Path(endpoint): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let Ok(params) = serde_json::from_slice::<Value>(&body) else {
        return ConsoleError::new(
            StatusCode::BAD_REQUEST,
            "the request body is not valid JSON",
        )
        .into_response();
    };
    let login = match endpoint.as_str() {
        "open" => Some(login_with_link(&console, &params)),
        "login" => Some(login_with_password(&console, &remote, &params).await),
        "certificate" => Some(login_with_certificate(&console, &remote)),
        _ => None,
    };
    match login {
        Some(Ok(session)) => {
            let cookie = [(
                header::SET_COOKIE,
                console.sessions.cookie_header(&session.id),
            )];
            (cookie, json_response(&json!({ "token": session.token }))).into_response()
        }
        Some(Err(error)) => error.into_response(),
        None => {
            let Some(session) = console.sessions.authenticate(&headers) else {
                let message = "you are not logged in, or your session has expired: log in, or run `kv console` to get a login link";
                return ConsoleError::new(StatusCode::UNAUTHORIZED, message).into_response();
            };
            let user = ConsoleUser {
                console: &console,
                session,
                remote,
            };
            let result = user.handle(&endpoint, &params).await;
            result.map_or_else(IntoResponse::into_response, |value| json_response(&value))
        }
    }
}

fn json_response(value: &Value) -> Response {
    let content_type = [(header::CONTENT_TYPE, "application/json")];
    (content_type, value.to_string()).into_response()
}

fn login_with_link(console: &Console, params: &Value) -> Result<ConsoleSession, ConsoleError> {
    let link = params["link"].as_str().unwrap_or_default();
    let message =
        "this login link was already used or has expired: run `kv console` to get a new one";
    let session = console.sessions.redeem_link(link);
    session.ok_or_else(|| ConsoleError::new(StatusCode::UNAUTHORIZED, message))
}

async fn login_with_password(
    console: &Console,
    remote: &RemoteInfo,
    params: &Value,
) -> Result<ConsoleSession, ConsoleError> {
    let field = |name: &str| params[name].as_str().unwrap_or_default().to_owned();
    let principal = log_in_with_password(
        remote,
        field("user"),
        field("password"),
        &console.access.directory,
        &console.access.passwords,
    )
    .await;
    let principal = principal.map_err(|error| ConsoleError::from_status(&error.to_status()))?;
    Ok(console.sessions.start(principal, None))
}

/// Starts a session for a client that presented a certificate of this cluster.
///
/// A certificate alone authorizes no other request, because browsers present it regardless of which
/// page sends the request.
fn login_with_certificate(
    console: &Console,
    remote: &RemoteInfo,
) -> Result<ConsoleSession, ConsoleError> {
    let is_cluster_cert = match &remote.caller {
        Caller::Certificate(identity) => *identity.cluster() == *console.access.cluster,
        Caller::Anonymous | Caller::PlainText | Caller::NoCertificate | Caller::LoggedIn(_) => {
            false
        }
    };
    if !is_cluster_cert {
        let message = "the browser did not present a client certificate of this cluster: import one into the browser, log in with a \
            password, or run `kv console` to get a login link";
        return Err(ConsoleError::new(StatusCode::UNAUTHORIZED, message));
    }
    let principal = remote
        .principals
        .connection_principal(&remote.caller, &console.access.directory);
    Ok(console.sessions.start(principal, remote.cert_expiry))
}
