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

use super::refused::Refused;
use super::sessions::Session;
use super::visitor::Visitor;
use super::{Console, guard};
use crate::access::{Caller, by_password};
use crate::connections::{Port, Remote};

const SCRIPT: &str = concat!(
    include_str!("page/dom.js"),
    include_str!("page/words.js"),
    include_str!("page/chart.js"),
    include_str!("page/session.js"),
    include_str!("page/headline.js"),
    include_str!("page/zones.js"),
    include_str!("page/hour.js"),
    include_str!("page/json.js"),
    include_str!("page/values.js"),
    include_str!("page/conflicts.js"),
    include_str!("page/key.js"),
    include_str!("page/browse.js"),
    include_str!("page/keyspaces.js"),
    include_str!("page/backups.js"),
    include_str!("page/console.js"),
);

const STYLE: &str = concat!(
    include_str!("page/chart.css"),
    include_str!("page/console.css")
);

/// Serves the console until the `stop` future completes.
pub(crate) async fn serve(
    port: Port,
    console: Arc<Console>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> std::io::Result<()> {
    let pages = Router::new()
        .route(
            "/",
            get(|| file("text/html", include_str!("page/console.html"))),
        )
        .route("/console.js", get(|| file("text/javascript", SCRIPT)))
        .route(
            "/icon.svg",
            get(|| file("image/svg+xml", include_str!("page/icon.svg"))),
        )
        .route("/console.css", get(|| file("text/css", STYLE)))
        .route("/api/{what}", post(answer))
        .layer(axum::middleware::from_fn_with_state(
            Arc::clone(&console),
            guard::look,
        ))
        .with_state(console)
        .into_make_service_with_connect_info::<Remote>();
    axum::serve(port, pages).with_graceful_shutdown(stop).await
}

fn file(kind: &str, text: &'static str) -> std::future::Ready<Response> {
    let kind = format!("{kind}; charset=utf-8");
    std::future::ready(([(header::CONTENT_TYPE, kind)], text).into_response())
}

async fn answer(
    State(console): State<Arc<Console>>,
    ConnectInfo(remote): ConnectInfo<Remote>,
    Path(what): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let Ok(asked) = serde_json::from_slice::<Value>(&body) else {
        return Refused::new(
            StatusCode::BAD_REQUEST,
            "the request body is not valid JSON",
        )
        .into_response();
    };
    let entered = match what.as_str() {
        "open" => Some(enter_by_link(&console, &asked)),
        "login" => Some(enter_by_password(&console, &remote, &asked).await),
        "certificate" => Some(enter_by_certificate(&console, &remote)),
        _ => None,
    };
    match entered {
        Some(Ok(session)) => {
            let cookie = [(header::SET_COOKIE, console.sessions.cookie(&session.id))];
            (cookie, json(&json!({ "token": session.token }))).into_response()
        }
        Some(Err(refused)) => refused.into_response(),
        None => {
            let Some(session) = console.sessions.of_request(&headers) else {
                let why = "you are not logged in, or your session has expired: log in, or run `kv console` to get a login link";
                return Refused::new(StatusCode::UNAUTHORIZED, why).into_response();
            };
            let visitor = Visitor {
                console: &console,
                session,
                remote,
            };
            let answered = visitor.answer(&what, &asked).await;
            answered.map_or_else(IntoResponse::into_response, |value| json(&value))
        }
    }
}

fn json(value: &Value) -> Response {
    let kind = [(header::CONTENT_TYPE, "application/json")];
    (kind, value.to_string()).into_response()
}

fn enter_by_link(console: &Console, asked: &Value) -> Result<Session, Refused> {
    let link = asked["link"].as_str().unwrap_or_default();
    let why = "this login link was already used or has expired: run `kv console` to get a new one";
    let opened = console.sessions.open(link);
    opened.ok_or_else(|| Refused::new(StatusCode::UNAUTHORIZED, why))
}

async fn enter_by_password(
    console: &Console,
    remote: &Remote,
    asked: &Value,
) -> Result<Session, Refused> {
    let word = |name: &str| asked[name].as_str().unwrap_or_default().to_owned();
    let bearer = by_password(
        remote,
        word("user"),
        word("password"),
        &console.access.people,
        &console.access.passwords,
    )
    .await;
    let bearer = bearer.map_err(|failure| Refused::of(&failure.to_status()))?;
    Ok(console.sessions.begin(bearer, None))
}

/// Starts a session for a client that presented a certificate of this cluster.
///
/// A certificate alone authorizes no other request, because browsers present it regardless of which
/// page sends the request.
fn enter_by_certificate(console: &Console, remote: &Remote) -> Result<Session, Refused> {
    let is_ours = match &remote.caller {
        Caller::Known(identity) => *identity.cluster() == *console.access.cluster,
        Caller::Anyone | Caller::PlainText | Caller::Stranger | Caller::LoggedIn(_) => false,
    };
    if !is_ours {
        let why = "the browser did not present a client certificate of this cluster: import one into the browser, log in with a \
            password, or run `kv console` to get a login link";
        return Err(Refused::new(StatusCode::UNAUTHORIZED, why));
    }
    let bearer = remote.bearers.own(&remote.caller, &console.access.people);
    Ok(console.sessions.begin(bearer, remote.certified_until))
}
