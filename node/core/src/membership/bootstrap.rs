//! The hello protocol, which decides whether a node with an empty store is an initial member of the
//! cluster or has been wiped.
//!
//! A node that returns with an empty store under its old replica id could vote twice in one term,
//! and an acknowledged entry could be lost (protocol rule 6). So a node with an empty store queries
//! the other nodes before it participates:
//!
//! 1. The node generates a random store id, persists it, and sends it in a hello to all nodes in
//!    the cluster file.
//! 2. Each node persists the first store id that it ever receives from a given node, and then
//!    responds with that id.
//! 3. If a majority of the other nodes respond with the sender's own store id, and none with a
//!    different one, the sender becomes an initial member. It cannot have been a member before: its
//!    earlier store id would also have been persisted by a majority, and any two majorities share a
//!    node.
//! 4. If any node responds with a different store id, the store was wiped. The node then registers
//!    with the control group, which assigns it a new generation, hence new replica ids, and places
//!    its replicas again.
//!
//! A node that joins an existing cluster is treated as wiped from the start. So is a new node that
//! was started with a cluster file instead of being configured to join, as soon as its hello
//! reaches a node whose catalog lists it. Without this, new nodes with the same cluster file could
//! confirm each other's store ids and bootstrap a second cluster.
//!
//! Members keep sending hellos for as long as they run: first until the catalog has their store id,
//! and then to check that it still does (`store_validity`).
//!
//! This module does not decide which groups a node belongs to. That follows from the catalog.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_storage::Read;
use rand::Rng;
use rand::rngs::StdRng;

use crate::api::inputs_outputs::{OperatorNotice, Outputs};
use crate::api::peer_message::{AdmissionMessage as Message, BootstrapState, PeerMessage};
use crate::api::store_validity::{StoreRejection, StoreValidity};
use crate::catalog::Catalog;
use crate::config::CoreConfig;
use crate::error::{Error, OpenError};
use crate::ids::{NodeId, ReplicaId, StoreGeneration};
use crate::marks::Mark;
use crate::membership::last_contact::ContactTracker;
use crate::membership::reachability::Reachability;
use crate::membership::rollback_detection::{
    PeerStoreProgress, StoreProgressCounter, progress_interval_ms,
};
use crate::membership::store_validity::{StoreRegistration, hello_interval_ms, store_registration};
use crate::store::keys::{
    NodeIdentity, NodeIdentityKey, PeerStoreKey, StoreOffsetKey, StoreRejectionKey,
};
use crate::store::write_workspace::WriteWorkspace;
use crate::time::Now;

/// The store id reported for a node that cannot be an initial member. No real store has this id.
const NO_STORE: u128 = 0;

/// Interval at which a node sends hellos (messages that announce its store id) while its store is
/// not registered in the catalog.
pub(super) const HELLO_INTERVAL_MS: u64 = 500;

/// The parts of the core that a node needs to exchange hellos with other nodes.
pub(crate) struct BootstrapContext<'a> {
    pub(crate) config: &'a CoreConfig,
    pub(crate) catalog: &'a Catalog,
    pub(crate) store_validity: StoreValidity,
    pub(crate) reachability: &'a mut Reachability,
    pub(crate) contacts: &'a ContactTracker,
    /// A counter that grows with the store's durable writes, and lets peers detect a rollback (see
    /// `rollback_detection`). `boot_id` distinguishes this start of the node from other starts.
    pub(crate) progress: u64,
    pub(crate) boot_id: u64,
    pub(crate) out: &'a mut Outputs,
}

/// A node's state in the protocol that distinguishes a new store from a wiped one: its own store
/// id, and the store ids that other nodes have announced in their hello messages.
pub(crate) struct StoreBootstrap {
    identity: NodeIdentity,
    /// Whether `identity` is durable.
    identity_durable: bool,
    wiped: bool,
    responses: BTreeMap<NodeId, u128>,
    /// The highest generation that any peer has on record for another store of this node. Zones that
    /// a quorum recovery has left behind offer lower ones, from a history that has ended.
    replaced_generation: StoreGeneration,
    hello_due_ns: u64,
    /// The store's counter of durable writes, as last announced to peers. A newer value is sent no
    /// later than the first tick after `progress_due_ns`.
    sent_progress: u64,
    progress_due_ns: u64,
    forward_due_ns: u64,
    /// The first store id received from each node.
    first_store_ids: BTreeMap<NodeId, u128>,
    /// The latest hello from each node, from which the control group's leader registers stores.
    latest_hellos: BTreeMap<NodeId, PeerHello>,
    pub(super) progress: StoreProgressCounter,
    /// Records to persist in the next write batch. `held_responses` are sent only once these are
    /// durable.
    pending_writes: Vec<(Vec<u8>, Bytes)>,
    held_responses: Vec<(NodeId, PeerMessage)>,
}

/// A node's store (data directory) whose id is not yet recorded in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnregisteredStore {
    pub(crate) node: NodeId,
    pub(crate) store: u128,
    pub(crate) wiped: bool,
    /// The node's store generation (a number that increases with each wipe of its disk) in the
    /// catalog when it announced this store.
    pub(crate) generation: StoreGeneration,
}

/// The id and state of a peer's store, according to the latest of the hello messages that the peer
/// sends periodically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PeerHello {
    store: u128,
    state: BootstrapState,
    /// The peer's store generation in the catalog when this message was received. This record is
    /// outdated once that generation changes.
    generation: StoreGeneration,
    /// The highest counters of durable writes that the peer has reported for this store. They are
    /// used to detect a rollback.
    position: PeerStoreProgress,
}

/// Returns whether `node` is in the catalog or, during bootstrap, among the initial members.
fn is_known_peer(node: NodeId, ctx: &BootstrapContext<'_>) -> bool {
    let mut seed = ctx.config.seed.nodes.iter();
    // A node that joins an existing cluster knows no store ids until it has the catalog, so it must
    // not confirm any.
    let is_bootstrapping = ctx.catalog.revision == 0 && !ctx.config.is_joining;
    ctx.catalog.nodes.contains_key(&node)
        || is_bootstrapping && seed.any(|member| member.id == node)
}

impl StoreBootstrap {
    /// Loads the node's identity and the store ids of its peers. An empty store gets a new random
    /// id.
    ///
    /// # Errors
    /// Fails if the store belongs to another cluster or node, or cannot be read.
    pub(crate) fn open(
        read: &dyn Read,
        synced_to: u64,
        config: &CoreConfig,
        rng: &mut StdRng,
    ) -> Result<Self, OpenError> {
        let key = NodeIdentityKey::encode();
        let stored = read.get(&key).map_err(Error::from)?;
        let stored = stored
            .map(|bytes| NodeIdentityKey::decode_record(&key, &bytes))
            .transpose()?;
        if let Some(identity) = stored.as_ref().filter(|identity| {
            (&identity.cluster, identity.node) != (&config.seed.cluster, config.node)
        }) {
            return Err(OpenError::ForeignStore {
                cluster: identity.cluster.clone(),
                node: identity.node,
                wanted_cluster: config.seed.cluster.clone(),
                wanted_node: config.node,
            });
        }
        let fresh = NodeIdentity {
            cluster: config.seed.cluster.clone(),
            node: config.node,
            store: rng.random::<u128>().max(NO_STORE + 1),
            admitted_generation: None,
        };
        let mut bootstrap = Self {
            identity_durable: stored.is_some(),
            identity: stored.unwrap_or(fresh),
            wiped: config.is_joining,
            responses: BTreeMap::new(),
            replaced_generation: 0,
            hello_due_ns: 0,
            sent_progress: 0,
            progress_due_ns: 0,
            forward_due_ns: 0,
            first_store_ids: load_stores(read)?,
            latest_hellos: BTreeMap::new(),
            progress: load_progress(read, synced_to)?,
            pending_writes: Vec::new(),
            held_responses: Vec::new(),
        };
        if !bootstrap.identity_durable {
            bootstrap.persist_identity();
        }
        Ok(bootstrap)
    }

    /// Returns this node's replica id, once its membership is durable.
    pub(crate) fn replica_id(&self, node: NodeId) -> Option<ReplicaId> {
        let generation = self
            .identity
            .admitted_generation
            .filter(|_| self.identity_durable)?;
        Some(ReplicaId::new(node, generation))
    }

    pub(crate) const fn identity(&self) -> &NodeIdentity {
        &self.identity
    }

    fn persist_identity(&mut self) {
        self.identity_durable = false;
        self.pending_writes.push((
            NodeIdentityKey::encode(),
            NodeIdentityKey::encode_record(&self.identity),
        ));
    }

    /// Returns whether any records are waiting to be persisted.
    pub(crate) fn has_writes(&self) -> bool {
        !self.pending_writes.is_empty()
    }

    /// Adds the records that are waiting to be persisted to the current write batch. The caller
    /// must sync that batch to disk.
    pub(crate) fn collect_writes(&mut self, work: &mut WriteWorkspace<'_>) {
        for (key, value) in self.pending_writes.drain(..) {
            work.put(key, value);
        }
    }

    /// Records that the batch with the pending records is durable, and sends the responses that
    /// were waiting for it.
    pub(crate) fn on_durable(&mut self, out: &mut Outputs) {
        self.identity_durable = true;
        self.progress.on_durable();
        out.messages.append(&mut self.held_responses);
    }

    /// Persists that this store must not serve any more, so that the rejection also holds after a
    /// restart at which no peer is reachable.
    pub(super) fn persist_rejection(&mut self, rejection: StoreRejection) {
        Mark::StoreRejected.reach();
        self.pending_writes.push((
            StoreRejectionKey::encode(),
            StoreRejectionKey::encode_record(rejection),
        ));
    }

    /// Sends a hello to every other node, if one is due. Returns `true` if the peers' reachability
    /// was also checked.
    pub(crate) fn tick(&mut self, now: Now, ctx: &mut BootstrapContext<'_>) -> bool {
        self.try_become_initial_member(ctx);
        self.pending_writes.extend(self.progress.tick(now));
        let record = ctx.catalog.nodes.get(&ctx.config.node);
        let registered = record.is_some_and(|record| record.store == Some(self.identity.store));
        let interval_ms = hello_interval_ms(ctx.store_validity, registered);
        let has_progressed =
            ctx.progress != self.sent_progress && now.mono_ns >= self.progress_due_ns;
        let is_due = self.identity_durable && (now.mono_ns >= self.hello_due_ns || has_progressed);
        let Some(interval_ms) = interval_ms.filter(|_| is_due) else {
            return false;
        };
        self.hello_due_ns = now.after_ms(interval_ms);
        let peers = other_nodes(ctx.config, ctx.catalog);
        self.sent_progress = ctx.progress;
        self.progress_due_ns = now.after_ms(progress_interval_ms(peers.len()));
        let has_checked = ctx.reachability.check_if_due(now, &peers);

        let state = match (self.identity.admitted_generation, self.wiped) {
            (Some(_), _) => BootstrapState::Member,
            (None, true) => BootstrapState::Wiped,
            (None, false) => BootstrapState::Checking,
        };
        let hello = Message::Hello {
            cluster: ctx.config.seed.cluster.clone(),
            store: self.identity.store,
            state,
            unreachable: Some(ctx.reachability.unreachable_nodes().collect()),
            contact_ages_ms: contact_ages_ms(now, ctx),
            progress: ctx.progress,
            run: ctx.boot_id,
        };
        for node in peers {
            let hello = PeerMessage::Admission(hello.clone());
            ctx.out.messages.push((node, hello));
        }
        has_checked
    }

    /// Handles a hello, or a response to one, from another node.
    ///
    /// If this node is a member and the message is a response about its store, returns the peer's
    /// report on that store, and the highest counter of durable writes that the peer received from
    /// earlier starts of this node.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        ctx: &mut BootstrapContext<'_>,
    ) -> Option<(StoreRegistration, u64)> {
        match message {
            // A rejected store does not respond, because its information about other nodes is
            // outdated too.
            Message::Hello { .. } if matches!(ctx.store_validity, StoreValidity::Rejected(_)) => {
                None
            }
            Message::Hello {
                cluster,
                store,
                state,
                unreachable,
                contact_ages_ms: _,
                progress,
                run: boot_id,
            } => {
                let is_own_cluster = cluster == ctx.config.seed.cluster;
                if is_known_peer(from, ctx) && is_own_cluster && self.identity_durable {
                    let record = ctx.catalog.nodes.get(&from);
                    let mut position = self.last_position(from, store);
                    position.record(boot_id, progress);
                    let hello = PeerHello {
                        store,
                        state,
                        generation: record.map_or(0, |record| record.generation),
                        position,
                    };
                    self.latest_hellos.insert(from, hello);
                    // A node that is not a member yet may have no catalog, and then responds to no
                    // hello. Its own hello therefore counts as a response.
                    if state != BootstrapState::Member {
                        ctx.reachability.record_response(from);
                    }
                    ctx.reachability.record_report(from, unreachable);
                    self.respond_to_hello(from, hello, boot_id, ctx);
                } else if state == BootstrapState::Member
                    && self.is_joining_without_catalog(&cluster, ctx)
                {
                    let response = Message::HelloResponse {
                        store,
                        on_record: store,
                        admitted: None,
                        replaced_by: None,
                        run: boot_id,
                        earlier_progress: 0,
                    };
                    let response = PeerMessage::Admission(response);
                    ctx.out.messages.push((from, response));
                }
                None
            }
            Message::HelloResponse {
                store,
                on_record,
                admitted,
                replaced_by,
                run: boot_id,
                earlier_progress: earlier,
            } => {
                if store != self.identity.store {
                    return None;
                }
                ctx.reachability.record_response(from);
                if let Some(own_generation) = self.identity.admitted_generation {
                    let earlier = if boot_id == ctx.boot_id { earlier } else { 0 };
                    let found = store_registration(own_generation, admitted, replaced_by);
                    return Some((found, earlier));
                }
                self.replaced_generation = self.replaced_generation.max(replaced_by.unwrap_or(0));
                self.handle_response(from, on_record, admitted, ctx);
                None
            }
        }
    }

    /// Returns the highest counters of durable writes that `node` has reported for `store`. Returns
    /// the default if its latest message named another store.
    fn last_position(&self, node: NodeId, store: u128) -> PeerStoreProgress {
        let hello = self.latest_hellos.get(&node);
        hello
            .filter(|hello| hello.store == store)
            .map_or_else(PeerStoreProgress::default, |hello| hello.position)
    }

    /// Returns whether this node is joining `cluster` and has no catalog yet.
    ///
    /// Such a node responds to the periodic hello messages of members without vouching for any
    /// store. Without this, members would consider it unreachable and would not relay the catalog
    /// to it while it is partitioned from the control group's leader.
    fn is_joining_without_catalog(&self, cluster: &str, ctx: &BootstrapContext<'_>) -> bool {
        let is_new = ctx.config.is_joining && ctx.catalog.revision == 0;
        is_new && self.identity_durable && cluster == ctx.config.seed.cluster
    }

    fn respond_to_hello(
        &mut self,
        from: NodeId,
        hello: PeerHello,
        boot_id: u64,
        ctx: &mut BootstrapContext<'_>,
    ) {
        let store = hello.store;
        let record = ctx.catalog.nodes.get(&from);
        let matching = record.filter(|record| record.store == Some(store));
        let admitted = matching.map(|record| record.generation);
        let is_new = !self.first_store_ids.contains_key(&from);
        let first = *self.first_store_ids.entry(from).or_insert(store);
        let can_bootstrap = record.is_none_or(|record| record.generation == 0);
        // Prefer the catalog's record: if this node joined later than the sender, the first store
        // id that it received was the sender's newest one.
        let registered = record.and_then(|record| record.store);
        let first = registered.unwrap_or(first);
        let on_record = if can_bootstrap { first } else { NO_STORE };
        let replacement =
            record.filter(|_| registered.is_some_and(|registered| registered != store));
        let response = (
            from,
            PeerMessage::Admission(Message::HelloResponse {
                store,
                on_record,
                admitted,
                replaced_by: replacement.map(|record| record.generation),
                run: boot_id,
                earlier_progress: hello.position.highest_from_other_boots(boot_id),
            }),
        );
        if is_new {
            self.pending_writes.push((
                PeerStoreKey::encode(from),
                PeerStoreKey::encode_record(store),
            ));
        }
        if self.has_writes() {
            self.held_responses.push(response);
        } else {
            ctx.out.messages.push(response);
        }
    }

    fn handle_response(
        &mut self,
        from: NodeId,
        on_record: u128,
        admitted: Option<StoreGeneration>,
        ctx: &mut BootstrapContext<'_>,
    ) {
        self.responses.insert(from, on_record);
        if on_record != self.identity.store && !self.wiped {
            self.wiped = true;
            self.hello_due_ns = 0;
            Mark::WipeDetected.reach();
            ctx.out.notices.push(OperatorNotice::Wiped);
        }
        match admitted {
            Some(generation) if self.wiped && generation > self.replaced_generation => {
                self.become_member(generation, ctx.out);
            }
            Some(_) | None => self.try_become_initial_member(ctx),
        }
    }

    /// Makes this node an initial member if a majority of the other nodes have never seen a
    /// different store id for it.
    fn try_become_initial_member(&mut self, ctx: &mut BootstrapContext<'_>) {
        let others = ctx
            .config
            .seed
            .nodes
            .iter()
            .filter(|node| node.id != ctx.config.node)
            .count();
        let majority = if others == 0 {
            0
        } else {
            (others / 2).saturating_add(1)
        };
        let is_member = self.identity.admitted_generation.is_some();
        if self.identity_durable && !is_member && !self.wiped && self.responses.len() >= majority {
            self.become_member(0, ctx.out);
        }
    }

    fn become_member(&mut self, generation: StoreGeneration, out: &mut Outputs) {
        Mark::StoreAdmitted.reach();
        self.identity.admitted_generation = Some(generation);
        self.hello_due_ns = 0;
        self.persist_identity();
        out.notices.push(OperatorNotice::Admitted);
    }

    /// Returns whether it is time to forward the stores that the catalog has not registered to the
    /// control group's leader, and if so restarts the timer. The interval is `HELLO_INTERVAL_MS`.
    pub(crate) fn poll_forward_timer(&mut self, now: Now) -> bool {
        let due = now.mono_ns >= self.forward_due_ns;
        if due {
            self.forward_due_ns = now.after_ms(HELLO_INTERVAL_MS);
        }
        due
    }

    /// Returns the stores that nodes have announced and that the control group's leader should
    /// register in the catalog. Each entry includes whether the node was wiped, and the node's
    /// store generation at the time of the announcement.
    pub(crate) fn unregistered_stores(
        &self,
        config: &CoreConfig,
        catalog: &Catalog,
    ) -> Vec<UnregisteredStore> {
        let own = self.identity.admitted_generation.map(|_| {
            let record = catalog.nodes.get(&config.node);
            let hello = PeerHello {
                store: self.identity.store,
                state: BootstrapState::Member,
                generation: record.map_or(0, |record| record.generation),
                position: PeerStoreProgress::default(),
            };
            (config.node, hello)
        });
        let hello = self
            .latest_hellos
            .iter()
            .map(|(node, latest)| (*node, *latest));
        let due = hello.chain(own).filter(|(node, hello)| {
            let record = catalog.nodes.get(node);
            let record = record.filter(|record| record.generation == hello.generation);
            record.is_some_and(|record| match hello.state {
                BootstrapState::Checking => false,
                BootstrapState::Wiped => record.store != Some(hello.store),
                BootstrapState::Member => record.store.is_none(),
            })
        });
        due.map(|(node, hello)| UnregisteredStore {
            node,
            store: hello.store,
            wiped: hello.state == BootstrapState::Wiped,
            generation: hello.generation,
        })
        .collect()
    }
}

/// Returns the time since the last contact with each node that is marked unreachable but has
/// nevertheless sent a message recently.
fn contact_ages_ms(now: Now, ctx: &BootstrapContext<'_>) -> BTreeMap<NodeId, u64> {
    let age = |node| Some((node, ctx.contacts.recent_age_ms(now, node)?));
    ctx.reachability
        .unreachable_nodes()
        .filter_map(age)
        .collect()
}

/// Returns all other nodes: from the catalog, or from the cluster file while there is no catalog.
fn other_nodes(config: &CoreConfig, catalog: &Catalog) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = catalog.nodes.keys().copied().collect();
    if catalog.revision == 0 {
        nodes = config.seed.nodes.iter().map(|node| node.id).collect();
    }
    nodes.retain(|node| *node != config.node);
    nodes
}

fn load_progress(read: &dyn Read, synced_to: u64) -> Result<StoreProgressCounter, Error> {
    let stored = StoreOffsetKey::encode();
    let record = read.get(&stored)?;
    let offset = record.map(|record| StoreOffsetKey::decode_record(&stored, &record));
    Ok(StoreProgressCounter::new(
        offset.transpose()?.unwrap_or(0),
        synced_to,
    ))
}

fn load_stores(read: &dyn Read) -> Result<BTreeMap<NodeId, u128>, Error> {
    let (from, to) = PeerStoreKey::range();
    let mut result = Ok(BTreeMap::new());
    read.scan(&from, &to, &mut |key, value| {
        let record = PeerStoreKey::node(key)
            .and_then(|node| Ok((node, PeerStoreKey::decode_record(key, value)?)));
        match (record, &mut result) {
            (Ok((node, store)), Ok(stores)) => {
                stores.insert(node, store);
                ControlFlow::Continue(())
            }
            (Err(error), _) => {
                result = Err(error);
                ControlFlow::Break(())
            }
            (Ok(_), Err(_)) => ControlFlow::Break(()),
        }
    })
    .map_err(Error::from)?;
    result
}
