//! Tracks the version information that each peer announced, for as long as its incoming link is
//! open: the highest feature level that it supports, and whether it requires upgrades to be
//! finished manually.

use std::collections::BTreeMap;

use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_core::ids::NodeId;
use parking_lot::Mutex;

/// The version information that each connected peer announced in its handshake.
///
/// Links are numbered, because a peer that reconnects opens its new link before the old one is
/// detected as closed.
#[derive(Debug, Default)]
pub struct PeerVersions(Mutex<LinkAnnouncements>);

#[derive(Debug, Default)]
struct LinkAnnouncements {
    last_link: u64,
    links: BTreeMap<NodeId, (u64, VersionAnnouncement)>,
}

impl PeerVersions {
    /// Records the version information that `node` announced on a new link, passes it to `report`, and
    /// returns the link's number.
    pub(crate) fn on_link_opened(
        &self,
        node: NodeId,
        announcement: VersionAnnouncement,
        report: impl FnOnce(Option<VersionAnnouncement>),
    ) -> u64 {
        let mut state = self.0.lock();
        state.last_link += 1;
        let link = state.last_link;
        state.links.insert(node, (link, announcement));
        // Notify the core while holding the lock, so that it sees link events in order.
        report(Some(announcement));
        link
    }

    /// Records that a link has closed, and forgets the peer's version information unless a newer
    /// link has replaced that link. If it does, it passes `None` to `report`.
    pub(crate) fn on_link_closed(
        &self,
        node: NodeId,
        link: u64,
        report: impl FnOnce(Option<VersionAnnouncement>),
    ) {
        let mut state = self.0.lock();
        if state
            .links
            .get(&node)
            .is_some_and(|(current, _)| *current == link)
        {
            state.links.remove(&node);
            report(None);
        }
    }

    /// Returns the highest feature level that each connected peer supports.
    pub(crate) fn levels(&self) -> BTreeMap<NodeId, FeatureLevel> {
        let state = self.0.lock();
        let links = state.links.iter();
        links
            .map(|(node, (_, announcement))| (*node, announcement.level))
            .collect()
    }
}
