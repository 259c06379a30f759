//! The periodic work of a core. Each tick makes one pass over all components, and over the replicas
//! that do not rest.

use rand::Rng;

use crate::api::inputs_outputs::OperatorNotice;
use crate::catalog::Catalog;
use crate::consensus::Group;
use crate::consensus::index_steps;
use crate::control;
use crate::control::{ControlCommand, ControlOp};
use crate::core::Core;
use crate::ids::{GroupId, RequestId};
use crate::limits::CLEANUP_PER_TICK;
use crate::membership::Membership;
use crate::membership::rebalance::{target_members, voter_correction};
use crate::membership::zone_fencing::{advance_retirements, has_retirement_work};
use crate::replica::catch_up_space;
use crate::replica::rest::rest_ms;
use crate::replication::Replicator;

/// The placeholder request id of a proposed command whose outcome no request waits for.
const NO_TICKET: RequestId = RequestId(0);

impl Core {
    pub(crate) fn tick(&mut self) {
        if self.node.is_below_floor() {
            return self.tick_below_floor();
        }

        let now = self.node.now;
        let changed = self.node.pulses.tick();
        let pulses = self.node.pulses.due(&self.node.config, self.node.boot_id);
        self.tracker.out.messages.extend(pulses);

        let awake = self.groups.begin_tick(&self.node, &changed);
        self.share_budgets(&awake);
        self.expire_waiters();
        self.tick_coordinations();
        self.tick_level_waits();
        self.views.tick(now, &mut self.groups, &awake);
        self.views.tick_blocked(&self.tracker);
        self.views
            .resume_pins(&self.node, &mut self.tracker, &mut self.groups);
        self.tick_read_levels(&awake);
        self.tick_admission();
        self.members
            .report_seed_differences(&self.node, &mut self.tracker);
        for id in &awake {
            self.tick_group(*id);
        }
        Membership::tick_leader_transfers(&self.node, &mut self.groups, &awake);
        self.close_idle_snapshot_views();
        self.tick_mirrors(&awake);
        let raise_level = self.members.tick_upgrade(&self.node);
        self.tick_control_leader(raise_level);
        self.forward_unregistered_stores();
        self.groups.end_tick(&self.node, &awake);
    }

    /// Runs only what the raise to the floor needs. See `membership::floor`.
    fn tick_below_floor(&mut self) {
        self.expire_waiters();
        self.tick_admission();
        self.tick_group(GroupId::CONTROL);

        let raise = self.members.tick_upgrade(&self.node);
        if self
            .groups
            .group(GroupId::CONTROL)
            .is_some_and(is_idle_leader)
        {
            self.propose_own(raise);
        }
    }

    fn expire_waiters(&mut self) {
        self.tracker.expire_silent(&self.node);
        let (now, transfer_time) = (self.node.now, self.node.transfer_time());
        for waiter in self.tracker.waiters.take_expired(now, transfer_time) {
            let Some(waiter) = self.tracker.try_next_replica(&self.node, waiter) else {
                continue;
            };
            let error = self.error_for_unresolved_wait(&waiter);
            self.complete_waiter(waiter, Err(error));
        }
    }

    fn tick_admission(&mut self) {
        self.members
            .tick_store_validity(&self.node, &mut self.tracker);
        self.members
            .tick_bootstrap(&mut self.node, &mut self.tracker);
        self.join_cluster();
    }

    /// Divides the core's budgets for this tick among the awake groups. Resting ones use none.
    fn share_budgets(&mut self, awake: &[GroupId]) {
        self.cleanup_budget = CLEANUP_PER_TICK;
        self.index_budget = self.node.config.bounds.index_build_keys;
        self.catch_up_bytes = catch_up_space::bytes_per_group(&self.groups, awake, &self.node);
        self.anti_entropy_share = self.groups.anti_entropy_share(awake);

        let replicas = self.groups.select(awake);
        let limited = replicas
            .filter(|replica| replica.group.has_limited_member())
            .count();
        for id in awake {
            if let Some(replica) = self.groups.get_mut(id) {
                replica.group.tick_append_windows(limited);
                replica.respond_to_zone_waiters(&self.node, &mut self.tracker);
            }
        }
    }

    /// Withdraws the Raft snapshots that no follower has fetched for a while.
    fn close_idle_snapshot_views(&mut self) {
        let now = self.node.transfer_time();
        let closed = self.snapshots.close_idle(now, |id| self.groups.group(id));
        for id in closed {
            if let Some(group) = self.groups.group_mut(id) {
                self.snapshots.withdraw_closed(group);
                self.groups.active.insert(id);
            }
        }
    }

    fn tick_group(&mut self, id: GroupId) {
        let now = self.node.now;
        let target = target_members(&self.node.catalog, id);
        let rest_ms = rest_ms(id, self.groups.len(), &self.node);
        let Some(replica) = self.groups.all.get_mut(&id) else {
            return;
        };
        let group = &mut replica.group;
        if group.download.resume_if_due(now) {
            self.groups.active.insert(id);
        }
        if group.download.is_request_due(self.node.transfer_time())
            && !self.node.is_snapshot_paused(id)
        {
            self.tracker
                .out
                .messages
                .extend(group.download.request_page(id, now));
        }
        if self.recovery.is_frozen(&self.node, group) {
            return group.wake();
        }
        if group.recover_from_lost_voter(&self.node.catalog, &mut self.rng) {
            self.groups.active.insert(id);
        }
        if group.tick(&self.node, &target, rest_ms, &mut self.rng) {
            self.groups.active.insert(id);
        }
        group.tick_witness(&self.node.config.bounds);
        if group.tick_log_retention(self.catch_up_bytes) {
            self.groups.active.insert(id);
        }
        if let Some(error) = group.log().take_read_error() {
            self.tracker.out.report_read_error(&error);
        }
        if group.is_witness() {
            return self.after_raft(id);
        }
        group.fast_path.drop_completed_forwards(&self.tracker);
        if !target.voters.is_empty() && !self.node.is_below_floor() {
            group.reconcile_members(&target);
            group.confirm_members(&target);
        }
        group.update_degraded_zones();
        group.transfer_to_preferred_zone();
        group.request_snapshot();
        self.after_raft(id);
        self.reroute_failed_reads(id);
        self.with_replication(id, Replicator::tick);
        if self
            .groups
            .group(id)
            .is_some_and(|group| has_retirement_work(group, &self.node.catalog))
        {
            self.with_replication(id, advance_retirements);
        }
        self.request_incarnation(id);
        self.tick_alter(id);
        self.with_group(id, |replica, node, _| replica.group.follow_catalog(node));
        self.groups.with_replica(id, |replica| {
            index_steps::advance(&mut replica.group, &self.node, &mut self.index_budget);
        });
        self.tick_decisions(id);
        self.tick_leases(id);
    }

    /// Proposes the cluster metadata changes that the leader of the control group initiates itself,
    /// such as bootstrapping the cluster, registering the stores of nodes and raising the feature
    /// level.
    fn tick_control_leader(&mut self, raise_level: Option<ControlOp>) {
        let Some(group) = self
            .groups
            .group(GroupId::CONTROL)
            .filter(|group| is_idle_leader(group))
        else {
            return;
        };
        let Some(bootstrap) = &self.members.bootstrap else {
            return;
        };
        let mut ops = Vec::from_iter(voter_correction(group, &self.node.catalog));
        ops.extend(raise_level);
        ops.extend(self.members.grant_policy_change(&self.node.catalog));
        if self.node.catalog.revision == 0 {
            let (shards, policy) = (
                self.node.config.default_shards,
                self.node.config.default_policy.clone(),
            );
            let rng = &mut self.rng;
            let initial_catalog = control::initial_catalog(
                &self.node.config.seed,
                shards,
                policy,
                rng.random(),
                rng.random(),
                rng.random(),
            );
            match initial_catalog {
                Ok(catalog) => {
                    let level = self.members.initial_level();
                    ops.push(ControlOp::bootstrap(&Catalog { level, ..catalog }));
                }
                Err(error) => self.tracker.out.notices.push(OperatorNotice::Damaged {
                    detail: format!("cannot create the default keyspace during bootstrap: {error}"),
                }),
            }
        } else {
            for report in bootstrap.unregistered_stores(&self.node.config, &self.node.catalog) {
                ops.push(ControlOp::Admit {
                    node: report.node,
                    store: report.store,
                    wiped: report.wiped,
                    nonce: self.rng.random(),
                });
            }
        }
        let overdue = self.members.overdue_sealing_rounds(&self.node).into_iter();
        ops.extend(overdue.map(|(keyspace, round)| ControlOp::AbandonSealing { keyspace, round }));
        ops.extend(self.members.failure_verdicts(&self.node));
        ops.extend(self.members.plan_moves(&self.node));
        self.propose_own(ops);
    }

    /// Proposes changes to the catalog for which no request waits.
    fn propose_own(&mut self, ops: impl IntoIterator<Item = ControlOp>) {
        for op in ops {
            let waiter = self.node.proposal_waiter(NO_TICKET);
            let command = ControlCommand { waiter, op };
            self.with_proposer(GroupId::CONTROL, |proposer, _, _| {
                proposer.enqueue_control(command);
            });
        }
    }
}

fn is_idle_leader(group: &Group) -> bool {
    group.has_committed_in_term() && !group.has_work()
}
