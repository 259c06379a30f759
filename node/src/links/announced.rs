//! Tracks the feature level and upgrade policy that each peer announced, for as long as its
//! incoming link is open.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use meridian_core::catalog::level::{Announcement, Level};
use meridian_core::ids::NodeId;

use crate::cores::Cores;

/// The version announcements of the connected peers.
///
/// Links are numbered, because a peer that reconnects opens its new link before the old one is
/// detected as closed.
#[derive(Debug, Default)]
pub(crate) struct Announced(Mutex<Standing>);

#[derive(Debug, Default)]
struct Standing {
    last_link: u64,
    links: BTreeMap<NodeId, (u64, Announcement)>,
}

impl Announced {
    /// Records the announcement on a new link from `node`, and returns the link's number.
    pub(super) fn begin(&self, node: NodeId, said: Announcement, cores: &Cores) -> u64 {
        let mut standing = self.standing();
        standing.last_link += 1;
        let link = standing.last_link;
        standing.links.insert(node, (link, said));
        // Notify the core while holding the lock, so that it sees link events in order.
        cores.announced(node, Some(said));
        link
    }

    /// Records that a link has closed. The announcement is kept if a newer link has replaced that
    /// link.
    pub(super) fn end(&self, node: NodeId, link: u64, cores: &Cores) {
        let mut standing = self.standing();
        if standing
            .links
            .get(&node)
            .is_some_and(|(own, _)| *own == link)
        {
            standing.links.remove(&node);
            cores.announced(node, None);
        }
    }

    /// Returns the highest feature level that each connected peer supports.
    pub(crate) fn levels(&self) -> BTreeMap<NodeId, Level> {
        let standing = self.standing();
        let links = standing.links.iter();
        links.map(|(node, (_, said))| (*node, said.level)).collect()
    }

    /// Returns the announcements of all connected peers.
    pub(crate) fn all(&self) -> Vec<Announcement> {
        let standing = self.standing();
        standing.links.values().map(|(_, said)| *said).collect()
    }

    fn standing(&self) -> MutexGuard<'_, Standing> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
