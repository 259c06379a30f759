//! Protects the console from other pages in the same browser: cross-site request forgery and DNS
//! rebinding.
//!
//! A browser attaches its cookies to a request regardless of which page triggered it. The `Host`
//! header must therefore be a name that the node knows; any other name is a foreign domain that
//! resolves to this machine. In addition, every request other than for a static file must come from
//! the console's own origin and carry the session's token.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

use super::Console;
use super::error::ConsoleError;
use crate::access::console_sessions::host_of;

/// The Content Security Policy. It allows only the console's own files, and no requests to other
/// origins.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Middleware that rejects requests with an invalid `Host` or `Origin` header, and adds security
/// headers to every response.
pub(super) async fn protect(
    State(console): State<Arc<Console>>,
    request: Request,
    next: Next,
) -> Response {
    let checked = check_request(
        request.method(),
        request.headers(),
        console.sessions.host_names(),
    );
    let mut response = match checked {
        Ok(()) => next.run(request).await,
        Err(message) => ConsoleError::new(StatusCode::FORBIDDEN, message).into_response(),
    };
    let security_headers = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_FRAME_OPTIONS, "DENY"),
    ];
    for (name, value) in security_headers {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

fn check_request(
    method: &Method,
    headers: &HeaderMap,
    names: &[String],
) -> Result<(), &'static str> {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    let host = text(header::HOST).unwrap_or_default();
    if !is_known_host(host, names) {
        return Err(
            "the host name in the URL is not a name of this node: open the console by the node's IP address, or add the name to console_hosts in the node's configuration",
        );
    }
    if *method == Method::GET {
        return Ok(());
    }
    let origin = text(header::ORIGIN).and_then(|origin| origin.split_once("://"));
    match origin {
        Some(("http" | "https", from)) if from == host => Ok(()),
        _ => Err("cross-origin request rejected: only the console's own page may call this API"),
    }
}

/// Returns whether the `Host` header `host` is safe from DNS rebinding: it is an IP address,
/// `localhost`, or one of the node's configured `names`.
fn is_known_host(host: &str, names: &[String]) -> bool {
    let host_name = host_of(host);
    let is_address = host_name.parse::<IpAddr>().is_ok();
    is_address
        || host_name.eq_ignore_ascii_case("localhost")
        || names
            .iter()
            .any(|name| name.eq_ignore_ascii_case(host_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(method: &Method, host: &str, origin: Option<&str>) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, host.parse().unwrap());
        if let Some(origin) = origin {
            headers.insert(header::ORIGIN, origin.parse().unwrap());
        }
        check_request(method, &headers, &["db1.example".to_owned()]).is_ok()
    }

    #[test]
    fn unknown_host_name_is_rejected() {
        for host in [
            "127.0.0.1:7404",
            "[::1]:7404",
            "localhost:7404",
            "db1.example",
            "DB1.example:7404",
        ] {
            assert!(is_accepted(&Method::GET, host, None), "{host}");
        }
        for host in [
            "evil.example:7404",
            "127.0.0.1.evil.example",
            "",
            "db1.example.evil:1",
        ] {
            assert!(!is_accepted(&Method::GET, host, None), "{host}");
        }
    }

    #[test]
    fn cross_origin_post_is_rejected() {
        let host = "127.0.0.1:7404";
        assert!(is_accepted(
            &Method::POST,
            host,
            Some("http://127.0.0.1:7404")
        ));
        assert!(is_accepted(
            &Method::POST,
            host,
            Some("https://127.0.0.1:7404")
        ));
        for origin in [
            None,
            Some("null"),
            Some("http://evil.example"),
            Some("http://127.0.0.1:80"),
            Some("http://localhost:7404"),
        ] {
            assert!(!is_accepted(&Method::POST, host, origin), "{origin:?}");
        }
    }
}
