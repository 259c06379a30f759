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
use super::peer_address::PeerAddress;
use crate::limits::LINK_MESSAGE_BYTES_MAX;

pub(crate) type PeerRpcClient = PeerClient<Channel>;

impl Links {
    /// Calls every connected and reachable peer concurrently, and returns the responses that arrive
    /// within `time_limit`.
    pub(crate) async fn call_all_peers<T, F>(
        &self,
        time_limit: Duration,
        rpc: impl Fn(PeerRpcClient) -> F,
    ) -> BTreeMap<NodeId, T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let rpc = &rpc;
        let is_reachable = |node| {
            self.shared
                .reachability
                .unreachable_for(node, None)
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
        let address = self.address_of(node)?;
        let outbound = self.faults.rule(self.shared.zone, address.zone);
        let inbound = self.faults.rule(address.zone, self.shared.zone);
        if outbound.blocked || inbound.blocked {
            return None;
        }
        sleep(outbound.delay).await;
        let peer = PeerClient::new(self.channel_to(node, &address).await?);
        let response = rpc(peer.max_decoding_message_size(LINK_MESSAGE_BYTES_MAX)).await;
        sleep(inbound.delay).await;
        if response.is_err() {
            self.lock_rpc_channels().remove(&node);
        }
        response.ok().map(Response::into_inner)
    }

    async fn channel_to(&self, node: NodeId, address: &PeerAddress) -> Option<Channel> {
        let cached = self.lock_rpc_channels().get(&node).cloned();
        if let Some((_, channel)) = cached.filter(|(addr, _)| *addr == address.peer_addr) {
            return Some(channel);
        }
        let channel = connect(address, &self.shared.tls).await.ok()?;
        self.lock_rpc_channels()
            .insert(node, (address.peer_addr.clone(), channel.clone()));
        Some(channel)
    }

    fn lock_rpc_channels(&self) -> MutexGuard<'_, BTreeMap<NodeId, (String, Channel)>> {
        self.rpc_channels
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
