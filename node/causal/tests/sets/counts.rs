//! Model test of a counter in three zones that increment, set and delete it, replicate in order and
//! run anti-entropy. Nothing expires. A zone may continue from an old copy of its store.
//!
//! The model uses plain sets of dots. The expected value is the newest value that was set, plus
//! every increment that no reset had seen.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, Renaming, Replace, Sameness, Sibling,
    SiblingSet, VersionVector, ZoneId,
};
use proptest::prelude::*;

#[derive(Clone, Copy, Debug)]
enum Act {
    Add(usize, i64),
    Set(usize, i64),
    Delete(usize),
    Same(usize),
    Deliver(usize, usize, usize),
    Join(usize, usize),
    /// The zone turns out to have run on an old copy of its store, so its writes since it last sent
    /// data move to a new actor.
    Back(usize),
}

#[derive(Clone)]
struct Effect {
    sibling: Sibling,
    replaced: CausalContext,
}

/// The model's record of a write.
#[derive(Clone)]
struct Write {
    /// The amount of an increment, or the value that a reset sets.
    by: i64,
    adds: bool,
    at: Hlc,
    seen: BTreeSet<Dot>,
}

#[derive(Clone)]
struct Zone {
    own: Incarnation,
    received: VersionVector,
    set: SiblingSet,
    seen: BTreeSet<Dot>,
}

struct World {
    zones: Vec<Zone>,
    copies: Vec<Zone>,
    effects: BTreeMap<Dot, Effect>,
    writes: BTreeMap<Dot, Write>,
    now: u64,
}

impl World {
    fn new() -> Self {
        let zone = |id| Zone {
            own: Incarnation::new(ZoneId(id), 1),
            received: VersionVector::new(),
            set: SiblingSet::new(),
            seen: BTreeSet::new(),
        };
        let zones: Vec<Zone> = (1..=3).map(zone).collect();
        Self {
            copies: zones.clone(),
            zones,
            effects: BTreeMap::new(),
            writes: BTreeMap::new(),
            now: 0,
        }
    }

    fn write(&mut self, zone: usize, asked: &Content, by: i64) {
        self.now += 1;
        let local = &mut self.zones[zone];
        let dot = Dot::new(local.own, local.received.get(local.own) + 1);
        let replaced = local
            .set
            .replaced_by(local.own.zone(), &Replace::All, Sameness::Content);
        let Ok(content) = local.set.left_by(asked, &replaced, dot) else {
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
        };
        let seen = local.seen.clone();
        local.set.apply(sibling.clone(), &replaced, &local.received);
        local.seen.insert(dot);
        // `SetExpiry` leaves a counter's state unchanged, but writes a plain integer again, which
        // acts as a reset.
        let resets = !matches!(sibling.content, Content::Count(_));
        let by = if *asked == Content::Same && resets {
            number(&self.zones[zone].set)
        } else {
            by
        };
        let (adds, at) = (!resets, Hlc(self.now));
        self.writes.insert(dot, Write { by, adds, at, seen });
        self.effects.insert(dot, Effect { sibling, replaced });
    }

    fn deliver(&mut self, from: usize, to: usize, of: usize) -> bool {
        let incarnations: Vec<Incarnation> =
            self.zones[from].received.iter().map(|(of, _)| of).collect();
        let Some(of) = incarnations.get(of % incarnations.len().max(1)).copied() else {
            return false;
        };
        let next = Dot::new(of, self.zones[to].received.get(of) + 1);
        let known = self.zones[from].received.covers(next) && of != self.zones[to].own;
        let Some(effect) = self.effects.get(&next).filter(|_| known).cloned() else {
            return false;
        };
        let seen = self.seen_with(next);
        let local = &mut self.zones[to];
        local.received.advance(of, next.counter);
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
        if theirs.received.get(local.own) > local.received.get(local.own) {
            return;
        }
        local
            .set
            .join_at(&theirs.set, &local.received, &theirs.received);
        local.received.join(&theirs.received);
        local.seen.extend(&theirs.seen);
        self.copies[from] = self.zones[from].clone();
    }

    /// Reassigns the writes that the zone made since it last sent data to a new actor, as if it had
    /// been running on an old copy of its store.
    fn back(&mut self, zone: usize) {
        let above = self.copies[zone].received.get(self.zones[zone].own);
        let own = self.zones[zone].own;
        let to = Incarnation::new(own.zone(), own.nonce() + 1);
        let renaming = Renaming {
            from: own,
            above,
            to,
        };
        let mine: Vec<Dot> = self.effects.keys().copied().collect();
        let mine = mine
            .into_iter()
            .filter(|dot| dot.incarnation == own && dot.counter > above);
        let mine: Vec<Dot> = mine.collect();
        let first = mine.first().and_then(|first| self.effects.get(first));
        let parted = first.and_then(|first| renaming.parted(&first.sibling.content));
        for dot in mine {
            let mut effect = self.effects.remove(&dot).unwrap();
            effect.sibling.dot = renaming.dot(dot);
            effect.sibling.content = renaming.content(&effect.sibling.content, parted);
            effect.replaced = renaming.context(&effect.replaced);
            self.effects.insert(renaming.dot(dot), effect);
            if let Some(write) = self.writes.remove(&dot) {
                self.writes.insert(renaming.dot(dot), write);
            }
        }
        let rename = |seen: &BTreeSet<Dot>| seen.iter().map(|dot| renaming.dot(*dot)).collect();
        for write in self.writes.values_mut() {
            write.seen = rename(&write.seen);
        }
        let local = &mut self.zones[zone];
        local.own = to;
        local.received = renaming.vector(&local.received);
        local.seen = rename(&local.seen);
        local.set = renaming.set(&local.set, parted);
        self.copies[zone] = local.clone();
    }

    fn act(&mut self, act: Act) {
        match act {
            Act::Add(zone, by) => self.write(zone, &Content::Add(by), by),
            Act::Set(zone, to) => {
                let value = Bytes::from(to.to_string());
                self.write(zone, &Content::Value(value), to);
            }
            Act::Delete(zone) => self.write(zone, &Content::Tombstone, 0),
            Act::Same(zone) => self.write(zone, &Content::Same, 0),
            Act::Deliver(from, to, of) if from != to => drop(self.deliver(from, to, of)),
            Act::Join(from, to) if from != to => self.join(from, to),
            Act::Back(zone) => self.back(zone),
            Act::Deliver(..) | Act::Join(..) => {}
        }
    }

    /// Replicates until all zones converge. Effects that anti-entropy has already covered are never
    /// delivered individually.
    fn settle(&mut self) {
        for _ in 0..4 {
            for (from, to) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                for of in 0..12 {
                    while self.deliver(from, to, of) {}
                }
                self.join(from, to);
            }
        }
    }

    fn expected(&self) -> i64 {
        let resets = self.writes.values().filter(|write| !write.adds);
        let gone: BTreeSet<Dot> = resets
            .clone()
            .flat_map(|reset| reset.seen.clone())
            .collect();
        let newest = self.writes.iter().filter(|(_, write)| !write.adds);
        let newest = newest.max_by_key(|(dot, write)| (write.at, **dot));
        let base = newest.map_or(0, |(_, write)| write.by);
        let adds = self
            .writes
            .iter()
            .filter(|(dot, write)| write.adds && !gone.contains(dot));
        base + adds.map(|(_, write)| write.by).sum::<i64>()
    }
}

/// Returns the set's counter value, even if a read would not return the set as a counter.
fn number(set: &SiblingSet) -> i64 {
    let (all, dot) = (set.read_context(), Dot::new(Incarnation::from_raw(7), 1));
    let counted = set.left_by(&Content::Add(0), &all, dot).unwrap();
    counted
        .shown()
        .and_then(|text| meridian_causal::number_of(&text))
        .unwrap()
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let zone = 0..3_usize;
    let act = prop_oneof![
        6 => (zone.clone(), prop_oneof![Just(1), Just(2), Just(5), Just(-3)]).prop_map(|(zone, by)| Act::Add(zone, by)),
        1 => (zone.clone(), 10..12_i64).prop_map(|(zone, to)| Act::Set(zone, to)),
        1 => zone.clone().prop_map(Act::Delete),
        1 => zone.clone().prop_map(Act::Same),
        7 => (zone.clone(), zone.clone(), 0..9_usize).prop_map(|(from, to, of)| Act::Deliver(from, to, of)),
        1 => (zone.clone(), zone.clone()).prop_map(|(from, to)| Act::Join(from, to)),
        1 => zone.prop_map(Act::Back),
    ];
    prop::collection::vec(act, 1..28)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]
    #[test]
    fn adds_of_all_zones_sum_up_and_a_reset_ends_what_it_has_seen(acts in acts()) {
        let mut world = World::new();
        for act in &acts {
            world.act(*act);
        }
        world.settle();
        for zone in &world.zones {
            prop_assert_eq!(number(&zone.set), world.expected(), "{:?}", zone.set);
            let mut bytes = Vec::new();
            zone.set.encode(&mut bytes);
            prop_assert_eq!(&SiblingSet::decode(&bytes).unwrap(), &zone.set);
        }
    }
}
