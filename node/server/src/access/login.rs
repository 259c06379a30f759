//! Login with a user name and password in a call's metadata. Valid credentials are verified once
//! per connection.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;

use super::RemoteInfo;
use super::caller::{Caller, PasswordLogin};
use super::passwords::PasswordService;
use super::principal::{Principal, UserDirectory};
use crate::api_error::ApiError;
use crate::cluster::access_rules::ClusterPolicy;

/// Maximum number of cached logins per connection. A gateway may send the requests of several users
/// over one connection.
const CACHED_LOGINS_MAX: usize = 16;

/// Returns whether a call has an `authorization` header.
pub(super) fn has_credentials(headers: &HeaderMap) -> bool {
    headers.contains_key(AUTHORIZATION)
}

/// Parses the user name and password from an `authorization` header with the HTTP Basic scheme.
fn parse_basic_auth(headers: &HeaderMap) -> Option<(String, String)> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok();
    let decoded = decoded.filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let text = String::from_utf8(decoded).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Verifies the credentials in `headers` and returns the user's principal, which is cached on the
/// connection.
pub(crate) async fn log_in(
    remote: &RemoteInfo,
    headers: &HeaderMap,
    directory: &UserDirectory,
    passwords: &Arc<PasswordService>,
) -> Result<Principal, ApiError> {
    check_secure_transport(remote)?;
    let value = headers.get(AUTHORIZATION);
    let digest = blake3::hash(value.map_or(&[], |value| value.as_bytes()));
    // Concurrent calls on this connection with the same credentials wait for this lock, and then
    // find the login in the cache.
    let mut logins = remote.principals.logins.lock().await;
    let is_valid = |principal: &Principal| principal.permissions().denial_reason.is_none();
    let cached = logins.iter().find(|(cached, _)| *cached == digest);
    if let Some((_, principal)) = cached.filter(|(_, principal)| is_valid(principal)) {
        return Ok(principal.clone());
    }
    logins.retain(|(cached, _)| *cached != digest);
    let (name, password) = parse_basic_auth(headers).ok_or_else(ApiError::login_failed)?;
    let principal = verify_credentials(remote, name, password, directory, passwords).await?;
    if logins.len() >= CACHED_LOGINS_MAX {
        logins.pop_front();
    }
    logins.push_back((digest, principal.clone()));
    Ok(principal)
}

/// Verifies a user name and password that were not sent in a header, and returns the user's
/// principal.
pub async fn log_in_with_password(
    remote: &RemoteInfo,
    name: String,
    password: String,
    directory: &UserDirectory,
    passwords: &Arc<PasswordService>,
) -> Result<Principal, ApiError> {
    check_secure_transport(remote)?;
    verify_credentials(remote, name, password, directory, passwords).await
}

/// Rejects a password that was sent in plain text from another machine, because it could have been
/// intercepted.
fn check_secure_transport(remote: &RemoteInfo) -> Result<(), ApiError> {
    let is_plain_text = matches!(remote.caller, Caller::Anonymous | Caller::PlainText);
    if is_plain_text && !remote.address.ip().to_canonical().is_loopback() {
        return Err(ApiError::plain_text_password());
    }
    Ok(())
}

async fn verify_credentials(
    remote: &RemoteInfo,
    name: String,
    password: String,
    directory: &UserDirectory,
    passwords: &Arc<PasswordService>,
) -> Result<Principal, ApiError> {
    if directory.policy() == ClusterPolicy::Unknown {
        return Err(ApiError::access_rules_unknown());
    }

    let users = directory.users();
    let hash = users
        .users
        .get(&name)
        .and_then(|user| user.password.clone());
    let from = remote.address.ip().to_canonical();
    let verification = passwords.verify(name.clone(), from, password, hash.clone());
    verification.await?;
    let login = PasswordLogin {
        name,
        hash: hash.unwrap_or_default(),
    };
    Ok(Principal::new(Caller::LoggedIn(Arc::new(login)), directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(value: &str) -> Option<(String, String)> {
        parse_basic_auth(
            &[(AUTHORIZATION, value.parse().unwrap())]
                .into_iter()
                .collect(),
        )
    }

    #[test]
    fn basic_credentials_are_parsed_with_either_case_of_the_scheme() {
        let alice = Some(("alice".to_owned(), "a:b c".to_owned()));
        assert_eq!(parse("Basic YWxpY2U6YTpiIGM="), alice);
        assert_eq!(parse("basic YWxpY2U6YTpiIGM="), alice);
    }

    #[test]
    fn malformed_authorization_headers_yield_no_credentials() {
        for value in [
            "",
            "Basic",
            "Basic ?",
            "Basic YWxpY2U=",
            "Bearer YWxpY2U6YQ==",
        ] {
            assert_eq!(parse(value), None, "{value}");
        }
    }
}
