//! Injects faults into the links between an ordered pair of zones: blocking, delay and message
//! loss.
//!
//! Each node applies the faults to the messages that it sends. It also discards incoming messages
//! in a blocked direction, so setting a block on either side is sufficient.
//!
//! A fault is either permanent or temporary. When a temporary fault expires, the permanent setting
//! applies again. For example, the delay that emulates distance is restored after a temporary
//! slowdown.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant};

use meridian_causal::ZoneId;

/// The faults that apply to messages in one direction between two zones.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Rule {
    pub(crate) blocked: bool,
    pub(crate) delay: Duration,
    /// Probability that a message is lost, 0 to 1.
    pub(crate) loss: f64,
}

/// The remaining duration of each fault in a rule. It is zero for a permanent fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Left {
    pub(crate) block: Duration,
    pub(crate) delay: Duration,
    pub(crate) loss: Duration,
}

/// The zones that a fault applies to, in one direction or in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Between {
    pub(crate) from: ZoneId,
    pub(crate) to: ZoneId,
    pub(crate) one_way: bool,
}

/// One fault parameter: a permanent value and an optional temporary override.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Setting<T> {
    stays: T,
    /// A value that overrides the permanent one until the given time.
    passes: Option<(T, Instant)>,
}

impl<T: Copy> Setting<T> {
    fn set(&mut self, value: T, until: Option<Instant>) {
        self.passes = until.map(|until| (value, until));
        if until.is_none() {
            self.stays = value;
        }
    }

    fn at(&self, now: Instant) -> T {
        let passes = self.passes.filter(|(_, until)| now < *until);
        passes.map_or(self.stays, |(value, _)| value)
    }

    fn left(&self, now: Instant) -> Duration {
        let until = self.passes.map_or(now, |(_, until)| until);
        until.saturating_duration_since(now)
    }
}

/// All fault settings of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Settings {
    blocked: Setting<bool>,
    delay: Setting<Duration>,
    loss: Setting<f64>,
}

impl Settings {
    fn at(&self, now: Instant) -> Rule {
        Rule {
            blocked: self.blocked.at(now),
            delay: self.delay.at(now),
            loss: self.loss.at(now),
        }
    }

    fn left(&self, now: Instant) -> Left {
        Left {
            block: self.blocked.left(now),
            delay: self.delay.left(now),
            loss: self.loss.left(now),
        }
    }

    /// Clears all faults except permanent delays, which emulate the distance between zones.
    fn heal(&mut self) {
        self.blocked = Setting::default();
        self.loss = Setting::default();
        self.delay.passes = None;
    }
}

/// The faults that are currently injected. A fault that is set with an expiry time ends
/// automatically at that time.
#[derive(Debug, Default)]
pub(crate) struct Conditioner {
    rules: RwLock<BTreeMap<(ZoneId, ZoneId), Settings>>,
    /// Whether any rule exists. Most clusters never have one, so this flag saves the lookup.
    any: AtomicBool,
}

impl Conditioner {
    pub(crate) fn block(&self, between: Between, until: Option<Instant>) {
        self.change(between, |settings| settings.blocked.set(true, until));
    }

    pub(crate) fn delay(&self, between: Between, delay: Duration, until: Option<Instant>) {
        self.change(between, |settings| settings.delay.set(delay, until));
    }

    pub(crate) fn lose(&self, between: Between, probability: f64, until: Option<Instant>) {
        self.change(between, |settings| settings.loss.set(probability, until));
    }

    /// Removes blocks, losses and temporary delays, for one pair of zones or for all.
    pub(crate) fn heal(&self, pair: Option<Between>) {
        if let Some(between) = pair {
            self.change(between, Settings::heal);
            return;
        }
        let mut rules = self.rules.write().unwrap_or_else(PoisonError::into_inner);
        rules.values_mut().for_each(Settings::heal);
        self.tidy(&mut rules);
    }

    /// Returns the faults that currently apply to messages from `from` to `to`.
    pub(crate) fn rule(&self, from: ZoneId, to: ZoneId) -> Rule {
        if !self.any.load(Ordering::Acquire) {
            return Rule::default();
        }
        let rules = self.rules.read().unwrap_or_else(PoisonError::into_inner);
        let settings = rules.get(&(from, to));
        settings.map_or_else(Rule::default, |settings| settings.at(Instant::now()))
    }

    /// Returns every rule that currently has an effect, with its zones and remaining durations.
    pub(crate) fn list(&self) -> Vec<(ZoneId, ZoneId, Rule, Left)> {
        let rules = self.rules.read().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        rules
            .iter()
            .map(|((from, to), settings)| (*from, *to, settings.at(now), settings.left(now)))
            .filter(|(_, _, rule, _)| *rule != Rule::default())
            .collect()
    }

    fn change(&self, between: Between, change: impl Fn(&mut Settings)) {
        let mut rules = self.rules.write().unwrap_or_else(PoisonError::into_inner);
        change(rules.entry((between.from, between.to)).or_default());
        if !between.one_way {
            change(rules.entry((between.to, between.from)).or_default());
        }
        self.tidy(&mut rules);
    }

    fn tidy(&self, rules: &mut BTreeMap<(ZoneId, ZoneId), Settings>) {
        rules.retain(|_, settings| *settings != Settings::default());
        self.any.store(!rules.is_empty(), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ZoneId = ZoneId(1);
    const B: ZoneId = ZoneId(2);
    const DELAY: Duration = Duration::from_millis(30);

    fn both() -> Between {
        Between {
            from: A,
            to: B,
            one_way: false,
        }
    }

    #[test]
    fn a_one_way_block_leaves_the_way_back_open() {
        let conditioner = Conditioner::default();
        let one_way = Between {
            one_way: true,
            ..both()
        };
        conditioner.block(one_way, None);
        assert!(conditioner.rule(A, B).blocked);
        assert!(!conditioner.rule(B, A).blocked);
    }

    #[test]
    fn healing_removes_blocks_and_losses_and_keeps_delays() {
        let conditioner = Conditioner::default();
        conditioner.delay(both(), DELAY, None);
        conditioner.block(both(), None);
        conditioner.lose(both(), 0.5, None);
        conditioner.heal(None);
        let healed = Rule {
            delay: DELAY,
            ..Rule::default()
        };
        assert_eq!(
            (conditioner.rule(A, B), conditioner.rule(B, A)),
            (healed, healed)
        );
        conditioner.block(both(), None);
        conditioner.heal(Some(both()));
        assert_eq!(conditioner.list().len(), 2);
        conditioner.delay(both(), Duration::ZERO, None);
        assert_eq!(conditioner.list(), Vec::new());
    }

    #[test]
    fn a_fault_with_a_time_ends_then_and_what_stood_there_is_back() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let mut settings = Settings::default();
        settings.delay.set(DELAY, None);
        settings.delay.set(DELAY * 10, Some(now + second));
        settings.blocked.set(true, Some(now + second * 2));
        let seen = |after| {
            let rule = settings.at(now + after);
            (rule.delay, rule.blocked)
        };
        assert_eq!(seen(Duration::ZERO), (DELAY * 10, true));
        assert_eq!(seen(second), (DELAY, true));
        let left = Left {
            block: second,
            ..Left::default()
        };
        assert_eq!(settings.left(now + second), left);
        assert_eq!(seen(second * 2), (DELAY, false));
    }

    #[test]
    fn a_fault_that_stays_takes_the_place_of_one_with_a_time() {
        let now = Instant::now();
        let later = Some(now + Duration::from_secs(1));
        let mut settings = Settings::default();
        settings.loss.set(0.5, later);
        settings.loss.set(0.0, None);
        assert_eq!(settings, Settings::default());
        settings.delay.set(DELAY, later);
        settings.heal();
        assert_eq!(settings, Settings::default());
    }
}
