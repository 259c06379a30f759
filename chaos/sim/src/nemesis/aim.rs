//! Chooses the marks of the core at which a fault strikes.
//!
//! A fault at a random time rarely falls into a step that takes a millisecond. Each run therefore targets some
//! marks, and strikes when one of them has been reached a random number of times.

use std::collections::BTreeMap;

use meridian_core::marks::{Mark, MarkSet};
use rand::rngs::SmallRng;

use crate::mark_counts::MarkCounts;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};

/// The time after any strike in which no other follows, so that its consequences can develop.
const PAUSE_NS: u64 = 200 * MS;

/// The time after a strike at a mark in which that mark is not targeted. It doubles with each strike.
const MARK_PAUSE_NS: u64 = 2 * SEC;

#[derive(Clone, Copy, Debug)]
struct Target {
    /// The number of times that the mark passes before the next strike.
    countdown: u64,
    not_before_ns: u64,
    strikes: u32,
}

/// The marks that one run targets.
#[derive(Debug)]
pub struct Aim {
    rng: SmallRng,
    targets: BTreeMap<Mark, Target>,
    not_before_ns: u64,
}

/// How often runs reach a mark, according to `kv-chaos marks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frequency {
    /// Most runs reach it dozens of times. Such marks would attract most faults, so few runs target them.
    Constant,
    /// Many runs reach it a few times.
    Common,
    /// Most runs never reach it, so all target it.
    Rare,
}

impl Frequency {
    /// Returns the frequency of `mark`. A new mark is rare until it is listed here.
    #[expect(clippy::wildcard_enum_match_arm, reason = "rare is the default")]
    pub const fn of(mark: Mark) -> Self {
        match mark {
            Mark::TxnBegan
            | Mark::TxnPrepared
            | Mark::TxnVoted
            | Mark::TxnDeciding
            | Mark::TxnDecided
            | Mark::TxnAnnounced
            | Mark::TxnResolved
            | Mark::TxnResolvedEverywhere
            | Mark::TxnDecisionDeleted
            | Mark::TxnAborted
            | Mark::TxnOutcomeQueried
            | Mark::ViewPinned
            | Mark::ViewAllPinned
            | Mark::RetryPassedLimit
            | Mark::TombstonesDropped
            | Mark::MembersChanged
            | Mark::RelayChanged
            | Mark::LeaderTransfer
            | Mark::HeartbeatsSuspended
            | Mark::AntiEntropyBegan
            | Mark::AntiEntropyEnded
            | Mark::HandoverAdopted
            | Mark::MirrorPage
            | Mark::MirrorSwitched
            | Mark::MirrorPointerCopied => Self::Constant,
            Mark::TxnMeasured
            | Mark::SnapshotOffered
            | Mark::SnapshotErasing
            | Mark::SnapshotInstalled
            | Mark::PageStaged
            | Mark::WipeDetected
            | Mark::StoreAdmitted
            | Mark::WipeRecorded
            | Mark::ReplicaMoveStarted
            | Mark::AlterStarted
            | Mark::AlterSealing
            | Mark::ShardSealed
            | Mark::AlterSwitched
            | Mark::AlterAbandoned
            | Mark::OldGroupsDropped
            | Mark::CopyRetained
            | Mark::LevelRaised => Self::Common,
            _ => Self::Rare,
        }
    }

    /// Returns the fraction of the runs that target such a mark.
    const fn targeted_share(self) -> f64 {
        match self {
            Self::Constant => 0.1,
            Self::Common => 0.4,
            Self::Rare => 1.0,
        }
    }
}

impl Aim {
    /// Draws the targets. No fault strikes before `start_ns`.
    pub fn new(streams: RngStreams, start_ns: u64) -> Self {
        let (mut rng, mut targets) = (streams.stream("aim", 0), BTreeMap::new());
        for mark in Mark::ALL {
            if rng.chance(Frequency::of(*mark).targeted_share()) {
                let target = Target {
                    countdown: draw_countdown(&mut rng),
                    not_before_ns: 0,
                    strikes: 0,
                };
                targets.insert(*mark, target);
            }
        }
        Self {
            rng,
            targets,
            not_before_ns: start_ns,
        }
    }

    /// Counts the marks that a core has just `reached`, and returns the one at which a fault strikes now.
    pub fn strike(&mut self, now: u64, reached: MarkSet) -> Option<Mark> {
        reached.marks().find(|mark| self.strikes_at(now, *mark))
    }

    fn strikes_at(&mut self, now: u64, mark: Mark) -> bool {
        let is_due = |target: &&mut Target| now >= target.not_before_ns.max(self.not_before_ns);
        let Some(target) = self.targets.get_mut(&mark).filter(is_due) else {
            return false;
        };
        if let Some(left) = target.countdown.checked_sub(1) {
            target.countdown = left;
            return false;
        }

        target.countdown = draw_countdown(&mut self.rng);
        target.not_before_ns = now + (MARK_PAUSE_NS << target.strikes);
        target.strikes += 1;
        self.not_before_ns = now + PAUSE_NS;
        true
    }

    /// Returns the number of strikes at each mark.
    pub fn strikes(&self) -> MarkCounts {
        let targets = self.targets.iter();
        MarkCounts {
            struck: targets
                .map(|(mark, target)| (*mark, target.strikes.into()))
                .collect(),
            ..MarkCounts::default()
        }
    }
}

/// Returns a number below 8 that is often 0, because many marks are reached only once, by one node.
fn draw_countdown(rng: &mut SmallRng) -> u64 {
    let bits = rng.index(4);
    rng.between(0, 1 << bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which faults strike if `mark` is reached every 10 ms for a minute.
    fn strike_times(seed: u64, mark: Mark) -> Vec<u64> {
        let mut aim = Aim::new(RngStreams::new(seed), 3 * SEC);
        let times = (0..6_000).map(|step| step * 10 * MS);
        times
            .filter(|now| aim.strikes_at(*now, mark))
            .map(|now| now / SEC)
            .collect()
    }

    #[test]
    fn every_mark_is_struck_by_some_seed_but_never_early_or_incessantly() {
        for mark in Mark::ALL {
            let mut runs = (0..200).map(|seed| strike_times(seed, *mark));
            let times = runs.find(|times| !times.is_empty()).unwrap();
            assert!(times[0] >= 3 && times.len() <= 5, "{mark:?}: {times:?}");
        }
    }
}
