//! Login with a user name and password in a call's metadata. Valid credentials are verified once
//! per connection.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;

use super::bearer::{Bearer, People};
use super::caller::{Caller, Login};
use super::passwords::Passwords;
use crate::connections::Remote;
use crate::convert::Failure;

/// Maximum number of cached logins per connection. A gateway may send the requests of several users
/// over one connection.
const NAMED_MAX: usize = 16;

/// Returns whether a call has an `authorization` header.
pub(super) fn is_named(headers: &HeaderMap) -> bool {
    headers.contains_key(AUTHORIZATION)
}

/// Parses the user name and password from an `authorization` header with the HTTP Basic scheme.
fn named(headers: &HeaderMap) -> Option<(String, String)> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, coded) = value.split_once(' ')?;
    let decoded = STANDARD.decode(coded.trim()).ok();
    let decoded = decoded.filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let text = String::from_utf8(decoded).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Verifies the credentials in `headers` and returns the user's principal, which is cached on the
/// connection.
pub(crate) async fn log_in(
    remote: &Remote,
    headers: &HeaderMap,
    people: &People,
    passwords: &Arc<Passwords>,
) -> Result<Bearer, Failure> {
    check_unheard(remote)?;
    let value = headers.get(AUTHORIZATION);
    let shown = blake3::hash(value.map_or(&[], |value| value.as_bytes()));
    // Concurrent calls on this connection with the same credentials wait for this lock, and then
    // find the login in the cache.
    let mut bearers = remote.bearers.named.lock().await;
    let stands = |bearer: &Bearer| bearer.rights().refusal.is_none();
    let known = bearers.iter().find(|(known, _)| *known == shown);
    if let Some((_, bearer)) = known.filter(|(_, bearer)| stands(bearer)) {
        return Ok(bearer.clone());
    }
    bearers.retain(|(known, _)| *known != shown);
    let (name, password) = named(headers).ok_or_else(Failure::login_failed)?;
    let bearer = tried(remote, name, password, people, passwords).await?;
    if bearers.len() >= NAMED_MAX {
        bearers.pop_front();
    }
    bearers.push_back((shown, bearer.clone()));
    Ok(bearer)
}

/// Verifies a user name and password that were not sent in a header, and returns the user's
/// principal.
pub(crate) async fn by_password(
    remote: &Remote,
    name: String,
    password: String,
    people: &People,
    passwords: &Arc<Passwords>,
) -> Result<Bearer, Failure> {
    check_unheard(remote)?;
    tried(remote, name, password, people, passwords).await
}

/// Rejects a password that was sent in plain text from another machine, because it could have been
/// intercepted.
fn check_unheard(remote: &Remote) -> Result<(), Failure> {
    let by_plain_text = matches!(remote.caller, Caller::Anyone | Caller::PlainText);
    if by_plain_text && !remote.address.ip().to_canonical().is_loopback() {
        return Err(Failure::password_by_plain_text());
    }
    Ok(())
}

async fn tried(
    remote: &Remote,
    name: String,
    password: String,
    people: &People,
    passwords: &Arc<Passwords>,
) -> Result<Bearer, Failure> {
    let hash = {
        let users = people.users.borrow();
        users
            .users
            .get(&name)
            .and_then(|user| user.password.clone())
    };
    let from = remote.address.ip().to_canonical();
    let tried = passwords.check(name.clone(), from, password, hash.clone());
    tried.await?;
    let login = Login {
        name,
        hash: hash.unwrap_or_default(),
    };
    Ok(Bearer::new(Caller::LoggedIn(Arc::new(login)), people))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(value: &str) -> Option<(String, String)> {
        named(
            &[(AUTHORIZATION, value.parse().unwrap())]
                .into_iter()
                .collect(),
        )
    }

    #[test]
    fn a_name_and_a_password_are_read_as_every_client_sends_them() {
        let alice = Some(("alice".to_owned(), "a:b c".to_owned()));
        assert_eq!(read("Basic YWxpY2U6YTpiIGM="), alice);
        assert_eq!(read("basic YWxpY2U6YTpiIGM="), alice);
    }

    #[test]
    fn what_is_no_name_with_a_password_is_nobody() {
        for value in [
            "",
            "Basic",
            "Basic ?",
            "Basic YWxpY2U=",
            "Bearer YWxpY2U6YQ==",
        ] {
            assert_eq!(read(value), None, "{value}");
        }
    }
}
