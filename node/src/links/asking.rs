//! Unary RPCs to other nodes, over cached connections. Injected blocks and delays apply to these
//! calls as they do to link messages.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::peer_client::PeerClient;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::Links;
use super::connect::connect;
use super::place::PeerPlace;
use crate::limits::LINK_MESSAGE_BYTES_MAX;

pub(crate) type Peer = PeerClient<Channel>;

impl Links {
    /// Calls every connected and reachable peer concurrently, and returns the responses that arrive
    /// within `time_limit`.
    pub(crate) async fn ask_all<T, F>(
        &self,
        within: Duration,
        question: impl Fn(Peer) -> F,
    ) -> BTreeMap<NodeId, T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let question = &question;
        let is_heard = |node| self.shared.hearing.silence(node, None).is_none();
        let linked = self
            .peers()
            .into_iter()
            .filter(|(node, _, stands)| *stands && is_heard(*node));
        let answers = linked.map(|(node, ..)| async move {
            let answer = timeout(within, self.ask(node, question)).await;
            Some((node, answer.ok()??))
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Calls one peer. Returns `None` if the peer is unreachable or runs a release that lacks the
    /// RPC. The caller must apply its own deadline.
    pub(super) async fn ask<T, F>(
        &self,
        node: NodeId,
        question: impl FnOnce(Peer) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let place = self.place_of(node)?;
        let there = self.conditioner.rule(self.shared.zone, place.zone);
        let back = self.conditioner.rule(place.zone, self.shared.zone);
        if there.blocked || back.blocked {
            return None;
        }
        sleep(there.delay).await;
        let peer = PeerClient::new(self.channel_to(node, &place).await?);
        let answer = question(peer.max_decoding_message_size(LINK_MESSAGE_BYTES_MAX)).await;
        sleep(back.delay).await;
        if answer.is_err() {
            self.kept().remove(&node);
        }
        answer.ok().map(Response::into_inner)
    }

    async fn channel_to(&self, node: NodeId, place: &PeerPlace) -> Option<Channel> {
        let known = self.kept().get(&node).cloned();
        if let Some((_, channel)) = known.filter(|(addr, _)| *addr == place.peer_addr) {
            return Some(channel);
        }
        let channel = connect(place, &self.shared.tls).await.ok()?;
        self.kept()
            .insert(node, (place.peer_addr.clone(), channel.clone()));
        Some(channel)
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<NodeId, (String, Channel)>> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
