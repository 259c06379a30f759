//! Buffers the messages that one attempt of a transaction publishes.
//!
//! The messages are sent only after the commit. They are therefore sent once, even if the
//! transaction is retried, and only when its writes can be read in its zone.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_core::catalog::users::Right;
use meridian_proto::peer::v1::Published;
use tokio::time::{Instant, sleep};

use super::rights;
use crate::access::Rights;
use crate::channels::{Topic, size_bytes};
use crate::redis::asking::Asker;
use crate::redis::reply::Reply;
use crate::service::KvService;

/// The interval at which a publisher checks whether the links are still congested.
const PAUSE: Duration = Duration::from_millis(2);

/// The messages that a transaction attempt has published, and the permissions under which it may
/// publish.
#[derive(Debug)]
pub(in crate::redis) struct Publisher {
    service: KvService,
    keyspace: String,
    rights: Arc<Rights>,
    kept: Vec<Published>,
    bytes: usize,
}

impl Publisher {
    pub(in crate::redis) fn new(asker: &Asker<'_>) -> Self {
        Self {
            service: asker.service.clone(),
            keyspace: asker.keyspace.to_owned(),
            rights: Arc::clone(&asker.rights),
            kept: Vec::new(),
            bytes: 0,
        }
    }

    /// Authorizes and buffers a message, and returns the reply to `PUBLISH`.
    ///
    /// As on a node of a Redis Cluster, the reply counts only this node's subscriptions, so the
    /// command does not wait for other zones.
    pub(in crate::redis) fn keep(
        &mut self,
        channel: &Bytes,
        payload: &Bytes,
    ) -> Result<Reply, Reply> {
        rights::check_offered(&self.service)?;
        rights::judge(
            &self.service,
            &self.keyspace,
            &self.rights,
            Right::Write,
            Topic::Channel,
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
        self.kept.push(message);
        let channels = &self.service.calls.shared.channels;
        Ok(Reply::count(channels.subscriptions().audience(channel)))
    }

    pub(in crate::redis) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sends the buffered messages to the peers and to the local subscribers. Waits at most
    /// `timeout` in total for congested links.
    pub(in crate::redis) async fn send(self, timeout: Duration) {
        let (calls, until) = (&self.service.calls, Instant::now() + timeout);
        for message in &self.kept {
            while calls.links.is_crowded() && Instant::now() < until {
                sleep(PAUSE).await;
            }
            calls.links.publish(message);
            calls.shared.channels.subscriptions().deliver(message);
            tokio::task::consume_budget().await;
        }
    }
}
