//! The control group's state machine: the catalog, and the commands that change it.
//!
//! One small group across zones. The data plane reads the catalog and never waits for this group: while it has no
//! quorum, changes stop, reads and writes go on.
//!
//! Invariants: see [`Catalog`]; `apply` is a function of (catalog, command) (invariant 10). Chance (ids, keys) is drawn
//! by the proposer and stands in the command.

mod alter;
mod apply;
mod balance;
mod incarnations;
mod leases;
mod mirrors;
mod nodes;
mod placement;
mod promote;
mod restore;
mod retire;
mod users;
mod zones;

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_causal::{Incarnation, ZoneId};
use meridian_storage::Read;
use serde::{Deserialize, Serialize};

use crate::api::node::NodeAsk;
use crate::api::request::{KeyspaceAlter, KeyspaceConflicts, KeyspaceCreate, Response};
use crate::api::users::UsersAsk;
use crate::api::write::Waiter;
use crate::catalog::level::Level;
use crate::catalog::users::Users;
use crate::catalog::{AlterReport, Catalog};
use crate::config::PlantedBugs;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId};
use crate::store::keys::{CatalogKey, UsersKey};
use crate::store::record::Header;
use crate::store::workspace::Workspace;

pub(crate) use balance::next as next_moves;
pub(crate) use mirrors::{MirrorPlan, next as next_mirrors};
pub(crate) use placement::{control_learners, control_voters, found, spread_control_voters};
pub(crate) use restore::RestoreOp;

/// Version of the stored forms of the control group.
const FORMAT: u8 = 4;

/// One entry of the control group's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ControlCommand {
    pub(crate) waiter: Waiter,
    pub(crate) op: ControlOp,
}

/// A change of the catalog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ControlOp {
    /// The first catalog; no effect on a cluster that has one.
    Found(Box<Catalog>),
    KeyspaceCreate {
        create: Box<KeyspaceCreate>,
        /// Seeds the incarnations of its groups.
        nonce: u64,
    },
    KeyspaceAlter {
        alter: Box<KeyspaceAlter>,
        /// Seeds the incarnations of the successor's groups.
        nonce: u64,
    },
    /// A group tells how far it is in an alter.
    AlterReport {
        group: GroupId,
        report: AlterReport,
    },
    /// The round of sealing has taken too long.
    GiveUpSealing {
        keyspace: KeyspaceId,
        round: u64,
    },
    KeyspaceDelete {
        name: String,
    },
    /// A node came back with an empty store, or tells its identity for the first time.
    Admit {
        node: NodeId,
        store: u128,
        /// The node's store is another one than the cluster knew, so it begins a new generation.
        wiped: bool,
        /// Seeds the incarnations of groups founded anew.
        nonce: u64,
    },
    /// A group in quarantine needs another incarnation than `old` (protocol rule 5).
    Reincarnate {
        group: GroupId,
        old: Incarnation,
        /// Seeds the new one.
        nonce: u64,
    },
    /// Every node knows this feature level.
    Rise {
        level: Level,
    },
    /// An operator's change of the nodes.
    Nodes(Box<NodeAsk>),
    /// A group is to stand on these nodes, if its voters are still those it `was` planned for.
    Place {
        group: GroupId,
        was: Vec<ReplicaId>,
        nodes: Vec<NodeId>,
    },
    /// A mirror is to move, if it is where it was when that was planned.
    Mirror(MirrorPlan),
    /// All replicas of a group have lost what they had, if the catalog is still the one by which they said so.
    FoundAnew {
        group: GroupId,
        revision: u64,
        /// Seeds the new incarnation.
        nonce: u64,
    },
    /// A keyspace is filled from a backup.
    Restore(RestoreOp),
    /// An operator's change of users or roles.
    Users(Box<UsersAsk>),
    /// Another way with conflicts.
    Conflicts {
        ask: Box<KeyspaceConflicts>,
        /// Seeds the incarnations of groups.
        nonce: u64,
    },
    /// All groups of a zone have done their part in a stage of retiring another one.
    Retired {
        /// The zone that is lost, and since which revision the stage is under way.
        lost: (ZoneId, u64),
        by: ZoneId,
    },
}

impl ControlCommand {
    pub(crate) fn encode(&self) -> Vec<u8> {
        match postcard::to_stdvec(&(FORMAT, self)) {
            Ok(bytes) => bytes,
            Err(error) => unreachable!("cannot encode a catalog command: {error}"),
        }
    }

    pub(crate) fn decode(data: &[u8]) -> Result<Self, Error> {
        let damaged = |detail| Error::Corruption { detail };
        let (format, command): (u8, Self) = postcard::from_bytes(data).map_err(|error| {
            damaged(format!(
                "cannot decode a change to the cluster metadata: {error}"
            ))
        })?;
        if format != FORMAT {
            return Err(damaged(format!(
                "a change to the cluster metadata has unsupported format {format}"
            )));
        }
        Ok(command)
    }
}

/// The catalog as applied, with users and roles, and how far.
pub(crate) struct Control {
    applied: u64,
    catalog: Arc<Catalog>,
    users: Arc<Users>,
    /// The revision of users that is written.
    users_saved: u64,
    planted: PlantedBugs,
}

impl Control {
    pub(crate) fn create(planted: PlantedBugs) -> Self {
        Self {
            applied: 0,
            catalog: Arc::new(Catalog::default()),
            users: Arc::default(),
            users_saved: 0,
            planted,
        }
    }

    pub(crate) fn load(read: &dyn Read, planted: PlantedBugs) -> Result<Option<Self>, Error> {
        let key = CatalogKey::encode();
        let Some(bytes) = read.get(&key).map_err(Error::from)? else {
            return Ok(None);
        };
        let (header, catalog) = CatalogKey::decode_record(&key, &bytes)?;
        let key = UsersKey::encode();
        let users = match read.get(&key).map_err(Error::from)? {
            Some(bytes) => UsersKey::decode_record(&key, &bytes)?,
            None => Users::default(),
        };
        Ok(Some(Self {
            applied: header.index,
            catalog: Arc::new(catalog),
            users_saved: users.revision,
            users: Arc::new(users),
            planted,
        }))
    }

    pub(crate) const fn applied(&self) -> u64 {
        self.applied
    }

    pub(crate) const fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    pub(crate) const fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub(crate) const fn apply_empty(&mut self, index: u64) {
        self.applied = index;
    }

    pub(crate) fn apply(
        &mut self,
        index: u64,
        command: ControlCommand,
    ) -> Result<(Waiter, Result<Response, Error>), Error> {
        if let ControlOp::Rise { level } = &command.op {
            level.check_known()?;
        }
        self.applied = index;
        if let ControlOp::Users(ask) = command.op {
            return Ok((command.waiter, self.change_users(*ask)));
        }
        let mut catalog = Catalog::clone(&self.catalog);
        let result = apply::apply(&mut catalog, command.op);
        if catalog.has_members() {
            nodes::tidy(&mut catalog);
        }
        catalog.tidy_leases();
        if self.planted.reuse_replica_ids.is_on() {
            catalog.members.placed.clear();
        }
        if catalog != *self.catalog {
            catalog.revision = self.catalog.revision.saturating_add(1);
            self.catalog = Arc::new(catalog);
            self.forget_grants();
        }
        Ok((command.waiter, result))
    }

    fn change_users(&mut self, ask: UsersAsk) -> Result<Response, Error> {
        let mut users = Users::clone(&self.users);
        users::change(&mut users, &self.catalog, ask)?;
        self.learn_users(users);
        Ok(Response::UsersChanged(self.users.revision))
    }

    fn learn_users(&mut self, mut users: Users) {
        if users != *self.users {
            users.revision = self.users.revision.saturating_add(1);
            self.users = Arc::new(users);
        }
    }

    /// What was granted on a keyspace goes with it: one that is made under its name is another one.
    fn forget_grants(&mut self) {
        let keyspaces = self.catalog.keyspaces.values();
        let lineages: BTreeSet<KeyspaceId> = keyspaces.map(|keyspace| keyspace.lineage).collect();
        let mut users = Users::clone(&self.users);
        if users.forget_lineages(|lineage| lineages.contains(&lineage)) {
            self.learn_users(users);
        }
    }

    pub(crate) fn save(&mut self, work: &mut Workspace<'_>) {
        let header = Header {
            index: self.applied,
            ..Header::default()
        };
        work.put(
            CatalogKey::encode(),
            CatalogKey::encode_record(header, &self.catalog),
        );
        if self.users.revision != self.users_saved && !self.planted.forget_users.is_on() {
            let record = UsersKey::encode_record(header, &self.users);
            work.put(UsersKey::encode(), record);
            self.users_saved = self.users.revision;
        }
    }
}
