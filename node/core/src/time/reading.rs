//! What one wall clock says, from one time that it was set to the next.
//!
//! A reading is kept as its distance from this node's monotonic clock, so it runs on by itself. A message takes time, so whatever was
//! heard is too low, and the highest is nearest to the truth; but only as long as the clock was not set: what it read before counts no
//! longer. Its node says since when it has run evenly, which names that stretch of time.
//!
//! What it is not: right. Read `clocks`.

use crate::time::MS;

/// What to add to monotonic milliseconds to get a wall clock's.
pub(super) type Offset = i64;

/// Furthest reading that is believed, the year 3084: log time has room for three times as much.
pub(super) const WALL_MS_MAX: u64 = 1 << 45;

/// A clock that differs by less from what it should read was not set.
pub(crate) const NEAR_MS: u64 = 1_000;

/// The highest of so long a time counts, and of the one before: also a machine that stood still is found out.
const SHIFT_MS: u64 = 10_000;

/// What a node says of its clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Telling {
    /// What its machine's wall clock reads; 0: it is of a release that does not say.
    pub wall_ms: u64,
    /// What that clock read when it was last set, or first looked at; 0: it does not say.
    pub since_ms: u64,
    /// It was set then.
    pub was_set: bool,
    /// What the agreed clock reads there; 0: it knows none.
    pub agreed_ms: u64,
}

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reading {
    /// What was said last.
    said: Telling,
    heard_ns: u64,
    /// The highest of this shift, and of the shift before.
    highest: Offset,
    before: Offset,
    shift_ns: u64,
}

impl Reading {
    /// What is known of a clock that says this at monotonic `now_ns`. Where its node does not say since when it has run evenly, that is
    /// found out.
    pub(super) fn next(known: Option<Self>, now_ns: u64, mut said: Telling) -> Self {
        let heard = offset(now_ns, said.wall_ms);
        if said.since_ms == 0 {
            let same = known.filter(|known| known.reads().abs_diff(heard) <= NEAR_MS);
            said.since_ms = same.map_or(said.wall_ms, |known| known.said.since_ms);
            said.was_set = same.map_or(known.is_some(), |known| known.said.was_set);
        }
        let runs_on = |known: &Self| known.said.since_ms == said.since_ms;
        let first = Self {
            said,
            heard_ns: now_ns,
            highest: heard,
            before: heard,
            shift_ns: now_ns,
        };
        let Some(known) = known.filter(runs_on) else {
            return first;
        };
        if now_ns.saturating_sub(known.shift_ns) >= SHIFT_MS.saturating_mul(MS) {
            return Self {
                before: known.highest,
                ..first
            };
        }
        Self {
            said,
            heard_ns: now_ns,
            highest: known.highest.max(heard),
            ..known
        }
    }

    pub(super) fn reads(&self) -> Offset {
        self.highest.max(self.before)
    }

    /// What was said last, with what was found out.
    pub(super) const fn said(&self) -> Telling {
        self.said
    }

    /// For how long the clock had run evenly when it was last heard.
    pub(super) const fn even_ms(&self) -> u64 {
        self.said.wall_ms.saturating_sub(self.said.since_ms)
    }

    /// How long ago that was.
    pub(super) const fn age_ms(&self, now_ns: u64) -> u64 {
        now_ns.saturating_sub(self.heard_ns) / MS
    }
}

pub(super) fn offset(mono_ns: u64, wall_ms: u64) -> Offset {
    let [wall_ms, mono_ms] =
        [wall_ms.min(WALL_MS_MAX), mono_ns / MS].map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
    wall_ms.saturating_sub(mono_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE_MS: u64 = 1_767_225_600_000;
    const DAY_MS: u64 = 86_400_000;

    /// What is known of a clock after it said all that: at which millisecond, what, and since when it has run evenly.
    fn after(said: &[(u64, u64, u64)]) -> Reading {
        let next = |known, (at_ms, wall_ms, since_ms): &(u64, u64, u64)| {
            let said = Telling {
                wall_ms: *wall_ms,
                since_ms: *since_ms,
                ..Telling::default()
            };
            Some(Reading::next(known, at_ms * MS, said))
        };
        said.iter().fold(None, next).unwrap()
    }

    #[test]
    fn a_message_that_came_late_does_not_make_a_clock_slow() {
        let since_ms = TRUE_MS - DAY_MS;
        let late = after(&[(0, TRUE_MS, since_ms), (9_000, TRUE_MS + 1_000, since_ms)]);
        assert_eq!(late.reads(), offset(0, TRUE_MS));
        assert_eq!(late.even_ms(), DAY_MS + 1_000);
    }

    #[test]
    fn what_a_clock_read_before_it_was_set_is_forgotten_at_once() {
        let ahead_ms = TRUE_MS + DAY_MS;
        let mended = after(&[(0, ahead_ms, ahead_ms - 500), (1_000, TRUE_MS, TRUE_MS - 1)]);
        assert_eq!(mended.reads(), offset(1_000 * MS, TRUE_MS));
        assert_eq!(mended.even_ms(), 1);
        let unsaid = after(&[
            (0, ahead_ms, 0),
            (1_000, TRUE_MS, 0),
            (2_000, TRUE_MS + 900, 0),
        ]);
        assert_eq!(unsaid.reads(), offset(1_000 * MS, TRUE_MS));
        assert_eq!((unsaid.even_ms(), unsaid.said().was_set), (900, true));
    }

    #[test]
    fn a_machine_that_stood_still_is_behind_after_a_while() {
        let said = |second: u64| (second * 1_000, TRUE_MS + second * 1_000, TRUE_MS);
        let stood_still =
            |second: u64| (second * 1_000, TRUE_MS + second * 1_000 - DAY_MS, TRUE_MS);
        let told: Vec<_> = (0..5).map(said).chain((5..30).map(stood_still)).collect();
        assert_eq!(after(&told[..6]).reads(), offset(0, TRUE_MS));
        assert_eq!(after(&told).reads(), offset(0, TRUE_MS - DAY_MS));
    }
}
