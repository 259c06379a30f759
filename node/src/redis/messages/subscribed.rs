//! What one connection listens to, until this is dropped.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use meridian_core::catalog::users::Right;
use meridian_proto::peer::v1::Published;

use crate::access::{Bearer, What};
use crate::channels::{Subscriber, Topic};
use crate::redis::outlet::Outlet;
use crate::redis::reply::{Protocol, Reply};
use crate::shared::Shared;

/// See the module.
#[derive(Debug)]
pub(in crate::redis) struct Subscribed {
    pub(super) id: u64,
    /// Each with the database in which it was allowed.
    pub(super) names: BTreeMap<(Topic, Bytes), usize>,
    pub(super) listener: Arc<Listener>,
}

impl Drop for Subscribed {
    fn drop(&mut self) {
        let mut all = self.listener.shared.channels.subscriptions_mut();
        for name in self.names.keys() {
            all.remove(name, self.id);
        }
    }
}

/// What publishers see of the connection.
pub(super) struct Listener {
    pub(super) shared: Arc<Shared>,
    pub(super) out: Arc<Outlet>,
    pub(super) login: Mutex<(Bearer, Protocol)>,
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Listener")
    }
}

impl Listener {
    pub(super) fn login(&self) -> MutexGuard<'_, (Bearer, Protocol)> {
        self.login.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// By the keyspace of the publisher: users of different keyspaces do not hear one another.
    fn may_hear(&self, bearer: &Bearer, message: &Published) -> bool {
        let rights = bearer.rights();
        let may = |what| rights.by(Right::Read, what).is_some();
        let catalog = self.shared.catalog();
        may(What::Everything)
            || catalog
                .keyspace_named(&message.keyspace)
                .is_some_and(|keyspace| may(What::Key(keyspace, &message.channel)))
    }
}

impl Subscriber for Listener {
    fn hear(&self, pattern: Option<&Bytes>, message: &Published) {
        let (bearer, protocol) = &*self.login();
        if !self.may_hear(bearer, message) {
            return;
        }
        let kind = Bytes::from(pattern.map_or("message", |_| "pmessage"));
        let words = [
            Some(&kind),
            pattern,
            Some(&message.channel),
            Some(&message.payload),
        ];
        let words = words.into_iter().flatten().cloned().map(Reply::Bulk);
        self.out
            .push_unasked(&Reply::Push(words.collect()), *protocol);
    }
}
