//! Routes each request: to a group that this core leads, or to the leader's node, at most once. A
//! request that cannot be routed gets an error. A request that is certain to be rejected is never
//! proposed.

use meridian_causal::Incarnation;
use rand::Rng;

use crate::api::lease::LeaseRef;
use crate::api::origin::Requester;
use crate::api::request::{
    GroupStatus, KeyspaceAlter, KeyspaceAsk, KeyspaceConflicts, Query, Read, ReadLevel, Request,
    Response,
};
use crate::calls::{acks, writable};
use crate::catalog::shard_of;
use crate::consensus::gate::Asked;
use crate::consensus::{Group, Proposer};
use crate::control::{ControlCommand, ControlOp};
use crate::core::Core;
use crate::desk::pending::What;
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::ids::{GroupId, ShardId};
use crate::lead::backpressure::is_new_write;
use crate::node::Node;
use crate::replica::Replica;

impl Core {
    /// Handles a request from a client, from another node, or from the core itself.
    pub(crate) fn request(
        &mut self,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        request: Request,
    ) {
        if !self.members.may_take(&self.node, origin, &request) {
            self.desk.answer(origin, Err(Error::NotAdmitted));
            return;
        }
        let Some(request) = self.try_local_put(origin, deadline_ns, request) else {
            return;
        };
        let Some(request) = self.own_affair(
            Requester {
                origin,
                deadline_ns,
            },
            request,
        ) else {
            return;
        };
        let checked = self.members.check_level_of(&self.node, &request);
        let group = match checked.and_then(|()| self.node.group_of(&request)) {
            Ok(group) => group,
            Err(error) => return self.desk.answer(origin, Err(error)),
        };
        let (deadline_ns, bounded) = Node::timeout_of(self.node.now, group, &request, deadline_ns);
        let routed = Routed {
            origin,
            deadline_ns,
            bounded,
            group,
        };
        self.dispatch(routed, request);
    }

    /// Serves a request that is addressed to this node or to one of its mirrors. Returns any other
    /// request for routing to its group, with an `AtHome` wrapper removed.
    fn own_affair(&mut self, from: Requester, request: Request) -> Option<Request> {
        let request = if let Request::AtHome(inner) = request {
            *inner
        } else {
            let request = self.inner_to_node(from, request)?;
            self.mirrors
                .take(&self.node, &mut self.desk, from, request)?
        };
        let answer = if let Request::ViewOpen { keyspace } = request {
            let questions =
                self.views
                    .open(&self.node, &mut self.desk, &mut self.rng, from, keyspace);
            self.ask_all(questions);
            return None;
        } else if let Request::ViewClose { view } = request {
            self.ask_all(view.closing().collect());
            Response::ViewClosed
        } else if matches!(request, Request::Groups) {
            Response::Groups(self.statuses())
        } else if matches!(request, Request::Copies) {
            Response::Copies(Box::new(self.copies()))
        } else {
            return Some(request);
        };
        self.desk.answer(from.origin, Ok(answer));
        None
    }

    fn statuses(&self) -> Vec<GroupStatus> {
        let replicas = self.groups.values();
        replicas.map(|replica| replica.status(&self.node)).collect()
    }

    /// Runs `action` on the replica of group `id`, with the node context and the request tracker.
    /// Returns the default value if this core has no such replica.
    pub(crate) fn in_group<T: Default>(
        &mut self,
        id: GroupId,
        act: impl FnOnce(&mut Replica, &Node, &mut Desk) -> T,
    ) -> T {
        self.groups
            .at(id, |replica| act(replica, &self.node, &mut self.desk))
    }

    /// Like [`Core::with_group`], for code that needs no component of the replica and only queues
    /// work for its group.
    pub(crate) fn with_proposer<T: Default>(
        &mut self,
        id: GroupId,
        act: impl FnOnce(&mut Proposer<'_>, &Node, &mut Desk) -> T,
    ) -> T {
        self.groups.at(id, |replica| {
            act(&mut replica.group.proposer(), &self.node, &mut self.desk)
        })
    }

    /// Dispatches a request whose group is known: to the leader on this or another node, or, for a
    /// read, to a replica that can serve it.
    pub(crate) fn dispatch(&mut self, routed: Routed, request: Request) {
        let local = self.groups.group(routed.group);
        if let Request::Read(read) = &request {
            if let ReadLevel::View { id, node } = read.level {
                if node == self.node.config.node {
                    self.read_view(&routed, read.clone(), id);
                } else {
                    self.desk
                        .forward_to(&self.node, &routed, Some(node), request);
                }
                return;
            }
            let held = local.map_or(Ok(()), |group| group.gate(&self.node, Asked::Held));
            if let Err(error) = held {
                self.desk.answer(routed.origin, Err(error));
                return;
            }
            if read.level.is_leveled() {
                self.read_leveled(routed, read.clone());
                return;
            }
            let whole = local.is_some_and(|group| group.log().is_whole());
            if read.level == ReadLevel::Eventual && whole {
                self.read_here(&routed, read.clone());
                return;
            }
        }
        if !local.is_some_and(Group::leads) {
            self.desk.forward(&self.node, &routed, request);
            return;
        }
        let passed = self.in_group(routed.group, |replica, node, desk| {
            if is_new_write(&request) {
                replica.group.count_write(node, routed.origin);
            }
            let backpressure = &mut replica.lead.backpressure;
            backpressure.hold_back(desk, routed, request)
        });
        if let Some((routed, request)) = passed {
            self.dispatch_now(routed, request);
        }
    }

    /// Serves a read from a view of which this core has pinned a shard. If disk space is low, a
    /// backup's view is dropped, because it keeps old versions on disk.
    fn read_view(&mut self, routed: &Routed, read: Read, id: u64) {
        if matches!(read.query, Query::Changed(_)) {
            if self.members.has_little_room(&self.node) {
                self.views.drop_view(&mut self.groups, id);
            }
            self.views.keep_for_backup(self.node.now, id);
        }
        if let Some(ready) = self.views.read(&mut self.desk, routed, read, id) {
            self.serve(ready);
        }
    }

    /// Executes a request at the leader of its group, after it has passed backpressure.
    pub(crate) fn dispatch_now(&mut self, routed: Routed, request: Request) {
        let id = routed.group;
        if let Err(error) = self.check_needed_values(id, &request) {
            return self.desk.answer(routed.origin, Err(error));
        }
        match request {
            Request::Write(write) => {
                self.with_proposer(id, |proposer, node, desk| {
                    writable::write(proposer, node, desk, &routed, write, 1);
                });
            }
            Request::WriteAt { write, zones } => {
                self.with_proposer(id, |proposer, node, desk| {
                    acks::write_at(proposer, node, desk, &routed, write, zones);
                });
            }
            Request::LeasedWrite { lease, write } => {
                self.with_proposer(id, |proposer, node, desk| {
                    writable::leased_write(proposer, node, desk, &routed, lease, write);
                });
            }
            Request::Read(read) => self.read_at_leader(&routed, read),
            Request::Lag { .. } => {
                self.in_group(id, |replica, node, desk| {
                    let lag = replica.zone_progress(node).lag();
                    desk.answer(routed.origin, lag.map(Response::Lag));
                });
            }
            Request::Transact(transaction) => self.transact(routed, *transaction),
            Request::Inner(inner) => self.inner(&routed, *inner),
            Request::LeaseAcquire(acquire) => self.lease_acquire(&routed, acquire),
            Request::LeaseRenew { lease, .. } => self.await_index(&routed, What::Renew(id, lease)),
            Request::LeaseEnd { lease, .. } => self.end_lease(&routed, lease),
            Request::Mirrors { want, .. } => {
                self.mirrors
                    .asked(&self.node, &mut self.desk, &routed, want);
            }
            Request::Backup(ask) => self.backup_asked(&routed, ask),
            Request::KeyspaceCreate(mut create) => {
                create.shards.get_or_insert(self.node.config.default_shards);
                let nonce = self.rng.random();
                self.control(&routed, ControlOp::KeyspaceCreate { create, nonce });
            }
            Request::KeyspaceAlter(alter) => self.alter(&routed, alter),
            Request::KeyspaceDelete { name } => {
                self.control(&routed, ControlOp::KeyspaceDelete { name });
            }
            Request::UpgradeFinish => self.finish_upgrade(&routed),
            Request::Nodes(ask) => self.change_nodes(&routed, ask),
            Request::Users(ask) => self.control(&routed, ControlOp::Users(ask)),
            Request::Conflicts(ask) => self.change_conflicts(&routed, ask),
            Request::AlterReport { group, report, .. } => {
                self.hear_report(&routed, group, report);
            }
            Request::Reincarnate {
                group, incarnation, ..
            } => self.reincarnate(&routed, group, incarnation),
            Request::Groups
            | Request::Copies
            | Request::ViewOpen { .. }
            | Request::ViewClose { .. }
            | Request::AtHome(_) => {}
        }
    }

    /// Starts a linearizable read at the leader.
    pub(super) fn read_at_leader(&mut self, routed: &Routed, read: Read) {
        let Some(read) = self.heed_session(routed, read) else {
            return;
        };
        self.with_proposer(routed.group, |proposer, node, desk| {
            match proposer.group().gate(node, Asked::Newest) {
                Ok(()) => {
                    let what = What::Read(routed.group, Box::new(read));
                    proposer.await_index(desk, routed, what);
                }
                Err(error) => desk.answer(routed.origin, Err(error)),
            }
        });
    }

    /// Registers a request and queues it for the next read index of its group.
    pub(crate) fn await_index(&mut self, routed: &Routed, what: What) {
        self.with_proposer(routed.group, |proposer, _, desk| {
            proposer.await_index(desk, routed, what);
        });
    }

    fn end_lease(&mut self, routed: &Routed, lease: LeaseRef) {
        self.in_group(routed.group, |replica, node, desk| {
            let (leases, proposer) = (&mut replica.lead.leases, &mut replica.group.proposer());
            leases.end_lease(proposer, node, desk, routed, lease);
        });
    }

    fn reincarnate(&mut self, routed: &Routed, group: GroupId, old: Incarnation) {
        let nonce = self.rng.random();
        self.control(routed, ControlOp::Reincarnate { group, old, nonce });
    }

    fn alter(&mut self, routed: &Routed, alter: Box<KeyspaceAlter>) {
        if let Err(refused) = self.members.check_alter(&self.node, &alter) {
            return self.desk.answer(routed.origin, Err(refused));
        }
        let nonce = self.rng.random();
        self.control(routed, ControlOp::KeyspaceAlter { alter, nonce });
    }

    fn change_conflicts(&mut self, routed: &Routed, mut ask: Box<KeyspaceConflicts>) {
        if let Some(KeyspaceAsk::Alter(alter)) = &ask.with
            && let Err(refused) = self.members.check_alter(&self.node, alter)
        {
            return self.desk.answer(routed.origin, Err(refused));
        }
        ask.fill_in(self.node.config.default_shards);
        let nonce = self.rng.random();
        self.control(routed, ControlOp::Conflicts { ask, nonce });
    }

    /// Proposes a catalog change at the leader of the control group.
    pub(crate) fn control(&mut self, routed: &Routed, op: ControlOp) {
        self.with_proposer(GroupId::CONTROL, |proposer, node, desk| {
            if let Some(ticket) = desk.ticket(routed, What::Control) {
                let waiter = node.proposer(ticket);
                proposer.enqueue_control(ControlCommand { waiter, op });
            }
        });
    }
}

impl Node {
    /// Returns the group that must serve `request`.
    fn group_of(&self, request: &Request) -> Result<GroupId, Error> {
        match request {
            Request::Write(write)
            | Request::WriteAt { write, .. }
            | Request::LeasedWrite { write, .. } => self.group_for(write.keyspace, &write.key),
            Request::Read(read) => self.group_for_read(read),
            Request::Lag { keyspace, shard } => self.group_at(*keyspace, *shard),
            Request::Mirrors { keyspace, .. } => self.group_at(*keyspace, ShardId(0)),
            Request::LeaseAcquire(acquire) => self.group_for(acquire.keyspace, &acquire.name),
            Request::LeaseRenew { keyspace, lease } | Request::LeaseEnd { keyspace, lease } => {
                self.group_for(*keyspace, &lease.name)
            }
            Request::Transact(transaction) => {
                let shards = self.shards_of(transaction.keyspace);
                let anchor = transaction.anchor(|key| shard_of(key, shards));
                self.group_at(transaction.keyspace, anchor)
            }
            Request::Inner(inner) => {
                let (keyspace, shard) = inner.place();
                if inner.ends_transaction() {
                    self.group_of_any(keyspace, shard)
                } else {
                    self.group_at(keyspace, shard)
                }
            }
            Request::Backup(ask) => match ask.place() {
                Some((keyspace, shard)) => self.group_at(keyspace, shard),
                None => Ok(GroupId::CONTROL),
            },
            Request::KeyspaceCreate(_)
            | Request::KeyspaceAlter(_)
            | Request::AlterReport { .. }
            | Request::KeyspaceDelete { .. }
            | Request::UpgradeFinish
            | Request::Nodes(_)
            | Request::Users(_)
            | Request::Conflicts(_)
            | Request::Reincarnate { .. } => Ok(GroupId::CONTROL),
            // A node serves these itself, and no request is forwarded more than once.
            Request::AtHome(_)
            | Request::Groups
            | Request::Copies
            | Request::ViewOpen { .. }
            | Request::ViewClose { .. } => {
                let message = "internal error: received a forwarded request that would have to be forwarded again".to_owned();
                Err(Error::InvalidArgument { message })
            }
        }
    }
}
