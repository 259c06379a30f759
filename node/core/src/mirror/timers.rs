//! The periodic work for mirrors: taking cuts in the home zone, and fetching them in the mirror
//! zones.

use super::Due;
use crate::catalog::Keyspace;
use crate::catalog::mirrors::mirror_zones;
use crate::consensus::Group;
use crate::core::Core;
use crate::ids::{KeyspaceId, ShardId};

impl Core {
    /// Runs all periodic mirroring work for one tick.
    pub(crate) fn tick_mirrors(&mut self) {
        if self.node.catalog.revision == 0 {
            return;
        }
        self.mirrors.load(&self.node, &mut self.desk);
        self.dropped.extend(self.mirrors.drop_gone(&self.node));
        self.dropped.extend(self.mirrors.drop_left(&self.node));
        self.tick_cuts();
        for told in self.mirrors.tick_stops(&self.node) {
            self.tell_of_mirror(told);
        }
        self.tick_zones();
        let pages = self.mirrors.tick_parts(&self.node, &self.groups);
        self.ask_all(pages);
        self.mirrors.tick_seeds(self.node.now);
    }

    /// Takes cuts of the keyspaces whose first shard this core leads, and abandons the cuts of all
    /// others.
    fn tick_cuts(&mut self) {
        let keyspaces: Vec<KeyspaceId> = self.node.catalog.keyspaces.keys().copied().collect();
        for keyspace in keyspaces {
            if mirror_zones(&self.node.catalog, keyspace).is_empty() {
                continue;
            }
            // A successor keyspace that is not open yet has incomplete data that matches no real
            // point in time.
            let found = self.node.catalog.keyspaces.get(&keyspace);
            let is_open = found.is_some_and(Keyspace::is_open);
            let group = self.node.own_group(keyspace, ShardId(0));
            let group = group.and_then(|group| self.groups.group(group));
            let questions = if is_open && group.is_some_and(Group::is_current) {
                self.mirrors.tend_cuts(&self.node, keyspace)
            } else {
                self.mirrors
                    .abandon_cuts(&self.node, &mut self.desk, keyspace)
            };
            self.ask_all(questions);
        }
    }

    /// Polls for new cuts or pointers for each keyspace that this zone mirrors. The coordinator
    /// also drives the transfer of the shards and any relocation.
    fn tick_zones(&mut self) {
        let zone = self.node.zone();
        let own = self.members.replica(&self.node);
        let came_later = own.is_some_and(|own| own.generation() > 0);
        let mut keyspaces: Vec<KeyspaceId> = self.node.catalog.keyspaces.keys().copied().collect();
        keyspaces.retain(|keyspace| mirror_zones(&self.node.catalog, *keyspace).contains(&zone));
        for keyspace in keyspaces {
            let ahead = self.mirrors.ask_ahead(&self.node, keyspace, came_later);
            self.ask_all(Vec::from_iter(ahead));
            if self.node.holds_pointer(keyspace) {
                let parts = self.mirrors.ask_parts(&self.node, keyspace);
                self.ask_all(parts);
                let (next, told) = self.mirrors.tend_move(&self.node, keyspace);
                self.ask_all(next);
                self.tell_of_mirror(told);
            }
        }
    }

    fn tell_of_mirror(&mut self, told: Due) {
        if let Some(((group, report), attempt)) = told {
            self.tell_alter(group, report, attempt);
        }
    }
}
