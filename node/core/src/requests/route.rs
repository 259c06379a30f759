//! Routes each request to the leader of its Raft group, either locally or by forwarding it, at most
//! once, to the leader's node. A request that cannot be routed gets an error. A request that is
//! certain to be rejected is never proposed.

use crate::api::inputs_outputs::SyncReadStep;
use crate::api::lease::LeaseRef;
use crate::api::request::{
    DriverRequest, GroupStatus, LocalRequest, Query, Read, ReadLevel, Request, Response,
    ShardRequest, WriteKind,
};
use crate::api::request_origin::{RequestOrigin, Requester};
use crate::api::transaction_log::LogQuery;
use crate::consensus::access_preconditions::AccessKind;
use crate::consensus::{Group, Proposer, RequestPath};
use crate::core::Core;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, RequestId};
use crate::node_context::NodeContext;
use crate::replica::Replica;
use crate::requests::{erasure, validate_write, zone_acks};
use crate::shard::transactions::transaction_log;
use crate::tracker::wait_reason::WaitReason;
use crate::tracker::{RequestTracker, RoutedRequest};

impl Core {
    /// Handles a request from a client, from another node, or from the core itself.
    pub(crate) fn handle_request(&mut self, from: Requester, request: DriverRequest) {
        let Requester {
            origin,
            deadline_ns,
        } = from;
        let is_too_old = self.node.is_below_floor() && !request.body.is_served_below_floor();
        if is_too_old || !self.members.can_accept(&self.node, origin, &request.body) {
            return self.tracker.respond(origin, Err(Error::NotAdmitted));
        }

        let Some(body) = self.try_local_put(origin, deadline_ns, request.body) else {
            return;
        };
        let Some(request) = self.handle_on_node(from, body, request.forward_to_home) else {
            return;
        };

        if let Err(error) = self.members.check_feature_level(&self.node, &request) {
            return self.tracker.respond(origin, Err(error));
        }
        let group = match self.node.group_for_request(&request) {
            Ok(group) => group,
            Err(error) => return self.tracker.respond(origin, Err(error)),
        };

        let (deadline_ns, deadline_capped) =
            self.node.request_deadline(group, &request, deadline_ns);
        let routed = RoutedRequest {
            origin,
            deadline_ns,
            deadline_capped,
            group,
        };
        self.dispatch(routed, request);
    }

    /// Handles the request `id` that the node `from` has forwarded, unless the link has delivered it before.
    pub(crate) fn handle_forwarded(
        &mut self,
        from: NodeId,
        id: RequestId,
        deadline_ms: u64,
        request: Request,
    ) {
        if !self.tracker.is_first_delivery(from, id) {
            return;
        }

        let strict = &mut self.members.strict_responses;
        strict.record_request(&self.node, from, &request, deadline_ms);
        let requester = Requester {
            origin: RequestOrigin::Peer(from, id),
            deadline_ns: self.node.now.after_ms(deadline_ms),
        };
        self.handle_request(requester, request.into());
    }

    /// Serves a request that is addressed to this node or to one of its mirrors. Returns any other request for
    /// routing to its group. With `forward_to_home`, so it does one that a mirror would reject.
    fn handle_on_node(
        &mut self,
        from: Requester,
        mut request: Request,
        forward_to_home: bool,
    ) -> Option<Request> {
        let (mirrors, node, tracker) = (&self.mirrors, &self.node, &mut self.tracker);
        if !forward_to_home || mirrors.can_serve(node, &request) {
            request = mirrors.intercept_request(node, tracker, from, request)?;
        }

        match request {
            Request::Local(local) => {
                self.handle_local_request(from, local);
                None
            }
            Request::Internal(inner) => self
                .handle_internal_on_node(from, inner)
                .map(Request::Internal),
            Request::Shard(_) | Request::Control(_) => Some(request),
        }
    }

    fn handle_local_request(&mut self, from: Requester, request: LocalRequest) {
        let response = match request {
            LocalRequest::Groups => Response::Groups(self.group_statuses()),
            LocalRequest::ReplicaHealth => Response::ReplicaHealth(Box::new(self.replica_health())),
            LocalRequest::ViewOpen { keyspace } => {
                let calls =
                    self.views
                        .open(&self.node, &mut self.tracker, &mut self.rng, from, keyspace);
                return self.send_all_internal(calls);
            }
            LocalRequest::ViewClose { view } => {
                self.send_all_internal(view.drop_calls().collect());
                Response::ViewClosed
            }
            LocalRequest::AwaitZones {
                keyspace,
                zones,
                since_ms,
            } => {
                return self.await_zones_in_all_shards(from, keyspace, zones, since_ms);
            }
            LocalRequest::Recovery(request) => {
                return self.recovery.requests.push((from, *request));
            }
        };
        self.tracker.respond(from.origin, Ok(response));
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
        if let Some(read) = request.as_read() {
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
            if read.level == ReadLevel::Eventual
                && local.is_some_and(Group::is_complete)
                && !self.is_fill_unconfirmed(routed.group)
            {
                self.start_eventual_read(routed, read.clone());
                return;
            }
            let can_serve = |group: &Group| {
                group.fast_path.can_read_locally(group.view())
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
            if request.is_write() {
                replica
                    .group
                    .count_write(node, routed.origin, RequestPath::FollowerCommit);
            }
            let backpressure = &mut replica.leader_state.backpressure;
            backpressure.admit(&replica.group, node, tracker, routed, request)
        });
        if let Some((routed, request)) = admitted {
            self.dispatch_at_leader(routed, request);
        }
    }

    /// Returns whether this core has a replica of group `id` that may lack data from before an alter
    /// or a restore, although it appears complete.
    pub(crate) fn is_fill_unconfirmed(&self, id: GroupId) -> bool {
        let replica = self.groups.get(&id);
        replica.is_some_and(|replica| {
            replica
                .copies
                .is_fill_unconfirmed(&replica.group, &self.node)
        })
    }

    /// Serves a read from the view `id`, of which this core holds a shard open. If disk space is
    /// low, a backup's view is dropped, because it keeps old versions on disk.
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
        let admitted = self
            .reservations
            .admit(&self.node, &mut self.tracker, (routed, request));
        if let Some((routed, request)) = admitted {
            self.execute_at_leader(routed, request);
        }
    }

    /// Executes the requests that no longer wait for a reserved key.
    pub(crate) fn advance_reservations(&mut self) {
        if self.reservations.is_empty() {
            return;
        }

        let ready = self.reservations.advance(
            &self.node,
            &mut self.tracker,
            &self.groups,
            &|keyspace, op_id| self.coordinations.has_op_id(keyspace, op_id),
        );
        for (routed, request) in ready {
            if self
                .groups
                .group(routed.group)
                .is_some_and(Group::is_leader)
            {
                self.execute_at_leader(routed, request);
            } else {
                self.dispatch(routed, request);
            }
        }
    }

    fn execute_at_leader(&mut self, routed: RoutedRequest, request: Request) {
        let id = routed.group;
        if let Err(error) = self.check_needed_values(id, &request) {
            return self.tracker.respond(routed.origin, Err(error));
        }

        match request {
            Request::Shard(request) => self.handle_shard_request(routed, request),
            Request::Control(request) => self.handle_control_request(&routed, request),
            Request::Internal(inner) => self.handle_internal_at_leader(&routed, *inner),
            Request::Local(_) => self.tracker.respond(routed.origin, Err(no_group_error())),
        }
    }

    fn handle_shard_request(&mut self, routed: RoutedRequest, request: ShardRequest) {
        let id = routed.group;
        match request {
            ShardRequest::Write(write, WriteKind::Plain) => {
                self.with_proposer(id, |proposer, node, tracker| {
                    validate_write::propose_write(proposer, node, tracker, &routed, write, 1);
                });
            }
            ShardRequest::Write(write, WriteKind::Zones(zones)) => {
                self.with_proposer(id, |proposer, node, tracker| {
                    zone_acks::propose_write_with_level(
                        proposer, node, tracker, &routed, write, zones,
                    );
                });
            }
            ShardRequest::Write(write, WriteKind::Leased(lease)) => {
                self.handle_leased_put(&routed, lease, write);
            }
            ShardRequest::Read(read) => self.read_at_leader(&routed, read),
            ShardRequest::Transact(transaction, zones) => {
                self.handle_transaction(routed, *transaction, zones);
            }
            ShardRequest::Lag { .. } => self.with_group(id, |replica, node, tracker| {
                let lag = replica.zone_progress(node).lag();
                tracker.respond(routed.origin, lag.map(Response::Lag));
            }),
            ShardRequest::WriteCheck { .. } => self.with_group(id, |replica, node, tracker| {
                let checked = replica.check_writable(node);
                tracker.respond(routed.origin, checked.map(|()| Response::Writable));
            }),
            ShardRequest::TransactionLog(query) => self.with_group(id, |replica, node, tracker| {
                tracker.respond(
                    routed.origin,
                    read_transaction_log(&replica.group, node, &query),
                );
            }),
            ShardRequest::LeaseAcquire(acquire) => self.handle_lease_acquire(&routed, acquire),
            ShardRequest::LeaseRenew { lease, .. } => {
                self.await_read_index(&routed, WaitReason::LeaseRenew(id, lease));
            }
            ShardRequest::LeaseEnd { lease, .. } => self.end_lease(&routed, lease),
            ShardRequest::Mirrors { request, .. } => {
                self.mirrors
                    .handle_mirror_request(&self.node, &mut self.tracker, &routed, request);
            }
            ShardRequest::Backup(request) => self.handle_backup_request(&routed, request),
            ShardRequest::Erase(request) => self.with_proposer(id, |proposer, node, tracker| {
                erasure::propose_removal(proposer, node, tracker, &routed, request.removal);
            }),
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
            group.queue_local_read(&self.node, ticket, key);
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
}

impl NodeContext {
    /// Returns the group that must serve `request`.
    fn group_for_request(&self, request: &Request) -> Result<GroupId, Error> {
        match request {
            Request::Shard(ShardRequest::Read(read)) => self.group_for_read(read),
            Request::Shard(ShardRequest::TransactionLog(query)) => {
                let record = self.catalog.group_of(
                    query.group.keyspace,
                    query.group.shard,
                    query.group.zone,
                );
                record
                    .map(|record| record.id)
                    .ok_or(Error::KeyspaceNotFound)
            }
            Request::Shard(request) => {
                let keyspace = request.keyspace();
                let sharding = self.sharding(keyspace);
                self.group_for_shard(keyspace, request.shard(|key| sharding.shard_of(key)))
            }
            Request::Internal(inner) => {
                let (keyspace, shard) = inner.target_shard();
                if inner.ends_transaction() {
                    self.group_even_if_moved(keyspace, shard)
                } else {
                    self.group_for_shard(keyspace, shard)
                }
            }
            Request::Control(_) => Ok(GroupId::CONTROL),
            Request::Local(_) => Err(no_group_error()),
        }
    }
}

fn read_transaction_log(
    group: &Group,
    node: &NodeContext,
    query: &LogQuery,
) -> Result<Response, Error> {
    group.check_preconditions(node, AccessKind::LinearizableRead)?;
    // A new leader may not have applied the last writes of a lost zone.
    let shard = group.shard().filter(|_| group.has_applied_in_term());
    let shard = shard.ok_or(Error::NotLeader { leader: None })?;

    let page = transaction_log::read_page(&*node.engine, shard.meta(), query)?;
    Ok(Response::TransactionLog(Box::new(page)))
}

/// Returns the error for a [`LocalRequest`] that reached the routing. `handle_on_node` serves them all.
fn no_group_error() -> Error {
    let message = "internal error: a request for a node was routed to a Raft group".to_owned();
    Error::InvalidArgument { message }
}
