//! Opens and closes this core's groups so that they match the placement in the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::clearance::{Clearance, Denial};
use crate::api::output::Notice;
use crate::catalog::level::Level;
use crate::catalog::{Catalog, GroupRecord};
use crate::config::CoreConfig;
use crate::consensus::log::GroupLog;
use crate::consensus::{Group, Machine};
use crate::control;
use crate::control::Control;
use crate::core::Core;
use crate::desk::Desk;
use crate::error::Error;
use crate::ids::{Generation, GroupId, ReplicaId};
use crate::membership::Members;
use crate::membership::clearance::is_replaced;
use crate::node::Node;
use crate::replica::Replica;
use crate::shard::Shard;
use crate::store::keys::{NodeIdentity, NodeIdentityKey};
use crate::time::Now;

impl Core {
    /// Loads the catalog from the store at startup, and opens the groups that it places on this
    /// core.
    pub(crate) fn open_groups(&mut self) -> Result<(), Error> {
        let identity = self.node.identity()?;
        let admitted = identity.as_ref().and_then(|identity| identity.admitted);
        if let Some(control) = Control::load(&*self.node.engine, self.node.config.planted)?
            && !self
                .node
                .is_of_former_generation(control.catalog(), admitted)
        {
            self.node.check_level(control.catalog())?;
            if identity.is_some_and(|identity| is_replaced(&identity, control.catalog())) {
                self.learn_clearance(Clearance::Denied(Denial::Replaced));
            } else {
                self.node.set_catalog(Arc::clone(control.catalog()));
                self.node.users = Arc::clone(control.users());
            }
        }
        self.open_control()?;
        self.place_groups(self.node.now)?;
        self.erase_leftovers()
    }

    /// Opens the control group once this node has become a member. Called repeatedly, and does
    /// nothing once the group is open.
    pub(crate) fn join_cluster(&mut self) {
        if self.groups.contains_key(&GroupId::CONTROL) || self.members.admission.is_none() {
            return;
        }
        let opened = self
            .open_control()
            .and_then(|()| self.place_groups(self.node.now));
        self.desk.report(opened);
    }

    fn open_control(&mut self) -> Result<(), Error> {
        let Some(replica) = self
            .members
            .admission
            .as_ref()
            .and_then(|admission| admission.replica(self.node.config.node))
        else {
            return Ok(());
        };
        let id = GroupId::CONTROL;
        let seed = &self.node.config.seed;
        let loaded = GroupLog::load(id, &*self.node.engine)?;
        let fresh = loaded.is_none();
        let log = loaded.unwrap_or_else(|| {
            let (voters, learners) = (
                control::control_voters(seed),
                control::control_learners(seed),
            );
            GroupLog::create(id, Group::first_members(replica, &voters, &learners))
        });
        let control = if log.installing() {
            None
        } else {
            Control::load(&*self.node.engine, self.node.config.planted)?
        };
        let machine = Machine::Control(Box::new(
            control.unwrap_or_else(|| Control::create(self.node.config.planted)),
        ));
        let mut group = Group::open(id, replica, log, machine, &self.node.config)?;
        let first = control::control_voters(seed).first() == Some(&replica);
        if group.alone() || (fresh && first) {
            group.campaign(&mut self.rng);
        }
        group.impose_timeout(&mut self.rng);
        self.desk.is_led_by(id, group.leader());
        self.groups.insert(id, Replica::new(group));
        self.after_raft(id);
        Ok(())
    }

    /// Installs the control group's current catalog and users on this core, after that group has
    /// applied entries.
    pub(crate) fn read_catalog(&mut self) -> Result<(), Error> {
        let (catalog, users) = match self
            .groups
            .group(GroupId::CONTROL)
            .map(|group| &group.machine)
        {
            Some(Machine::Control(control)) => {
                (Arc::clone(control.catalog()), Arc::clone(control.users()))
            }
            Some(Machine::Data(_)) | None => return Ok(()),
        };
        let admitted = self.members.replica(&self.node).map(ReplicaId::generation);
        let is_former = self.node.is_of_former_generation(&catalog, admitted);
        if let Some(admission) = &self.members.admission
            && is_replaced(admission.identity(), &catalog)
        {
            // Following this catalog would open groups under replica ids that belong to another
            // store (rule 6), and erase the groups in this store.
            self.learn_clearance(Clearance::Denied(Denial::Replaced));
            return Ok(());
        }
        if users.revision > self.node.users.revision && !is_former {
            self.node.users = Arc::clone(&users);
            self.desk.out.users = Some(users);
        }
        if catalog.revision > self.node.catalog.revision && !is_former {
            self.node.check_level(&catalog)?;
            self.node.set_catalog(Arc::clone(&catalog));
            self.desk.out.catalog = Some(catalog);
            self.members.check_seed(&self.node, &mut self.desk);
            self.place_groups(self.node.now)?;
        }
        Ok(())
    }

    /// Installs a newer catalog received from another core of this node.
    pub(crate) fn adopt(&mut self, catalog: Arc<Catalog>) {
        if catalog.revision > self.node.catalog.revision && self.members.admission.is_none() {
            self.node.set_catalog(catalog);
            let placed = self.place_groups(self.node.now);
            self.desk.report(placed);
        }
    }

    /// Opens the groups whose opening was deferred, once the pending erasures are complete.
    pub(crate) fn place_again(&mut self) {
        if self.dropped.is_empty() && std::mem::take(&mut self.members.places_again) {
            let placed = self.place_groups(self.node.now);
            self.desk.report(placed);
        }
    }

    /// Returns whether any group's records are scheduled for erasure but still on disk.
    fn is_erasing(&self) -> bool {
        self.members.erasing || !self.dropped.is_empty()
    }

    /// Opens the groups that the catalog places on this core, and drops those that it no longer
    /// does.
    ///
    /// A replica that is leaving its group stays open until the catalog records that it has left,
    /// because it may hold the only copy of the data.
    fn place_groups(&mut self, _now: Now) -> Result<(), Error> {
        let Some(replica) = self.members.replica(&self.node) else {
            return Ok(());
        };
        let catalog = Arc::clone(&self.node.catalog);
        let records = catalog
            .keyspaces
            .values()
            .flat_map(|keyspace| &keyspace.groups);
        let erases = self.node.config.planted.erase_before_left.is_on();
        let is_wanted = |record: &GroupRecord, own| !erases || record.voters.contains(&own);
        let member = |record| {
            let own = catalog.member_on(record, replica.node(), replica.generation());
            own.filter(|own| is_wanted(record, *own))
        };
        let mine: BTreeMap<GroupId, (&GroupRecord, ReplicaId)> = records
            .filter(|record| self.node.is_own_shard(record.id.shard))
            .filter_map(|record| Some((record.id, (record, member(record)?))))
            .collect();
        let stays = |group: &Group| {
            let placed = mine.get(&group.id);
            group.id == GroupId::CONTROL || placed.is_some_and(|(_, own)| *own == group.replica)
        };
        let groups = self.groups.groups();
        let gone: Vec<GroupId> = groups
            .filter(|group| !stays(group))
            .map(|group| group.id)
            .collect();
        for id in &gone {
            self.drop_group(*id);
        }
        for group in self.groups.groups_mut() {
            group.span(&catalog, self.node.config.planted.commit_in_one_zone);
            group.wake();
        }
        for (record, replica) in mine.into_values() {
            if !self.groups.contains_key(&record.id) {
                if self.is_erasing() {
                    // The pending erasure may be for this same group. Opening it now would load its
                    // old log on top of erased data.
                    self.members.places_again = true;
                } else {
                    self.open_group(record, replica)?;
                }
            }
            if let Some(group) = self.groups.group_mut(record.id) {
                group.disk_lost = record.disk_lost;
                group.marks_loss = record.disk_lost && catalog.level >= Level::AGREED_TIME;
            }
        }
        Ok(())
    }

    fn open_group(&mut self, record: &GroupRecord, replica: ReplicaId) -> Result<(), Error> {
        let id = record.id;
        let planted = self.node.config.planted;
        let loaded = GroupLog::load(id, &*self.node.engine)?;
        let fresh = loaded.is_none();
        let log = loaded.unwrap_or_else(|| {
            GroupLog::create(id, Group::first_members(replica, &record.founders, &[]))
        });
        let shard = if log.installing() {
            None
        } else {
            Shard::load(id, &*self.node.engine, planted)?
        };
        let shard = shard.unwrap_or_else(|| Shard::create(id, record.incarnation, planted));
        let mut group = Group::open(
            id,
            replica,
            log,
            Machine::Data(Box::new(shard)),
            &self.node.config,
        )?;
        group.opened_ns = self.node.now.mono_ns;
        group.span(&self.node.catalog, planted.commit_in_one_zone);
        if group.alone() || (fresh && record.founders.first() == Some(&replica)) {
            group.campaign(&mut self.rng);
        }
        group.impose_timeout(&mut self.rng);
        if self.members.is_distrusted(self.node.now, fresh) {
            group.distrust();
        }
        self.node.note_stamps(&group);
        self.desk.is_led_by(id, group.leader());
        self.groups.insert(id, Replica::new(group));
        self.after_raft(id);
        Ok(())
    }

    /// Closes a group that is no longer placed on this core, responds to its waiting requests, and
    /// erases its records.
    fn drop_group(&mut self, id: GroupId) {
        if let Some(replica) = self.groups.remove(&id) {
            self.groups.active.remove(&id);
            self.desk.is_led_elsewhere(id);
            self.group_ended(replica);
            self.erase(id);
        }
    }
}

impl Members {
    /// Reports, once per start, how the cluster file differs from the catalog.
    pub(crate) fn check_seed(&mut self, node: &Node, desk: &mut Desk) {
        let is_told = self.admission.is_none() || node.config.joins;
        if is_told || self.seed_checked || node.catalog.revision == 0 {
            return;
        }
        self.seed_checked = true;
        let differences = seed_differences(&node.config, &node.catalog).into_iter();
        let notices = differences.map(|difference| Notice::SeedDiffers { difference });
        desk.out.notices.extend(notices);
    }
}

impl Node {
    /// Returns whether `catalog` predates this node's readmission after a disk loss.
    ///
    /// The node sees such catalogs while it replays the control group's log, and must skip them.
    /// The other cores rely on the catalog alone, and would open groups under the old replica id,
    /// whose votes and entries are lost (rule 6).
    fn is_of_former_generation(&self, catalog: &Catalog, admitted: Option<Generation>) -> bool {
        let placed = catalog.replica_of(self.config.node);
        let placed = placed.map(ReplicaId::generation);
        admitted
            .zip(placed)
            .is_some_and(|(own, placed)| placed < own)
    }

    /// Reads this node's identity from the store. Works on any core.
    fn identity(&self) -> Result<Option<NodeIdentity>, Error> {
        let stored = NodeIdentityKey::encode();
        let record = self.engine.get(&stored)?;
        let identity = record.map(|record| NodeIdentityKey::decode_record(&stored, &record));
        identity.transpose()
    }

    /// Loads a group's state machine from the store, after a Raft snapshot has been installed.
    pub(crate) fn load_machine(&self, id: GroupId) -> Result<Machine, Error> {
        if id == GroupId::CONTROL {
            let control = Control::load(&*self.engine, self.config.planted)?;
            return Ok(Machine::Control(Box::new(
                control.unwrap_or_else(|| Control::create(self.config.planted)),
            )));
        }
        match Shard::load(id, &*self.engine, self.config.planted)? {
            Some(shard) => Ok(Machine::Data(Box::new(shard))),
            None => Err(Error::Corruption {
                detail: format!("a Raft snapshot of group {id} contained no state"),
            }),
        }
    }

    /// Updates the highest op id timestamp seen on this core from the group's shard. Called when a
    /// group is opened or has applied entries.
    pub(crate) fn note_stamps(&mut self, group: &Group) {
        if let Some(shard) = group.shard() {
            let seen_ms = &mut self.time_told.stamp_ms;
            *seen_ms = shard.stamp_ms().max(*seen_ms);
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
