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

use crate::api::clearance::{Clearance, Denial};
use crate::api::message::{Admission as Message, PeerMessage, Standing};
use crate::api::output::{Notice, Outputs};
use crate::catalog::Catalog;
use crate::catalog::level::Level;
use crate::config::CoreConfig;
use crate::error::{Error, OpenError};
use crate::ids::{Generation, NodeId, ReplicaId};
use crate::membership::clearance::{Testimony, hello_after_ms, testimony};
use crate::membership::contacts::Contacts;
use crate::membership::copied::{Known, Progress, progress_after_ms};
use crate::membership::hearing::Hearing;
use crate::membership::{detours, store_id};
use crate::store::keys::{DenialKey, NodeIdentity, NodeIdentityKey, PeerStoreKey, StoreOffsetKey};
use crate::store::workspace::Workspace;
use crate::time::Now;

/// The store id reported for a node that cannot be an initial member. No real store has this id.
const NO_STORE: u128 = 0;

/// Interval between rounds of hellos while the node's store is not registered in the catalog.
pub(super) const HELLO_MS: u64 = 500;

/// The parts of the core that the hello protocol uses.
pub(crate) struct Around<'a> {
    pub(crate) config: &'a CoreConfig,
    pub(crate) catalog: &'a Catalog,
    pub(crate) clearance: Clearance,
    pub(crate) hearing: &'a mut Hearing,
    pub(crate) contacts: &'a Contacts,
    /// The store's progress counter (see `rollback_detection`). `boot_id` distinguishes this start
    /// of the node from other starts.
    pub(crate) progress: u64,
    pub(crate) run: u64,
    pub(crate) out: &'a mut Outputs,
}

/// A node's state in the hello protocol: its own store id, and the store ids that other nodes have
/// sent.
pub(crate) struct Admission {
    identity: NodeIdentity,
    /// Whether `identity` is durable.
    written: bool,
    wiped: bool,
    answers: BTreeMap<NodeId, u128>,
    hello_due_ns: u64,
    /// The progress counter sent in the last hello. A newer value is sent no later than the first
    /// tick after `progress_due_ns`.
    told_progress: u64,
    progress_due_ns: u64,
    pass_on_due_ns: u64,
    /// The first store id received from each node.
    stores: BTreeMap<NodeId, u128>,
    /// The latest hello from each node, from which the control group's leader registers stores.
    heard: BTreeMap<NodeId, Heard>,
    pub(super) progress: Progress,
    /// Records to persist in the next turn. `held_responses` are sent only once these are durable.
    unwritten: Vec<(Vec<u8>, Bytes)>,
    answers_held: Vec<(NodeId, PeerMessage)>,
}

/// A store that the catalog should register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unregistered {
    pub(crate) node: NodeId,
    pub(crate) store: u128,
    pub(crate) wiped: bool,
    /// The node's generation in the catalog when its hello was received.
    pub(crate) generation: Generation,
}

/// The state of a peer's store, according to the peer's latest hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Heard {
    store: u128,
    standing: Standing,
    /// The peer's generation in the catalog when the hello was received. This record is outdated
    /// once that generation changes.
    generation: Generation,
    /// The highest progress counters received for this store.
    known: Known,
}

impl Admission {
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
        if let Some(found) = stored
            .as_ref()
            .filter(|found| (&found.cluster, found.node) != (&config.seed.cluster, config.node))
        {
            return Err(OpenError::ForeignStore {
                cluster: found.cluster.clone(),
                node: found.node,
                wanted_cluster: config.seed.cluster.clone(),
                wanted_node: config.node,
            });
        }
        let fresh = NodeIdentity {
            cluster: config.seed.cluster.clone(),
            node: config.node,
            store: store_id::new(config.announcement.level, rng.random()),
            admitted: None,
        };
        let mut admission = Self {
            written: stored.is_some(),
            identity: stored.unwrap_or(fresh),
            wiped: config.joins,
            answers: BTreeMap::new(),
            hello_due_ns: 0,
            told_progress: 0,
            progress_due_ns: 0,
            pass_on_due_ns: 0,
            stores: load_stores(read)?,
            heard: BTreeMap::new(),
            progress: load_progress(read, synced_to)?,
            unwritten: Vec::new(),
            answers_held: Vec::new(),
        };
        if !admission.written {
            admission.store_identity();
        }
        Ok(admission)
    }

    /// Returns this node's replica id, once its membership is durable.
    pub(crate) fn replica(&self, node: NodeId) -> Option<ReplicaId> {
        let generation = self.identity.admitted.filter(|_| self.written)?;
        Some(ReplicaId::new(node, generation))
    }

    pub(super) const fn identity(&self) -> &NodeIdentity {
        &self.identity
    }

    fn store_identity(&mut self) {
        self.written = false;
        self.unwritten.push((
            NodeIdentityKey::encode(),
            NodeIdentityKey::encode_record(&self.identity),
        ));
    }

    /// Returns whether any records are waiting to be persisted.
    pub(crate) fn has_writes(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Adds the pending records to the turn's writes. The caller must sync that turn.
    pub(crate) fn collect(&mut self, work: &mut Workspace<'_>) {
        for (key, value) in self.unwritten.drain(..) {
            work.put(key, value);
        }
    }

    /// Records that the turn's writes are durable, and sends the responses that were waiting for
    /// them.
    pub(crate) fn settle(&mut self, out: &mut Outputs) {
        self.written = true;
        self.progress.settle();
        out.messages.append(&mut self.answers_held);
    }

    /// Persists that this store must not serve any more, so that the rejection also holds after a
    /// restart at which no peer is reachable.
    pub(super) fn deny(&mut self, denial: Denial) {
        self.unwritten
            .push((DenialKey::encode(), DenialKey::encode_record(denial)));
    }

    /// Sends a round of hellos if one is due. Returns `true` if a reachability check also ran.
    pub(crate) fn tick(&mut self, now: Now, around: &mut Around<'_>) -> bool {
        self.found_if_unknown(around);
        self.unwritten.extend(self.progress.tick(now));
        let record = around.catalog.nodes.get(&around.config.node);
        let registered = record.is_some_and(|record| record.store == Some(self.identity.store));
        let pause_ms = hello_after_ms(around.clearance, registered);
        let is_further =
            around.progress != self.told_progress && now.mono_ns >= self.progress_due_ns;
        let is_due = self.written && (now.mono_ns >= self.hello_due_ns || is_further);
        let Some(pause_ms) = pause_ms.filter(|_| is_due) else {
            return false;
        };
        self.hello_due_ns = now.after_ms(pause_ms);
        let others = others(around.config, around.catalog);
        self.told_progress = around.progress;
        self.progress_due_ns = now.after_ms(progress_after_ms(others.len()));
        let has_looked = around.hearing.look(now, &others);
        let unheard = detours::are_known(around.catalog).then(|| around.hearing.unheard());
        let standing = match (self.identity.admitted, self.wiped) {
            (Some(_), _) => Standing::Member,
            (None, true) => Standing::Wiped,
            (None, false) => Standing::Asking,
        };
        let hello = Message::Hello {
            cluster: around.config.seed.cluster.clone(),
            store: self.identity.store,
            standing,
            unheard: unheard.map(Iterator::collect),
            contact_ages_ms: contact_ages_ms(now, around),
            progress: around.progress,
            run: around.run,
        };
        for node in others {
            let hello = PeerMessage::Admission(hello.clone());
            around.out.messages.push((node, hello));
        }
        has_looked
    }

    /// Handles a hello, or a response to a hello, from another node.
    ///
    /// If this node is a member and the message is a response about its store, returns the peer's
    /// report on that store, and the highest progress counter that the peer received from earlier
    /// starts of this node.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        around: &mut Around<'_>,
    ) -> Option<(Testimony, u64)> {
        match message {
            // A rejected store does not respond, because its information about other nodes is
            // outdated too.
            Message::Hello { .. } if matches!(around.clearance, Clearance::Denied(_)) => None,
            Message::Hello {
                cluster,
                store,
                standing,
                unheard,
                contact_ages_ms: _,
                progress,
                run,
            } => {
                let mut seed = around.config.seed.nodes.iter();
                // A node that joins an existing cluster knows no store ids until it has the
                // catalog, so it must not confirm any.
                let is_founding = around.catalog.revision == 0 && !around.config.joins;
                let known = around.catalog.nodes.contains_key(&from)
                    || is_founding && seed.any(|node| node.id == from);
                if known && cluster == around.config.seed.cluster && self.written {
                    let record = around.catalog.nodes.get(&from);
                    let before = self.heard.get(&from).filter(|heard| heard.store == store);
                    let mut known = before.map_or_else(Known::default, |heard| heard.known);
                    known.hear(run, progress);
                    let heard = Heard {
                        store,
                        standing,
                        generation: record.map_or(0, |record| record.generation),
                        known,
                    };
                    self.heard.insert(from, heard);
                    // A node that is not a member yet may have no catalog, and then responds to no
                    // hello. Its own hello therefore counts as a response.
                    if standing != Standing::Member {
                        around.hearing.answers(from);
                    }
                    around.hearing.told(from, unheard);
                    self.answer(from, heard, run, around);
                } else if standing == Standing::Member && self.lacks_catalog(&cluster, around) {
                    let answer = Message::Known {
                        store,
                        on_record: store,
                        admitted: None,
                        instead: None,
                        run,
                        earlier: 0,
                    };
                    let answer = PeerMessage::Admission(answer);
                    around.out.messages.push((from, answer));
                }
                None
            }
            Message::Known {
                store,
                on_record,
                admitted,
                instead,
                run,
                earlier,
            } => {
                if store != self.identity.store {
                    return None;
                }
                around.hearing.answers(from);
                if let Some(own) = self.identity.admitted {
                    // A node of an earlier release has only this way to indicate that a later store
                    // than the node's first one is registered.
                    let later = (on_record == NO_STORE).then_some(1);
                    let instead = instead.or(later.filter(|_| own == 0));
                    let earlier = if run == around.run { earlier } else { 0 };
                    return Some((testimony(own, admitted, instead), earlier));
                }
                self.learn(from, on_record, admitted, around);
                None
            }
        }
    }

    /// Returns whether this node is joining `cluster` and has no catalog yet.
    ///
    /// Such a node responds to the hellos of members without vouching for any store. Without this,
    /// members would consider it unreachable and would not relay the catalog to it while it is
    /// partitioned from the control group's leader.
    fn lacks_catalog(&self, cluster: &str, around: &Around<'_>) -> bool {
        let is_new = around.config.joins && around.catalog.revision == 0;
        is_new && self.written && cluster == around.config.seed.cluster
    }

    fn answer(&mut self, from: NodeId, heard: Heard, run: u64, around: &mut Around<'_>) {
        let store = heard.store;
        let record = around.catalog.nodes.get(&from);
        let own = record.filter(|record| record.store == Some(store));
        let admitted = own.map(|record| record.generation);
        let new = !self.stores.contains_key(&from);
        let first = *self.stores.entry(from).or_insert(store);
        let may_found = record.is_none_or(|record| record.generation == 0);
        // Prefer the catalog's record: if this node joined later than the sender, the first store
        // id that it received was the sender's newest one.
        let registered = record.and_then(|record| record.store);
        let first = registered.unwrap_or(first);
        let on_record = if may_found { first } else { NO_STORE };
        let other = record.filter(|_| registered.is_some_and(|registered| registered != store));
        let answer = (
            from,
            PeerMessage::Admission(Message::Known {
                store,
                on_record,
                admitted,
                instead: other.map(|record| record.generation),
                run,
                earlier: heard.known.earlier(run),
            }),
        );
        if new {
            self.unwritten.push((
                PeerStoreKey::encode(from),
                PeerStoreKey::encode_record(store),
            ));
        }
        if self.has_writes() {
            self.answers_held.push(answer);
        } else {
            around.out.messages.push(answer);
        }
    }

    fn learn(
        &mut self,
        from: NodeId,
        on_record: u128,
        admitted: Option<Generation>,
        around: &mut Around<'_>,
    ) {
        self.answers.insert(from, on_record);
        if on_record != self.identity.store && !self.wiped {
            self.wiped = true;
            self.hello_due_ns = 0;
            around.out.notices.push(Notice::Wiped);
        }
        match admitted {
            Some(generation) if self.wiped && generation > 0 => {
                self.become_member(generation, around.out);
            }
            Some(_) | None => self.found_if_unknown(around),
        }
    }

    /// Makes this node an initial member if a majority of the other nodes have never seen a
    /// different store id for it.
    fn found_if_unknown(&mut self, around: &mut Around<'_>) {
        let others = around
            .config
            .seed
            .nodes
            .iter()
            .filter(|node| node.id != around.config.node)
            .count();
        let majority = if others == 0 {
            0
        } else {
            (others / 2).saturating_add(1)
        };
        let member = self.identity.admitted.is_some();
        if self.written && !member && !self.wiped && self.answers.len() >= majority {
            self.become_member(0, around.out);
        }
    }

    fn become_member(&mut self, generation: Generation, out: &mut Outputs) {
        self.identity.admitted = Some(generation);
        self.hello_due_ns = 0;
        self.store_identity();
        out.notices.push(Notice::Admitted);
    }

    /// Returns whether unregistered stores are due to be forwarded to the control group's leader,
    /// and if so restarts the timer. The interval equals that of hellos.
    pub(crate) fn may_pass_on(&mut self, now: Now) -> bool {
        let due = now.mono_ns >= self.pass_on_due_ns;
        if due {
            self.pass_on_due_ns = now.after_ms(HELLO_MS);
        }
        due
    }

    /// Returns the stores that the control group's leader should register. Each entry includes
    /// whether the node was wiped, and the node's generation in the catalog when its hello was
    /// received.
    pub(crate) fn unregistered(&self, config: &CoreConfig, catalog: &Catalog) -> Vec<Unregistered> {
        let own = self.identity.admitted.map(|_| {
            let record = catalog.nodes.get(&config.node);
            let heard = Heard {
                store: self.identity.store,
                standing: Standing::Member,
                generation: record.map_or(0, |record| record.generation),
                known: Known::default(),
            };
            (config.node, heard)
        });
        let heard = self.heard.iter().map(|(node, said)| (*node, *said));
        let due = heard.chain(own).filter(|(node, heard)| {
            let record = catalog.nodes.get(node);
            let record = record.filter(|record| record.generation == heard.generation);
            record.is_some_and(|record| match heard.standing {
                Standing::Asking => false,
                Standing::Wiped => record.store != Some(heard.store),
                Standing::Member => record.store.is_none(),
            })
        });
        due.map(|(node, heard)| Unregistered {
            node,
            store: heard.store,
            wiped: heard.standing == Standing::Wiped,
            generation: heard.generation,
        })
        .collect()
    }
}

/// Returns the age of the last contact with each node that counts as unreachable although that
/// contact is recent.
fn contact_ages_ms(now: Now, around: &Around<'_>) -> BTreeMap<NodeId, u64> {
    if around.catalog.level < Level::CONTACT_AGES {
        return BTreeMap::new();
    }
    let age = |node| Some((node, around.contacts.recent_age_ms(now, node)?));
    around.hearing.unheard().filter_map(age).collect()
}

/// Returns all other nodes: from the catalog, or from the cluster file while there is no catalog.
fn others(config: &CoreConfig, catalog: &Catalog) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = catalog.nodes.keys().copied().collect();
    if catalog.revision == 0 {
        nodes = config.seed.nodes.iter().map(|node| node.id).collect();
    }
    nodes.retain(|node| *node != config.node);
    nodes
}

fn load_progress(read: &dyn Read, synced_to: u64) -> Result<Progress, Error> {
    let stored = StoreOffsetKey::encode();
    let record = read.get(&stored)?;
    let offset = record.map(|record| StoreOffsetKey::decode_record(&stored, &record));
    Ok(Progress::begin(offset.transpose()?.unwrap_or(0), synced_to))
}

fn load_stores(read: &dyn Read) -> Result<BTreeMap<NodeId, u128>, Error> {
    let (from, to) = PeerStoreKey::range();
    let mut found = Ok(BTreeMap::new());
    read.scan(&from, &to, &mut |key, value| {
        let record = PeerStoreKey::node(key)
            .and_then(|node| Ok((node, PeerStoreKey::decode_record(key, value)?)));
        match (record, &mut found) {
            (Ok((node, store)), Ok(stores)) => {
                stores.insert(node, store);
                ControlFlow::Continue(())
            }
            (Err(error), _) => {
                found = Err(error);
                ControlFlow::Break(())
            }
            (Ok(_), Err(_)) => ControlFlow::Break(()),
        }
    })
    .map_err(Error::from)?;
    found
}
