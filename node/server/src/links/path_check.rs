//! Detects a network path that drops large packets, such as a VPN with a wrong MTU (maximum transmission unit).
//!
//! Heartbeats would pass such a path, so the peer would seem reachable although no data arrives. The main link therefore
//! carries padding in its handshake, and whenever a data link stalls. If the padding is lost, TCP delivers nothing after
//! it, and the nodes relay their messages as for a cut link.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connect::CONNECT_TIMEOUT;

/// More than a jumbo frame.
static PADDING: [u8; 10 << 10] = [0; 10 << 10];

/// Time without a delivery after which a data link counts as stalled.
const STALLED_MS_MIN: u64 = 1_000;

/// Minimum time between padded batches, which limits their load on a link that is only slow to 16 kbit/s.
const PADDING_INTERVAL_NS: u64 = 5_000_000_000;

/// The state of the path to one peer.
#[derive(Debug, Default)]
pub(super) struct PathCheck {
    next_padding_ns: AtomicU64,
    is_peer_listening: Arc<AtomicBool>,
}

/// Returns the padding of a handshake.
pub(super) const fn padding() -> Bytes {
    Bytes::from_static(&PADDING)
}

impl PathCheck {
    /// Returns whether to pad a batch now, if a data link has delivered nothing for `stalled_ms`.
    pub(super) fn is_padding_due(&self, now_ns: u64, stalled_ms: u64) -> bool {
        let is_due =
            stalled_ms >= STALLED_MS_MIN && now_ns >= self.next_padding_ns.load(Ordering::Relaxed);
        if is_due {
            self.next_padding_ns
                .store(now_ns + PADDING_INTERVAL_NS, Ordering::Relaxed);
        }
        is_due
    }

    /// Finds out in the background why the handshake with `node` at `addr` has timed out.
    pub(super) fn diagnose(&self, node: String, addr: String) {
        let is_peer_listening = Arc::clone(&self.is_peer_listening);
        tokio::spawn(async move {
            let responds = responds_to_small_packets(&addr).await;
            if !is_peer_listening.swap(responds, Ordering::Relaxed) && responds {
                tracing::warn!(
                    node,
                    addr,
                    "the peer responds to small packets but not to large ones; check the MTU of the network path"
                );
            }
        });
    }

    /// Withdraws the diagnosis after an attempt that has not timed out.
    pub(super) fn clear(&self) {
        self.is_peer_listening.store(false, Ordering::Relaxed);
    }

    /// Returns whether the last handshake has timed out although the peer responds to small packets.
    pub(super) fn drops_large_packets(&self) -> bool {
        self.is_peer_listening.load(Ordering::Relaxed)
    }
}

/// Opens and closes a connection without data. Only a running process closes its side too, with or without TLS.
async fn responds_to_small_packets(addr: &str) -> bool {
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await?;
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };
    matches!(timeout(CONNECT_TIMEOUT, exchange).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_stalled_link_is_padded_and_only_now_and_then() {
        let check = PathCheck::default();
        assert!(!check.is_padding_due(1, STALLED_MS_MIN - 1));
        assert!(check.is_padding_due(1, STALLED_MS_MIN));
        assert!(!check.is_padding_due(PADDING_INTERVAL_NS, 9_000));
        assert!(check.is_padding_due(PADDING_INTERVAL_NS + 1, 9_000));
    }

    #[tokio::test]
    async fn running_peer_responds_and_a_frozen_one_does_not() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let close = async { drop(listener.accept().await.unwrap()) };
        assert!(tokio::join!(responds_to_small_packets(&addr), close).0);

        assert!(!responds_to_small_packets(&addr).await);
    }
}
