//! The network address and identity of a peer.

use meridian_causal::ZoneId;

/// A peer's name and zone, and the addresses at which it may be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerAddress {
    pub(crate) name: String,
    pub(crate) zone: ZoneId,
    pub(crate) zone_name: String,
    pub(crate) peer_addr: String,
    /// The peer's address in the cluster configuration file, if it may differ from `peer_addr`. A
    /// node that was down while its peers moved can find them through a file that an operator has
    /// corrected.
    pub(crate) file_addr: Option<String>,
}

impl PeerAddress {
    /// Selects the address for connection attempt number `attempt`, alternating between the address
    /// in the cluster's metadata and the one in the cluster configuration file.
    pub(super) fn for_attempt(mut self, attempt: u64) -> Self {
        if let Some(addr) = self.file_addr.clone().filter(|_| attempt % 2 == 1) {
            self.peer_addr = addr;
        }
        self
    }

    /// Returns whether `addr` is one of the peer's known addresses.
    pub(super) fn has_addr(&self, addr: &str) -> bool {
        self.peer_addr == addr || self.file_addr.as_deref() == Some(addr)
    }
}
