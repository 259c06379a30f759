//! The subscriptions of one connection, and the delivery of messages to it.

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

/// The channels and patterns that one connection is subscribed to. Dropping this value removes the
/// subscriptions.
#[derive(Debug)]
pub(in crate::redis) struct Subscribed {
    pub(super) id: u64,
    /// The subscribed channels and patterns, each with the number of the database in which it was
    /// authorized.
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

/// The handle through which publishers deliver messages to a connection.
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

    /// Returns whether `principal` may receive `message`. The check uses the publisher's keyspace,
    /// so users of different keyspaces do not receive each other's messages.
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
