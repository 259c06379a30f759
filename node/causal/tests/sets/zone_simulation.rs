//! A simulation of zones that write and replicate, with a reference model. For every write, the
//! model records the writes that its author had seen as plain sets of dots. It never relies on the
//! causal contexts under test.
//!
//! The model keeps two histories. `seen` is transitively closed: a client that reads a key has seen
//! every write of that key known to the zone. `returned` is strict: it contains only the siblings
//! that were returned to the author, and the dots of the author's own puts. A set must agree with
//! `seen` after every step, and with `returned` at the end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, OpId, ReplaceMode, Sibling, SiblingDedup,
    SiblingSet, VersionVector, ZoneId, put_context,
};

pub(crate) type Key = u8;
type DotSet = BTreeSet<Dot>;

pub(crate) const KEYS: Key = 2;

/// One replicated write, with the writes of the key that its author had seen.
#[derive(Clone)]
struct ReplicatedWrite {
    key: Key,
    sibling: Sibling,
    replaced: CausalContext,
    observed: ObservedWrites,
}

#[derive(Clone, Debug, Default)]
struct ObservedWrites {
    seen: DotSet,
    returned: DotSet,
}

#[derive(Clone)]
struct SimulatedZone {
    incarnation: Incarnation,
    received: VersionVector,
    sets: BTreeMap<Key, SiblingSet>,
    /// The writes of each key that this zone has learned through anti-entropy. They exceed
    /// `received` after an unfinished anti-entropy round.
    known: BTreeMap<Key, VersionVector>,
    anti_entropy: Option<SimulatedAntiEntropy>,
}

#[derive(Clone)]
struct SimulatedAntiEntropy {
    view: BTreeMap<Key, SiblingSet>,
    view_known: BTreeMap<Key, VersionVector>,
    seen: VersionVector,
    todo: Vec<Key>,
}

/// The way in which a simulated write specifies the siblings to replace.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SimulatedReplaceMode {
    Newest,
    All,
    EmptyContext,
    ClientContext,
}

/// The parameters of a simulated write: its zone, key and client, and how it selects the siblings
/// to replace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SimulatedWrite {
    pub(crate) zone: usize,
    pub(crate) key: Key,
    pub(crate) client: usize,
    pub(crate) mode: SimulatedReplaceMode,
}

pub(crate) type IsDelete = bool;

/// A delivery of up to `count` writes of one writer from one zone to another. It starts by
/// repeating the last `resend` writes that the receiver already has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteDelivery {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) incarnation: usize,
    pub(crate) resend: u64,
    pub(crate) count: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SimulationAction {
    Write(SimulatedWrite, IsDelete),
    WriteInTwoZones {
        zones: [usize; 2],
        key: Key,
    },
    Read {
        zone: usize,
        key: Key,
        client: usize,
    },
    Deliver(WriteDelivery),
    Reincarnate {
        zone: usize,
    },
    BeginAntiEntropy {
        from: usize,
        to: usize,
    },
    RepairOneKey {
        zone: usize,
    },
    AbandonAntiEntropy {
        zone: usize,
    },
}

#[derive(Clone)]
pub(crate) struct ReplicationSimulation {
    zones: Vec<SimulatedZone>,
    incarnations: Vec<Incarnation>,
    effects: BTreeMap<Incarnation, Vec<ReplicatedWrite>>,
    client_contexts: BTreeMap<(usize, Key), (CausalContext, ObservedWrites)>,
    /// Whether an absent key counts as having seen all received writes, as it does when tombstones
    /// are dropped.
    absent_is_received: bool,
    now: u64,
}

impl ReplicationSimulation {
    pub(crate) fn new(zones: u16, absent_is_received: bool) -> Self {
        let incarnations: Vec<_> = (1..=zones)
            .map(|zone| Incarnation::new(ZoneId(zone), 1))
            .collect();
        let zone = |incarnation: &Incarnation| SimulatedZone {
            incarnation: *incarnation,
            received: VersionVector::new(),
            sets: BTreeMap::new(),
            known: BTreeMap::new(),
            anti_entropy: None,
        };
        let zones = incarnations.iter().map(zone).collect();
        let (effects, client_contexts) = (BTreeMap::new(), BTreeMap::new());
        Self {
            zones,
            incarnations,
            effects,
            client_contexts,
            absent_is_received,
            now: 0,
        }
    }

    pub(crate) fn run(&mut self, actions: &[SimulationAction]) {
        for action in actions {
            self.step(*action);
            self.check_every_set();
        }
    }

    fn step(&mut self, action: SimulationAction) {
        self.now += 1;
        match action {
            SimulationAction::Write(write, is_delete) => {
                let value = Bytes::from(format!("value {}", self.now));
                let content = if is_delete {
                    Content::Tombstone
                } else {
                    Content::Value(value)
                };
                self.write(write, content, None);
            }
            SimulationAction::WriteInTwoZones { zones, key } => {
                let op_id = OpId {
                    stamp_ms: 0,
                    id: u128::from(self.now),
                };
                let content = Content::Value(Bytes::from(format!("retried {}", self.now)));
                for zone in zones {
                    let write = SimulatedWrite {
                        zone,
                        key,
                        client: 0,
                        mode: SimulatedReplaceMode::Newest,
                    };
                    self.write(write, content.clone(), Some(op_id));
                }
            }
            SimulationAction::Read { zone, key, client } => {
                let observed = ObservedWrites {
                    seen: self.everything_known(zone, key),
                    returned: self.expected_siblings(zone, key),
                };
                let context = self.set(zone, key).read_context();
                self.client_contexts
                    .insert((client, key), (context, observed));
            }
            SimulationAction::Deliver(shipment) => self.deliver(shipment),
            SimulationAction::Reincarnate { zone } => {
                let old = self.zones[zone].incarnation;
                let fresh = Incarnation::new(old.zone(), old.nonce() + 1);
                self.zones[zone].incarnation = fresh;
                self.incarnations.push(fresh);
            }
            SimulationAction::BeginAntiEntropy { from, to } => self.begin_anti_entropy(from, to),
            SimulationAction::RepairOneKey { zone } => self.repair_one_key(zone),
            SimulationAction::AbandonAntiEntropy { zone } => self.zones[zone].anti_entropy = None,
        }
    }

    /// Returns the sibling set that `zone` would use to read or write `key`.
    fn set(&self, zone: usize, key: Key) -> SiblingSet {
        let zone = &self.zones[zone];
        let absent = || {
            if self.absent_is_received {
                SiblingSet::absent(&zone.received)
            } else {
                SiblingSet::new()
            }
        };
        zone.sets.get(&key).cloned().unwrap_or_else(absent)
    }

    fn known(&self, zone: usize, key: Key) -> VersionVector {
        let zone = &self.zones[zone];
        let mut known = zone.known.get(&key).cloned().unwrap_or_default();
        known.join(&zone.received);
        known
    }

    fn known_effects(&self, zone: usize, key: Key) -> impl Iterator<Item = &ReplicatedWrite> {
        let known = self.known(zone, key);
        let all = self
            .effects
            .values()
            .flatten()
            .filter(move |effect| effect.key == key);
        all.filter(move |effect| known.covers(effect.sibling.dot))
    }

    /// Returns the siblings that `key` should have in `zone`, according to the model.
    fn expected_siblings(&self, zone: usize, key: Key) -> DotSet {
        let mut live: DotSet = self
            .known_effects(zone, key)
            .map(|effect| effect.sibling.dot)
            .collect();
        for effect in self.known_effects(zone, key) {
            live.retain(|dot| !effect.observed.seen.contains(dot));
        }
        live
    }

    fn everything_known(&self, zone: usize, key: Key) -> DotSet {
        let effects = self.known_effects(zone, key);
        effects
            .flat_map(|effect| {
                effect
                    .observed
                    .seen
                    .iter()
                    .copied()
                    .chain([effect.sibling.dot])
            })
            .collect()
    }

    /// Computes the writes that a write without a causal context replaces (protocol rule 2), by
    /// brute force over the writes that the model considers current.
    fn replaced_when_blind(&self, zone: usize, key: Key) -> ObservedWrites {
        let live = self.expected_siblings(zone, key);
        let siblings: Vec<&Sibling> = self
            .known_effects(zone, key)
            .map(|effect| &effect.sibling)
            .collect();
        let siblings: Vec<_> = siblings
            .into_iter()
            .filter(|sibling| live.contains(&sibling.dot))
            .collect();
        // Attempts of one operation have equal content, so grouping by content also covers retries.
        let content_of = |sibling: &Sibling| sibling.content.clone();
        let versions: BTreeSet<_> = siblings.iter().map(|sibling| content_of(sibling)).collect();
        if versions.len() < 2
            || siblings
                .iter()
                .all(|sibling| sibling.content == Content::Tombstone)
        {
            return ObservedWrites {
                seen: self.everything_known(zone, key),
                returned: live,
            };
        }
        let own_zone = self.zones[zone].incarnation.zone();
        let own = siblings
            .iter()
            .filter(|sibling| sibling.dot.zone() == own_zone);
        let newest = own
            .max_by_key(|sibling| (sibling.written_at, sibling.dot))
            .map(|sibling| content_of(sibling));
        let dots = siblings
            .iter()
            .filter(|sibling| Some(content_of(sibling)) == newest)
            .map(|sibling| sibling.dot);
        let dots: DotSet = dots.collect();
        ObservedWrites {
            seen: dots.clone(),
            returned: dots,
        }
    }

    fn write(&mut self, write: SimulatedWrite, content: Content, op_id: Option<OpId>) {
        let SimulatedWrite {
            zone,
            key,
            client,
            mode,
        } = write;
        let mut set = self.set(zone, key);
        let previous = self
            .client_contexts
            .get(&(client, key))
            .cloned()
            .unwrap_or_default();
        let (replace, mut observed) = match mode {
            SimulatedReplaceMode::Newest => {
                (ReplaceMode::Newest, self.replaced_when_blind(zone, key))
            }
            SimulatedReplaceMode::All => {
                let observed = ObservedWrites {
                    seen: self.everything_known(zone, key),
                    returned: self.expected_siblings(zone, key),
                };
                (ReplaceMode::All, observed)
            }
            SimulatedReplaceMode::EmptyContext => (
                ReplaceMode::Exactly(CausalContext::new()),
                ObservedWrites::default(),
            ),
            SimulatedReplaceMode::ClientContext => (ReplaceMode::Exactly(previous.0), previous.1),
        };
        let incarnation = self.zones[zone].incarnation;
        let replaced = set.replaced_context(incarnation.zone(), &replace, SiblingDedup::Content);
        let dot = Dot::new(incarnation, self.zones[zone].received.get(incarnation) + 1);
        let written_at = Hlc::new(self.now, 0);
        let sibling = Sibling {
            dot,
            content,
            written_at,
            expires_at_ms: None,
            op_id,
            transaction: None,
            ttl_change: None,
        };
        let effect = ReplicatedWrite {
            key,
            sibling: sibling.clone(),
            replaced: replaced.clone(),
            observed: observed.clone(),
        };
        self.effects.entry(incarnation).or_default().push(effect);

        self.zones[zone].received.advance(incarnation, dot.counter);
        set.apply(sibling, &replaced, &self.zones[zone].received);
        let returned = set.condense_context(put_context(&replaced, dot));
        self.zones[zone].sets.insert(key, set);
        observed.returned.insert(dot);
        observed.seen.insert(dot);
        if observed
            .seen
            .is_superset(&self.expected_siblings(zone, key))
        {
            observed.seen = self.everything_known(zone, key);
        }
        self.client_contexts
            .insert((client, key), (returned, observed));
    }

    /// Delivers the writes that `shipment` specifies, as far as the sending zone has them. Delivers
    /// nothing while the receiver is in an anti-entropy round with a zone that has more of that
    /// writer's writes than it does.
    fn deliver(&mut self, shipment: WriteDelivery) {
        let WriteDelivery {
            from,
            to,
            incarnation,
            resend,
            count,
        } = shipment;
        let incarnation = self.incarnations[incarnation % self.incarnations.len()];
        let receiver_seq = self.zones[to].received.get(incarnation);
        let round_seq = self.zones[to]
            .anti_entropy
            .as_ref()
            .map_or(0, |anti_entropy| anti_entropy.seen.get(incarnation));
        if round_seq > receiver_seq {
            return;
        }
        let sender_seq = self.zones[from].received.get(incarnation);
        let zone = &mut self.zones[to];
        let effects = self.effects.get(&incarnation).into_iter().flatten();
        let next = effects
            .filter(|effect| effect.sibling.dot.counter + resend > receiver_seq)
            .take(count);
        for effect in next.take_while(|effect| effect.sibling.dot.counter <= sender_seq) {
            let dot = effect.sibling.dot;
            let repeated = zone.received.covers(dot);
            zone.received.advance(incarnation, dot.counter);
            let set = zone.sets.entry(effect.key).or_default();
            let before = repeated.then(|| set.siblings().to_vec());
            set.apply(effect.sibling.clone(), &effect.replaced, &zone.received);
            assert!(
                before.is_none_or(|before| before == set.siblings()),
                "a repeated effect changed something"
            );
        }
    }

    fn begin_anti_entropy(&mut self, from: usize, to: usize) {
        let source = &self.zones[from];
        let view_known = (0..KEYS).map(|key| (key, self.known(from, key))).collect();
        let (view, seen) = (source.sets.clone(), source.received.clone());
        self.zones[to].anti_entropy = Some(SimulatedAntiEntropy {
            view,
            view_known,
            seen,
            todo: (0..KEYS).collect(),
        });
    }

    fn repair_one_key(&mut self, zone: usize) {
        let zone = &mut self.zones[zone];
        let Some(anti_entropy) = &mut zone.anti_entropy else {
            return;
        };
        if let Some(key) = anti_entropy.todo.pop() {
            let theirs = anti_entropy.view.get(&key).cloned().unwrap_or_default();
            let ours = zone.sets.get(&key).cloned().unwrap_or_default();
            let (mut joined, mut reverse) = (ours.clone(), theirs.clone());
            joined.join_at(&theirs, &zone.received, &anti_entropy.seen);
            reverse.join_at(&ours, &anti_entropy.seen, &zone.received);
            assert_eq!(joined, reverse, "the sides disagree");
            zone.sets.insert(key, joined);
            zone.known
                .entry(key)
                .or_default()
                .join(&anti_entropy.view_known[&key]);
        }
        if anti_entropy.todo.is_empty() {
            zone.received.join(&anti_entropy.seen);
            zone.anti_entropy = None;
        }
    }

    fn check_every_set(&self) {
        for (zone, state) in self.zones.iter().enumerate() {
            for (key, set) in &state.sets {
                let dots: DotSet = set.siblings().iter().map(|sibling| sibling.dot).collect();
                assert_eq!(
                    dots,
                    self.expected_siblings(zone, *key),
                    "zone {zone}, key {key}: {set:?}"
                );
            }
        }
    }

    /// Abandons all anti-entropy rounds in progress, and replicates every write to every zone.
    pub(crate) fn settle(&mut self) {
        self.zones
            .iter_mut()
            .for_each(|zone| zone.anti_entropy = None);
        let zones = self.zones.len();
        for _round in 0..zones {
            for (from, to) in (0..zones).flat_map(|from| (0..zones).map(move |to| (from, to))) {
                self.deliver_all(from, to);
            }
        }
        self.check_every_set();
    }

    pub(crate) fn deliver_all(&mut self, from: usize, to: usize) {
        for incarnation in 0..self.incarnations.len() {
            self.deliver(WriteDelivery {
                from,
                to,
                incarnation,
                resend: 0,
                count: usize::MAX,
            });
        }
    }

    pub(crate) fn run_anti_entropy(&mut self, from: usize, to: usize) {
        self.begin_anti_entropy(from, to);
        for _key in 0..KEYS {
            self.repair_one_key(to);
        }
    }

    /// Returns the sets stored in `zone`. A key that anti-entropy visited but that was never
    /// written counts as absent.
    pub(crate) fn sets(&self, zone: usize) -> BTreeMap<Key, SiblingSet> {
        let written = self.zones[zone]
            .sets
            .iter()
            .filter(|(_, set)| !set.context().is_empty());
        written.map(|(key, set)| (*key, set.clone())).collect()
    }

    /// Returns the encoded sets stored in `zone`.
    pub(crate) fn encoded_sets(&self, zone: usize) -> BTreeMap<Key, Vec<u8>> {
        let encoded = |set: SiblingSet| {
            let mut bytes = Vec::new();
            set.encode(&mut bytes);
            bytes
        };
        self.sets(zone)
            .into_iter()
            .map(|(key, set)| (key, encoded(set)))
            .collect()
    }

    /// Returns the writes of `key`, from all zones, that must survive: all except those that a
    /// client had read or made itself, and then replaced.
    pub(crate) fn expected_survivors(&self, key: Key) -> DotSet {
        let of_key = || {
            self.effects
                .values()
                .flatten()
                .filter(move |effect| effect.key == key)
        };
        let returned: DotSet = of_key()
            .flat_map(|effect| effect.observed.returned.iter().copied())
            .collect();
        of_key()
            .map(|effect| effect.sibling.dot)
            .filter(|dot| !returned.contains(dot))
            .collect()
    }
}
