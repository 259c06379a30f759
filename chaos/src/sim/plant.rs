//! Bugs that are planted on purpose, to see that a checker finds them.

use clap::ValueEnum;
use meridian_core::config::PlantedBugs;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Plant {
    /// A merge keeps only the newest sibling.
    LoseSibling,
    /// Replies leave before the batch they depend on is durable.
    AckBeforeDurable,
    /// Op ids are forgotten at a restart.
    ForgetOpIds,
    /// A transaction's ranges are not compared when it commits.
    SkipRangeValidation,
    /// Participants are told of a decision before it is durable.
    DecideBeforeDurable,
    /// Locks of prepared transactions are forgotten at a restart.
    ForgetLocks,
    /// A reader takes no notice of a prepared key.
    ReadThroughPrepared,
    /// Reads of a session do not heed its token in one shard.
    SessionIgnoresAShard,
    /// The age of a replica does not count one of the other zones.
    AgeIgnoresAZone,
    /// The leader of a sync group commits what is durable in its own zone.
    CommitInOneZone,
    /// A mirror's pointer flips before the last shard is there.
    MirrorSwapEarly,
    /// A deposed home zone that is back goes on as home.
    DeposedHomeServes,
    /// The name of an altered keyspace moves before its last writes are taken over.
    MoveBeforeFinal,
    /// An old group of an altered keyspace serves on after it has told its last write.
    UnsealInRound,
    /// A successor group reports `Ready` without fetching the last op ids and the leases.
    ReadyBeforeHandover,
    /// A successor group keeps the leases of an abandoned sealing round.
    AdoptStaleRound,
    /// The cluster rises to a new feature level though a node is old or away.
    RiseWithoutAll,
    /// A plain write takes siblings of one length for siblings that say the same.
    AlikeByLength,
    /// Op ids are stamped by the wall clock of the node that is asked.
    StampsByWallClock,
    /// What a wall clock read before it was set counts on.
    OldReadingsCount,
    /// A replica that moves away is erased before its group has removed it.
    EraseBeforeLeft,
    /// A replica comes back to its group under the id it had before.
    ReuseReplicaIds,
    /// A leader counts learners in a majority.
    CountLearners,
    /// A mirror moves to nodes that do not have it yet.
    MirrorMovesEmpty,
    /// A group is founded anew once one of its replicas is empty.
    FoundAnewEarly,
    /// Copies of shards are said to be there as soon as the catalog places them.
    CopiesByPlan,
    /// What is for a node that is not heard takes no detour.
    NoDetours,
    /// A node serves from an old disk, though the cluster knows a newer one.
    OldDiskServes,
    /// An increment of a backup does not tell which keys have gone.
    ForgetGoneKeys,
    /// Users and roles are kept in memory alone.
    ForgetUsers,
    /// What has expired in one zone is forgotten there though it lives in another.
    ForgetExpiredEarly,
    /// A count takes the greatest of what zones have added for their sum.
    CountsByMaximum,
    /// An add that is sent again counts again.
    RecountRetries,
    /// What replaces counts does not remember what it has seen of them.
    ResetsForget,
    /// Writers find what has had its time until a round of expiries has come by.
    EndedLivesOn,
    /// What has lost is kept for its time from when it was written.
    LosersByAge,
    /// A zone that has lost its disks gives locks that somebody may hold.
    LendForgotten,
    /// A zone that has lost its disks does again what was done before.
    RedoForgotten,
    /// An end that a zone gives to a count does not hold for what others add.
    EndsStayHere,
    /// A zone that is retired is heard all the same, and its writes are taken.
    HeedRetired,
    /// Zones do not compare when one is retired.
    RetireWithoutComparing,
    /// Records are on the disk before the large values that they name.
    RecordBeforeValue,
    /// Files of large values are collected though records name them.
    CollectWhatIsNamed,
    /// The stand-in for a damaged value is stored as if it were the value.
    StoreStandIns,
    /// Comparing with another zone brings no field of a map.
    JoinDropsParts,
    /// The delete of a field takes with it what it had not seen.
    DeletesUnseen,
    /// Caches are not told that keys have changed by comparing with another zone.
    CompareInSilence,
}

impl Plant {
    /// The core's switches.
    pub fn bugs(self) -> PlantedBugs {
        let mut bugs = PlantedBugs::default();
        let bug = match self {
            Self::LoseSibling => &mut bugs.lose_sibling_in_merge,
            Self::AckBeforeDurable => &mut bugs.reply_before_durable,
            Self::ForgetOpIds => &mut bugs.forget_op_ids_at_restart,
            Self::SkipRangeValidation => &mut bugs.skip_range_validation,
            Self::DecideBeforeDurable => &mut bugs.decide_before_durable,
            Self::ForgetLocks => &mut bugs.forget_locks_at_restart,
            Self::ReadThroughPrepared => &mut bugs.read_through_prepared,
            Self::SessionIgnoresAShard => &mut bugs.session_ignores_a_shard,
            Self::AgeIgnoresAZone => &mut bugs.age_ignores_a_zone,
            Self::CommitInOneZone => &mut bugs.commit_in_one_zone,
            Self::MirrorSwapEarly => &mut bugs.mirror_swap_early,
            Self::DeposedHomeServes => &mut bugs.deposed_home_serves,
            Self::MoveBeforeFinal => &mut bugs.move_before_final,
            Self::UnsealInRound => &mut bugs.unseal_in_round,
            Self::ReadyBeforeHandover => &mut bugs.ready_before_handover,
            Self::AdoptStaleRound => &mut bugs.adopt_stale_round,
            Self::RiseWithoutAll => &mut bugs.rise_without_all,
            Self::AlikeByLength => &mut bugs.alike_by_length,
            Self::StampsByWallClock => &mut bugs.stamps_by_wall_clock,
            Self::OldReadingsCount => &mut bugs.old_readings_count,
            Self::EraseBeforeLeft => &mut bugs.erase_before_left,
            Self::ReuseReplicaIds => &mut bugs.reuse_replica_ids,
            Self::CountLearners => &mut bugs.count_learners,
            Self::MirrorMovesEmpty => &mut bugs.mirror_moves_empty,
            Self::FoundAnewEarly => &mut bugs.found_anew_early,
            Self::CopiesByPlan => &mut bugs.copies_by_plan,
            Self::NoDetours => &mut bugs.no_detours,
            Self::OldDiskServes => &mut bugs.old_disk_serves,
            Self::ForgetGoneKeys => &mut bugs.forget_gone_keys,
            Self::ForgetUsers => &mut bugs.forget_users,
            Self::ForgetExpiredEarly => &mut bugs.forget_expired_early,
            Self::CountsByMaximum => &mut bugs.counts_by_maximum,
            Self::RecountRetries => &mut bugs.recount_retries,
            Self::ResetsForget => &mut bugs.resets_forget,
            Self::EndedLivesOn => &mut bugs.ended_lives_on,
            Self::LosersByAge => &mut bugs.losers_by_age,
            Self::LendForgotten => &mut bugs.lend_forgotten,
            Self::RedoForgotten => &mut bugs.redo_forgotten,
            Self::EndsStayHere => &mut bugs.ends_stay_here,
            Self::HeedRetired => &mut bugs.heed_retired,
            Self::RetireWithoutComparing => &mut bugs.retire_without_comparing,
            Self::RecordBeforeValue => &mut bugs.record_before_value,
            Self::CollectWhatIsNamed => &mut bugs.collect_what_is_named,
            Self::StoreStandIns => &mut bugs.store_stand_ins,
            Self::JoinDropsParts => &mut bugs.join_drops_parts,
            Self::DeletesUnseen => &mut bugs.deletes_unseen,
            Self::CompareInSilence => &mut bugs.compare_in_silence,
        };
        *bug = true;
        bugs
    }

    /// The one that is planted, if any.
    pub fn of(planted: PlantedBugs) -> Option<Self> {
        let all = Self::value_variants().iter().copied();
        all.into_iter().find(|plant| plant.bugs() == planted)
    }

    /// Its name on the command line.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_told_from_the_switches_of_the_core() {
        for plant in Plant::value_variants() {
            assert_eq!(Plant::of(plant.bugs()), Some(*plant));
        }
        assert_eq!(Plant::of(PlantedBugs::default()), None);
    }
}
