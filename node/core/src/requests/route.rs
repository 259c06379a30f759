//! Routes each request to the leader of its Raft group, either locally or by forwarding it, at most
//! once, to the leader's node. A request that cannot be routed gets an error. A request that is
//! certain to be rejected is never proposed.

use meridian_causal::Incarnation;
use rand::Rng;

use crate::api::inputs_outputs::SyncReadStep;
use crate::api::lease::LeaseRef;
use crate::api::request::{
    ConflictPolicyRequest, GroupStatus, KeyspaceAlter, KeyspaceCreate, KeyspaceRequest, Query,
    Read, ReadLevel, Request, Response, WanChange,
};
use crate::api::request_origin::Requester;
use crate::catalog::shard_of;
use crate::consensus::access_preconditions::AccessKind;
use crate::consensus::{Group, Proposer, RequestPath};
use crate::control::{ControlCommand, ControlOp};
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, ShardId};
use crate::leader::lag_throttle::is_new_write;
use crate::node_context::NodeContext;
use crate::replica::Replica;
use crate::requests::{validate_write, zone_acks};
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::{RequestTracker, RoutedRequest};

impl Core {
    /// Handles a request from a client, from another node, or from the core itself.
    pub(crate) fn handle_request(
        &mut self,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        request: Request,
    ) {
        if !self.members.can_accept(&self.node, origin, &request) {
            self.tracker.respond(origin, Err(Error::NotAdmitted));
            return;
        }
        let Some(request) = self.try_local_put(origin, deadline_ns, request) else {
            return;
        };
        let Some(request) = self.handle_node_local(
            Requester {
                origin,
                deadline_ns,
            },
            request,
        ) else {
            return;
        };
        let checked = self.members.check_feature_level(&self.node, &request);
        let group = match checked.and_then(|()| self.node.group_for_request(&request)) {
            Ok(group) => group,
            Err(error) => return self.tracker.respond(origin, Err(error)),
        };
        let (deadline_ns, deadline_capped) =
            NodeContext::request_deadline(self.node.now, group, &request, deadline_ns);
        let routed = RoutedRequest {
            origin,
            deadline_ns,
            deadline_capped,
            group,
        };
        self.dispatch(routed, request);
    }

    /// Serves a request that is addressed to this node or to one of its mirrors (read-only copies
    /// of `snapshot` keyspaces). Returns any other request for routing to its group. An `ForwardToHome`
    /// request, which bypasses the mirrors, is returned unwrapped.
    fn handle_node_local(&mut self, from: Requester, request: Request) -> Option<Request> {
        let request = if let Request::ForwardToHome(inner) = request {
            *inner
        } else if let Request::Recovery(request) = request {
            self.recovery.requests.push((from, *request));
            return None;
        } else {
            let request = self.handle_internal_on_node(from, request)?;
            self.mirrors
                .intercept_request(&self.node, &mut self.tracker, from, request)?
        };
        let response = if let Request::ViewOpen { keyspace } = request {
            let calls =
                self.views
                    .open(&self.node, &mut self.tracker, &mut self.rng, from, keyspace);
            self.send_all_internal(calls);
            return None;
        } else if let Request::ViewClose { view } = request {
            self.send_all_internal(view.drop_calls().collect());
            Response::ViewClosed
        } else if matches!(request, Request::Groups) {
            Response::Groups(self.group_statuses())
        } else if matches!(request, Request::ReplicaHealth) {
            Response::ReplicaHealth(Box::new(self.replica_health()))
        } else {
            return Some(request);
        };
        self.tracker.respond(from.origin, Ok(response));
        None
    }

    fn group_statuses(&self) -> Vec<GroupStatus> {
        let statuses = self.groups.values().map(|replica| {
            let mut status = replica.status(&self.node);
            for catch_up in &mut status.backlogs.catch_ups {
                self.snapshots.add_progress(status.group, catch_up);
            }
            status
        });
        statuses.collect()
    }

    /// Runs `action` on the replica of group `id`, with the node context and the request tracker.
    /// Returns the default value if this core has no such replica.
    pub(crate) fn with_group<T: Default>(
        &mut self,
        id: GroupId,
        action: impl FnOnce(&mut Replica, &NodeContext, &mut RequestTracker) -> T,
    ) -> T {
        self.groups
            .with_replica(id, |replica| action(replica, &self.node, &mut self.tracker))
    }

    /// Like [`Core::with_group`], but passes `action` only a proposer, for code that just queues
    /// work for the Raft group.
    pub(crate) fn with_proposer<T: Default>(
        &mut self,
        id: GroupId,
        action: impl FnOnce(&mut Proposer<'_>, &NodeContext, &mut RequestTracker) -> T,
    ) -> T {
        self.groups.with_replica(id, |replica| {
            action(&mut replica.group.proposer(), &self.node, &mut self.tracker)
        })
    }

    /// Dispatches a request whose group is known: to the leader on this or another node, or, for a
    /// read, to a replica that can serve it.
    pub(crate) fn dispatch(&mut self, routed: RoutedRequest, request: Request) {
        let mut local = self.groups.group(routed.group);
        if local.is_some_and(Group::is_witness)
            && !self.node.config.injected_bugs.witness.serves.is_on()
        {
            local = None;
        }
        if let Request::Read(read) = &request {
            if let ReadLevel::View { id, node } = read.level {
                if node == self.node.config.node {
                    self.read_view(&routed, read.clone(), id);
                } else {
                    self.tracker
                        .forward_to(&self.node, &routed, Some(node), request);
                }
                return;
            }
            let access = local.map_or(Ok(()), |group| {
                group.check_preconditions(&self.node, AccessKind::LocalRead)
            });
            if let Err(error) = access {
                self.tracker.respond(routed.origin, Err(error));
                return;
            }
            if read.level.needs_level_check() {
                self.start_leveled_read(routed, read.clone());
                return;
            }
            let is_complete = local.is_some_and(Group::is_complete);
            if read.level == ReadLevel::Eventual && is_complete {
                self.read_local_replica(&routed, read.clone());
                return;
            }
            let can_serve = |group: &Group| {
                group.can_read_locally()
                    && (group.is_leader() || self.node.is_from_own_zone(routed.origin))
            };
            if local.is_some_and(can_serve) && read.has_fast_path() {
                self.start_local_read(&routed, read.clone());
                return;
            }
        }
        if !local.is_some_and(Group::is_leader) {
            self.tracker.forward(&self.node, &routed, request);
            return;
        }
        let admitted = self.with_group(routed.group, |replica, node, tracker| {
            if is_new_write(&request) {
                replica
                    .group
                    .count_write(node, routed.origin, RequestPath::FollowerCommit);
            }
            let backpressure = &mut replica.leader_state.backpressure;
            backpressure.admit(tracker, routed, request)
        });
        if let Some((routed, request)) = admitted {
            self.dispatch_at_leader(routed, request);
        }
    }

    /// Serves a read from the view (a read-only snapshot of a keyspace) `id`, of which this core
    /// holds a shard open. If disk space is low, a backup's view is dropped, because it keeps old
    /// versions on disk.
    fn read_view(&mut self, routed: &RoutedRequest, read: Read, id: u64) {
        if matches!(read.query, Query::BackupDelta(_)) {
            if self.members.is_low_on_disk(&self.node) {
                self.views.drop_view(&mut self.groups, id);
            }
            self.views.extend_for_backup(self.node.now, id);
        }
        if let Some(ready) = self
            .views
            .read_from_view(&mut self.tracker, routed, read, id)
        {
            self.execute_read(ready);
        }
    }

    /// Executes a request at the leader of its group, after the throttling of writes during
    /// replication lag (backpressure) has admitted it.
    pub(crate) fn dispatch_at_leader(&mut self, routed: RoutedRequest, request: Request) {
        let id = routed.group;
        if let Err(error) = self.check_needed_values(id, &request) {
            return self.tracker.respond(routed.origin, Err(error));
        }
        match request {
            Request::Write(write) => {
                self.with_proposer(id, |proposer, node, tracker| {
                    validate_write::propose_write(proposer, node, tracker, &routed, write, 1);
                });
            }
            Request::WriteAt { write, zones } => {
                self.with_proposer(id, |proposer, node, tracker| {
                    zone_acks::propose_write_with_level(
                        proposer, node, tracker, &routed, write, zones,
                    );
                });
            }
            Request::LeasedWrite { lease, write } => {
                self.with_proposer(id, |proposer, node, tracker| {
                    validate_write::propose_leased_write(
                        proposer, node, tracker, &routed, lease, write,
                    );
                });
            }
            Request::Read(read) => self.read_at_leader(&routed, read),
            Request::Lag { .. } => {
                self.with_group(id, |replica, node, tracker| {
                    let lag = replica.zone_progress(node).lag();
                    tracker.respond(routed.origin, lag.map(Response::Lag));
                });
            }
            Request::Transact(transaction) => self.handle_transaction(routed, *transaction),
            Request::Internal(inner) => self.handle_internal_at_leader(&routed, *inner),
            Request::LeaseAcquire(acquire) => self.handle_lease_acquire(&routed, acquire),
            Request::LeaseRenew { lease, .. } => {
                self.await_read_index(&routed, WaitReason::LeaseRenew(id, lease));
            }
            Request::LeaseEnd { lease, .. } => self.end_lease(&routed, lease),
            Request::Mirrors { request: want, .. } => {
                self.mirrors
                    .handle_mirror_request(&self.node, &mut self.tracker, &routed, want);
            }
            Request::Backup(change) => self.handle_backup_request(&routed, change),
            Request::KeyspaceCreate(create) => self.create_keyspace(&routed, create),
            Request::KeyspaceAlter(alter) => self.alter_keyspace(&routed, alter),
            Request::KeyspaceDelete { name } => {
                self.propose_control_op(&routed, ControlOp::KeyspaceDelete { name });
            }
            Request::UpgradeFinish => self.finish_upgrade(&routed),
            Request::Nodes(change) => self.handle_node_request(&routed, change),
            Request::Users(change) => self.propose_control_op(&routed, ControlOp::Users(change)),
            Request::SetConflictPolicy(change) => self.change_conflict_policy(&routed, change),
            Request::SetWan(change) => self.change_wan_settings(&routed, change),
            Request::GroupReport { group, report, .. } => {
                self.handle_group_report(&routed, group, report);
            }
            Request::Reincarnate {
                group, incarnation, ..
            } => self.propose_incarnation(&routed, group, incarnation),
            Request::Groups
            | Request::ReplicaHealth
            | Request::Recovery(_)
            | Request::ViewOpen { .. }
            | Request::ViewClose { .. }
            | Request::ForwardToHome(_) => {}
        }
    }

    /// Starts a linearizable read that the local replica serves after a poll or under a read lease.
    fn start_local_read(&mut self, routed: &RoutedRequest, read: Read) {
        let id = routed.group;
        // A session may depend on writes to other keys.
        let key = read
            .query
            .single_key()
            .filter(|_| read.session.is_none())
            .cloned();
        if let Some(group) = self.groups.group_mut(id)
            && let Some(ticket) = self
                .tracker
                .register_request(routed, WaitReason::Read(id, Box::new(read)))
        {
            self.tracker
                .observe_sync_read(&self.node, id, || SyncReadStep::Started {
                    ticket,
                    key: key.clone(),
                });
            group.queue_local_read(self.node.now, ticket, key);
            self.groups.active.insert(id);
        }
    }

    /// Starts a linearizable read at the leader.
    pub(crate) fn read_at_leader(&mut self, routed: &RoutedRequest, read: Read) {
        let Some(read) = self.enforce_session(routed, read) else {
            return;
        };
        self.with_proposer(routed.group, |proposer, node, tracker| {
            match proposer
                .group()
                .check_preconditions(node, AccessKind::LinearizableRead)
            {
                Ok(()) => {
                    let reason = WaitReason::Read(routed.group, Box::new(read));
                    if let Some(ticket) = proposer.await_read_index(tracker, routed, reason) {
                        tracker.observe_sync_read(node, routed.group, || SyncReadStep::Started {
                            ticket,
                            key: None,
                        });
                    }
                }
                Err(error) => tracker.respond(routed.origin, Err(error)),
            }
        });
    }

    /// Registers a request and queues it for the next read index of its group.
    pub(crate) fn await_read_index(&mut self, routed: &RoutedRequest, reason: WaitReason) {
        self.with_proposer(routed.group, |proposer, _, tracker| {
            proposer.await_read_index(tracker, routed, reason);
        });
    }

    fn end_lease(&mut self, routed: &RoutedRequest, lease: LeaseRef) {
        self.with_group(routed.group, |replica, node, tracker| {
            let (leases, proposer) = (
                &mut replica.leader_state.leases,
                &mut replica.group.proposer(),
            );
            leases.propose_release(proposer, node, tracker, routed, lease);
        });
    }

    fn propose_incarnation(&mut self, routed: &RoutedRequest, group: GroupId, old: Incarnation) {
        let nonce = self.rng.random();
        self.propose_control_op(routed, ControlOp::Reincarnate { group, old, nonce });
    }

    fn create_keyspace(&mut self, routed: &RoutedRequest, mut create: Box<KeyspaceCreate>) {
        create.shards.get_or_insert(self.node.config.default_shards);
        let nonce = self.rng.random();
        self.propose_control_op(routed, ControlOp::KeyspaceCreate { create, nonce });
    }

    /// Validates and completes a keyspace request that accompanies another change.
    fn prepare_combined(&self, request: Option<&mut KeyspaceRequest>) -> Result<(), Error> {
        match request {
            Some(KeyspaceRequest::Alter(alter)) => self.members.check_alter(&self.node, alter)?,
            Some(KeyspaceRequest::Create(create) | KeyspaceRequest::Restore(create)) => {
                create.shards.get_or_insert(self.node.config.default_shards);
            }
            None => {}
        }
        Ok(())
    }

    fn change_wan_settings(&mut self, routed: &RoutedRequest, mut change: Box<WanChange>) {
        if let WanChange::Keyspace { combined_with, .. } = &mut *change
            && let Err(error) = self.prepare_combined(combined_with.as_mut())
        {
            return self.tracker.respond(routed.origin, Err(error));
        }
        let nonce = self.rng.random();
        self.propose_control_op(routed, ControlOp::SetWan { change, nonce });
    }

    fn alter_keyspace(&mut self, routed: &RoutedRequest, alter: Box<KeyspaceAlter>) {
        if let Err(error) = self.members.check_alter(&self.node, &alter) {
            return self.tracker.respond(routed.origin, Err(error));
        }
        let nonce = self.rng.random();
        self.propose_control_op(routed, ControlOp::KeyspaceAlter { alter, nonce });
    }

    fn change_conflict_policy(
        &mut self,
        routed: &RoutedRequest,
        mut change: Box<ConflictPolicyRequest>,
    ) {
        if let Err(error) = self.prepare_combined(change.combined_with.as_mut()) {
            return self.tracker.respond(routed.origin, Err(error));
        }
        let nonce = self.rng.random();
        self.propose_control_op(
            routed,
            ControlOp::SetConflictPolicy {
                request: change,
                nonce,
            },
        );
    }

    /// Proposes a change to the cluster metadata (the catalog) at the leader of the control group,
    /// which stores it.
    pub(crate) fn propose_control_op(&mut self, routed: &RoutedRequest, op: ControlOp) {
        self.with_proposer(GroupId::CONTROL, |proposer, node, tracker| {
            if let Some(ticket) = tracker.register_request(routed, WaitReason::Control) {
                let waiter = node.proposal_waiter(ticket);
                proposer.enqueue_control(ControlCommand { waiter, op });
            }
        });
    }
}

impl NodeContext {
    /// Returns the group that must serve `request`.
    fn group_for_request(&self, request: &Request) -> Result<GroupId, Error> {
        match request {
            Request::Write(write)
            | Request::WriteAt { write, .. }
            | Request::LeasedWrite { write, .. } => self.group_for_key(write.keyspace, &write.key),
            Request::Read(read) => self.group_for_read(read),
            Request::Lag { keyspace, shard } => self.group_for_shard(*keyspace, *shard),
            Request::Mirrors { keyspace, .. } => self.group_for_shard(*keyspace, ShardId(0)),
            Request::LeaseAcquire(acquire) => self.group_for_key(acquire.keyspace, &acquire.name),
            Request::LeaseRenew { keyspace, lease } | Request::LeaseEnd { keyspace, lease } => {
                self.group_for_key(*keyspace, &lease.name)
            }
            Request::Transact(transaction) => {
                let shards = self.shard_count(transaction.keyspace);
                let anchor = transaction.anchor(|key| shard_of(key, shards));
                self.group_for_shard(transaction.keyspace, anchor)
            }
            Request::Internal(inner) => {
                let (keyspace, shard) = inner.target_shard();
                if inner.ends_transaction() {
                    self.group_even_if_moved(keyspace, shard)
                } else {
                    self.group_for_shard(keyspace, shard)
                }
            }
            Request::Backup(change) => match change.target_shard() {
                Some((keyspace, shard)) => self.group_for_shard(keyspace, shard),
                None => Ok(GroupId::CONTROL),
            },
            Request::KeyspaceCreate(_)
            | Request::KeyspaceAlter(_)
            | Request::GroupReport { .. }
            | Request::KeyspaceDelete { .. }
            | Request::UpgradeFinish
            | Request::Nodes(_)
            | Request::Users(_)
            | Request::SetConflictPolicy(_)
            | Request::SetWan(_)
            | Request::Reincarnate { .. } => Ok(GroupId::CONTROL),
            // A node serves these itself, and no request is forwarded more than once.
            Request::ForwardToHome(_)
            | Request::Groups
            | Request::ReplicaHealth
            | Request::Recovery(_)
            | Request::ViewOpen { .. }
            | Request::ViewClose { .. } => {
                let message = "internal error: received a forwarded request that would have to be forwarded again".to_owned();
                Err(Error::InvalidArgument { message })
            }
        }
    }
}
