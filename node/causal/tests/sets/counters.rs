//! Model test of a counter in three zones that increment, set and delete it, replicate in order and
//! run anti-entropy. Nothing expires. A zone may continue from an old copy of its store.
//!
//! The model tracks causality with plain sets of dots. The expected value is the newest value that
//! was set, plus every increment that no set or delete had seen.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{
    ActorRenaming, CausalContext, Content, Dot, Hlc, Incarnation, ReplaceMode, Sibling,
    SiblingDedup, SiblingSet, VersionVector, ZoneId,
};
use proptest::prelude::*;

#[derive(Clone, Copy, Debug)]
enum CounterAction {
    Add(usize, i64),
    Set(usize, i64),
    Delete(usize),
    SetExpiry(usize),
    Deliver(usize, usize, usize),
    Join(usize, usize),
    /// The zone turns out to have run on an old copy of its store, so its writes since it last sent
    /// data move to a new writer id.
    Rollback(usize),
}

#[derive(Clone)]
struct ReplicatedWrite {
    sibling: Sibling,
    replaced: CausalContext,
}

/// The reference model's record of an increment, or of a write that set or deleted the counter.
#[derive(Clone)]
struct ModelWrite {
    /// The amount of an increment, or the value that the counter was set to.
    by: i64,
    is_increment: bool,
    at: Hlc,
    seen: BTreeSet<Dot>,
}

#[derive(Clone)]
struct SimulatedZone {
    incarnation: Incarnation,
    received: VersionVector,
    set: SiblingSet,
    seen: BTreeSet<Dot>,
}

struct CounterSimulation {
    zones: Vec<SimulatedZone>,
    copies: Vec<SimulatedZone>,
    effects: BTreeMap<Dot, ReplicatedWrite>,
    writes: BTreeMap<Dot, ModelWrite>,
    now: u64,
}

impl CounterSimulation {
    fn new() -> Self {
        let zone = |id| SimulatedZone {
            incarnation: Incarnation::new(ZoneId(id), 1),
            received: VersionVector::new(),
            set: SiblingSet::new(),
            seen: BTreeSet::new(),
        };
        let zones: Vec<SimulatedZone> = (1..=3).map(zone).collect();
        Self {
            copies: zones.clone(),
            zones,
            effects: BTreeMap::new(),
            writes: BTreeMap::new(),
            now: 0,
        }
    }

    fn write(&mut self, zone: usize, requested: &Content, by: i64) {
        self.now += 1;
        let local = &mut self.zones[zone];
        let dot = Dot::new(local.incarnation, local.received.get(local.incarnation) + 1);
        let replaced = local.set.replaced_context(
            local.incarnation.zone(),
            &ReplaceMode::All,
            SiblingDedup::Content,
        );
        let Ok(content) = local.set.resolve_write(requested, &replaced, dot) else {
            return;
        };
        local.received.advance(dot.incarnation, dot.counter);
        let sibling = Sibling {
            dot,
            content,
            written_at: Hlc(self.now),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
            ttl_change: None,
        };
        let seen = local.seen.clone();
        local.set.apply(sibling.clone(), &replaced, &local.received);
        local.seen.insert(dot);
        // `SetExpiry` leaves a counter's state unchanged, but writes a plain integer again, which
        // acts as a reset.
        let is_reset = !matches!(sibling.content, Content::Counter(_));
        let by = if *requested == Content::SetExpiry && is_reset {
            counter_value(&self.zones[zone].set)
        } else {
            by
        };
        let (is_increment, at) = (!is_reset, Hlc(self.now));
        self.writes.insert(
            dot,
            ModelWrite {
                by,
                is_increment,
                at,
                seen,
            },
        );
        self.effects
            .insert(dot, ReplicatedWrite { sibling, replaced });
    }

    fn deliver(&mut self, from: usize, to: usize, actor: usize) -> bool {
        let incarnations: Vec<Incarnation> = self.zones[from]
            .received
            .iter()
            .map(|(actor, _)| actor)
            .collect();
        let Some(actor) = incarnations.get(actor % incarnations.len().max(1)).copied() else {
            return false;
        };
        let next = Dot::new(actor, self.zones[to].received.get(actor) + 1);
        let known = self.zones[from].received.covers(next) && actor != self.zones[to].incarnation;
        let Some(effect) = self.effects.get(&next).filter(|_| known).cloned() else {
            return false;
        };
        let seen = self.seen_with(next);
        let local = &mut self.zones[to];
        local.received.advance(actor, next.counter);
        local
            .set
            .apply(effect.sibling, &effect.replaced, &local.received);
        local.seen.extend(seen);
        // A zone never rolls back to a copy that is missing writes it has already sent.
        self.copies[from] = self.zones[from].clone();
        true
    }

    /// Returns `dot` and the dots of the writes that it had seen.
    fn seen_with(&self, dot: Dot) -> BTreeSet<Dot> {
        let seen = self.writes.get(&dot).map(|write| write.seen.clone());
        let mut seen = seen.unwrap_or_default();
        seen.insert(dot);
        seen
    }

    fn join(&mut self, from: usize, to: usize) {
        let theirs = self.zones[from].clone();
        let local = &mut self.zones[to];
        if theirs.received.get(local.incarnation) > local.received.get(local.incarnation) {
            return;
        }
        local
            .set
            .join_at(&theirs.set, &local.received, &theirs.received);
        local.received.join(&theirs.received);
        local.seen.extend(&theirs.seen);
        self.copies[from] = self.zones[from].clone();
    }

    /// Reassigns the writes that the zone made since it last sent data to a new writer id, as if it
    /// had been running on an old copy of its store.
    fn roll_back(&mut self, zone: usize) {
        let above = self.copies[zone].received.get(self.zones[zone].incarnation);
        let own = self.zones[zone].incarnation;
        let to = Incarnation::new(own.zone(), own.nonce() + 1);
        let renaming = ActorRenaming {
            from: own,
            above,
            to,
        };
        let renamed: Vec<Dot> = self.effects.keys().copied().collect();
        let renamed = renamed
            .into_iter()
            .filter(|dot| dot.incarnation == own && dot.counter > above);
        let renamed: Vec<Dot> = renamed.collect();
        let first = renamed.first().and_then(|first| self.effects.get(first));
        let split = first.and_then(|first| renaming.find_split(&first.sibling.content));
        for dot in renamed {
            let mut effect = self.effects.remove(&dot).unwrap();
            effect.sibling.dot = renaming.rename_dot(dot);
            effect.sibling.content = renaming.rename_content(&effect.sibling.content, split);
            effect.replaced = renaming.rename_context(&effect.replaced);
            self.effects.insert(renaming.rename_dot(dot), effect);
            if let Some(write) = self.writes.remove(&dot) {
                self.writes.insert(renaming.rename_dot(dot), write);
            }
        }
        let rename =
            |seen: &BTreeSet<Dot>| seen.iter().map(|dot| renaming.rename_dot(*dot)).collect();
        for write in self.writes.values_mut() {
            write.seen = rename(&write.seen);
        }
        let local = &mut self.zones[zone];
        local.incarnation = to;
        local.received = renaming.rename_vector(&local.received);
        local.seen = rename(&local.seen);
        local.set = renaming.rename_set(&local.set, split);
        self.copies[zone] = local.clone();
    }

    fn step(&mut self, action: CounterAction) {
        match action {
            CounterAction::Add(zone, by) => self.write(zone, &Content::Add(by), by),
            CounterAction::Set(zone, to) => {
                let value = Bytes::from(to.to_string());
                self.write(zone, &Content::Value(value), to);
            }
            CounterAction::Delete(zone) => self.write(zone, &Content::Tombstone, 0),
            CounterAction::SetExpiry(zone) => self.write(zone, &Content::SetExpiry, 0),
            CounterAction::Deliver(from, to, actor) if from != to => {
                self.deliver(from, to, actor);
            }
            CounterAction::Join(from, to) if from != to => self.join(from, to),
            CounterAction::Rollback(zone) => self.roll_back(zone),
            CounterAction::Deliver(..) | CounterAction::Join(..) => {}
        }
    }

    /// Replicates until all zones converge. Writes that anti-entropy has already copied are never
    /// delivered individually.
    fn settle(&mut self) {
        for _ in 0..4 {
            for (from, to) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                for actor in 0..12 {
                    while self.deliver(from, to, actor) {}
                }
                self.join(from, to);
            }
        }
    }

    fn expected(&self) -> i64 {
        let reset_writes = self.writes.values().filter(|write| !write.is_increment);
        let cancelled: BTreeSet<Dot> = reset_writes
            .clone()
            .flat_map(|reset| reset.seen.clone())
            .collect();
        let newest = self.writes.iter().filter(|(_, write)| !write.is_increment);
        let newest = newest.max_by_key(|(dot, write)| (write.at, **dot));
        let base = newest.map_or(0, |(_, write)| write.by);
        let adds = self
            .writes
            .iter()
            .filter(|(dot, write)| write.is_increment && !cancelled.contains(dot));
        base + adds.map(|(_, write)| write.by).sum::<i64>()
    }
}

/// Returns the set's counter value, even if a read would not return the set as a counter.
fn counter_value(set: &SiblingSet) -> i64 {
    let (all, dot) = (set.read_context(), Dot::new(Incarnation::from_raw(7), 1));
    let counted = set.resolve_write(&Content::Add(0), &all, dot).unwrap();
    counted
        .visible_value()
        .and_then(|text| meridian_causal::parse_integer(&text))
        .unwrap()
}

fn any_actions() -> impl Strategy<Value = Vec<CounterAction>> {
    let zone = 0..3_usize;
    let action = prop_oneof![
        6 => (zone.clone(), prop_oneof![Just(1), Just(2), Just(5), Just(-3)]).prop_map(|(zone, by)| CounterAction::Add(zone, by)),
        1 => (zone.clone(), 10..12_i64).prop_map(|(zone, to)| CounterAction::Set(zone, to)),
        1 => zone.clone().prop_map(CounterAction::Delete),
        1 => zone.clone().prop_map(CounterAction::SetExpiry),
        7 => (zone.clone(), zone.clone(), 0..9_usize).prop_map(|(from, to, actor)| CounterAction::Deliver(from, to, actor)),
        1 => (zone.clone(), zone.clone()).prop_map(|(from, to)| CounterAction::Join(from, to)),
        1 => zone.prop_map(CounterAction::Rollback),
    ];
    prop::collection::vec(action, 1..28)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]
    #[test]
    fn increments_of_all_zones_are_summed_and_reset_cancels_only_those_it_saw(acts in any_actions()) {
        let mut world = CounterSimulation::new();
        for act in &acts {
            world.step(*act);
        }
        world.settle();
        for zone in &world.zones {
            prop_assert_eq!(counter_value(&zone.set), world.expected(), "{:?}", zone.set);
            let mut bytes = Vec::new();
            zone.set.encode(&mut bytes);
            prop_assert_eq!(&SiblingSet::decode(&bytes).unwrap(), &zone.set);
        }
    }
}
