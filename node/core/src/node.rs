//! What a core knows of its node and its cluster, and where that places groups. While a request is served it is only read.

use std::cell::Cell;
use std::sync::Arc;

use meridian_causal::ZoneId;
use meridian_storage::Engine;

use crate::api::request::{Read, Request};
use crate::api::write::Waiter as ProposalWaiter;
use crate::catalog::level::Level;
use crate::catalog::users::Users;
use crate::catalog::{Catalog, GroupRecord, Mode, shard_of};
use crate::config::CoreConfig;
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, RequestId, ShardId};
use crate::time::Now;
use crate::time::clocks::TimeTold;
use crate::time::stamps::Stamped;

/// See the module. Rooms write the questions that they ask of it.
pub(crate) struct Node {
    pub(crate) config: CoreConfig,
    pub(crate) engine: Arc<dyn Engine>,
    /// Random per start: tells this core's proposals from those of its former self.
    pub(crate) boot: u64,
    pub(crate) catalog: Arc<Catalog>,
    /// Core 0 only: the shell judges by them.
    pub(crate) users: Arc<Users>,
    /// Time of the last call.
    pub(crate) now: Now,
    pub(crate) time_told: TimeTold,
    /// The last storage error that [`Node::reported`] has received during this call of the core.
    pub(crate) read_error: Cell<Option<Error>>,
}

impl Node {
    /// The catalog is another one from here on, and with it what may be written.
    pub(crate) fn set_catalog(&mut self, catalog: Arc<Catalog>) {
        if catalog.level >= Level::VALUES_APART {
            self.engine.keep_values_apart();
        }
        self.catalog = catalog;
    }

    /// Returns the result of a read whose caller can continue without it. A storage error becomes a notice when the call of the core ends.
    pub(crate) fn reported<T>(&self, read: Result<T, Error>) -> Option<T> {
        match read {
            Ok(value) => Some(value),
            Err(error) => {
                // A failed store ends the process, so later damage must not replace that error.
                let earlier = self.read_error.take();
                let fatal = earlier.filter(|earlier| *earlier == Error::Poisoned);
                self.read_error.set(fatal.or(Some(error)));
                None
            }
        }
    }

    pub(crate) fn zone(&self) -> ZoneId {
        let seed = self
            .config
            .seed
            .nodes
            .iter()
            .find(|node| node.id == self.config.node);
        seed.map_or(ZoneId(0), |node| node.zone)
    }

    /// A group's record in the catalog.
    pub(crate) fn placed(&self, group: GroupId) -> Option<&GroupRecord> {
        let record = self
            .catalog
            .group_of(group.keyspace, group.shard, group.zone)?;
        (record.id == group).then_some(record)
    }

    pub(crate) fn group_for(&self, keyspace: KeyspaceId, key: &[u8]) -> Result<GroupId, Error> {
        if self.catalog.revision == 0 {
            return Err(Error::NotAdmitted);
        }
        let found = self
            .catalog
            .keyspaces
            .get(&keyspace)
            .ok_or(Error::KeyspaceNotFound)?;
        self.group_at(keyspace, found.shard_of(key))
    }

    pub(crate) fn group_for_read(&self, read: &Read) -> Result<GroupId, Error> {
        let shards = self.shards_of(read.keyspace);
        let shard = read.query.shard(|key| shard_of(key, shards));
        self.group_at(read.keyspace, shard)
    }

    pub(crate) fn group_at(&self, keyspace: KeyspaceId, shard: ShardId) -> Result<GroupId, Error> {
        if self.catalog.revision == 0 {
            return Err(Error::NotAdmitted);
        }
        let found = self
            .catalog
            .keyspaces
            .get(&keyspace)
            .ok_or(Error::KeyspaceNotFound)?;
        let unfenced = self.config.planted.deposed_home_serves.is_on() && found.is_deposed();
        if found.moved && !unfenced {
            return Err(Error::KeyspaceMoving);
        }
        self.group_of_any(keyspace, shard)
    }

    /// The group of a shard, though its keyspace may be one that serves nobody any more: what was prepared there is resolved all
    /// the same, or a deposed home could never say what its last write was.
    pub(crate) fn group_of_any(
        &self,
        keyspace: KeyspaceId,
        shard: ShardId,
    ) -> Result<GroupId, Error> {
        let record = self.catalog.serving(keyspace, shard, self.zone());
        record
            .map(|record| record.id)
            .ok_or_else(|| Error::InvalidArgument {
                message: self.elsewhere(keyspace, shard),
            })
    }

    /// Why no group here serves a shard, and who does.
    fn elsewhere(&self, keyspace: KeyspaceId, shard: ShardId) -> String {
        let names = &self.catalog.zones;
        let found = self.catalog.keyspaces.get(&keyspace);
        let Some(found) = found.filter(|found| shard.0 < found.shards) else {
            return format!("the keyspace with id {keyspace} has no shard {}", shard.0);
        };
        let zones = found.policy.zones.iter().filter_map(|zone| names.get(zone));
        let zones: Vec<&str> = zones.map(String::as_str).collect();
        format!(
            "zone {} does not store keyspace {}; connect to a node in one of its zones: {}",
            names.get(&self.zone()).map_or("", String::as_str),
            found.name,
            zones.join(", ")
        )
    }

    /// How many shards a keyspace has; one that is not known has none to speak of.
    pub(crate) fn shards_of(&self, keyspace: KeyspaceId) -> u16 {
        let found = self.catalog.keyspaces.get(&keyspace);
        found.map_or(1, |keyspace| keyspace.shards)
    }

    pub(crate) const fn proposer(&self, ticket: RequestId) -> ProposalWaiter {
        ProposalWaiter {
            node: self.config.node,
            boot: self.boot,
            ticket,
        }
    }

    /// Whether a question to a node is one to this very core: what is not of a shard is.
    pub(crate) fn is_here(&self, node: NodeId, request: &Request) -> bool {
        let shard = if let Request::Inner(inner) = request {
            Some(inner.place().1)
        } else {
            None
        };
        node == self.config.node && shard.is_none_or(|shard| self.is_own_shard(shard))
    }

    pub(crate) fn is_own_shard(&self, shard: ShardId) -> bool {
        u32::from(shard.0).checked_rem(self.config.core_count) == Some(self.config.core_index)
    }

    /// The group of a shard in this zone.
    pub(crate) fn own_group(&self, keyspace: KeyspaceId, shard: ShardId) -> Option<GroupId> {
        self.catalog
            .serving(keyspace, shard, self.zone())
            .map(|record| record.id)
    }

    /// Whether clients of this node are served from a mirror of the keyspace.
    pub(crate) fn mirrors(&self, keyspace: KeyspaceId) -> bool {
        let found = self.catalog.keyspaces.get(&keyspace);
        found.is_some_and(|found| {
            found.policy.mode == Mode::Snapshot && found.policy.home != Some(self.zone())
        })
    }

    /// The group that a mirror is of.
    pub(crate) fn home_group(&self, keyspace: KeyspaceId, shard: ShardId) -> GroupId {
        self.own_group(keyspace, shard).unwrap_or(GroupId::CONTROL)
    }

    /// The agreed time, if it is certain.
    pub(crate) fn certain_ms(&self) -> Option<u64> {
        self.time_told.is_certain.then_some(self.now.wall_ms)
    }

    /// The largest stamp that the shards here have applied, or refuse everything below. To be asked after the start and after each
    /// turn.
    pub(crate) const fn stamp_ms(&self) -> u64 {
        self.time_told.stamp_ms
    }

    /// The same as this core knows it.
    pub(crate) fn stamped(&self) -> Stamped {
        let told_ms = self.time_told.issued_ms.max(self.time_told.stamp_ms);
        Stamped {
            now: self.now,
            stamp_ms: told_ms.max(self.now.wall_ms),
            is_certain: self.time_told.is_certain,
        }
    }
}
