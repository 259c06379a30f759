//! Caches the principals (callers with their permissions) of each connection, so that they are not
//! authenticated again for every request.

use std::collections::VecDeque;
use std::sync::OnceLock;

use super::caller::Caller;
use super::principal::{Principal, UserDirectory};

/// The principals (callers with their permissions) that have sent requests on one connection.
#[derive(Debug, Default)]
pub struct ConnectionPrincipals {
    /// The caller of the requests that carry no password. It is identified by the connection's
    /// client certificate, if there is one.
    connection: OnceLock<Principal>,
    /// The principals that logged in with a password, each with a hash of the credentials that it
    /// sent.
    pub(super) logins: tokio::sync::Mutex<VecDeque<(blake3::Hash, Principal)>>,
}

impl ConnectionPrincipals {
    pub fn connection_principal(&self, caller: &Caller, directory: &UserDirectory) -> Principal {
        let create = || Principal::new(caller.clone(), directory);
        self.connection.get_or_init(create).clone()
    }
}
