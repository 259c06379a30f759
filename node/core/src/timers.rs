//! The periodic work of a core. Each tick makes one pass over all components, and over all groups
//! that are not quiescent.

use rand::Rng;

use crate::api::output::Notice;
use crate::control;
use crate::control::{ControlCommand, ControlOp};
use crate::core::Core;
use crate::ids::{GroupId, RequestId};
use crate::limits::CLEARED_PER_TICK;
use crate::membership::fenced::{misses_zone, tend_retired};
use crate::membership::moving::{voter_correction, wanted_members};
use crate::replication::Replicator;

/// The ticket of a command that no request waits for.
const NOBODY: RequestId = RequestId(0);

impl Core {
    pub(crate) fn tick(&mut self) {
        let now = self.node.now;
        let awake = self.groups.iter();
        let awake = awake.filter(|(_, replica)| !replica.group.is_resting(now));
        let awake: Vec<GroupId> = awake.map(|(id, _)| *id).collect();
        self.clears_left = CLEARED_PER_TICK;
        for replica in self.groups.values_mut() {
            replica.say_held(&self.node, &mut self.desk);
        }
        for waiter in self.desk.waiting.expired(now) {
            let unseen = self.unseen(&waiter);
            self.conclude(waiter, Err(unseen));
        }
        self.tick_coordinations();
        self.views.tick(now, &mut self.groups, &awake);
        self.views.tick_blocked(&self.desk);
        self.tick_levels(&awake);
        self.members.tick_clearance(&self.node, &mut self.desk);
        self.members.tick_admission(&self.node, &mut self.desk);
        self.join_cluster();
        self.members.check_seed(&self.node, &mut self.desk);
        for id in &awake {
            self.tick_group(*id);
        }
        self.members
            .tick_handovers(&self.node, &mut self.groups, &awake);
        self.let_rest(&awake);
        self.close_idle_snapshot_views();
        self.tick_mirrors();
        let rise = self.members.tick_upgrade(&self.node);
        self.lead_control(rise);
        self.pass_on_stores();
    }

    /// Makes idle groups quiescent, so that ticks skip them for a while.
    fn let_rest(&mut self, awake: &[GroupId]) {
        for id in awake {
            let keyspace = self.node.catalog.keyspaces.get(&id.keyspace);
            let is_altered =
                keyspace.is_none_or(|found| found.alter.is_some() || found.before.is_some());
            let is_busy = is_altered || self.groups.active.contains(id);
            if let Some(replica) = self.groups.get_mut(id).filter(|_| !is_busy) {
                replica.rest(self.node.now);
            }
        }
    }

    /// Withdraws the Raft snapshots that no follower has fetched for a while.
    fn close_idle_snapshot_views(&mut self) {
        for id in self.snapshots.close_idle(self.node.now) {
            if let Some(group) = self.groups.group_mut(id) {
                group.withdraw_snapshot();
                self.snapshots.note(group);
                self.groups.active.insert(id);
            }
        }
    }

    fn tick_group(&mut self, id: GroupId) {
        let now = self.node.now;
        let wanted = wanted_members(&self.node.catalog, id);
        let Some(replica) = self.groups.all.get_mut(&id) else {
            return;
        };
        let group = &mut replica.group;
        if group.outlive_other(&self.node.catalog, &mut self.rng) {
            self.groups.active.insert(id);
        }
        group.tick(now, &mut self.rng);
        if !wanted.voters.is_empty() {
            group.reconcile_members(&wanted);
            group.has_settled(&wanted);
        }
        group.tend_acks();
        group.seek_place();
        group.request_snapshot();
        self.desk
            .out
            .messages
            .extend(group.download.ask_page(id, now));
        self.after_raft(id);
        self.reroute_failed_reads(id);
        self.with_replication(id, Replicator::replication_tick);
        if self
            .groups
            .group(id)
            .is_some_and(|group| misses_zone(group, &self.node.catalog))
        {
            self.with_replication(id, tend_retired);
        }
        self.seek_incarnation(id);
        self.tick_alter(id);
        self.in_group(id, |replica, node, _| replica.group.follow_catalog(node));
        self.tick_decisions(id);
        self.tend(id);
    }

    /// Proposes the changes that the leader of the control group initiates itself, such as
    /// bootstrapping the cluster, registering stores and raising the feature level.
    fn lead_control(&mut self, rise: Option<ControlOp>) {
        let Some(group) = self.groups.group(GroupId::CONTROL) else {
            return;
        };
        if !group.established() || group.has_work() {
            return;
        }
        let Some(admission) = &self.members.admission else {
            return;
        };
        let mut ops = Vec::from_iter(voter_correction(group, &self.node.catalog));
        ops.extend(rise);
        if self.node.catalog.revision == 0 {
            let (shards, policy) = (
                self.node.config.default_shards,
                self.node.config.default_policy.clone(),
            );
            let rng = &mut self.rng;
            let founded = control::found(
                &self.node.config.seed,
                shards,
                policy,
                rng.random(),
                rng.random(),
                rng.random(),
            );
            match founded {
                Ok(catalog) => ops.push(ControlOp::Found(Box::new(catalog))),
                Err(error) => self.desk.out.notices.push(Notice::Damaged {
                    detail: format!("cannot create the default keyspace during bootstrap: {error}"),
                }),
            }
        } else {
            for said in admission.unregistered(&self.node.config, &self.node.catalog) {
                ops.push(ControlOp::Admit {
                    node: said.node,
                    store: said.store,
                    wiped: said.wiped,
                    nonce: self.rng.random(),
                });
            }
        }
        let overdue = self.members.overdue_sealing(&self.node).into_iter();
        ops.extend(overdue.map(|(keyspace, round)| ControlOp::GiveUpSealing { keyspace, round }));
        ops.extend(self.members.moves_due(&self.node.catalog));
        for op in ops {
            let waiter = self.node.proposer(NOBODY);
            let command = ControlCommand { waiter, op };
            self.with_proposer(GroupId::CONTROL, |proposer, _, _| {
                proposer.enqueue_control(command);
            });
        }
    }
}
