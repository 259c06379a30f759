//! The subscriptions of one connection, and the delivery of messages to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_core::catalog::users::Permission;
use meridian_node_server::access::{Principal, ProtectedResource};
use meridian_node_server::cluster::ClusterState;
use meridian_node_server::redis_state::RedisState;
use meridian_node_server::redis_state::pubsub::{Subscriber, TopicKind};
use meridian_proto::peer::v1::Published;
use parking_lot::{Mutex, MutexGuard};

use crate::connection::reply_queue::ReplyQueue;
use crate::protocol::reply::{Reply, RespVersion};

/// The channels and patterns that one connection is subscribed to. Dropping this value removes the
/// subscriptions.
#[derive(Debug)]
pub(crate) struct SessionSubscriptions {
    pub(super) id: u64,
    /// The subscribed channels and patterns, each with the number of the Redis database for which
    /// the subscription was authorized.
    pub(super) names: BTreeMap<(TopicKind, Bytes), usize>,
    pub(super) listener: Arc<SubscriberHandle>,
}

impl Drop for SessionSubscriptions {
    fn drop(&mut self) {
        let mut registry = self.listener.redis.pubsub.subscriptions_mut();
        for name in self.names.keys() {
            registry.remove(name, self.id);
        }
    }
}

/// The handle through which publishers deliver messages to a connection.
pub(super) struct SubscriberHandle {
    pub(super) cluster: Arc<ClusterState>,
    pub(super) redis: Arc<RedisState>,
    pub(super) replies: Arc<ReplyQueue>,
    pub(super) login: Mutex<(Principal, RespVersion)>,
}

impl std::fmt::Debug for SubscriberHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Listener")
    }
}

impl SubscriberHandle {
    pub(super) fn login(&self) -> MutexGuard<'_, (Principal, RespVersion)> {
        self.login.lock()
    }

    /// Returns whether `principal` may receive `message`. The check uses the publisher's keyspace,
    /// so users of different keyspaces do not receive each other's messages.
    fn can_receive(&self, principal: &Principal, message: &Published) -> bool {
        let permissions = principal.permissions();
        let can_read = |resource| permissions.find_grant(Permission::Read, resource).is_some();
        let catalog = self.cluster.catalog();
        can_read(ProtectedResource::Cluster)
            || catalog
                .keyspace_named(&message.keyspace)
                .is_some_and(|keyspace| {
                    can_read(ProtectedResource::Key(keyspace, &message.channel))
                })
    }
}

impl Subscriber for SubscriberHandle {
    fn receive(&self, pattern: Option<&Bytes>, message: &Published) {
        let (principal, protocol) = &*self.login();
        if !self.can_receive(principal, message) {
            return;
        }
        let kind = Bytes::from(pattern.map_or("message", |_| "pmessage"));
        let elements = [
            Some(&kind),
            pattern,
            Some(&message.channel),
            Some(&message.payload),
        ];
        let elements = elements.into_iter().flatten().cloned().map(Reply::Bulk);
        self.replies
            .push_message(&Reply::Push(elements.collect()), *protocol);
    }
}
