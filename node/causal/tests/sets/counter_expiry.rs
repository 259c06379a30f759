//! Model test of counter expiry in three zones that are intermittently partitioned.
//!
//! In the model, an expiry stays in effect until a write that has seen it sets another. The latest
//! expiry time in effect applies to the entire counter.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, CounterWrite, Dot, Hlc, Incarnation, NEVER_MS, ReplaceMode, Sibling,
    SiblingDedup, SiblingSet, VersionVector, ZoneId,
};
use proptest::prelude::*;

/// The earliest time at which a counter can expire in the tests that use `early_actions`. All of
/// those actions happen before it.
const FIRST_EXPIRY_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
enum ExpiryAction {
    Wait(u64),
    /// Adds 1. The TTL applies only if this increment creates the counter.
    Add(usize, Option<u64>),
    /// Sets the TTL, or makes the counter persistent if it is `None`.
    SetTtl(usize, Option<u64>),
    /// A rate limiter counts a request. If the increment returns 1, the client sets the TTL later.
    CountRequest(usize),
    /// The rate limiter client that has waited longest since its increment returned 1 sets the
    /// counter's TTL, which starts the rate limit window.
    StartWindow,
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
struct SimulatedZone {
    incarnation: Incarnation,
    received: VersionVector,
    set: SiblingSet,
    seen: BTreeSet<Dot>,
}

struct ExpirySimulation {
    zones: Vec<SimulatedZone>,
    effects: BTreeMap<Dot, (Sibling, CausalContext)>,
    /// For each write, the dots of the writes that it had seen.
    seen: BTreeMap<Dot, BTreeSet<Dot>>,
    /// The expiry time set by each write, and whether the write replaced the expiry times that it
    /// had seen.
    expiries: BTreeMap<Dot, (u64, bool)>,
    added: i64,
    /// The zones in which a rate limiter client has created the counter (its increment returned 1)
    /// but has not yet set the TTL.
    pending_windows: Vec<usize>,
    window_ms: u64,
    now_ms: u64,
}

impl ExpirySimulation {
    fn new(window_ms: u64) -> Self {
        let zone = |id| SimulatedZone {
            incarnation: Incarnation::new(ZoneId(id), 1),
            received: VersionVector::new(),
            set: SiblingSet::new(),
            seen: BTreeSet::new(),
        };
        Self {
            zones: (1..=3).map(zone).collect(),
            effects: BTreeMap::new(),
            seen: BTreeMap::new(),
            expiries: BTreeMap::new(),
            added: 0,
            pending_windows: Vec::new(),
            window_ms,
            now_ms: 1,
        }
    }

    fn write(&mut self, zone: usize, requested: &Content, ttl_ms: Option<u64>) -> Option<Dot> {
        let expiry_ms = ttl_ms.map(|ttl_ms| self.now_ms + ttl_ms);
        let local = &self.zones[zone];
        let creates = !local.set.has_live();
        if creates && matches!(requested, Content::SetExpiry | Content::Tombstone) {
            return None;
        }
        let dot = Dot::new(local.incarnation, local.received.get(local.incarnation) + 1);
        let all = ReplaceMode::All;
        let replaced =
            local
                .set
                .replaced_context(local.incarnation.zone(), &all, SiblingDedup::Content);
        let resolved = local.set.resolve_write(requested, &replaced, dot).unwrap();
        let at_ms = self.now_ms;
        let counter_write = CounterWrite {
            dot,
            at_ms,
            written_ms: at_ms,
            expires_at_ms: expiry_ms,
        };
        let (content, expires_at_ms) =
            local
                .set
                .resolve_lifetime(requested, &replaced, resolved, counter_write);
        let sets_ttl = *requested == Content::SetExpiry;
        if sets_ttl || (creates && ttl_ms.is_some()) {
            self.expiries
                .insert(dot, (expiry_ms.unwrap_or(NEVER_MS), sets_ttl));
        }
        self.added += requested.delta().unwrap_or(0);
        self.apply_local(zone, content, expires_at_ms, Hlc::new(at_ms, 0), replaced);
        Some(dot)
    }

    /// Applies a local write in `zone`, and records it for later replication to the other zones.
    fn apply_local(
        &mut self,
        zone: usize,
        content: Content,
        expires_at_ms: Option<u64>,
        written_at: Hlc,
        replaced: CausalContext,
    ) {
        let local = &mut self.zones[zone];
        let dot = Dot::new(local.incarnation, local.received.get(local.incarnation) + 1);
        let sibling = Sibling {
            dot,
            content,
            written_at,
            expires_at_ms,
            op_id: None,
            transaction: None,
            ttl_change: None,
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
            let is_due = |sibling: &&Sibling| sibling.expires_at_ms.is_some_and(|at| at <= now_ms);
            let due: Vec<Dot> = set
                .siblings()
                .iter()
                .filter(is_due)
                .map(|sibling| sibling.dot)
                .collect();
            for dot in &due {
                set.expire(*dot);
            }
            let overdue_dots = set
                .overdue_counters()
                .into_iter()
                .filter(|(expiry_ms, _)| *expiry_ms <= now_ms);
            let overdue_dots: Vec<Dot> = overdue_dots.map(|(_, dot)| dot).collect();
            if let Some(overdue) = set.merge_overdue(&overdue_dots) {
                self.apply_local(
                    zone,
                    overdue.content,
                    Some(overdue.expires_at_ms),
                    overdue.written_at,
                    overdue.replaced,
                );
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, origin: usize) -> bool {
        let own = self.zones[origin].incarnation;
        let next = Dot::new(own, self.zones[to].received.get(own) + 1);
        if origin == to || !self.zones[from].received.covers(next) {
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

    fn step(&mut self, action: ExpiryAction) {
        match action {
            ExpiryAction::Wait(ms) => self.now_ms += ms,
            ExpiryAction::Add(zone, ttl_ms) => drop(self.write(zone, &Content::Add(1), ttl_ms)),
            ExpiryAction::SetTtl(zone, ttl_ms) => {
                self.write(zone, &Content::SetExpiry, ttl_ms);
            }
            ExpiryAction::CountRequest(zone) => {
                self.tick(zone);
                self.write(zone, &Content::Add(1), None);
                if read_integer(&self.zones[zone].set) == Some(1) {
                    self.pending_windows.push(zone);
                }
            }
            ExpiryAction::StartWindow if !self.pending_windows.is_empty() => {
                let zone = self.pending_windows.remove(0);
                self.tick(zone);
                self.write(zone, &Content::SetExpiry, Some(self.window_ms));
            }
            // A delete before the TTL is set would cancel the first increment, and could leave
            // other increments for which no client sets a TTL.
            ExpiryAction::Delete(zone) if self.pending_windows.is_empty() => {
                self.tick(zone);
                self.write(zone, &Content::Tombstone, None);
            }
            ExpiryAction::Reset(zone) if self.pending_windows.is_empty() => {
                self.tick(zone);
                self.write(zone, &Content::Value(Bytes::from_static(b"0")), None);
            }
            ExpiryAction::Put(zone) => {
                self.write(zone, &Content::Value(Bytes::from_static(b"1000")), None);
            }
            ExpiryAction::Deliver(from, to, origin) => drop(self.deliver(from, to, origin)),
            ExpiryAction::Join(from, to) if from != to => self.join(from, to),
            ExpiryAction::Tick(zone) => self.tick(zone),
            ExpiryAction::StartWindow
            | ExpiryAction::Delete(_)
            | ExpiryAction::Reset(_)
            | ExpiryAction::Join(..) => {}
        }
    }

    /// Runs expiry in every zone and replicates between all zones until they converge.
    fn settle(&mut self) {
        for _ in 0..6 {
            (0..3).for_each(|zone| self.tick(zone));
            for (from, to) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                (0..3).for_each(|origin| while self.deliver(from, to, origin) {});
                self.join(from, to);
            }
        }
    }

    /// Returns the latest expiry time that was not replaced by a write which had seen it.
    fn expected_expiry_ms(&self) -> Option<u64> {
        let replaced = |dot: &Dot| {
            let mut setters = self.expiries.iter().filter(|(_, (_, replaces))| *replaces);
            setters.any(|(setter, _)| self.seen[setter].contains(dot))
        };
        let effective = self.expiries.iter().filter(|(dot, _)| !replaced(dot));
        effective.map(|(_, (end_ms, _))| *end_ms).max()
    }
}

/// Returns the integer that a read returns, if any.
fn read_integer(set: &SiblingSet) -> Option<i64> {
    let versions = set.versions();
    let live = versions.iter().find(|version| version.is_live())?;
    live.number()
}

fn zones() -> impl Strategy<Value = (usize, usize, usize)> {
    (0..3_usize, 0..3_usize, 0..3_usize)
}

/// Generates increments and TTL changes that all happen before the first expiry is due.
fn early_actions() -> impl Strategy<Value = Vec<ExpiryAction>> {
    let ttl = || {
        prop_oneof![
            Just(None),
            (1..4_u64).prop_map(|factor| Some(factor * FIRST_EXPIRY_MS))
        ]
    };
    let action = prop_oneof![
        2 => (1..9_u64).prop_map(ExpiryAction::Wait),
        4 => (0..3_usize, ttl()).prop_map(|(zone, ttl)| ExpiryAction::Add(zone, ttl)),
        3 => (0..3_usize, ttl()).prop_map(|(zone, ttl)| ExpiryAction::SetTtl(zone, ttl)),
        4 => zones().prop_map(|(from, to, origin)| ExpiryAction::Deliver(from, to, origin)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| ExpiryAction::Join(from, to)),
    ];
    prop::collection::vec(action, 1..16)
}

/// Generates the replication and clock steps that happen while the expiry times pass.
fn late_actions() -> impl Strategy<Value = Vec<ExpiryAction>> {
    let action = prop_oneof![
        2 => (100..900_u64).prop_map(ExpiryAction::Wait),
        3 => (0..3_usize).prop_map(ExpiryAction::Tick),
        5 => zones().prop_map(|(from, to, origin)| ExpiryAction::Deliver(from, to, origin)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| ExpiryAction::Join(from, to)),
    ];
    prop::collection::vec(action, 0..16)
}

/// Generates increments, some with a TTL that applies if they create the counter.
fn increment_actions() -> impl Strategy<Value = Vec<ExpiryAction>> {
    let ttl = prop_oneof![Just(None), (1..9_u64).prop_map(Some)];
    let action = prop_oneof![
        2 => (1..4_u64).prop_map(ExpiryAction::Wait),
        5 => (0..3_usize, ttl).prop_map(|(zone, ttl)| ExpiryAction::Add(zone, ttl)),
        5 => zones().prop_map(|(from, to, origin)| ExpiryAction::Deliver(from, to, origin)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| ExpiryAction::Join(from, to)),
        2 => (0..3_usize).prop_map(ExpiryAction::Tick),
    ];
    prop::collection::vec(action, 0..16)
}

fn limiter_actions() -> impl Strategy<Value = Vec<ExpiryAction>> {
    let action = prop_oneof![
        4 => (1..4_u64).prop_map(ExpiryAction::Wait),
        6 => (0..3_usize).prop_map(ExpiryAction::CountRequest),
        4 => Just(ExpiryAction::StartWindow),
        1 => (0..3_usize).prop_map(ExpiryAction::Delete),
        1 => (0..3_usize).prop_map(ExpiryAction::Reset),
        6 => zones().prop_map(|(from, to, origin)| ExpiryAction::Deliver(from, to, origin)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| ExpiryAction::Join(from, to)),
        2 => (0..3_usize).prop_map(ExpiryAction::Tick),
    ];
    prop::collection::vec(action, 1..32)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]
    #[test]
    fn counter_keeps_all_increments_until_its_effective_expiry(
        early in early_actions(), late in late_actions(),
    ) {
        let mut world = ExpirySimulation::new(0);
        for act in &early {
            world.step(*act);
        }
        prop_assume!(world.now_ms < FIRST_EXPIRY_MS && world.added > 0);
        world.now_ms = FIRST_EXPIRY_MS;
        for act in &late {
            world.step(*act);
        }
        world.settle();
        let is_over = world.expected_expiry_ms().is_some_and(|end_ms| end_ms <= world.now_ms);
        let expected = (!is_over).then_some(world.added);
        for zone in &world.zones {
            prop_assert_eq!(read_integer(&zone.set), expected, "{:?} at {}", zone.set, world.now_ms);
            prop_assert_eq!(&zone.set, &world.zones[0].set);
            let mut bytes = Vec::new();
            zone.set.encode(&mut bytes);
            prop_assert_eq!(&SiblingSet::decode(&bytes).unwrap(), &zone.set);
        }
    }

    #[test]
    fn rate_limit_counter_always_resets_eventually(acts in limiter_actions(), window_ms in 2..6_u64) {
        let mut world = ExpirySimulation::new(window_ms);
        for act in &acts {
            world.step(*act);
        }
        while !world.pending_windows.is_empty() {
            world.step(ExpiryAction::StartWindow);
        }
        world.settle();
        world.now_ms += 100;
        world.settle();
        for zone in &world.zones {
            prop_assert!(read_integer(&zone.set).is_none_or(|left| left == 0), "{:?}", zone.set);
        }
    }

    #[test]
    fn new_counter_is_unaffected_by_earlier_expiries(
        before in limiter_actions(), zone in 0..3_usize, after in late_actions(),
    ) {
        let mut world = ExpirySimulation::new(3);
        for act in &before {
            world.step(*act);
        }
        world.now_ms += 100;
        world.tick(zone);
        if world.zones[zone].set.has_live() {
            return Ok(());
        }
        let begun = world.write(zone, &Content::Add(1_000), None);
        prop_assert!(begun.is_some());
        for act in &after {
            world.step(*act);
        }
        world.settle();
        for zone in &world.zones {
            prop_assert!(read_integer(&zone.set) >= Some(1_000), "{:?}", zone.set);
        }
    }

    #[test]
    fn integer_put_without_ttl_outlives_counters_created_in_other_zones(
        before in increment_actions(), zone in 0..3_usize, after in increment_actions(),
    ) {
        let mut world = ExpirySimulation::new(0);
        for act in before {
            world.step(act);
        }
        world.step(ExpiryAction::Put(zone));
        for act in after {
            world.step(act);
        }
        world.now_ms += 100;
        world.settle();
        for zone in &world.zones {
            prop_assert!(read_integer(&zone.set) >= Some(1_000), "{:?}", zone.set);
        }
    }

    #[test]
    fn ttl_set_on_a_persistent_integer_applies_to_concurrent_increments(
        before in increment_actions(), put in 0..3_usize, giver in 0..3_usize, after in increment_actions(),
    ) {
        let mut world = ExpirySimulation::new(0);
        world.step(ExpiryAction::Put(put));
        world.settle();
        for act in before {
            world.step(act);
        }
        world.step(ExpiryAction::SetTtl(giver, Some(3)));
        for act in after.into_iter().filter(|act| !matches!(act, ExpiryAction::Wait(_))) {
            world.step(act);
        }
        world.now_ms += 100;
        world.settle();
        for zone in &world.zones {
            prop_assert_eq!(read_integer(&zone.set), None, "{:?}", zone.set);
        }
    }

    #[test]
    fn counter_has_the_same_value_in_the_lww_view(acts in limiter_actions()) {
        let mut world = ExpirySimulation::new(3);
        for act in acts {
            world.step(act);
            for zone in world.zones.iter().filter(|zone| zone.set.versions().len() == 1) {
                let alone = zone.set.lww_live_view(SiblingDedup::Value);
                prop_assert_eq!(read_integer(&alone), read_integer(&zone.set), "{:?}", zone.set);
            }
        }
    }
}
