//! Marks name the steps of multi-step protocols, and the branches that are rarely taken.
//!
//! The simulator counts how often each mark is reached, and aims faults at them. To add one, list it below and
//! call [`Mark::reach`] where it happens.
//!
//! Invariant: the core only writes marks, so they cannot change its behavior. Without the feature
//! `injected-bugs`, reaching a mark does nothing.

macro_rules! marks {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// A step of a protocol, or a rare branch.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mark {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Mark {
            /// All marks.
            pub const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

marks! {
    // Transactions and views
    /// The coordinator has started an attempt, but has sent no prepare request yet.
    TxnBegan,
    /// The coordinator has measured all parts of a transaction at a full quota.
    TxnMeasured,
    /// A participant applies a prepare request.
    TxnPrepared,
    /// The coordinator has received a vote and waits for more.
    TxnVoted,
    /// The coordinator has all votes, but the decision is not in the log yet.
    TxnDeciding,
    /// The anchor applies the decision, which has not been sent to anyone yet.
    TxnDecided,
    /// The decision is written, and is being sent to the client and the participants.
    TxnAnnounced,
    /// A participant applies the outcome.
    TxnResolved,
    /// Every participant has applied the outcome, but the anchor still stores the decision.
    TxnResolvedEverywhere,
    /// The anchor applies the entry that deletes the decision.
    TxnDecisionDeleted,
    /// The coordinator aborts an attempt and is notifying the participants.
    TxnAborted,
    /// A participant queries the outcome of a transaction.
    TxnOutcomeQueried,
    /// A core has pinned its shards for a view, and delays the responses of their groups.
    ViewPinned,
    /// All shards have pinned a view, but none has confirmed it yet.
    ViewAllPinned,
    /// A write waits for the lock of a prepared transaction.
    WriteBlocked,
    /// The retry of an applied write is accepted despite a limit that rejects new writes.
    RetryPassedLimit,

    // Raft snapshots and members
    /// A replica begins to download a Raft snapshot.
    SnapshotOffered,
    /// A replica is offered a snapshot that it has already applied.
    SnapshotObsolete,
    /// A replica stores a page beside its old state.
    SnapshotPageStaged,
    /// A replica erases its old state.
    SnapshotErasing,
    /// It does so before all pages have arrived, for lack of space.
    SnapshotErasingEarly,
    /// A replica has all pages on disk, and some are left to install.
    SnapshotSealed,
    /// A replica without a state loads pages of a Raft snapshot in the background.
    SnapshotLoading,
    /// A replica has installed a Raft snapshot.
    SnapshotInstalled,
    /// A replica stages a page of a bulk copy.
    PageStaged,
    /// A replica begins to load its staged pages.
    PagesLoading,
    /// A load finds the keys of an earlier attempt.
    LoadRepeated,
    /// A replica applies the entry that installs its staged pages.
    PagesInstalled,
    /// A new anti-entropy round discards the pages of the previous one.
    StagedPagesDiscarded,
    /// A mirror loads a page of its first copy in the background.
    MirrorPageLoading,
    /// A witness skips the entries that it has missed.
    WitnessSkippedEntries,
    /// A replica applies a change of its group's members.
    MembersChanged,
    /// The survivor of two voters removes the other one without a quorum.
    LostVoterRemoved,
    /// A leader probes a follower that seems to have lost entries.
    LostEntriesProbed,
    /// A leader begins to transfer its leadership.
    LeaderTransfer,
    /// A leader stops its heartbeats, because pulses replace them.
    HeartbeatsSuspended,
    /// A new leader learns how much time its leases have left.
    LeaseTimesInherited,

    // Admission and disks
    /// A node learns that its peers know another store of it.
    WipeDetected,
    /// A node's store is admitted.
    StoreAdmitted,
    /// A node learns that its store has been replaced.
    StoreRejected,
    /// The catalog records a node's new store.
    WipeRecorded,
    /// It does so while a keyspace is being altered.
    WipeRecordedDuringAlter,
    /// The catalog recreates a group that has lost all its replicas.
    GroupRecreated,
    /// A group logs that it has lost op ids.
    OpIdsLost,
    /// The catalog marks a node as dead or alive.
    NodeVerdict,
    /// The catalog begins to move or replace a replica.
    ReplicaMoveStarted,
    /// A node changes its relays, and uses at least one.
    RelayChanged,
    /// A node learns through a relay that another is short of space.
    RelayedShortage,
    /// A copy pauses for lack of space.
    CopyPaused,

    // Replication
    /// A replica applies the start of an anti-entropy round.
    AntiEntropyBegan,
    /// A replica applies the end of a round.
    AntiEntropyEnded,
    /// A round ends because no peer is left.
    AntiEntropyAbandoned,
    /// Anti-entropy removes all versions of a key, and leaves a tombstone.
    JoinEmptiedKey,
    /// A replica drops tombstones.
    TombstonesDropped,
    /// A replica removes tombstones that the other zones have dropped.
    StrandedTombstonesRemoved,
    /// A replica applies a change of the zones that `ack = all` does not wait for.
    ZonesDegraded,

    // Alters and splits
    /// The catalog creates a successor keyspace.
    AlterStarted,
    /// That successor has more shards.
    SplitStarted,
    /// The catalog orders the old groups to seal.
    AlterSealing,
    /// An old group applies its seal.
    ShardSealed,
    /// The catalog abandons a switchover that takes too long.
    SealingAbandoned,
    /// An old group accepts writes again.
    ShardUnsealed,
    /// A new group applies op ids and leases of an old one.
    HandoverAdopted,
    /// The name moves to the successor.
    AlterSwitched,
    /// The catalog abandons an alter or a promotion.
    AlterAbandoned,
    /// The catalog drops the groups that were replaced.
    OldGroupsDropped,
    /// A node keeps the replica of a closed group.
    CopyRetained,
    /// That replica still has pages to install.
    RetainedSnapshotInstalling,

    // Mirrors and promotions
    /// A node writes pages of a mirror.
    MirrorPage,
    /// A coordinator has written the pointer to a newer generation.
    MirrorSwitched,
    /// Another node has written its copy of a pointer.
    MirrorPointerCopied,
    /// A mirror's replica learns of a generation that it lacks.
    MirrorReplicaBehind,
    /// Such a replica is offered a cut by a coordinator that does not know of that generation.
    MirrorPointerLost,
    /// A replica is ordered to receive a cut under a generation number that it has used for another.
    MirrorNumberTaken,
    /// The catalog begins to move a mirror.
    MirrorMoveStarted,
    /// The catalog records the generation at which a promoted mirror is frozen.
    MirrorFrozen,
    /// A promoted group applies the end of its copy.
    PromotionBaseSet,

    // Retirement, recovery and upgrades
    /// A replica applies a stage of a zone's retirement.
    ZoneFenced,
    /// The catalog records that a zone has finished a stage.
    RetirementStageDone,
    /// A survivor accepts the fence of a quorum recovery.
    RecoveryFenced,
    /// A survivor accepts its decision.
    RecoveryDecided,
    /// The catalog records that a recovered group has settled.
    RecoverySettled,
    /// The catalog ends a restore.
    RestoreEnded,
    /// The catalog raises the feature level.
    LevelRaised,
}

impl Mark {
    /// Records that the core has reached this mark.
    #[inline]
    pub(crate) fn reach(self) {
        self.reach_if(true);
    }

    /// Records the mark if `is_reached`.
    #[inline]
    #[cfg_attr(
        not(any(test, feature = "injected-bugs")),
        expect(
            clippy::unused_self,
            unused_variables,
            reason = "marks are compiled out"
        )
    )]
    pub(crate) fn reach_if(self, is_reached: bool) {
        #[cfg(any(test, feature = "injected-bugs"))]
        if is_reached {
            recording::record(self);
        }
    }
}

#[cfg(any(test, feature = "injected-bugs"))]
pub use recording::{MarkSet, take_counts};

/// A run of the simulator has a thread of its own, so the marks need not be passed through every call.
#[cfg(any(test, feature = "injected-bugs"))]
mod recording {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;

    use super::Mark;

    const _: () = assert!(Mark::ALL.len() <= u128::BITS as usize);

    thread_local! {
        static RECENT: Cell<MarkSet> = const { Cell::new(MarkSet(0)) };
        static COUNTS: RefCell<BTreeMap<Mark, u64>> = const { RefCell::new(BTreeMap::new()) };
    }

    /// A set of marks.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct MarkSet(u128);

    impl MarkSet {
        /// Returns the marks that this thread has reached since they were last taken.
        pub fn recent() -> Self {
            RECENT.get()
        }

        /// Like [`MarkSet::recent`], and starts a new set.
        pub fn take_recent() -> Self {
            RECENT.take()
        }

        /// Returns whether `mark` is in the set.
        pub const fn contains(self, mark: Mark) -> bool {
            self.0 & (1 << mark as u32) != 0
        }

        /// Returns the marks in the set.
        pub fn marks(self) -> impl Iterator<Item = Mark> {
            let candidates = if self.0 == 0 { &[] } else { Mark::ALL };
            candidates
                .iter()
                .copied()
                .filter(move |mark| self.contains(*mark))
        }
    }

    /// Returns how often this thread has reached each mark since the last call.
    pub fn take_counts() -> BTreeMap<Mark, u64> {
        RECENT.take();
        COUNTS.take()
    }

    pub(super) fn record(mark: Mark) {
        RECENT.set(MarkSet(RECENT.get().0 | (1 << mark as u32)));
        COUNTS.with_borrow_mut(|counts| *counts.entry(mark).or_default() += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reached_marks_are_recorded_and_each_is_taken_once() {
        Mark::TxnBegan.reach();
        Mark::LevelRaised.reach();
        Mark::LevelRaised.reach();
        Mark::MirrorPage.reach_if(false);

        let recent: Vec<Mark> = MarkSet::take_recent().marks().collect();
        assert_eq!(recent, [Mark::TxnBegan, Mark::LevelRaised]);
        assert_eq!(MarkSet::take_recent(), MarkSet::default());
        assert_eq!(
            take_counts(),
            [(Mark::TxnBegan, 1), (Mark::LevelRaised, 2)].into()
        );
        assert!(take_counts().is_empty());
    }
}
