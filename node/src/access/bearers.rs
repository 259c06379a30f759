//! The per-connection cache of principals.

use std::collections::VecDeque;
use std::sync::OnceLock;

use super::bearer::{Bearer, People};
use super::caller::Caller;

/// The principals that have sent requests on one connection.
#[derive(Debug, Default)]
pub(crate) struct Bearers {
    /// The principal of the connection itself, identified by its client certificate, if any.
    own: OnceLock<Bearer>,
    /// The principals that logged in with a password, each with a hash of the credentials that it
    /// sent.
    pub(super) named: tokio::sync::Mutex<VecDeque<(blake3::Hash, Bearer)>>,
}

impl Bearers {
    pub(crate) fn own(&self, caller: &Caller, people: &People) -> Bearer {
        let own = || Bearer::new(caller.clone(), people);
        self.own.get_or_init(own).clone()
    }
}
