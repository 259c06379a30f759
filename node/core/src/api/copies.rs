//! Whether every shard has all the copies that it should have: what one core can say, and what follows from the words of all.
//!
//! A copy is there when the leader of its group has said that it is a voter with all data; the copy of a mirror, when its node has a
//! whole generation. Who is not heard has said nothing, so what he leads or holds is not known to be there.
//!
//! What it is not: the plan. That says where copies should be (`catalog::members`), and a node that comes back with an empty disk
//! changes nothing of it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::catalog::Catalog;
use crate::ids::{GroupId, KeyspaceId, NodeId};

/// What is said of copies: by one core, or by all cores of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {
    /// The revision of the catalog that it goes by; 0: none.
    pub revision: u64,
    /// How many groups are led here.
    pub led: usize,
    /// How many of them have all their copies.
    pub whole: usize,
    /// How many copies of a keyspace a node lacks, as leaders and holders here know.
    pub missing: BTreeMap<(KeyspaceId, NodeId), usize>,
    /// How many of the groups led here would not survive the loss of one more disk, though all copies are there: see
    /// `consensus::survivor`. They serve, and their nodes may be restarted.
    pub fragile: usize,
    /// The nodes that a peer of this node reaches. Their copies are available even if this node's own link to them is down. Never sent
    /// to another node.
    #[serde(skip)]
    pub reached_by_peers: BTreeSet<NodeId>,
}

impl Copies {
    /// What two cores of a node say together: no more than the one with the older catalog.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.revision = self.revision.min(other.revision);
        self.led = self.led.saturating_add(other.led);
        self.whole = self.whole.saturating_add(other.whole);
        self.fragile = self.fragile.saturating_add(other.fragile);
        self.reached_by_peers.extend(other.reached_by_peers);
        for ((keyspace, node), count) in other.missing {
            self.lack(keyspace, node, count);
        }
        self
    }

    /// So many copies more are missing.
    pub(crate) fn lack(&mut self, keyspace: KeyspaceId, node: NodeId, count: usize) {
        let missing = self.missing.entry((keyspace, node)).or_default();
        *missing = missing.saturating_add(count);
    }
}

/// How many groups should have a leader who says that they are whole: all there are, also of keyspaces that are on their way to
/// another one, and the control group.
pub fn wanted(catalog: &Catalog) -> usize {
    let keyspaces = catalog.keyspaces.values();
    let groups = keyspaces.map(|keyspace| keyspace.groups.len());
    groups.sum::<usize>().saturating_add(1)
}

/// Whether a group is one of those.
pub(crate) fn is_wanted(catalog: &Catalog, id: GroupId) -> bool {
    let placed = catalog.group_of(id.keyspace, id.shard, id.zone);
    id == GroupId::CONTROL || placed.is_some_and(|group| group.id == id)
}

/// Whether nodes have said, all by this catalog, that every copy of every shard is there, and that any disk may be replaced.
pub fn are_all_there(catalog: &Catalog, said: &BTreeMap<NodeId, Copies>) -> bool {
    let come = catalog.nodes.iter();
    let come = come.filter(|(_, record)| !record.is_awaited());
    let nodes: BTreeSet<NodeId> = come.map(|(node, _)| *node).collect();
    let all_said = nodes.iter().all(|node| {
        let copies = said.get(node);
        copies.is_some_and(|copies| copies.revision == catalog.revision)
    });
    let whole = said.values().map(|copies| copies.whole);
    let is_well = |copies: &Copies| copies.missing.is_empty() && copies.fragile == 0;
    let none_missing = said.values().all(is_well);
    all_said
        && none_missing
        && catalog.on_the_move() == 0
        && whole.sum::<usize>() == wanted(catalog)
}
