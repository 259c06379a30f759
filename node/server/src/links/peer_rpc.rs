//! Unary RPCs to other nodes, over cached connections. Injected blocks and delays apply to these
//! calls as they do to link messages.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{RedisTransactionRequest, RedisTransactionResponse};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{ConnectError, Response, Status};

use super::Links;
use super::connect::connect;
use super::peer_address::PeerAddress;
use crate::limits::PEER_RESPONSE_BYTES_MAX;

/// A client of another node's `peer.v1` service.
pub type PeerRpcClient = PeerClient<Channel>;

/// Why a call has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallFailure {
    /// The call has not reached the peer.
    NotSent,
    /// The peer may have handled the call.
    Lost,
}

/// A callback that runs a forwarded Redis transaction. It returns `None` if the outcome is unknown.
#[derive(Clone)]
pub struct RedisHandler(pub Arc<RedisCallback>);

type RedisCallback = dyn Fn(RedisTransactionRequest) -> BoxFuture<'static, Option<RedisTransactionResponse>>
    + Send
    + Sync;

impl fmt::Debug for RedisHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RedisHandler")
    }
}

impl Links {
    /// Calls every connected and reachable peer concurrently, and returns the responses that arrive
    /// within `time_limit`.
    pub async fn call_all_peers<T, F>(
        &self,
        time_limit: Duration,
        rpc: impl Fn(PeerRpcClient) -> F,
    ) -> BTreeMap<NodeId, T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let rpc = &rpc;
        let is_reachable = |node| {
            self.context
                .cluster
                .reachability
                .unreachable_for(node)
                .is_none()
        };
        let connected = self
            .peers()
            .into_iter()
            .filter(|(node, _, is_connected)| *is_connected && is_reachable(*node));
        let calls = connected.map(|(node, ..)| async move {
            let response = timeout(time_limit, self.call_peer(node, rpc)).await;
            Some((node, response.ok()??))
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Calls one peer. Returns `None` if the peer is unreachable or runs a release that lacks the
    /// RPC. The caller must apply its own deadline.
    pub(crate) async fn call_peer<T, F>(
        &self,
        node: NodeId,
        rpc: impl FnOnce(PeerRpcClient) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.try_call_peer(node, rpc).await.ok()
    }

    /// Like [`Self::call_peer`], but tells whether a call that failed may have reached the peer.
    pub async fn try_call_peer<T, F>(
        &self,
        node: NodeId,
        rpc: impl FnOnce(PeerRpcClient) -> F,
    ) -> Result<T, CallFailure>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let address = self.address_of(node).ok_or(CallFailure::NotSent)?;
        let outbound = self
            .context
            .faults
            .rule(self.context.cluster.local.zone, address.zone);
        let inbound = self
            .context
            .faults
            .rule(address.zone, self.context.cluster.local.zone);
        if outbound.blocked || inbound.blocked {
            return Err(CallFailure::NotSent);
        }

        sleep(outbound.delay).await;
        let channel = self.channel_to(node, &address).await;
        let peer = PeerClient::new(channel.ok_or(CallFailure::NotSent)?);
        let response = rpc(peer.max_decoding_message_size(PEER_RESPONSE_BYTES_MAX)).await;
        sleep(inbound.delay).await;

        response.map(Response::into_inner).map_err(|status| {
            self.rpc_channels.lock().remove(&node);
            let mut causes = std::iter::successors(status.source(), |cause| Error::source(*cause));
            if causes.any(<dyn Error>::is::<ConnectError>) {
                CallFailure::NotSent
            } else {
                CallFailure::Lost
            }
        })
    }

    /// Returns whether `node` is connected and has missed no heartbeat.
    pub fn is_responsive(&self, node: NodeId) -> bool {
        let outgoing = self.outgoing.read();
        let reachability = &self.context.cluster.reachability;
        outgoing.get(&node).is_some_and(|link| link.is_connected())
            && !reachability.is_overdue(node)
            && reachability.unreachable_for(node).is_none()
    }

    async fn channel_to(&self, node: NodeId, address: &PeerAddress) -> Option<Channel> {
        let cached = self.rpc_channels.lock().get(&node).cloned();
        if let Some((_, channel)) = cached.filter(|(addr, _)| *addr == address.peer_addr) {
            return Some(channel);
        }
        let channel = connect(address, &self.context.tls).await.ok()?;
        self.rpc_channels
            .lock()
            .insert(node, (address.peer_addr.clone(), channel.clone()));
        Some(channel)
    }
}
