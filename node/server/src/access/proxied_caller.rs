//! The caller of a proxied call, as the node that has authenticated it describes it to the target. It never contains a password.

use std::net::SocketAddr;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use meridian_tls::Identity;
use serde::{Deserialize, Serialize};

use super::RemoteInfo;
use super::caller::{Caller, PasswordLogin};
use super::principal::{Principal, UserDirectory};

const CALLER_KEY: &str = "proxy-caller";

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct ProxiedCaller {
    address: SocketAddr,
    is_plain_text: bool,
    credential: Option<Credential>,
    /// The zone of the proxy. The previous release omits it.
    pub(crate) zone: Option<meridian_causal::ZoneId>,
}

#[derive(Debug, Deserialize, Serialize)]
enum Credential {
    Certificate {
        uri: String,
        revocation_number: u32,
    },
    /// `digest` identifies the stored hash that the password has matched, so that a new password ends the login.
    Login {
        name: String,
        digest: String,
    },
}

impl ProxiedCaller {
    pub(crate) fn of(principal: &Principal, remote: &RemoteInfo) -> Self {
        let credential = match principal.caller() {
            Caller::Anonymous | Caller::PlainText | Caller::NoCertificate => None,
            Caller::Certificate(identity) => Some(Credential::Certificate {
                uri: identity.uri(),
                revocation_number: identity.revocation_number(),
            }),
            Caller::LoggedIn(login) => Some(Credential::Login {
                name: login.name.clone(),
                digest: digest_of(&login.hash),
            }),
        };
        let is_plain_text = matches!(remote.caller, Caller::Anonymous | Caller::PlainText);
        Self {
            address: remote.address,
            is_plain_text,
            credential,
            zone: None,
        }
    }

    /// Replaces the credentials in `headers`, and any caller that the client has put there.
    pub(crate) fn write_to(&self, headers: &mut HeaderMap) -> Result<(), String> {
        let text = serde_json::to_string(self).map_err(|error| error.to_string())?;
        headers.insert(
            CALLER_KEY,
            HeaderValue::try_from(text).map_err(|error| error.to_string())?,
        );
        headers.remove(AUTHORIZATION);
        Ok(())
    }

    pub(crate) fn read_from(headers: &HeaderMap) -> Result<Self, String> {
        let text = headers
            .get(CALLER_KEY)
            .map(HeaderValue::as_bytes)
            .unwrap_or_default();
        serde_json::from_slice(text).map_err(|error| format!("invalid {CALLER_KEY}: {error}"))
    }

    /// Returns the principal and the connection as which this node treats the call. `hop` is the connection from the other node.
    pub(crate) fn resolve(
        self,
        hop: RemoteInfo,
        directory: &UserDirectory,
        accepts_plain_text: bool,
    ) -> (Principal, RemoteInfo) {
        let connection = match (self.is_plain_text, accepts_plain_text) {
            (true, true) => Caller::Anonymous,
            (true, false) => Caller::PlainText,
            (false, _) => Caller::NoCertificate,
        };

        let caller = match self.credential {
            None => connection.clone(),
            Some(Credential::Certificate {
                uri,
                revocation_number,
            }) => Identity::parse(&uri).map_or(Caller::NoCertificate, |identity| {
                Caller::Certificate(Arc::new(identity.with_revocation_number(revocation_number)))
            }),
            Some(Credential::Login { name, digest }) => {
                let stored = directory
                    .users()
                    .users
                    .get(&name)
                    .and_then(|user| user.password.clone());
                let hash = stored
                    .filter(|hash| digest_of(hash) == digest)
                    .unwrap_or_default();
                Caller::LoggedIn(Arc::new(PasswordLogin { name, hash }))
            }
        };

        // A new password must not cross a network in plain text on either hop.
        let is_hop_exposed =
            hop.caller == Caller::Anonymous && !hop.address.ip().to_canonical().is_loopback();
        let remote = if is_hop_exposed
            && (!self.is_plain_text || self.address.ip().to_canonical().is_loopback())
        {
            hop
        } else {
            RemoteInfo {
                address: self.address,
                caller: connection,
                ..hop
            }
        };
        (Principal::new(caller, directory), remote)
    }
}

fn digest_of(stored_hash: &str) -> String {
    blake3::hash(stored_hash.as_bytes()).to_string()
}
