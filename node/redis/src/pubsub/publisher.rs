//! Buffers the messages that one attempt of a transaction publishes.
//!
//! The messages are sent only after the commit. They are therefore sent once, even if the
//! transaction is retried, and only when its writes can be read in its zone.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_core::catalog::users::Permission;
use meridian_node_server::access::Permissions;
use meridian_node_server::redis_state::RedisState;
use meridian_node_server::redis_state::pubsub::{TopicKind, size_bytes};
use meridian_node_server::service::KvService;
use meridian_proto::peer::v1::Published;
use tokio::time::{Instant, sleep};

use super::permissions;
use crate::backend::KeyspaceClient;
use crate::protocol::reply::Reply;

/// The interval at which a waiting publisher checks whether the links to other nodes are still
/// congested.
const CONGESTION_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The messages that a transaction attempt has published, and the permissions under which it may
/// publish.
#[derive(Debug)]
pub(crate) struct Publisher {
    service: KvService,
    redis: Arc<RedisState>,
    keyspace: String,
    permissions: Arc<Permissions>,
    messages: Vec<Published>,
    bytes: usize,
}

impl Publisher {
    pub(crate) fn new(backend: &KeyspaceClient<'_>) -> Self {
        Self {
            service: backend.service.clone(),
            redis: Arc::clone(backend.redis),
            keyspace: backend.keyspace.to_owned(),
            permissions: Arc::clone(&backend.permissions),
            messages: Vec::new(),
            bytes: 0,
        }
    }

    /// Authorizes and buffers a message, and returns the reply to `PUBLISH`.
    ///
    /// As on a node of a Redis Cluster, the reply counts only this node's subscriptions, so the
    /// command does not wait for other zones.
    pub(crate) fn enqueue(&mut self, channel: &Bytes, payload: &Bytes) -> Result<Reply, Reply> {
        permissions::check_available(&self.service)?;
        permissions::authorize(
            &self.service,
            &self.keyspace,
            &self.permissions,
            Permission::Write,
            TopicKind::Channel,
            channel,
        )?;
        // Copy the arguments. Otherwise a small queued message would keep the entire read buffer
        // alive.
        let message = Published {
            keyspace: self.keyspace.clone(),
            channel: Bytes::copy_from_slice(channel),
            payload: Bytes::copy_from_slice(payload),
        };
        self.bytes += size_bytes(&message);
        self.messages.push(message);
        let channels = &self.redis.pubsub;
        Ok(Reply::count(
            channels.subscriptions().count_matching(channel),
        ))
    }

    pub(crate) const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Removes and returns the buffered messages. They still count toward [`Self::size_bytes`].
    pub(crate) fn take_messages(&mut self) -> Vec<Published> {
        std::mem::take(&mut self.messages)
    }
}

/// Sends `messages` to the peers and to the local subscribers. Waits for congested links until the deadline
/// of `backend`.
pub(crate) async fn send_messages(backend: &KeyspaceClient<'_>, messages: &[Published]) {
    let (calls, deadline) = (&backend.service.calls, Instant::now() + backend.time_left());
    for message in messages {
        while calls.links.is_pubsub_congested() && Instant::now() < deadline {
            sleep(CONGESTION_POLL_INTERVAL).await;
        }
        calls.links.publish(message);
        backend.redis.pubsub.subscriptions().deliver(message);
        tokio::task::consume_budget().await;
    }
}
