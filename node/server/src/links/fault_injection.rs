//! Injects faults into the links between an ordered pair of zones: blocking, delay, message loss
//! and limited bandwidth.
//!
//! Each node applies the faults to the messages that it sends. It also discards incoming messages
//! in a blocked direction, so setting a block on either side is sufficient.
//!
//! A fault is either permanent or temporary. When a temporary fault expires, the permanent setting
//! applies again. For example, the delay that emulates distance is restored after a temporary
//! slowdown.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_causal::ZoneId;
use parking_lot::RwLock;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

/// The faults that apply to messages in one direction between two zones.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct FaultRule {
    pub(crate) blocked: bool,
    pub(crate) delay: Duration,
    /// Probability that a message is lost, 0 to 1.
    pub(crate) loss: f64,
    /// The bandwidth that each node has to the other zone.
    pub(crate) bits_per_s: Option<u64>,
}

/// The remaining duration of each fault in a rule. It is zero for a permanent fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FaultTimeLeft {
    pub(crate) block: Duration,
    pub(crate) delay: Duration,
    pub(crate) loss: Duration,
    pub(crate) bandwidth: Duration,
}

/// The zones that a fault applies to, in one direction or in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ZonePair {
    pub(crate) from: ZoneId,
    pub(crate) to: ZoneId,
    pub(crate) one_way: bool,
}

/// One fault parameter: a permanent value and an optional temporary override.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct FaultSetting<T> {
    permanent: T,
    /// A value that overrides the permanent one until the given time.
    temporary: Option<(T, Instant)>,
}

impl<T: Copy> FaultSetting<T> {
    fn set(&mut self, value: T, until: Option<Instant>) {
        self.temporary = until.map(|until| (value, until));
        if until.is_none() {
            self.permanent = value;
        }
    }

    fn value_at(&self, now: Instant) -> T {
        let active = self.temporary.filter(|(_, until)| now < *until);
        active.map_or(self.permanent, |(value, _)| value)
    }

    fn time_left(&self, now: Instant) -> Duration {
        let until = self.temporary.map_or(now, |(_, until)| until);
        until.saturating_duration_since(now)
    }
}

/// The injected faults for messages in one direction between two zones.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct LinkFaultSettings {
    blocked: FaultSetting<bool>,
    delay: FaultSetting<Duration>,
    loss: FaultSetting<f64>,
    bits_per_s: FaultSetting<Option<u64>>,
}

impl LinkFaultSettings {
    fn rule_at(&self, now: Instant) -> FaultRule {
        FaultRule {
            blocked: self.blocked.value_at(now),
            delay: self.delay.value_at(now),
            loss: self.loss.value_at(now),
            bits_per_s: self.bits_per_s.value_at(now),
        }
    }

    fn time_left(&self, now: Instant) -> FaultTimeLeft {
        FaultTimeLeft {
            block: self.blocked.time_left(now),
            delay: self.delay.time_left(now),
            loss: self.loss.time_left(now),
            bandwidth: self.bits_per_s.time_left(now),
        }
    }

    /// Clears all faults except permanent delays, which emulate the distance between zones.
    fn heal(&mut self) {
        self.blocked = FaultSetting::default();
        self.loss = FaultSetting::default();
        self.bits_per_s = FaultSetting::default();
        self.delay.temporary = None;
    }
}

/// The faults that are currently injected. A fault that is set with an expiry time ends
/// automatically at that time.
#[derive(Debug, Default)]
pub(crate) struct FaultInjector {
    rules: RwLock<BTreeMap<(ZoneId, ZoneId), LinkFaultSettings>>,
    /// Whether any fault is set for any pair of zones. Most clusters never have one, so this flag
    /// saves the lookup.
    has_rules: AtomicBool,
}

impl FaultInjector {
    pub(crate) fn block(&self, zones: ZonePair, until: Option<Instant>) {
        self.update(zones, |settings| settings.blocked.set(true, until));
    }

    pub(crate) fn set_delay(&self, zones: ZonePair, delay: Duration, until: Option<Instant>) {
        self.update(zones, |settings| settings.delay.set(delay, until));
    }

    pub(crate) fn set_loss(&self, zones: ZonePair, probability: f64, until: Option<Instant>) {
        self.update(zones, |settings| settings.loss.set(probability, until));
    }

    pub(crate) fn set_bandwidth(
        &self,
        zones: ZonePair,
        bits_per_s: Option<u64>,
        until: Option<Instant>,
    ) {
        self.update(zones, |settings| settings.bits_per_s.set(bits_per_s, until));
    }

    /// Removes all injected faults except permanent delays, for one pair of zones or for all.
    pub(crate) fn heal(&self, pair: Option<ZonePair>) {
        if let Some(zones) = pair {
            self.update(zones, LinkFaultSettings::heal);
            return;
        }
        let mut rules = self.rules.write();
        rules.values_mut().for_each(LinkFaultSettings::heal);
        self.prune(&mut rules);
    }

    /// Returns the faults that currently apply to messages from `from` to `to`.
    pub(crate) fn rule(&self, from: ZoneId, to: ZoneId) -> FaultRule {
        if !self.has_rules.load(Ordering::Acquire) {
            return FaultRule::default();
        }
        let rules = self.rules.read();
        let settings = rules.get(&(from, to));
        settings.map_or_else(FaultRule::default, |settings| {
            settings.rule_at(Instant::now())
        })
    }

    /// Returns the faults that are currently active, per source and destination zone, with their
    /// remaining durations.
    pub(crate) fn list(&self) -> Vec<(ZoneId, ZoneId, FaultRule, FaultTimeLeft)> {
        let rules = self.rules.read();
        let now = Instant::now();
        rules
            .iter()
            .map(|((from, to), settings)| {
                (*from, *to, settings.rule_at(now), settings.time_left(now))
            })
            .filter(|(_, _, rule, _)| *rule != FaultRule::default())
            .collect()
    }

    fn update(&self, zones: ZonePair, change: impl Fn(&mut LinkFaultSettings)) {
        let mut rules = self.rules.write();
        change(rules.entry((zones.from, zones.to)).or_default());
        if !zones.one_way {
            change(rules.entry((zones.to, zones.from)).or_default());
        }
        self.prune(&mut rules);
    }

    fn prune(&self, rules: &mut BTreeMap<(ZoneId, ZoneId), LinkFaultSettings>) {
        rules.retain(|_, settings| *settings != LinkFaultSettings::default());
        self.has_rules.store(!rules.is_empty(), Ordering::Release);
    }
}

/// Removes the messages that an injected block or loss drops.
pub(super) fn apply_faults<T>(mut messages: Vec<T>, rule: FaultRule, rng: &mut SmallRng) -> Vec<T> {
    messages
        .retain(|_| !rule.blocked && (rule.loss <= 0.0 || !rng.random_bool(rule.loss.min(1.0))));
    messages
}

/// Creates the RNG for jitter and message loss, which need no cryptographic strength. If the system
/// provides no entropy, the sequence is the same at each start.
pub(super) fn new_rng() -> SmallRng {
    SmallRng::seed_from_u64(getrandom::u64().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ZoneId = ZoneId(1);
    const B: ZoneId = ZoneId(2);
    const DELAY: Duration = Duration::from_millis(30);

    fn both_directions() -> ZonePair {
        ZonePair {
            from: A,
            to: B,
            one_way: false,
        }
    }

    #[test]
    fn one_way_block_leaves_the_reverse_direction_open() {
        let injector = FaultInjector::default();
        let one_way = ZonePair {
            one_way: true,
            ..both_directions()
        };
        injector.block(one_way, None);
        assert!(injector.rule(A, B).blocked);
        assert!(!injector.rule(B, A).blocked);
    }

    #[test]
    fn healing_removes_blocks_and_losses_and_keeps_delays() {
        let injector = FaultInjector::default();
        injector.set_delay(both_directions(), DELAY, None);
        injector.block(both_directions(), None);
        injector.set_loss(both_directions(), 0.5, None);
        injector.heal(None);
        let healed = FaultRule {
            delay: DELAY,
            ..FaultRule::default()
        };
        assert_eq!((injector.rule(A, B), injector.rule(B, A)), (healed, healed));
        injector.block(both_directions(), None);
        injector.heal(Some(both_directions()));
        assert_eq!(injector.list().len(), 2);
        injector.set_delay(both_directions(), Duration::ZERO, None);
        assert_eq!(injector.list(), Vec::new());
    }

    #[test]
    fn temporary_fault_expires_and_restores_the_permanent_setting() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let mut settings = LinkFaultSettings::default();
        settings.delay.set(DELAY, None);
        settings.delay.set(DELAY * 10, Some(now + second));
        settings.blocked.set(true, Some(now + second * 2));
        let faults_after = |after| {
            let rule = settings.rule_at(now + after);
            (rule.delay, rule.blocked)
        };
        assert_eq!(faults_after(Duration::ZERO), (DELAY * 10, true));
        assert_eq!(faults_after(second), (DELAY, true));
        let left = FaultTimeLeft {
            block: second,
            ..FaultTimeLeft::default()
        };
        assert_eq!(settings.time_left(now + second), left);
        assert_eq!(faults_after(second * 2), (DELAY, false));
    }

    #[test]
    fn permanent_fault_replaces_a_temporary_one() {
        let now = Instant::now();
        let later = Some(now + Duration::from_secs(1));
        let mut settings = LinkFaultSettings::default();
        settings.loss.set(0.5, later);
        settings.loss.set(0.0, None);
        assert_eq!(settings, LinkFaultSettings::default());
        settings.delay.set(DELAY, later);
        settings.heal();
        assert_eq!(settings, LinkFaultSettings::default());
    }
}
