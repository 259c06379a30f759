//! A node's part in what the catalog says: whether it may take part, which groups it holds, what it has to offer them, and how they
//! follow an alter, an upgrade, or nodes that come and go.
//!
//! Read `groups`, then `admission` (may it found, or was it wiped), `clearance` (may it serve from its store), `copied` (is that an old copy),
//! `hearing` (whom it hears), `detours` (how it reaches the others), `fitness` (who should lead nothing), `upgrade` (feature levels); of what
//! leaders report: `sealing` (alters and promotions), `moving`, `copies`, `lost` (groups without a disk), `retired` and `fenced` (zones that are lost for good).

pub(crate) mod admission;
mod clearance;
mod contacts;
mod copied;
mod copies;
mod detours;
pub(crate) mod fenced;
pub(crate) mod fitness;
mod groups;
mod handlers;
pub(crate) mod hearing;
mod leftovers;
mod lost;
pub(crate) mod moving;
mod retired;
mod sealing;
mod store_id;
pub(crate) mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::clearance::Clearance;
use crate::api::detour::Detours;
use crate::api::fitness::Unfit;
use crate::ids::{KeyspaceId, ReplicaId};
use crate::membership::admission::Admission;
use crate::membership::clearance::Asked;
use crate::membership::contacts::Contacts;
use crate::membership::hearing::Hearing;
use crate::membership::upgrade::Upgrade;
use crate::node::Node;
use crate::time::Now;

/// What a core knows of the nodes, and of what the catalog asks of this one.
#[derive(Default)]
pub(crate) struct Members {
    /// Core 0 only.
    pub(crate) admission: Option<Admission>,
    seed_checked: bool,
    clearance: Clearance,
    asked: Asked,
    /// Core 0 only.
    hearing: Hearing,
    contacts: Contacts,
    pub(crate) detours: Arc<Detours>,
    /// The same of nodes that the catalog here does not have yet: who has passed on what they said last.
    strangers: Detours,
    /// Rounds of sealing under way, since when this core has known of them.
    sealing_since: BTreeMap<(KeyspaceId, u64), Now>,
    /// Nodes that should lead nothing, or have no room; this one too.
    unfit: Arc<Unfit>,
    upgrade: Upgrade,
    /// The batch that is being written erases groups.
    pub(crate) erasing: bool,
    /// Groups are placed here while others are being erased: to be opened once those are gone.
    places_again: bool,
    empty: lost::Empty,
    through: retired::Through,
    /// The store is an old copy of itself.
    copy_since: Option<Now>,
    /// The catalog's revision at which nothing was to move.
    level_at: Option<u64>,
}

impl Members {
    /// `admission`: at core 0.
    pub(crate) fn of(admission: Option<Admission>) -> Self {
        Self {
            admission,
            ..Self::default()
        }
    }

    /// This node's replica id, if it is a member.
    pub(crate) fn replica(&self, node: &Node) -> Option<ReplicaId> {
        match &self.admission {
            Some(admission) => admission.replica(node.config.node),
            None => node.catalog.replica_of(node.config.node),
        }
    }
}
