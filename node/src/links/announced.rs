//! What other nodes have announced of their release, for as long as their links stand.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use meridian_core::catalog::level::{Announcement, Level};
use meridian_core::ids::NodeId;

use crate::cores::Cores;

/// See the module. A node that comes back opens a new link before the old one is known to be gone, so each has a number.
#[derive(Debug, Default)]
pub(crate) struct Announced(Mutex<Standing>);

#[derive(Debug, Default)]
struct Standing {
    last_link: u64,
    links: BTreeMap<NodeId, (u64, Announcement)>,
}

impl Announced {
    /// A link has come to stand. Returns its number.
    pub(super) fn begin(&self, node: NodeId, said: Announcement, cores: &Cores) -> u64 {
        let mut standing = self.standing();
        standing.last_link += 1;
        let link = standing.last_link;
        standing.links.insert(node, (link, said));
        // Told under the lock: the core hears of links in their order.
        cores.announced(node, Some(said));
        link
    }

    /// A link is gone.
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

    /// The newest level that each node knows.
    pub(crate) fn levels(&self) -> BTreeMap<NodeId, Level> {
        let standing = self.standing();
        let links = standing.links.iter();
        links.map(|(node, (_, said))| (*node, said.level)).collect()
    }

    /// What each has said.
    pub(crate) fn all(&self) -> Vec<Announcement> {
        let standing = self.standing();
        standing.links.values().map(|(_, said)| *said).collect()
    }

    fn standing(&self) -> MutexGuard<'_, Standing> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
