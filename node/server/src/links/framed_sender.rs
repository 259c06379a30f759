//! Shares a link's framed connection between the link's task and the core threads.

use std::time::Duration;

use meridian_core::api::message_size::estimate_size;
use meridian_core::api::peer_message::PeerMessage;
use meridian_proto::peer::v1::{self as wire, Batch};
use tokio::sync::{Mutex, MutexGuard, Notify};
use tokio::time::sleep;

use super::LinkContext;
use super::framed_writer::FramedWriter;
use super::peer_address::PeerAddress;
use super::send_queue::SendQueue;
use crate::connections::framed::Ticket;
use crate::convert::peer;
use crate::limits::DIRECT_WRITE_BYTES_MAX;

/// The first and the longest pause between attempts to open a framed connection.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_mins(1);

/// The framed connection of one link, once the link has switched to it.
#[derive(Debug, Default)]
pub(super) struct FramedSender {
    writer: Mutex<Option<FramedWriter>>,
    /// Notified when a core thread has left a write incomplete.
    remainder: Notify,
}

impl FramedSender {
    /// Returns a framed connection as soon as one is possible, which is never for a peer in another
    /// zone. A proxy that forwards only HTTP/2 prevents it too.
    pub(super) async fn connect(
        context: &LinkContext,
        address: &PeerAddress,
    ) -> (Ticket, FramedWriter) {
        if address.zone != context.cluster.local.zone {
            return std::future::pending().await;
        }

        let mut backoff = BACKOFF_MIN;
        loop {
            match FramedWriter::connect(address, &context.tls).await {
                Ok(connected) => return connected,
                Err(error) => {
                    tracing::info!(node = address.name, %error, "no framed connection to peer; the link continues over gRPC");
                }
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Locks the connection for the link's task. The task must hold the lock from taking messages out of
    /// its queue until they are written, so that no later message overtakes them.
    pub(super) async fn lock(&self) -> MutexGuard<'_, Option<FramedWriter>> {
        self.writer.lock().await
    }

    /// Writes small messages to an idle connection, which saves waking the link's task. Never blocks.
    /// Returns the messages if they must be added to `queue` instead.
    pub(super) fn try_send(
        &self,
        queue: &SendQueue,
        messages: Vec<PeerMessage>,
        to_batch: impl FnOnce(Vec<wire::PeerMessage>) -> Batch,
    ) -> Result<(), Vec<PeerMessage>> {
        let Ok(mut writer) = self.writer.try_lock() else {
            return Err(messages);
        };
        let is_small =
            || messages.iter().map(estimate_size).sum::<usize>() <= DIRECT_WRITE_BYTES_MAX;
        let writer = writer.as_mut().filter(|writer| !writer.has_remainder());
        let Some(writer) = writer.filter(|_| queue.len() == 0 && is_small()) else {
            return Err(messages);
        };
        writer.write_now(&to_batch(messages.into_iter().map(peer::to_wire).collect()));
        if writer.has_remainder() {
            self.remainder.notify_one();
        }
        Ok(())
    }

    /// Waits until a core thread has left a write for the link's task to complete.
    pub(super) async fn wait_for_remainder(&self) {
        self.remainder.notified().await;
    }
}
