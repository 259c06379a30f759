//! Who has come into the console, and links by which somebody may once.
//!
//! A session lasts for as long as whoever began it may do anything: it ends with their password, certificate, roles or name, and after
//! half a day at the latest. Of what opens one, only hashes are kept.
//!
//! Bounds: [`SESSIONS_MAX`] of each; the oldest go.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::{HeaderMap, header};
use tokio::time::Instant;

use crate::access::Bearer;
use crate::config::{NodeConfig, TlsMode};
use crate::limits::SESSIONS_MAX;

/// Until then a link has to be used.
const LINK_LASTS: Duration = Duration::from_mins(10);

/// A session that nobody uses ends.
const IDLE_MAX: Duration = Duration::from_hours(8);

/// A page that is left open asks every second: no session lasts longer than this.
const LASTS_MAX: Duration = Duration::from_hours(12);

/// Where a page says which session is its own: other pages cannot.
const TOKEN: &str = "x-console-token";

/// Somebody who has come in.
#[derive(Clone, Debug)]
pub(super) struct Session {
    /// What the browser keeps.
    pub(super) id: String,
    /// What its page keeps.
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

/// See the module.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// As browsers name the console.
    address: String,
    /// Names of this machine, beside addresses.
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
            // Browsers keep one set of cookies for all ports of a machine.
            cookie: format!("meridian-console-{port}"),
            inner: Mutex::default(),
        })
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// A link that lets in whoever opens it first, as this one. What stands after `#` is sent to nobody by itself.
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

    /// The session of a request that brings both its parts.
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

    /// No script reads it, and no other page has it sent.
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

/// 128 bits that nobody guesses.
fn secret() -> String {
    let bytes: [u8; 16] = rand::random();
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Into memory it cannot fail.
        let _written = write!(text, "{byte:02x}");
        text
    })
}

/// Without the port.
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
