//! Opens and closes the Raft groups on this core, so that they match the replica placement in the
//! catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::inputs_outputs::OperatorNotice;
use crate::api::store_validity::{StoreRejection, StoreValidity};
use crate::catalog::{Catalog, GroupRecord};
use crate::config::CoreConfig;
use crate::consensus::log::{GroupLog, SpillLimit};
use crate::consensus::raft_snapshot::download::SnapshotDownload;
use crate::consensus::{Group, StateMachine};
use crate::control;
use crate::control::ControlState;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, ReplicaId, StoreGeneration};
use crate::membership::Membership;
use crate::membership::store_validity::is_replaced;
use crate::node_context::NodeContext;
use crate::replica::Replica;
use crate::shard::{Shard, load_meta};
use crate::store::keys::{NodeIdentity, NodeIdentityKey, WitnessIndexKey};
use crate::time::Now;
use crate::tracker::RequestTracker;

impl Core {
    /// Loads the catalog from the store at startup, and opens the groups that it places on this
    /// core.
    pub(crate) fn open_groups(&mut self) -> Result<(), Error> {
        let identity = self.node.stored_identity()?;
        let admitted = identity
            .as_ref()
            .and_then(|identity| identity.admitted_generation);
        if let Some(control) =
            ControlState::load(&*self.node.engine, self.node.config.injected_bugs)?
            && !self.node.predates_generation(control.catalog(), admitted)
        {
            self.node.check_catalog_level(control.catalog())?;
            if identity.is_some_and(|identity| is_replaced(&identity, control.catalog())) {
                self.update_store_validity(StoreValidity::Rejected(StoreRejection::Replaced));
            } else {
                self.node.set_catalog(Arc::clone(control.catalog()));
                self.node.users = Arc::clone(control.users());
            }
        }
        self.open_control_group()?;
        self.apply_placement(self.node.now)?;
        self.erase_orphaned_groups()
    }

    /// Opens the control group once this node has become a member. Called repeatedly, and does
    /// nothing once the group is open.
    pub(crate) fn join_cluster(&mut self) {
        if self.groups.contains_key(&GroupId::CONTROL) || self.members.bootstrap.is_none() {
            return;
        }
        let opened = self
            .open_control_group()
            .and_then(|()| self.apply_placement(self.node.now));
        self.tracker.report_read_error(opened);
    }

    fn open_control_group(&mut self) -> Result<(), Error> {
        let Some(replica) = self
            .members
            .bootstrap
            .as_ref()
            .and_then(|bootstrap| bootstrap.replica_id(self.node.config.node))
        else {
            return Ok(());
        };
        let id = GroupId::CONTROL;
        let seed = &self.node.config.seed;
        let loaded = GroupLog::load(id, &*self.node.engine, SpillLimit::default())?;
        let fresh = loaded.is_none();
        let log = loaded.unwrap_or_else(|| {
            let (voters, learners) = (
                control::control_voters(seed),
                control::control_learners(seed),
            );
            GroupLog::create(id, Group::initial_conf_state(replica, &voters, &learners))
        });
        let control = if log.is_installing() {
            None
        } else {
            ControlState::load(&*self.node.engine, self.node.config.injected_bugs)?
        };
        let machine = StateMachine::Control(Box::new(
            control.unwrap_or_else(|| ControlState::new(self.node.config.injected_bugs)),
        ));
        let mut group = Group::open(id, replica, log, machine, &self.node.config)?;
        group.download = SnapshotDownload::load(id, &*self.node.engine)?;
        let is_first_voter = control::control_voters(seed).first() == Some(&replica);
        if group.is_only_voter() || (fresh && is_first_voter) {
            group.campaign(&mut self.rng);
        }
        group.override_election_timeout(&mut self.rng);
        self.tracker.set_local_leader(id, group.leader());
        self.groups.insert(id, Replica::new(group));
        self.after_raft(id);
        Ok(())
    }

    /// Installs the control group's current catalog and users on this core, after that group has
    /// applied entries.
    pub(crate) fn refresh_catalog(&mut self) -> Result<(), Error> {
        let (catalog, users) = match self
            .groups
            .group(GroupId::CONTROL)
            .map(|group| &group.machine)
        {
            Some(StateMachine::Control(control)) => {
                (Arc::clone(control.catalog()), Arc::clone(control.users()))
            }
            Some(StateMachine::Data(_) | StateMachine::Witness { .. }) | None => return Ok(()),
        };
        let admitted = self
            .members
            .replica_id(&self.node)
            .map(ReplicaId::generation);
        let is_outdated = self.node.predates_generation(&catalog, admitted);
        if let Some(bootstrap) = &self.members.bootstrap
            && is_replaced(bootstrap.identity(), &catalog)
        {
            // Following this catalog would open groups under replica ids that belong to another
            // store (rule 6), and erase the groups in this store.
            self.update_store_validity(StoreValidity::Rejected(StoreRejection::Replaced));
            return Ok(());
        }
        if users.revision > self.node.users.revision && !is_outdated {
            self.node.users = Arc::clone(&users);
            self.tracker.out.users = Some(users);
        }
        if catalog.revision > self.node.catalog.revision && !is_outdated {
            self.node.check_catalog_level(&catalog)?;
            self.node.set_catalog(Arc::clone(&catalog));
            self.tracker.out.catalog = Some(catalog);
            self.members
                .report_seed_differences(&self.node, &mut self.tracker);
            self.apply_placement(self.node.now)?;
        }
        Ok(())
    }

    /// Installs a newer catalog received from another core of this node.
    pub(crate) fn adopt_catalog(&mut self, catalog: Arc<Catalog>) {
        if catalog.revision > self.node.catalog.revision && self.members.bootstrap.is_none() {
            self.node.set_catalog(catalog);
            let placed = self.apply_placement(self.node.now);
            self.tracker.report_read_error(placed);
        }
    }

    /// Opens a closed group again, after a recovery has replaced its stored log.
    pub(crate) fn reopen_group(&mut self, id: GroupId) -> Result<(), Error> {
        if id != GroupId::CONTROL {
            return self.apply_placement(self.node.now);
        }
        self.open_control_group()?;
        self.refresh_catalog()
    }

    /// Opens the groups that had to wait for the records of dropped groups to be erased, once that
    /// erasure is complete.
    pub(crate) fn open_deferred_groups(&mut self) {
        if self.ranges_to_delete.is_empty() && std::mem::take(&mut self.members.open_deferred) {
            let placed = self.apply_placement(self.node.now);
            self.tracker.report_read_error(placed);
        }
    }

    /// Returns whether any group's records are scheduled for erasure but still on disk.
    fn is_erasing(&self) -> bool {
        self.members.erasing || !self.ranges_to_delete.is_empty()
    }

    /// Opens the groups that the catalog places on this core, and drops those that it no longer
    /// does.
    ///
    /// A replica that is leaving its group stays open until the catalog records that it has left,
    /// because it may hold the only copy of the data.
    fn apply_placement(&mut self, _now: Now) -> Result<(), Error> {
        let Some(replica) = self.members.replica_id(&self.node) else {
            return Ok(());
        };
        let catalog = Arc::clone(&self.node.catalog);
        let records = catalog
            .keyspaces
            .values()
            .flat_map(|keyspace| &keyspace.groups);
        let erase_early = self.node.config.injected_bugs.erase_before_removal.is_on();
        let is_kept =
            |record: &GroupRecord, replica_id| !erase_early || record.voters.contains(&replica_id);
        let member = |record| {
            let replica_id = catalog.member_on(record, replica.node(), replica.generation());
            replica_id.filter(|replica_id| is_kept(record, *replica_id))
        };
        let local: BTreeMap<GroupId, (&GroupRecord, ReplicaId)> = records
            .filter(|record| self.node.is_own_shard(record.id.shard))
            .filter_map(|record| Some((record.id, (record, member(record)?))))
            .collect();
        let stays = |group: &Group| {
            let placed = local.get(&group.id);
            group.id == GroupId::CONTROL
                || placed.is_some_and(|(_, replica_id)| *replica_id == group.replica)
        };
        let groups = self.groups.groups();
        let removed: Vec<GroupId> = groups
            .filter(|group| !stays(group))
            .map(|group| group.id)
            .collect();
        for id in &removed {
            self.drop_group(*id);
        }
        self.erase_released_groups();
        for group in self.groups.groups_mut() {
            group.update_zones(&catalog, &self.node.config.injected_bugs);
        }
        let members = local.values().flat_map(|(record, _)| &record.voters);
        self.node.pulses.recipients = members
            .map(|member| member.node())
            .filter(|node| *node != replica.node())
            .collect();
        for (record, replica) in local.into_values() {
            if !self.groups.contains_key(&record.id) {
                if self.is_erasing() {
                    // The pending erasure may be for this same group. Opening it now would load its
                    // old log on top of erased data.
                    self.members.open_deferred = true;
                } else {
                    self.open_group(record, replica)?;
                }
            }
            if let Some(group) = self.groups.group_mut(record.id) {
                let ignores_fill = self
                    .node
                    .config
                    .injected_bugs
                    .unfilled_replica_serves
                    .is_on();
                let fill = catalog.copies.fills.get(&record.id);
                group.fill = fill.copied().filter(|_| !ignores_fill);
                group.disk_lost = record.disk_lost;
            }
        }
        self.members.share_conditions(&self.node, &mut self.groups);
        Ok(())
    }

    fn open_group(&mut self, record: &GroupRecord, replica: ReplicaId) -> Result<(), Error> {
        let id = record.id;
        let (log, machine, fresh) = self.node.load_replica(record, replica)?;
        let mut group = Group::open(id, replica, log, machine, &self.node.config)?;
        group.download = SnapshotDownload::load(id, &*self.node.engine)?;
        group.opened_ns = self.node.now.mono_ns;
        group.update_zones(&self.node.catalog, &self.node.config.injected_bugs);
        let gathered = self.node.catalog.gathered_leader(record);
        let first_leader = gathered
            .filter(|leader| record.initial_voters.contains(leader))
            .or_else(|| record.initial_voters.first().copied());
        if group.is_only_voter() || (fresh && first_leader == Some(replica)) {
            group.campaign(&mut self.rng);
        }
        group.override_election_timeout(&mut self.rng);
        // A group without a stored state may have lost all of it, if the control group has lost its own end.
        let may_be_lost = fresh && GroupLog::is_stored_held(GroupId::CONTROL, &*self.node.engine)?;
        if may_be_lost || self.members.is_group_rolled_back(self.node.now, fresh) {
            group.mark_rolled_back();
        }
        self.node.record_op_id_stamps(&group);
        self.tracker.set_local_leader(id, group.leader());
        self.groups.insert(id, Replica::new(group));
        self.after_raft(id);
        Ok(())
    }

    /// Closes a group that is no longer placed on this core, responds to its waiting requests, and
    /// erases its records unless they are retained.
    fn drop_group(&mut self, id: GroupId) {
        if let Some(mut replica) = self.groups.remove(id) {
            self.tracker.remove_local_leader(id);
            let staged = replica.group.download.take_staged();
            let is_complete = replica.group.log().is_complete() || staged.is_sealed();
            self.cancel_group_waiters(replica);
            if is_complete && self.node.is_retained(id.keyspace) {
                self.members.retained.insert(id, staged);
            } else {
                self.erase_group(id);
            }
        }
    }
}

impl Membership {
    /// Reports, once per start, how the nodes and zones in the cluster configuration file differ
    /// from those in the catalog.
    pub(crate) fn report_seed_differences(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
    ) {
        let should_skip = self.bootstrap.is_none() || node.config.is_joining;
        if should_skip || self.seed_checked || node.catalog.revision == 0 {
            return;
        }
        self.seed_checked = true;
        let differences = seed_differences(&node.config, &node.catalog).into_iter();
        let notices =
            differences.map(|difference| OperatorNotice::ClusterFileDiffers { difference });
        tracker.out.notices.extend(notices);
    }
}

impl NodeContext {
    /// Returns whether `catalog` predates this node's readmission after a disk loss.
    ///
    /// The node sees such catalogs while it replays the control group's log, and must skip them.
    /// The other cores rely on the catalog alone, and would open groups under the old replica id,
    /// whose votes and entries are lost (rule 6).
    fn predates_generation(&self, catalog: &Catalog, admitted: Option<StoreGeneration>) -> bool {
        let placed = catalog.replica_of(self.config.node);
        let placed = placed.map(ReplicaId::generation);
        admitted
            .zip(placed)
            .is_some_and(|(own, placed)| placed < own)
    }

    /// Reads this node's identity from the store. Works on any core.
    fn stored_identity(&self) -> Result<Option<NodeIdentity>, Error> {
        let key = NodeIdentityKey::encode();
        let record = self.engine.get(&key)?;
        let identity = record.map(|record| NodeIdentityKey::decode_record(&key, &record));
        identity.transpose()
    }

    /// Loads or creates the log and the state machine of a data group's replica. Also returns whether
    /// the replica is new.
    fn load_replica(
        &self,
        record: &GroupRecord,
        replica: ReplicaId,
    ) -> Result<(GroupLog, StateMachine, bool), Error> {
        let (id, engine, injected_bugs) = (record.id, &*self.engine, self.config.injected_bugs);
        let keyspace = self.catalog.keyspaces.get(&id.keyspace);
        let has_witness = keyspace.is_some_and(|keyspace| keyspace.policy.witness.is_some());
        let is_witness = self.catalog.is_witness_node(self.config.node);
        let spill_through = if is_witness {
            let key = WitnessIndexKey::encode(id);
            engine.get(&key)?.map_or(Ok(0), |stored| {
                WitnessIndexKey::decode_record(&key, &stored)
            })?
        } else {
            load_meta(engine, id)?.map_or(0, |meta| meta.applied)
        };
        let mut spill = SpillLimit::all_through(spill_through);
        if !has_witness && !is_witness {
            spill.memory_bytes = self.config.bounds.log_bytes_max;
        }
        let loaded = GroupLog::load(id, engine, spill)?;
        let fresh = loaded.is_none();
        let mut log = loaded.unwrap_or_else(|| {
            GroupLog::create(
                id,
                Group::initial_conf_state(replica, &record.initial_voters, &[]),
            )
        });
        log.enable_spilling(Arc::clone(&self.engine));
        if is_witness {
            return Ok((
                log,
                StateMachine::Witness {
                    applied: spill_through,
                },
                fresh,
            ));
        }
        let shard = if log.is_installing() {
            None
        } else {
            Shard::load(id, engine, injected_bugs)?
        };
        let shard = shard.unwrap_or_else(|| Shard::create(id, record.incarnation, injected_bugs));
        Ok((log, StateMachine::Data(Box::new(shard)), fresh))
    }

    /// Loads a group's state machine from the store, after a Raft snapshot has been installed.
    pub(crate) fn load_state_machine(&self, id: GroupId) -> Result<StateMachine, Error> {
        if id == GroupId::CONTROL {
            let control = ControlState::load(&*self.engine, self.config.injected_bugs)?;
            return Ok(StateMachine::Control(Box::new(
                control.unwrap_or_else(|| ControlState::new(self.config.injected_bugs)),
            )));
        }
        match Shard::load(id, &*self.engine, self.config.injected_bugs)? {
            Some(shard) => Ok(StateMachine::Data(Box::new(shard))),
            None => Err(Error::Corruption {
                detail: format!("a Raft snapshot of group {id} contained no state"),
            }),
        }
    }

    /// Raises this core's record of the highest timestamp in any op id to the highest one in the
    /// group's shard. Called when a group is opened or has applied entries.
    pub(crate) fn record_op_id_stamps(&mut self, group: &Group) {
        if let Some(shard) = group.shard() {
            let seen_ms = &mut self.clock_state.stamp_ms;
            *seen_ms = shard.max_op_id_time_ms().max(*seen_ms);
        }
    }
}

fn seed_differences(config: &CoreConfig, catalog: &Catalog) -> Vec<String> {
    let mut differences = Vec::new();
    for node in &config.seed.nodes {
        match catalog.nodes.get(&node.id) {
            None => differences.push(format!(
                "node {} ({}) is in the cluster file but not in the stored cluster metadata",
                node.name, node.id
            )),
            Some(record) => {
                if record.name != node.name {
                    differences.push(format!(
                        "node {} is named {:?} in the stored cluster metadata but {:?} in the cluster file",
                        node.id, record.name, node.name
                    ));
                }
                if record.zone != node.zone {
                    differences.push(format!(
                        "node {} has a zone in the cluster file that differs from its zone in the stored cluster metadata",
                        node.name
                    ));
                }
                if record.addr != node.addr || record.peer_addr != node.peer_addr {
                    differences.push(format!(
                        "node {} has addresses in the cluster file that differ from the stored cluster metadata",
                        node.name
                    ));
                }
            }
        }
    }
    for (id, record) in &catalog.nodes {
        if !config.seed.nodes.iter().any(|node| node.id == *id) {
            differences.push(format!(
                "node {} ({id}) is missing from the cluster file",
                record.name
            ));
        }
    }
    for zone in &config.seed.zones {
        if catalog.zones.get(&zone.id) != Some(&zone.name) {
            differences.push(format!(
                "zone {:?} of the cluster file is missing from the stored cluster metadata or has a different id there",
                zone.name
            ));
        }
    }
    differences
}
