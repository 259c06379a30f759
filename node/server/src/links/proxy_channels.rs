//! The connections on which this node passes its clients' calls to other nodes. Injected faults do not apply to them, as
//! they do not to a client's own connections.

use std::collections::BTreeMap;

use meridian_tls::{connect_plain, connector};
use parking_lot::Mutex;
use tokio_util::either::Either;
use tonic::transport::Channel;

use super::Links;
use super::connect::{endpoint, is_plain_text_peer};
use super::peer_address::PeerAddress;
use crate::connections::tls::NodeTls;
use crate::limits::{CONNECTION_WINDOW_BYTES, PROXY_STREAM_WINDOW_BYTES};

/// The channel to each node by name, with its peer address.
#[derive(Debug, Default)]
pub(crate) struct ProxyChannels(Mutex<BTreeMap<String, (String, Channel)>>);

impl ProxyChannels {
    /// Returns a channel that connects, and reconnects, when it is used.
    pub(crate) fn to_node(
        &self,
        name: &str,
        links: &Links,
        tls: &NodeTls,
    ) -> Result<Channel, String> {
        let peers = links.peers();
        let find = |name: &str| {
            peers
                .iter()
                .map(|(_, peer, _)| peer)
                .find(|peer| peer.name == name)
        };
        let peer = find(name).ok_or_else(|| format!("the cluster has no node {name}"))?;

        let mut channels = self.0.lock();
        if let Some((_, channel)) = channels
            .get(name)
            .filter(|(addr, _)| *addr == peer.peer_addr)
        {
            return Ok(channel.clone());
        }

        let channel = open(peer, tls)?;
        channels.retain(|name, _| find(name).is_some());
        channels.insert(name.to_owned(), (peer.peer_addr.clone(), channel.clone()));
        Ok(channel)
    }
}

fn open(peer: &PeerAddress, tls: &NodeTls) -> Result<Channel, String> {
    let (dialer, mode) = (tls.dialer(&peer.name), tls.mode);
    let connect = move |addr: String| {
        let dialer = dialer.clone();
        async move {
            if let Some(dialer) = dialer {
                match dialer.connect(&addr).await {
                    Err(error) if mode.accepts_plain_text() && is_plain_text_peer(&error) => {}
                    connected => return connected.map(Either::Left),
                }
            }
            connect_plain(&addr).await.map(Either::Right)
        }
    };

    let endpoint = endpoint(&peer.peer_addr).map_err(|status| status.message().to_owned())?;
    Ok(endpoint
        .initial_stream_window_size(PROXY_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .connect_with_connector_lazy(connector(connect)))
}
