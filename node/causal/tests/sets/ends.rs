//! Model test of counter expiry in three zones that are intermittently partitioned.
//!
//! In the model, an expiry stays in effect until a write that has seen it sets another. The latest
//! expiry time in effect applies to the entire counter.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, Moment, NEVER_MS, Replace, Sameness, Sibling,
    SiblingSet, VersionVector, ZoneId,
};
use proptest::prelude::*;

/// All early writes happen before this time, and none of their expiry times is earlier.
const FIRST_END_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
enum Act {
    Wait(u64),
    /// Adds 1. The TTL applies only if this increment creates the counter.
    Add(usize, Option<u64>),
    /// Sets the TTL, or makes the counter persistent if it is `None`.
    Give(usize, Option<u64>),
    /// A rate limiter counts a request. If the increment returns 1, the client sets the TTL later.
    Ask(usize),
    /// The first client whose increment returned 1 sets the TTL.
    Limit,
    Delete(usize),
    Reset(usize),
    /// Puts an integer without a TTL.
    Put(usize),
    Deliver(usize, usize, usize),
    Join(usize, usize),
    /// Expires the siblings that are due.
    Tick(usize),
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
    effects: BTreeMap<Dot, (Sibling, CausalContext)>,
    /// The dots that each write had seen.
    seen: BTreeMap<Dot, BTreeSet<Dot>>,
    /// The expiry time set by each write, and whether the write replaced the expiry times that it
    /// had seen.
    ends: BTreeMap<Dot, (u64, bool)>,
    added: i64,
    /// The zones in which an increment returned 1 and the client has not yet set the TTL.
    told: Vec<usize>,
    window_ms: u64,
    now_ms: u64,
}

impl World {
    fn new(window_ms: u64) -> Self {
        let zone = |id| Zone {
            own: Incarnation::new(ZoneId(id), 1),
            received: VersionVector::new(),
            set: SiblingSet::new(),
            seen: BTreeSet::new(),
        };
        Self {
            zones: (1..=3).map(zone).collect(),
            effects: BTreeMap::new(),
            seen: BTreeMap::new(),
            ends: BTreeMap::new(),
            added: 0,
            told: Vec::new(),
            window_ms,
            now_ms: 1,
        }
    }

    fn write(&mut self, zone: usize, asked: &Content, ttl_ms: Option<u64>) -> Option<Dot> {
        let ends_ms = ttl_ms.map(|ttl_ms| self.now_ms + ttl_ms);
        let local = &self.zones[zone];
        let begins = !local.set.has_live();
        if begins && matches!(asked, Content::Same | Content::Tombstone) {
            return None;
        }
        let dot = Dot::new(local.own, local.received.get(local.own) + 1);
        let all = Replace::All;
        let replaced = local
            .set
            .replaced_by(local.own.zone(), &all, Sameness::Content);
        let left = local.set.left_by(asked, &replaced, dot).unwrap();
        let at_ms = self.now_ms;
        let moment = Moment {
            dot,
            at_ms,
            written_ms: at_ms,
            ends_ms,
        };
        let (content, expires_at_ms) = local.set.living(asked, &replaced, left, moment);
        let gives = *asked == Content::Same;
        if gives || (begins && ttl_ms.is_some()) {
            self.ends.insert(dot, (ends_ms.unwrap_or(NEVER_MS), gives));
        }
        self.added += asked.added().unwrap_or(0);
        self.take(zone, content, expires_at_ms, Hlc::new(at_ms, 0), replaced);
        Some(dot)
    }

    /// Applies a local write in `zone` and records its effect.
    fn take(
        &mut self,
        zone: usize,
        content: Content,
        expires_at_ms: Option<u64>,
        written_at: Hlc,
        replaced: CausalContext,
    ) {
        let local = &mut self.zones[zone];
        let dot = Dot::new(local.own, local.received.get(local.own) + 1);
        let sibling = Sibling {
            dot,
            content,
            written_at,
            expires_at_ms,
            op_id: None,
            transaction: None,
        };
        local.received.advance(dot.incarnation, dot.counter);
        local.set.apply(sibling.clone(), &replaced, &local.received);
        self.seen.insert(dot, local.seen.clone());
        local.seen.insert(dot);
        self.effects.insert(dot, (sibling, replaced));
    }

    fn tick(&mut self, zone: usize) {
        for _ in 0..3 {
            let now_ms = self.now_ms;
            let set = &mut self.zones[zone].set;
            let is_due = |one: &&Sibling| one.expires_at_ms.is_some_and(|at| at <= now_ms);
            let due: Vec<Dot> = set
                .siblings()
                .iter()
                .filter(is_due)
                .map(|one| one.dot)
                .collect();
            for dot in &due {
                set.expire(*dot);
            }
            let outlived = set.outlived().into_iter().filter(|(end, _)| *end <= now_ms);
            let outlived: Vec<Dot> = outlived.map(|(_, dot)| dot).collect();
            if let Some(overdue) = set.with_their_end(&outlived) {
                self.take(
                    zone,
                    overdue.content,
                    Some(overdue.expires_at_ms),
                    overdue.written_at,
                    overdue.replaced,
                );
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, of: usize) -> bool {
        let own = self.zones[of].own;
        let next = Dot::new(own, self.zones[to].received.get(own) + 1);
        if of == to || !self.zones[from].received.covers(next) {
            return false;
        }
        let (sibling, replaced) = self.effects[&next].clone();
        let local = &mut self.zones[to];
        local.received.advance(own, next.counter);
        local.set.apply(sibling, &replaced, &local.received);
        local.seen.extend(&self.seen[&next]);
        local.seen.insert(next);
        true
    }

    fn join(&mut self, from: usize, to: usize) {
        let theirs = self.zones[from].clone();
        let local = &mut self.zones[to];
        local
            .set
            .join_at(&theirs.set, &local.received, &theirs.received);
        local.received.join(&theirs.received);
        local.seen.extend(&theirs.seen);
    }

    fn act(&mut self, act: Act) {
        match act {
            Act::Wait(ms) => self.now_ms += ms,
            Act::Add(zone, ttl_ms) => drop(self.write(zone, &Content::Add(1), ttl_ms)),
            Act::Give(zone, ttl_ms) => drop(self.write(zone, &Content::Same, ttl_ms)),
            Act::Ask(zone) => {
                self.tick(zone);
                self.write(zone, &Content::Add(1), None);
                if number(&self.zones[zone].set) == Some(1) {
                    self.told.push(zone);
                }
            }
            Act::Limit if !self.told.is_empty() => {
                let zone = self.told.remove(0);
                self.tick(zone);
                self.write(zone, &Content::Same, Some(self.window_ms));
            }
            // A delete before the TTL is set would cancel the first increment, and could leave
            // other increments for which no client sets a TTL.
            Act::Delete(zone) if self.told.is_empty() => {
                self.tick(zone);
                self.write(zone, &Content::Tombstone, None);
            }
            Act::Reset(zone) if self.told.is_empty() => {
                self.tick(zone);
                self.write(zone, &Content::Value(Bytes::from_static(b"0")), None);
            }
            Act::Put(zone) => {
                self.write(zone, &Content::Value(Bytes::from_static(b"1000")), None);
            }
            Act::Deliver(from, to, of) => drop(self.deliver(from, to, of)),
            Act::Join(from, to) if from != to => self.join(from, to),
            Act::Tick(zone) => self.tick(zone),
            Act::Limit | Act::Delete(_) | Act::Reset(_) | Act::Join(..) => {}
        }
    }

    /// Runs expiry in every zone and replicates between all zones until they converge.
    fn settle(&mut self) {
        for _ in 0..6 {
            (0..3).for_each(|zone| self.tick(zone));
            for (from, to) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                (0..3).for_each(|of| while self.deliver(from, to, of) {});
                self.join(from, to);
            }
        }
    }

    /// Returns the latest expiry time that was not replaced by a write which had seen it.
    fn end_ms(&self) -> Option<u64> {
        let replaced = |dot: &Dot| {
            let mut givers = self.ends.iter().filter(|(_, (_, replaces))| *replaces);
            givers.any(|(giver, _)| self.seen[giver].contains(dot))
        };
        let standing = self.ends.iter().filter(|(dot, _)| !replaced(dot));
        standing.map(|(_, (end_ms, _))| *end_ms).max()
    }
}

/// Returns the integer that a read returns, if any.
fn number(set: &SiblingSet) -> Option<i64> {
    let versions = set.versions();
    let live = versions.iter().find(|version| version.is_live())?;
    live.number()
}

fn zones() -> impl Strategy<Value = (usize, usize, usize)> {
    (0..3_usize, 0..3_usize, 0..3_usize)
}

/// Generates increments and TTL changes that all happen before the first expiry is due.
fn early_acts() -> impl Strategy<Value = Vec<Act>> {
    let ttl = || {
        prop_oneof![
            Just(None),
            (1..4_u64).prop_map(|far| Some(far * FIRST_END_MS))
        ]
    };
    let act = prop_oneof![
        2 => (1..9_u64).prop_map(Act::Wait),
        4 => (0..3_usize, ttl()).prop_map(|(zone, ttl)| Act::Add(zone, ttl)),
        3 => (0..3_usize, ttl()).prop_map(|(zone, ttl)| Act::Give(zone, ttl)),
        4 => zones().prop_map(|(from, to, of)| Act::Deliver(from, to, of)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| Act::Join(from, to)),
    ];
    prop::collection::vec(act, 1..16)
}

/// Generates the replication and clock steps that happen while the expiry times pass.
fn late_acts() -> impl Strategy<Value = Vec<Act>> {
    let act = prop_oneof![
        2 => (100..900_u64).prop_map(Act::Wait),
        3 => (0..3_usize).prop_map(Act::Tick),
        5 => zones().prop_map(|(from, to, of)| Act::Deliver(from, to, of)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| Act::Join(from, to)),
    ];
    prop::collection::vec(act, 0..16)
}

/// Generates increments, some with a TTL that applies if they create the counter.
fn adding_acts() -> impl Strategy<Value = Vec<Act>> {
    let ttl = prop_oneof![Just(None), (1..9_u64).prop_map(Some)];
    let act = prop_oneof![
        2 => (1..4_u64).prop_map(Act::Wait),
        5 => (0..3_usize, ttl).prop_map(|(zone, ttl)| Act::Add(zone, ttl)),
        5 => zones().prop_map(|(from, to, of)| Act::Deliver(from, to, of)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| Act::Join(from, to)),
        2 => (0..3_usize).prop_map(Act::Tick),
    ];
    prop::collection::vec(act, 0..16)
}

fn limiter_acts() -> impl Strategy<Value = Vec<Act>> {
    let act = prop_oneof![
        4 => (1..4_u64).prop_map(Act::Wait),
        6 => (0..3_usize).prop_map(Act::Ask),
        4 => Just(Act::Limit),
        1 => (0..3_usize).prop_map(Act::Delete),
        1 => (0..3_usize).prop_map(Act::Reset),
        6 => zones().prop_map(|(from, to, of)| Act::Deliver(from, to, of)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| Act::Join(from, to)),
        2 => (0..3_usize).prop_map(Act::Tick),
    ];
    prop::collection::vec(act, 1..32)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]
    #[test]
    fn a_count_is_whole_until_the_last_end_that_stands_and_gone_after_it(
        early in early_acts(), late in late_acts(),
    ) {
        let mut world = World::new(0);
        for act in &early {
            world.act(*act);
        }
        prop_assume!(world.now_ms < FIRST_END_MS && world.added > 0);
        world.now_ms = FIRST_END_MS;
        for act in &late {
            world.act(*act);
        }
        world.settle();
        let is_over = world.end_ms().is_some_and(|end_ms| end_ms <= world.now_ms);
        let expected = (!is_over).then_some(world.added);
        for zone in &world.zones {
            prop_assert_eq!(number(&zone.set), expected, "{:?} at {}", zone.set, world.now_ms);
            prop_assert_eq!(&zone.set, &world.zones[0].set);
            let mut bytes = Vec::new();
            zone.set.encode(&mut bytes);
            prop_assert_eq!(&SiblingSet::decode(&bytes).unwrap(), &zone.set);
        }
    }

    #[test]
    fn whoever_is_limited_is_let_in_again(acts in limiter_acts(), window_ms in 2..6_u64) {
        let mut world = World::new(window_ms);
        for act in &acts {
            world.act(*act);
        }
        while !world.told.is_empty() {
            world.act(Act::Limit);
        }
        world.settle();
        world.now_ms += 100;
        world.settle();
        for zone in &world.zones {
            prop_assert!(number(&zone.set).is_none_or(|left| left == 0), "{:?}", zone.set);
        }
    }

    #[test]
    fn a_count_that_begins_after_all_ends_is_touched_by_none(
        before in limiter_acts(), zone in 0..3_usize, after in late_acts(),
    ) {
        let mut world = World::new(3);
        for act in &before {
            world.act(*act);
        }
        world.now_ms += 100;
        world.tick(zone);
        if world.zones[zone].set.has_live() {
            return Ok(());
        }
        let begun = world.write(zone, &Content::Add(1_000), None);
        prop_assert!(begun.is_some());
        for act in &after {
            world.act(*act);
        }
        world.settle();
        for zone in &world.zones {
            prop_assert!(number(&zone.set) >= Some(1_000), "{:?}", zone.set);
        }
    }

    #[test]
    fn a_number_put_without_a_time_outlives_the_ends_of_counts_that_others_begin(
        before in adding_acts(), zone in 0..3_usize, after in adding_acts(),
    ) {
        let mut world = World::new(0);
        for act in before {
            world.act(act);
        }
        world.act(Act::Put(zone));
        for act in after {
            world.act(act);
        }
        world.now_ms += 100;
        world.settle();
        for zone in &world.zones {
            prop_assert!(number(&zone.set) >= Some(1_000), "{:?}", zone.set);
        }
    }

    #[test]
    fn an_end_given_to_a_number_that_was_to_stay_holds_for_what_others_add(
        before in adding_acts(), put in 0..3_usize, giver in 0..3_usize, after in adding_acts(),
    ) {
        let mut world = World::new(0);
        world.act(Act::Put(put));
        world.settle();
        for act in before {
            world.act(act);
        }
        world.act(Act::Give(giver, Some(3)));
        for act in after.into_iter().filter(|act| !matches!(act, Act::Wait(_))) {
            world.act(act);
        }
        world.now_ms += 100;
        world.settle();
        for zone in &world.zones {
            prop_assert_eq!(number(&zone.set), None, "{:?}", zone.set);
        }
    }

    #[test]
    fn a_count_says_the_same_where_the_newest_version_is_shown_alone(acts in limiter_acts()) {
        let mut world = World::new(3);
        for act in acts {
            world.act(act);
            for zone in world.zones.iter().filter(|zone| zone.set.versions().len() == 1) {
                let alone = zone.set.newest_alone(Sameness::Value);
                prop_assert_eq!(number(&alone), number(&zone.set), "{:?}", zone.set);
            }
        }
    }
}
