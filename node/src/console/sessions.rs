//! Console login sessions, and the one-time login links that start them.
//!
//! A session is valid only as long as its user's credentials. It ends when the user's password,
//! certificate, roles or name are no longer valid, and after 12 hours at the latest. Only hashes of
//! session ids, tokens and link secrets are stored.
//!
//! At most [`SESSIONS_MAX`] sessions and as many links are stored. The oldest are evicted first.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::{HeaderMap, header};
use tokio::time::Instant;

use crate::access::Bearer;
use crate::config::{NodeConfig, TlsMode};
use crate::limits::SESSIONS_MAX;

/// How long an unused login link stays valid.
const LINK_LASTS: Duration = Duration::from_mins(10);

/// A session expires after it has been unused for this long.
const IDLE_MAX: Duration = Duration::from_hours(8);

/// Maximum lifetime of a session. A page that is left open polls every second, so it never reaches
/// the idle timeout.
const LASTS_MAX: Duration = Duration::from_hours(12);

/// The request header in which the console's page sends its session token. Pages from other sites
/// cannot send it.
const TOKEN: &str = "x-console-token";

/// The session of a logged-in user.
#[derive(Clone, Debug)]
pub(super) struct Session {
    /// The session id, which the browser stores in a cookie.
    pub(super) id: String,
    /// The CSRF token, which the page stores and sends in a header.
    pub(super) token: String,
    pub(super) bearer: Bearer,
}

#[derive(Debug)]
struct Kept {
    id: blake3::Hash,
    token: blake3::Hash,
    bearer: Bearer,
    used: Instant,
    ends: Instant,
}

impl Kept {
    fn stands(&self) -> bool {
        let now = Instant::now();
        now < self.ends && now < self.used + IDLE_MAX && !self.bearer.rights().is_refused()
    }
}

#[derive(Debug, Default)]
struct Inner {
    links: VecDeque<Kept>,
    sessions: VecDeque<Kept>,
}

/// The sessions and unused login links of this node's console.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// The console's base URL, as used in a browser.
    address: String,
    /// Host names of this machine that are accepted in addition to IP addresses.
    names: Vec<String>,
    cookie: String,
    inner: Mutex<Inner>,
}

impl Sessions {
    pub(crate) fn of(config: &NodeConfig) -> Arc<Self> {
        let address = config.listen_console.0.first();
        let (host, port) = address.map_or_else(Default::default, |address| {
            let unnamed = address.ip().is_unspecified();
            let named = if unnamed {
                "localhost".to_owned()
            } else {
                address.ip().to_string()
            };
            (named, address.port())
        });
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        let scheme = if config.tls.mode == TlsMode::Off {
            "http"
        } else {
            "https"
        };
        Arc::new(Self {
            address: format!("{scheme}://{host}:{port}"),
            names: vec![
                host_of(&config.node.addr).to_owned(),
                config.node.name.clone(),
            ],
            // Browsers share cookies between all ports of a host, so the cookie name includes the
            // port.
            cookie: format!("meridian-console-{port}"),
            inner: Mutex::default(),
        })
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// Creates a one-time link that logs in the first browser that opens it as `principal`. The
    /// secret is in the URL fragment, which browsers do not send to any server.
    pub(crate) fn invite(&self, bearer: Bearer, certified_until: Option<Instant>) -> String {
        let session = keep(&mut self.inner().links, bearer, certified_until);
        format!("{}/#open={}", self.address, session.id)
    }

    pub(super) fn open(&self, link: &str) -> Option<Session> {
        let mut inner = self.inner();
        let id = blake3::hash(link.as_bytes());
        let place = inner.links.iter().position(|kept| kept.id == id)?;
        let kept = inner.links.remove(place)?;
        let holds = kept.stands() && kept.used.elapsed() < LINK_LASTS;
        holds.then(|| keep(&mut inner.sessions, kept.bearer, Some(kept.ends)))
    }

    pub(super) fn begin(&self, bearer: Bearer, certified_until: Option<Instant>) -> Session {
        keep(&mut self.inner().sessions, bearer, certified_until)
    }

    pub(super) fn end(&self, id: &str) {
        let id = blake3::hash(id.as_bytes());
        self.inner().sessions.retain(|kept| kept.id != id);
    }

    /// Returns the session of a request that carries both a valid session cookie and the matching
    /// token, and resets the session's idle timer.
    pub(super) fn of_request(&self, headers: &HeaderMap) -> Option<Session> {
        let id = self.cookie_in(headers)?;
        let token = headers.get(TOKEN)?.to_str().ok()?;
        let (id_hash, token_hash) = (blake3::hash(id.as_bytes()), blake3::hash(token.as_bytes()));
        let mut inner = self.inner();
        inner.sessions.retain(Kept::stands);
        let mut sessions = inner.sessions.iter_mut();
        let kept = sessions.find(|kept| kept.id == id_hash && kept.token == token_hash)?;
        kept.used = Instant::now();
        Some(Session {
            id: id.to_owned(),
            token: token.to_owned(),
            bearer: kept.bearer.clone(),
        })
    }

    fn cookie_in<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let cookies = headers.get_all(header::COOKIE).iter();
        let cookies = cookies.filter_map(|cookies| cookies.to_str().ok());
        let mut pairs = cookies.flat_map(|cookies| cookies.split(';'));
        pairs.find_map(|pair| {
            let (name, value) = pair.trim().split_once('=')?;
            (name == self.cookie).then_some(value)
        })
    }

    /// Returns the `Set-Cookie` value for a session. Scripts cannot read the cookie, and requests
    /// from other sites do not include it.
    pub(super) fn cookie(&self, id: &str) -> String {
        let secure = if self.address.starts_with("https") {
            "; Secure"
        } else {
            ""
        };
        format!(
            "{}={id}; HttpOnly; SameSite=Strict; Path=/{secure}",
            self.cookie
        )
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn keep(among: &mut VecDeque<Kept>, bearer: Bearer, ends: Option<Instant>) -> Session {
    let now = Instant::now();
    let latest = now + LASTS_MAX;
    let (id, token) = (secret(), secret());
    if among.len() >= SESSIONS_MAX {
        among.pop_front();
    }
    among.push_back(Kept {
        id: blake3::hash(id.as_bytes()),
        token: blake3::hash(token.as_bytes()),
        bearer: bearer.clone(),
        used: now,
        ends: ends.map_or(latest, |ends| ends.min(latest)),
    });
    Session { id, token, bearer }
}

/// Returns 128 random bits in hexadecimal.
fn secret() -> String {
    let bytes: [u8; 16] = rand::random();
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a `String` cannot fail.
        let _written = write!(text, "{byte:02x}");
        text
    })
}

/// Returns the host part of `address`, without the port and without IPv6 brackets.
pub(super) fn host_of(address: &str) -> &str {
    if let Some((inner, _)) = address
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'))
    {
        return inner;
    }
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::tests::anyone;

    fn sessions() -> Sessions {
        Sessions {
            address: "http://127.0.0.1:7404".to_owned(),
            names: Vec::new(),
            cookie: "session".to_owned(),
            inner: Mutex::default(),
        }
    }

    fn is_known(sessions: &Sessions, id: &str, token: &str) -> bool {
        let mut headers = HeaderMap::new();
        let cookies = format!("other=1; {}={id}", sessions.cookie);
        headers.insert(header::COOKIE, cookies.parse().unwrap());
        headers.insert(TOKEN, token.parse().unwrap());
        sessions.of_request(&headers).is_some()
    }

    #[test]
    fn a_link_opens_once_and_a_session_needs_both_its_parts() {
        let sessions = sessions();
        let link = sessions.invite(anyone(), None);
        let (_, secret) = link.split_once("#open=").unwrap();
        let opened = sessions.open(secret).unwrap();
        assert!(sessions.open(secret).is_none(), "it was used");
        assert!(is_known(&sessions, &opened.id, &opened.token));
        for (id, token) in [(&*opened.id, "x"), ("x", &*opened.token), (secret, secret)] {
            assert!(!is_known(&sessions, id, token));
        }
        sessions.end(&opened.id);
        assert!(!is_known(&sessions, &opened.id, &opened.token));
    }

    #[test]
    fn what_a_certificate_has_opened_ends_with_it() {
        let (sessions, ended) = (sessions(), Some(Instant::now()));
        let session = sessions.begin(anyone(), ended);
        assert!(!is_known(&sessions, &session.id, &session.token));
        let link = sessions.invite(anyone(), ended);
        let (_, secret) = link.split_once("#open=").unwrap();
        assert!(sessions.open(secret).is_none());
    }
}
