//! Bugs that `--plant` injects on purpose, to verify that a checker detects them.

use clap::ValueEnum;
use meridian_core::config::{BugSwitch, InjectedBugs};

/// A deliberate bug that a simulation can turn on, to show that a checker detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InjectedBug {
    /// Merging concurrent writes keeps only the newest value instead of all of them.
    LoseSibling,
    /// Writes are acknowledged before they are durable.
    AckBeforeDurable,
    /// A restart discards the op ids of applied writes.
    ForgetOpIds,
    /// A transaction commits without validating the key ranges that it read.
    SkipRangeValidation,
    /// The two-phase commit decision is sent to participants before it is durable.
    DecideBeforeDurable,
    /// A restart discards the locks of prepared transactions.
    ForgetLocks,
    /// Reads ignore the locks of prepared transactions.
    ReadThroughPrepared,
    /// Gets are served under a carrier that was issued before they arrived.
    EarlyCarrier,
    /// Session reads ignore the session token in one shard.
    SessionIgnoresAShard,
    /// A replica ignores one remote zone when it computes its staleness.
    AgeIgnoresAZone,
    /// The leader of a sync shard commits entries that are durable only in its own zone.
    CommitInOneZone,
    /// A mirror switches to a new snapshot before all shards have arrived.
    MirrorSwapEarly,
    /// After a mirror is promoted, the old home zone keeps accepting writes when it reconnects.
    DeposedHomeServes,
    /// A mode change switches clients to the new keyspace before the last writes are copied.
    MoveBeforeFinal,
    /// During a mode change, an old Raft group keeps serving after it has reported its last write.
    UnsealInRound,
    /// During a mode change, a new Raft group reports that it is ready without fetching the last op ids and the leases.
    ReadyBeforeHandover,
    /// During a mode change, a new Raft group keeps the leases from an abandoned switchover attempt.
    AdoptStaleRound,
    /// The cluster raises its feature level although a node is unreachable or runs an older release.
    RiseWithoutAll,
    /// A write without a causal context treats conflicting values of equal length as identical.
    AlikeByLength,
    /// Op ids are timestamped with one node's wall clock instead of the cluster's agreed time.
    StampsByWallClock,
    /// Other nodes keep using the readings that a node's wall clock gave before it was adjusted.
    OldReadingsCount,
    /// A replica that is being moved is erased before its Raft group has removed it.
    EraseBeforeLeft,
    /// A replica rejoins its Raft group with its previous id.
    ReuseReplicaIds,
    /// A leader counts learners toward the quorum.
    CountLearners,
    /// A mirror moves to new nodes before they have received its data.
    MirrorMovesEmpty,
    /// A replica of a mirrored shard that has missed several snapshots is sent only the changes of
    /// the last one.
    MirrorSkipsChanges,
    /// A dead node is drained instead of replaced, which can lower the number of replicas.
    DeadAsDraining,
    /// A node's downtime accumulates while its whole zone is unreachable.
    DeadDuringPartition,
    /// The replicas of a dead node are also replaced in groups that have no quorum.
    RepairWithoutQuorum,
    /// A rebuild is granted without being recorded, so that a second one is granted too.
    RebuildTwoAtOnce,
    /// A scrub compares replicas without waiting for the one that is behind.
    CheckAtWrongIndex,
    /// A parent shard merges the writes that its children relay during a split.
    ParentMergesFromChild,
    /// A split assigns each field of a map by its stored name instead of by the map's key.
    SplitFieldsByName,
    /// A split assigns each key by its whole name instead of by its hash tag.
    SplitIgnoresTag,
    /// The write level of a transaction waits only for its anchor shard.
    AckAnchorOnly,
    /// The write level of a transaction does not wait for a shard to apply its prepared part.
    AckBeforeResolve,
    /// A child shard does not wait for the final writes of a parent with another number.
    ReadyOnWrongParent,
    /// A node erases its copy of a replaced keyspace before its zone's new copy is complete.
    EraseRetainedCopies,
    /// A replica serves reads before it has the data with which an alter filled its group.
    UnfilledReplicaServes,
    /// A replica erases its state when the first page of a Raft snapshot arrives.
    EraseBeforeSnapshot,
    /// A comparison of key hashes in anti-entropy omits its last difference.
    OmitLastDifference,
    /// A load adds a table before the batches that precede it are durable.
    LoadBeforeSync,
    /// A replica completes a Raft snapshot before its last table is ingested.
    OpenBeforeLoadFinishes,
    /// A new anti-entropy round keeps the pages that an earlier round has staged.
    ResumeCopyFromOtherView,
    /// A repeated load takes the keys of its first attempt for existing ones, and does not count them.
    LoadSkipsTotals,
    /// The initial copy of a split sends a child all plain keys of its parent.
    CopyKeepsForeignKeys,
    /// A split sends the op id of a transaction to only one child.
    OpIdFilterDropsTransactions,
    /// A Raft group is bootstrapped again as soon as one of its replicas is empty.
    FoundAnewEarly,
    /// Replicas are reported as complete as soon as they are assigned to a node.
    CopiesByPlan,
    /// Messages to an unreachable node are not relayed through other nodes.
    NoDetours,
    /// A node serves from an outdated copy of its disk, although the cluster has recorded a newer one.
    OldDiskServes,
    /// An incremental backup omits the deleted keys.
    ForgetGoneKeys,
    /// Users and roles are not persisted.
    ForgetUsers,
    /// A zone purges an expired key although the key is still live in another zone.
    ForgetExpiredEarly,
    /// A counter returns the largest per-zone total instead of the sum over all zones.
    CountsByMaximum,
    /// A retried counter increment is applied twice.
    RecountRetries,
    /// A write that resets a counter does not record which increments it replaced.
    ResetsForget,
    /// Writes still see an expired value until the next expiry sweep.
    EndedLivesOn,
    /// The retention period of a last-writer-wins loser starts when it was written instead of when it lost.
    LosersByAge,
    /// A zone that has lost its disks grants locks that clients may still hold.
    LendForgotten,
    /// A zone that has lost its disks applies retried writes a second time.
    RedoForgotten,
    /// A counter TTL set in one zone does not apply to increments from other zones.
    EndsStayHere,
    /// Writes from a retired zone are still accepted.
    HeedRetired,
    /// The remaining zones skip anti-entropy when a zone is retired.
    RetireWithoutComparing,
    /// A record reaches the disk before the large value that it references.
    RecordBeforeValue,
    /// Garbage collection deletes value log files that are still referenced.
    CollectWhatIsNamed,
    /// The placeholder for a corrupted value is stored as the real value.
    StoreStandIns,
    /// Anti-entropy between zones does not copy the fields of maps.
    JoinDropsParts,
    /// Deleting a map field also removes concurrent writes to that field.
    DeletesUnseen,
    /// Keys changed by anti-entropy are not invalidated in client caches.
    CompareInSilence,
    /// A leader reports entries as stored before its fsync.
    ReportBeforeFsync,
    /// A follower counts the reports of earlier terms toward a commit.
    ReportOfOldTerm,
    /// A leader's read index omits the entries that only a follower knows to be committed.
    ReadIndexAtCommit,
    /// A follower commits although its log contains an unapplied membership change.
    CommitAcrossConfChange,
    /// A view is pinned before the leader has applied the entries that it has announced.
    ViewPinsEarly,
    /// A leader announces entries while it delays its responses for a view.
    ViewWithoutFence,
    /// A follower exposes committed entries that the leader has not announced.
    FenceLeaksCommit,
    /// A quorum read does not wait for the entries in the reader's own log.
    PollIgnoresOwnLog,
    /// A quorum read uses a poll that was sent before the read arrived.
    ReadJoinsRunningPoll,
    /// A restarted replica accepts responses to the polls of its previous start.
    PollIdReused,
    /// Polls and read leases stay valid across a membership change.
    PollSurvivesConfChange,
    /// A lease read does not wait for unapplied writes to its key.
    LeaseIgnoresPending,
    /// A grantor forgets its lease holders in a new term.
    PromiseEndsWithTerm,
    /// A restarted replica counts toward commits before the leases that it granted have ended.
    PromiseLostInRestart,
    /// A lease is valid before its holder has the grantor's log.
    LeaseWithoutFloor,
    /// A lease is timed from the grant's arrival instead of from the request.
    LeaseTimedFromReply,
    /// A lease lasts as long as the grantor's promise, with no margin for clock drift.
    LeaseWithoutMargin,
    /// A follower commits without waiting for lease holders.
    FollowerIgnoresHolders,
    /// A follower rejects a write to a locked key, although the leader will propose it again.
    FollowerAnswersLocked,
    /// A read is served although the entries that it waited for have sealed the shard.
    ReadPastSeal,
    /// A lease read does not wait for an unapplied entry that prepares a transaction on its key.
    PrepareTouchesNothing,
    /// A follower decides by its own clock whether a version has expired.
    FollowerJudgesExpiry,
    /// All traffic between two zones shares one queue.
    ShareLinkQueue,
    /// Senders treat messages that are queued on a slow link as lost.
    IgnoreLinkDelays,
    /// A replica that has lost synced entries keeps its vote.
    VoteAfterLostTail,
    /// A journal that has lost synced frames opens as if its tail were torn.
    IgnoreSyncMark,
    /// A restore continues although one of its groups has lost data.
    PublishAfterLostShard,
    /// A recovery discards the entries that a surviving replica does not know to be committed.
    RecoverDropsTail,
    /// The survivors of a recovery keep accepting messages from the lost nodes.
    RecoverWithoutFence,
    /// After a recovery, the cluster assigns ids and epochs that the lost nodes may have used.
    RecoverReusesIds,
    /// A witness serves reads from its empty store.
    WitnessServes,
    /// A leader never sends entries to the witness.
    WitnessStarves,
    /// A witness discards entries that only one data zone has.
    WitnessDropsEarly,
    /// The delete of a large map also removes fields that its zone has not seen.
    ClearDeletesUnseen,
    /// The member index omits a field that is written again after a delete.
    IndexSkipsReadded,
    /// A retried pop returns no element.
    PopRetryForgets,
    /// A retried increment returns the counter's current value.
    RetryReadsCounter,
    /// The successor of an alter or a split discards the results of writes that it already has.
    HandoverDropsResults,
    /// The elements that zones push at the same position replace each other.
    PushesShareNames,
    /// All zones add their increments of a score to one total.
    ScoresShareTotals,
    /// A follower's election timer omits the time since its leader's last pulse.
    WakeResetsElectionTimer,
    /// The pulses of a restarted node count for the groups of its earlier start.
    PulseIgnoresBoot,
    /// The pulses of a core that waits for its disk are repeated.
    PulseDuringDiskStall,
    /// A leader whose heartbeats are suspended serves linearizable reads without a read index.
    PulseConfirmsRead,
    /// A leader suspends its heartbeats although a running follower lacks entries.
    RestWithFollowerBehind,
    /// A leader rests beyond the next expiry.
    RestPastExpiry,
    /// A watcher that changes its zone skips a write.
    MoveSkipsWrite,
    /// A watcher that changes its zone receives a write again.
    MoveRepeatsWrite,
    /// A successor omits an entry of the history that it inherits.
    SplitDropsEntry,
    /// A watcher that continues in a successor receives writes again.
    SplitRepeatsWrite,
    /// A watcher keeps the states of a zone that was behind.
    MoveKeepsStaleState,
    /// A watcher keeps the states from before a change of the conflict policy.
    PolicyKeepsStaleState,
    /// A retirement discards the history.
    RetirementDropsHistory,
    /// The first written key of a transaction determines its anchor.
    AnchorByFirstKey,
    /// A leader rejects a retried write without checking whether it has applied it.
    RejectWithoutOpIdCheck,
    /// A former leader reports that no time is left on any lease.
    LeaseHandoverWithoutTime,
    /// The bounds of an increment are compared with the value before it.
    BoundsIgnoreIncrement,
    /// An erasure does not wait until the Raft logs are compacted.
    ErasureSkipsLogs,
    /// Of a key's siblings, only the last-writer-wins winner is indexed.
    IndexOnlyWinner,
    /// A query returns the key of every index entry without checking it.
    IndexTrustsEntries,
    /// A map keeps its index entries after a clear.
    IndexIgnoresClears,
    /// A write deletes index entries although a surviving sibling is unreadable.
    IndexDeletesDespiteDamage,
    /// Writes do not maintain an unfinished index.
    IndexBuildIgnoresWrites,
    /// An unfinished index serves queries.
    IndexServesUnfinished,
    /// A shard takes its indexes from an older catalog.
    IndexFollowsStaleCatalog,
    /// A bulk load adds no index entries.
    IndexOmitsLoads,
    /// A query in a view misses the transactions that were resolved after the view was opened.
    IndexOmitsOverlay,
}

impl InjectedBug {
    /// Returns the set of on/off flags through which bugs are injected into a node, with only this
    /// bug enabled.
    #[expect(clippy::too_many_lines, reason = "one arm for each bug")]
    pub fn switches(self) -> InjectedBugs {
        let mut bugs = InjectedBugs::default();
        let bug = match self {
            Self::LoseSibling => &mut bugs.lose_sibling_in_merge,
            Self::AckBeforeDurable => &mut bugs.reply_before_durable,
            Self::ForgetOpIds => &mut bugs.forget_op_ids_at_restart,
            Self::SkipRangeValidation => &mut bugs.skip_range_validation,
            Self::DecideBeforeDurable => &mut bugs.decide_before_durable,
            Self::ForgetLocks => &mut bugs.forget_locks_at_restart,
            Self::ReadThroughPrepared => &mut bugs.read_through_prepared,
            Self::EarlyCarrier => &mut bugs.early_carrier,
            Self::SessionIgnoresAShard => &mut bugs.session_ignores_a_shard,
            Self::AgeIgnoresAZone => &mut bugs.staleness_ignores_a_zone,
            Self::CommitInOneZone => &mut bugs.commit_in_one_zone,
            Self::MirrorSwapEarly => &mut bugs.mirror_swap_early,
            Self::DeposedHomeServes => &mut bugs.deposed_home_serves,
            Self::MoveBeforeFinal => &mut bugs.move_before_final,
            Self::UnsealInRound => &mut bugs.unseal_in_round,
            Self::ReadyBeforeHandover => &mut bugs.ready_before_handover,
            Self::AdoptStaleRound => &mut bugs.adopt_stale_round,
            Self::RiseWithoutAll => &mut bugs.raise_level_early,
            Self::AlikeByLength => &mut bugs.dedup_by_length,
            Self::StampsByWallClock => &mut bugs.stamps_by_wall_clock,
            Self::OldReadingsCount => &mut bugs.keep_old_clock_samples,
            Self::EraseBeforeLeft => &mut bugs.erase_before_removal,
            Self::ReuseReplicaIds => &mut bugs.reuse_replica_ids,
            Self::CountLearners => &mut bugs.count_learners,
            Self::MirrorMovesEmpty => &mut bugs.mirror_moves_empty,
            Self::MirrorSkipsChanges => &mut bugs.mirror_skips_changes,
            Self::DeadAsDraining => &mut bugs.dead_as_draining,
            Self::DeadDuringPartition => &mut bugs.dead_during_partition,
            Self::RepairWithoutQuorum => &mut bugs.repair_without_quorum,
            Self::EraseRetainedCopies => &mut bugs.erase_retained_copies,
            Self::UnfilledReplicaServes => &mut bugs.unfilled_replica_serves,
            Self::VoteAfterLostTail => &mut bugs.vote_after_lost_tail,
            Self::IgnoreSyncMark => &mut bugs.ignore_sync_mark,
            Self::PublishAfterLostShard => &mut bugs.publish_after_lost_shard,
            Self::EraseBeforeSnapshot => &mut bugs.erase_before_snapshot,
            Self::OmitLastDifference => &mut bugs.omit_last_difference,
            Self::LoadBeforeSync => &mut bugs.load_before_sync,
            Self::OpenBeforeLoadFinishes => &mut bugs.open_before_load_finishes,
            Self::ResumeCopyFromOtherView => &mut bugs.resume_copy_from_other_view,
            Self::LoadSkipsTotals => &mut bugs.load_skips_totals,
            Self::CopyKeepsForeignKeys => &mut bugs.copy_keeps_foreign_keys,
            Self::OpIdFilterDropsTransactions => &mut bugs.op_id_filter_drops_transactions,
            Self::RebuildTwoAtOnce => &mut bugs.rebuild_two_at_once,
            Self::CheckAtWrongIndex => &mut bugs.check_at_wrong_index,
            Self::ParentMergesFromChild => &mut bugs.parent_merges_from_child,
            Self::SplitFieldsByName => &mut bugs.split_fields_by_name,
            Self::SplitIgnoresTag => &mut bugs.split_ignores_tag,
            Self::AckAnchorOnly => &mut bugs.ack_anchor_only,
            Self::AckBeforeResolve => &mut bugs.ack_before_resolve,
            Self::ReadyOnWrongParent => &mut bugs.ready_on_wrong_parent,
            Self::FoundAnewEarly => &mut bugs.recreate_group_early,
            Self::CopiesByPlan => &mut bugs.report_planned_replicas,
            Self::NoDetours => &mut bugs.no_relays,
            Self::OldDiskServes => &mut bugs.old_disk_serves,
            Self::ForgetGoneKeys => &mut bugs.skip_deletion_log,
            Self::ForgetUsers => &mut bugs.forget_users,
            Self::ForgetExpiredEarly => &mut bugs.forget_expired_early,
            Self::CountsByMaximum => &mut bugs.counters_use_maximum,
            Self::RecountRetries => &mut bugs.recount_retries,
            Self::ResetsForget => &mut bugs.resets_forget,
            Self::EndedLivesOn => &mut bugs.writes_see_expired,
            Self::LosersByAge => &mut bugs.retain_losers_by_write_time,
            Self::LendForgotten => &mut bugs.regrant_lost_leases,
            Self::RedoForgotten => &mut bugs.reapply_lost_ops,
            Self::RejectWithoutOpIdCheck => &mut bugs.reject_without_op_id_check,
            Self::LeaseHandoverWithoutTime => &mut bugs.lease_handover_without_time,
            Self::BoundsIgnoreIncrement => &mut bugs.bounds_ignore_increment,
            Self::ErasureSkipsLogs => &mut bugs.erasure_skips_logs,
            Self::IndexOnlyWinner => &mut bugs.indexes.only_winner,
            Self::IndexTrustsEntries => &mut bugs.indexes.unchecked_candidates,
            Self::IndexIgnoresClears => &mut bugs.indexes.ignore_clears,
            Self::IndexDeletesDespiteDamage => &mut bugs.indexes.delete_despite_damage,
            Self::IndexBuildIgnoresWrites => &mut bugs.indexes.ignore_writes_in_build,
            Self::IndexServesUnfinished => &mut bugs.indexes.serve_unfinished,
            Self::IndexFollowsStaleCatalog => &mut bugs.indexes.follow_stale_catalog,
            Self::IndexOmitsLoads => &mut bugs.indexes.load_omits_entries,
            Self::IndexOmitsOverlay => &mut bugs.indexes.overlay_omits_entries,
            Self::EndsStayHere => &mut bugs.counter_ttl_stays_local,
            Self::HeedRetired => &mut bugs.accept_retired_zone,
            Self::RetireWithoutComparing => &mut bugs.retire_skips_anti_entropy,
            Self::RecordBeforeValue => &mut bugs.record_before_value,
            Self::CollectWhatIsNamed => &mut bugs.collect_referenced_values,
            Self::StoreStandIns => &mut bugs.store_stand_ins,
            Self::JoinDropsParts => &mut bugs.anti_entropy_drops_subkeys,
            Self::DeletesUnseen => &mut bugs.delete_concurrent_fields,
            Self::CompareInSilence => &mut bugs.anti_entropy_skips_invalidation,
            Self::ReportBeforeFsync => &mut bugs.fast_path.report_before_fsync,
            Self::ReportOfOldTerm => &mut bugs.fast_path.report_of_old_term,
            Self::ReadIndexAtCommit => &mut bugs.fast_path.read_index_at_commit,
            Self::CommitAcrossConfChange => &mut bugs.fast_path.commit_across_conf_change,
            Self::ViewPinsEarly => &mut bugs.fast_path.view_pins_early,
            Self::ViewWithoutFence => &mut bugs.fast_path.view_without_fence,
            Self::FenceLeaksCommit => &mut bugs.fast_path.fence_leaks_commit,
            Self::PollIgnoresOwnLog => &mut bugs.fast_path.poll_ignores_own_log,
            Self::ReadJoinsRunningPoll => &mut bugs.fast_path.read_joins_running_poll,
            Self::PollIdReused => &mut bugs.fast_path.poll_id_reused,
            Self::PollSurvivesConfChange => &mut bugs.fast_path.poll_survives_conf_change,
            Self::LeaseIgnoresPending => &mut bugs.fast_path.lease_ignores_pending,
            Self::PromiseEndsWithTerm => &mut bugs.fast_path.promise_ends_with_term,
            Self::PromiseLostInRestart => &mut bugs.fast_path.promise_lost_in_restart,
            Self::LeaseWithoutFloor => &mut bugs.fast_path.lease_without_floor,
            Self::LeaseTimedFromReply => &mut bugs.fast_path.lease_timed_from_reply,
            Self::LeaseWithoutMargin => &mut bugs.fast_path.lease_without_margin,
            Self::FollowerIgnoresHolders => &mut bugs.fast_path.follower_ignores_holders,
            Self::FollowerAnswersLocked => &mut bugs.fast_path.follower_answers_locked,
            Self::ReadPastSeal => &mut bugs.fast_path.read_past_seal,
            Self::PrepareTouchesNothing => &mut bugs.fast_path.prepare_touches_nothing,
            Self::FollowerJudgesExpiry => &mut bugs.fast_path.follower_judges_expiry,
            Self::ShareLinkQueue => &mut bugs.share_link_queue,
            Self::IgnoreLinkDelays => &mut bugs.ignore_link_delays,
            Self::RecoverDropsTail => &mut bugs.recovery.drops_tail,
            Self::RecoverWithoutFence => &mut bugs.recovery.without_fence,
            Self::RecoverReusesIds => &mut bugs.recovery.reuses_ids,
            Self::WitnessServes => &mut bugs.witness.serves,
            Self::WitnessStarves => &mut bugs.witness.starves,
            Self::WitnessDropsEarly => &mut bugs.witness.drops_early,
            Self::ClearDeletesUnseen => &mut bugs.clear_deletes_unseen,
            Self::IndexSkipsReadded => &mut bugs.index_skips_readded,
            Self::PopRetryForgets => &mut bugs.pop_retry_forgets,
            Self::RetryReadsCounter => &mut bugs.retry_reads_counter,
            Self::HandoverDropsResults => &mut bugs.handover_drops_results,
            Self::PushesShareNames => &mut bugs.pushes_share_names,
            Self::ScoresShareTotals => &mut bugs.scores_share_totals,
            Self::WakeResetsElectionTimer => &mut bugs.rest.wake_resets_election_timer,
            Self::PulseIgnoresBoot => &mut bugs.rest.pulse_ignores_boot,
            Self::PulseDuringDiskStall => &mut bugs.rest.pulse_during_disk_stall,
            Self::PulseConfirmsRead => &mut bugs.rest.pulse_confirms_read,
            Self::RestWithFollowerBehind => &mut bugs.rest.with_follower_behind,
            Self::RestPastExpiry => &mut bugs.rest.past_expiry,
            Self::MoveKeepsStaleState => &mut bugs.feed.move_keeps_stale_state,
            Self::PolicyKeepsStaleState => &mut bugs.feed.policy_keeps_stale_state,
            Self::RetirementDropsHistory => &mut bugs.feed.retirement_drops_history,
            Self::AnchorByFirstKey => &mut bugs.feed.anchor_by_first_key,
            Self::MoveSkipsWrite => &mut bugs.feed.move_skips_write,
            Self::MoveRepeatsWrite => &mut bugs.feed.move_repeats_write,
            Self::SplitDropsEntry => &mut bugs.feed.split_drops_entry,
            Self::SplitRepeatsWrite => &mut bugs.feed.split_repeats_write,
        };
        *bug = BugSwitch::ON;
        bugs
    }

    /// Returns the single bug that the injection flags in `switches` enable, if any.
    pub fn from_switches(switches: InjectedBugs) -> Option<Self> {
        let all = Self::value_variants().iter().copied();
        all.into_iter().find(|bug| bug.switches() == switches)
    }

    /// Returns the name of the bug on the command line.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_is_identified_from_its_core_switches() {
        for bug in InjectedBug::value_variants() {
            assert_eq!(InjectedBug::from_switches(bug.switches()), Some(*bug));
        }
        assert_eq!(InjectedBug::from_switches(InjectedBugs::default()), None);
    }
}
