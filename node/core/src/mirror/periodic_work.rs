//! The periodic work for mirrors: taking cuts in the home zone, and fetching them in the mirror
//! zones.

use super::DueControlReport;
use crate::catalog::Keyspace;
use crate::catalog::mirror_placement::mirror_zones;
use crate::consensus::Group;
use crate::core::Core;
use crate::ids::{GroupId, KeyspaceId, ShardId};

impl Core {
    /// Runs all periodic mirroring work for one tick.
    pub(crate) fn tick_mirrors(&mut self, awake: &[GroupId]) {
        if self.node.catalog.revision == 0 {
            return;
        }
        self.mirrors.load(&self.node, &mut self.tracker);
        let has_new_catalog = self.mirrors.next_pass.1 != self.node.catalog.revision;
        self.drop_unneeded_change_lists(awake, has_new_catalog);
        self.ranges_to_delete
            .extend(self.mirrors.pass_over_shards(&self.node));
        self.tick_cuts();
        for due_report in self.mirrors.tick_freezes(&self.node) {
            self.send_mirror_report(due_report);
        }
        if !self.members.retained.is_installing() {
            for due_report in self.mirrors.tick_fallbacks(&self.node) {
                self.send_mirror_report(due_report);
            }
        }
        self.tick_mirror_coordinators();
        let pages = self.mirrors.tick_shards(&self.node, &self.groups);
        self.send_all_internal(pages);
        self.mirrors.expire_seed_sessions(self.node.now);
    }

    /// Drops the lists of changed keys of the shards that this core no longer leads, or that have no mirror.
    /// A replica that has lost its leadership is awake.
    fn drop_unneeded_change_lists(&mut self, awake: &[GroupId], has_new_catalog: bool) {
        let mut replicas = self.groups.select(awake);
        let has_former_leader = replicas.any(|replica| {
            !replica.group.is_leader()
                && self
                    .mirrors
                    .changed_keys
                    .is_tracked(replica.group.id.into())
        });
        if !has_former_leader && !has_new_catalog {
            return;
        }

        self.mirrors.changed_keys.retain(|place| {
            let group = self.node.serving_group(place.keyspace, place.shard);
            let group = group.and_then(|group| self.groups.group(group));
            group.is_some_and(Group::is_leader)
                && !mirror_zones(&self.node.catalog, place.keyspace).is_empty()
        });
    }

    /// Takes cuts of the mirrored keyspaces whose first shard this core leads, and abandons the
    /// cuts of all others.
    fn tick_cuts(&mut self) {
        if self.node.is_short_of_space() || self.node.engine.is_purge_delayed() {
            self.views.shorten_lifetimes(self.node.now);
        }

        let keyspaces: Vec<KeyspaceId> = self.node.catalog.keyspaces.keys().copied().collect();
        for keyspace in keyspaces {
            if mirror_zones(&self.node.catalog, keyspace).is_empty() {
                continue;
            }
            // A successor keyspace that is not open yet has incomplete data that matches no real
            // point in time.
            let found = self.node.catalog.keyspaces.get(&keyspace);
            let is_open = found.is_some_and(Keyspace::is_open);
            let group = self.node.serving_group(keyspace, ShardId(0));
            let group = group.and_then(|group| self.groups.group(group));
            let calls = if is_open && group.is_some_and(Group::has_applied_in_term) {
                self.mirrors.maintain_cuts(&self.node, keyspace)
            } else {
                self.mirrors
                    .abandon_cuts(&self.node, &mut self.tracker, keyspace)
            };
            self.send_all_internal(calls);
        }
    }

    /// For each keyspace that this zone mirrors, polls for a new snapshot or for which snapshot to
    /// serve. The coordinating node also drives the transfer of the shards, and any move of the
    /// mirror to other nodes.
    fn tick_mirror_coordinators(&mut self) {
        let zone = self.node.zone();
        let replica = self.members.replica_id(&self.node);
        let joined_late = replica.is_some_and(|replica| replica.generation() > 0);
        let mut keyspaces: Vec<KeyspaceId> = self.node.catalog.keyspaces.keys().copied().collect();
        keyspaces.retain(|keyspace| mirror_zones(&self.node.catalog, *keyspace).contains(&zone));
        for keyspace in keyspaces {
            let upstream_call = self
                .mirrors
                .poll_upstream(&self.node, keyspace, joined_late);
            self.send_all_internal(Vec::from_iter(upstream_call));
            if self.node.is_mirror_coordinator(keyspace) {
                let peer_calls = self.mirrors.poll_peer_pointers(&self.node, keyspace);
                self.send_all_internal(peer_calls);
                let shard_calls = self.mirrors.poll_shards(&self.node, keyspace);
                self.send_all_internal(shard_calls);
                let (target_calls, due_report) =
                    self.mirrors.drive_relocation(&self.node, keyspace);
                self.send_all_internal(target_calls);
                self.send_mirror_report(due_report);
            }
        }
    }

    fn send_mirror_report(&mut self, due_report: DueControlReport) {
        if let Some(((group, report), attempt)) = due_report {
            self.send_alter_report(group, report, attempt);
        }
    }
}
