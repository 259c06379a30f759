//! Console login sessions, and the one-time login links that start them.
//!
//! A session is valid only as long as its user's credentials. It ends when the user's password,
//! certificate, roles or name are no longer valid, and after 12 hours at the latest. Only hashes of
//! session ids, tokens and link secrets are stored.
//!
//! At most [`SESSIONS_MAX`] sessions and as many links are stored. The oldest are evicted first.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, header};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::access::Principal;
use crate::config::{NodeConfig, TlsMode};
use crate::limits::SESSIONS_MAX;

/// How long an unused login link stays valid.
const LINK_TTL: Duration = Duration::from_mins(10);

/// A session expires after it has been unused for this long.
const IDLE_TIMEOUT: Duration = Duration::from_hours(8);

/// Maximum lifetime of a session. A page that is left open polls every second, so it never reaches
/// the idle timeout.
const LIFETIME_MAX: Duration = Duration::from_hours(12);

/// The request header in which the console's page sends its session token. Pages from other sites
/// cannot send it.
const TOKEN_HEADER: &str = "x-console-token";

/// The session of a logged-in user.
#[derive(Clone, Debug)]
pub(crate) struct ConsoleSession {
    /// The session id, which the browser stores in a cookie.
    pub(crate) id: String,
    /// The CSRF token, which the page stores and sends in a header.
    pub(crate) token: String,
    pub(crate) principal: Principal,
}

#[derive(Debug)]
struct StoredSession {
    id_hash: blake3::Hash,
    token_hash: blake3::Hash,
    principal: Principal,
    last_used: Instant,
    expires_at: Instant,
}

impl StoredSession {
    fn is_valid(&self) -> bool {
        let now = Instant::now();
        now < self.expires_at
            && now < self.last_used + IDLE_TIMEOUT
            && !self.principal.permissions().is_denied()
    }
}

#[derive(Debug, Default)]
struct SessionTables {
    links: VecDeque<StoredSession>,
    sessions: VecDeque<StoredSession>,
}

/// The sessions and unused login links of this node's console.
#[derive(Debug)]
pub struct ConsoleSessions {
    /// The console's base URL, as used in a browser.
    base_url: String,
    /// Host names of this machine that are accepted in addition to IP addresses.
    host_names: Vec<String>,
    cookie_name: String,
    tables: Mutex<SessionTables>,
}

impl ConsoleSessions {
    /// Creates an empty table for the console that `config` describes.
    pub fn from_config(config: &NodeConfig) -> Arc<Self> {
        let address = config.listen_console.0.first();
        let (host, port) = address.map_or_else(Default::default, |address| {
            let is_wildcard = address.ip().is_unspecified();
            let host_name = if is_wildcard {
                "localhost".to_owned()
            } else {
                address.ip().to_string()
            };
            (host_name, address.port())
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
            base_url: format!("{scheme}://{host}:{port}"),
            host_names: [
                host_of(&config.node.addr).to_owned(),
                config.node.name.clone(),
            ]
            .into_iter()
            .chain(config.console_hosts.iter().cloned())
            .collect(),
            // Browsers share cookies between all ports of a host, so the cookie name includes the
            // port.
            cookie_name: format!("meridian-console-{port}"),
            tables: Mutex::default(),
        })
    }

    pub(crate) fn host_names(&self) -> &[String] {
        &self.host_names
    }

    /// Creates a one-time link that logs in the first browser that opens it as `principal`. The
    /// secret is in the URL fragment, which browsers do not send to any server.
    pub(crate) fn create_login_link(
        &self,
        principal: Principal,
        certified_until: Option<Instant>,
    ) -> String {
        let session = store_session(&mut self.tables.lock().links, principal, certified_until);
        format!("{}/#open={}", self.base_url, session.id)
    }

    pub(crate) fn redeem_link(&self, link: &str) -> Option<ConsoleSession> {
        let mut tables = self.tables.lock();
        let id = blake3::hash(link.as_bytes());
        let index = tables
            .links
            .iter()
            .position(|stored| stored.id_hash == id)?;
        let stored = tables.links.remove(index)?;
        let is_usable = stored.is_valid() && stored.last_used.elapsed() < LINK_TTL;
        is_usable.then(|| {
            store_session(
                &mut tables.sessions,
                stored.principal,
                Some(stored.expires_at),
            )
        })
    }

    pub(crate) fn start(
        &self,
        principal: Principal,
        certified_until: Option<Instant>,
    ) -> ConsoleSession {
        store_session(&mut self.tables.lock().sessions, principal, certified_until)
    }

    pub(crate) fn end(&self, id: &str) {
        let id = blake3::hash(id.as_bytes());
        self.tables
            .lock()
            .sessions
            .retain(|stored| stored.id_hash != id);
    }

    /// Returns the session of a request that carries both a valid session cookie and the matching
    /// token, and resets the session's idle timer.
    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Option<ConsoleSession> {
        let id = self.session_id_from(headers)?;
        let token = headers.get(TOKEN_HEADER)?.to_str().ok()?;
        let (id_hash, token_hash) = (blake3::hash(id.as_bytes()), blake3::hash(token.as_bytes()));
        let mut tables = self.tables.lock();
        tables.sessions.retain(StoredSession::is_valid);
        let mut sessions = tables.sessions.iter_mut();
        let stored =
            sessions.find(|stored| stored.id_hash == id_hash && stored.token_hash == token_hash)?;
        stored.last_used = Instant::now();
        Some(ConsoleSession {
            id: id.to_owned(),
            token: token.to_owned(),
            principal: stored.principal.clone(),
        })
    }

    fn session_id_from<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let cookies = headers.get_all(header::COOKIE).iter();
        let cookies = cookies.filter_map(|cookies| cookies.to_str().ok());
        let mut pairs = cookies.flat_map(|cookies| cookies.split(';'));
        pairs.find_map(|pair| {
            let (name, value) = pair.trim().split_once('=')?;
            (name == self.cookie_name).then_some(value)
        })
    }

    /// Returns the `Set-Cookie` value for a session. Scripts cannot read the cookie, and requests
    /// from other sites do not include it.
    pub(crate) fn cookie_header(&self, id: &str) -> String {
        let secure = if self.base_url.starts_with("https") {
            "; Secure"
        } else {
            ""
        };
        format!(
            "{}={id}; HttpOnly; SameSite=Strict; Path=/{secure}",
            self.cookie_name
        )
    }
}

fn store_session(
    table: &mut VecDeque<StoredSession>,
    principal: Principal,
    expires_at: Option<Instant>,
) -> ConsoleSession {
    let now = Instant::now();
    let latest = now + LIFETIME_MAX;
    let (id, token) = (random_secret(), random_secret());
    if table.len() >= SESSIONS_MAX {
        table.pop_front();
    }
    table.push_back(StoredSession {
        id_hash: blake3::hash(id.as_bytes()),
        token_hash: blake3::hash(token.as_bytes()),
        principal: principal.clone(),
        last_used: now,
        expires_at: expires_at.map_or(latest, |expires_at| expires_at.min(latest)),
    });
    ConsoleSession {
        id,
        token,
        principal,
    }
}

/// Returns 128 random bits in hexadecimal.
fn random_secret() -> String {
    let bytes: [u8; 16] = rand::random();
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a `String` cannot fail.
        let _written = write!(text, "{byte:02x}");
        text
    })
}

/// Returns the host part of `address`, without the port and without IPv6 brackets.
pub(crate) fn host_of(address: &str) -> &str {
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
    use crate::access::tests::anonymous;

    fn sessions() -> ConsoleSessions {
        ConsoleSessions {
            base_url: "http://127.0.0.1:7404".to_owned(),
            host_names: Vec::new(),
            cookie_name: "session".to_owned(),
            tables: Mutex::default(),
        }
    }

    fn is_authenticated(sessions: &ConsoleSessions, id: &str, token: &str) -> bool {
        let mut headers = HeaderMap::new();
        let cookies = format!("other=1; {}={id}", sessions.cookie_name);
        headers.insert(header::COOKIE, cookies.parse().unwrap());
        headers.insert(TOKEN_HEADER, token.parse().unwrap());
        sessions.authenticate(&headers).is_some()
    }

    #[test]
    fn link_works_once_and_session_needs_cookie_and_token() {
        let sessions = sessions();
        let link = sessions.create_login_link(anonymous(), None);
        let (_, secret) = link.split_once("#open=").unwrap();
        let opened = sessions.redeem_link(secret).unwrap();
        assert!(sessions.redeem_link(secret).is_none(), "it was used");
        assert!(is_authenticated(&sessions, &opened.id, &opened.token));
        for (id, token) in [(&*opened.id, "x"), ("x", &*opened.token), (secret, secret)] {
            assert!(!is_authenticated(&sessions, id, token));
        }
        sessions.end(&opened.id);
        assert!(!is_authenticated(&sessions, &opened.id, &opened.token));
    }

    #[test]
    fn sessions_and_links_expire_with_their_certificate() {
        let (sessions, expired) = (sessions(), Some(Instant::now()));
        let session = sessions.start(anonymous(), expired);
        assert!(!is_authenticated(&sessions, &session.id, &session.token));
        let link = sessions.create_login_link(anonymous(), expired);
        let (_, secret) = link.split_once("#open=").unwrap();
        assert!(sessions.redeem_link(secret).is_none());
    }
}
