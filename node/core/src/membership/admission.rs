//! Admission: may this node found the cluster, or was its store wiped?
//!
//! A node that returns with an empty store under its old replica id could vote a second time in a term, and an entry
//! that was acknowledged be lost (protocol rule 6). So an empty store asks before it takes part:
//!
//! 1. It draws a random identity, stores it, and says hello to all nodes of the cluster file.
//! 2. A node that hears an identity stores the first one it ever heard per node, then answers with it.
//! 3. Where a majority of the other nodes answer with the asker's own identity, and none with another, it founds: it was
//!    never here before, since a former self had its identity stored by such a majority too, and two majorities share a
//!    node.
//! 4. Where any answers with another identity, the store was wiped. The node asks the control group, which gives it a
//!    new generation, hence new replica ids, and places it anew.
//!
//! A node that joins a cluster that is there counts as wiped from the start. So does one that was given a cluster file instead of
//! being told to join, as soon as somebody hears it who has a catalog with it. *Else:* some new nodes whose file names all vouch for
//! one another, and found a second cluster.
//!
//! Members go on saying hello for as long as they run: until the catalog holds their identity, and then to hear whether it still
//! does (`clearance`).
//!
//! What it is not: membership. Which groups a node is in follows from the catalog.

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

/// The identity on record of a node that never founded: no store draws it.
const NO_STORE: u128 = 0;

/// Time between two rounds of hello of a node that the catalog does not have.
pub(super) const HELLO_MS: u64 = 500;

/// What admission needs of the core around it.
pub(crate) struct Around<'a> {
    pub(crate) config: &'a CoreConfig,
    pub(crate) catalog: &'a Catalog,
    pub(crate) clearance: Clearance,
    pub(crate) hearing: &'a mut Hearing,
    pub(crate) contacts: &'a Contacts,
    /// How far the store is (`copied`), and what tells this start of the node from others.
    pub(crate) progress: u64,
    pub(crate) run: u64,
    pub(crate) out: &'a mut Outputs,
}

/// See the module.
pub(crate) struct Admission {
    identity: NodeIdentity,
    /// The identity is on disk.
    written: bool,
    wiped: bool,
    answers: BTreeMap<NodeId, u128>,
    hello_due_ns: u64,
    /// How far the store was when others were told last, and when they are told that it is further.
    told_progress: u64,
    progress_due_ns: u64,
    pass_on_due_ns: u64,
    /// First identity heard per node.
    stores: BTreeMap<NodeId, u128>,
    /// Newest hello per node, for the control leader.
    heard: BTreeMap<NodeId, Heard>,
    pub(super) progress: Progress,
    /// Writes and the answers that wait for them.
    unwritten: Vec<(Vec<u8>, Bytes)>,
    answers_held: Vec<(NodeId, PeerMessage)>,
}

/// A store that the catalog should take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unregistered {
    pub(crate) node: NodeId,
    pub(crate) store: u128,
    pub(crate) wiped: bool,
    /// The node's generation on record when it said so.
    pub(crate) generation: Generation,
}

/// What a node has said of its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Heard {
    store: u128,
    standing: Standing,
    /// The node's generation on record then. Once it has another one, this is out of date.
    generation: Generation,
    /// How far this store was known.
    known: Known,
}

impl Admission {
    /// Reads what the store knows of itself; an empty one gets an identity.
    ///
    /// # Errors
    /// A store of another cluster or node, or one that does not read.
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

    /// The replica this node is, once it is a member.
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

    /// Something waits to be written.
    pub(crate) fn has_writes(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Puts what must be on disk into the turn's writes; the turn must be synced.
    pub(crate) fn collect(&mut self, work: &mut Workspace<'_>) {
        for (key, value) in self.unwritten.drain(..) {
            work.put(key, value);
        }
    }

    /// The turn is on disk.
    pub(crate) fn settle(&mut self, out: &mut Outputs) {
        self.written = true;
        self.progress.settle();
        out.messages.append(&mut self.answers_held);
    }

    /// This store is served from no more; to be on disk, for starts at which nobody is there to say so.
    pub(super) fn deny(&mut self, denial: Denial) {
        self.unwritten
            .push((DenialKey::encode(), DenialKey::encode_record(denial)));
    }

    /// Says hello where it is due. True if it was time to look who has answered, too.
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

    /// A message of a node of the cluster. What it says of this store, if that is asked, and how far it has known it.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        around: &mut Around<'_>,
    ) -> Option<(Testimony, u64)> {
        match message {
            // What an old disk knows of others is old, too.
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
                // Who joins a cluster that is there knows nothing of stores before it has the catalog, and vouches for none.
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
                    // Who is no member yet may have no catalog, and answers nobody then; that it is heard has to do.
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
                    // By this alone a node of an earlier release tells that a later store than the first is on record.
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

    /// Who joins and has no catalog yet tells members that it hears them, and vouches for no store. *Else:* they take it for unheard, and it
    /// gets no catalog by way of them while it is cut off from the leader of the control group.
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
        // Who came later than that node has heard of its newest store first; the catalog knows better.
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

    /// Founds when a majority of the other nodes never heard of another store of this node.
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

    /// Whether it is time to pass on what was heard: as often as nodes say hello.
    pub(crate) fn may_pass_on(&mut self, now: Now) -> bool {
        let due = now.mono_ns >= self.pass_on_due_ns;
        if due {
            self.pass_on_due_ns = now.after_ms(HELLO_MS);
        }
        due
    }

    /// For the control leader: the nodes whose store the catalog should take over, whether they were wiped, and which generation was on
    /// record when they said so.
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

/// The age of the last contact with each node that counts as unreachable although that contact is recent.
fn contact_ages_ms(now: Now, around: &Around<'_>) -> BTreeMap<NodeId, u64> {
    if around.catalog.level < Level::CONTACT_AGES {
        return BTreeMap::new();
    }
    let age = |node| Some((node, around.contacts.recent_age_ms(now, node)?));
    around.hearing.unheard().filter_map(age).collect()
}

/// The other nodes: those of the catalog, or of the cluster file while there is none.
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
