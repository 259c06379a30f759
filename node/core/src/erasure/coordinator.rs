//! Decides the stage of each round of an erasure from the nodes' surveys, and when to give up.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::survey::{NodeSurvey, ShardSurvey};
use crate::config::InjectedBugs;
use crate::ids::{GroupId, NodeId, ShardId};
use crate::limits::{ERASURE_STALL_MS, ERASURE_WRITTEN_ROUNDS_MAX};
use crate::time::Now;

/// The work of a round. The module's documentation describes the stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ErasureStage {
    /// Deletes the keys.
    Keys,
    /// Removes the records that outlive them.
    History,
    /// Compacts the Raft logs.
    Logs,
    /// Purges the files. The round has no surveys.
    Files,
    /// Confirms that no trace has appeared meanwhile.
    Check,
    /// The erasure has succeeded.
    Done,
}

/// The reason why an erasure does not finish by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureFailure {
    /// Clients keep writing keys with the prefix.
    StillWritten,
    /// The nodes in [`Erasure::waits_for`] make no progress.
    Stalled,
}

/// The state of one erasure between its rounds.
#[derive(Debug)]
pub struct Erasure {
    /// The stage of the next round.
    pub stage: ErasureStage,
    /// The most live keys that a round has found.
    pub keys: u64,
    /// The number of records, on all nodes, that the last round has found.
    pub records: u64,
    /// The nodes that have kept the last round from ending its stage.
    pub waits_for: Vec<NodeId>,
    /// Whether the last round has found an alter or a retained copy.
    pub has_other_copies: bool,
    /// The first barrier of each group since the last trace was found.
    barriers: BTreeMap<GroupId, u64>,
    /// The time of the newest write to the prefix, and the number of rounds that have found a newer one.
    written: (u64, u32),
    /// For each stage, the fewest live keys, records and unfinished nodes that a round has found.
    fewest: BTreeMap<ErasureStage, [u64; 3]>,
    stalls_at_ns: u64,
    injected_bugs: InjectedBugs,
}

impl Erasure {
    /// Starts an erasure.
    pub const fn new(now: Now, injected_bugs: InjectedBugs) -> Self {
        Self {
            stage: ErasureStage::Keys,
            keys: 0,
            records: 0,
            waits_for: Vec::new(),
            has_other_copies: false,
            barriers: BTreeMap::new(),
            written: (now.wall_ms, 0),
            fewest: BTreeMap::new(),
            stalls_at_ns: now.after_ms(ERASURE_STALL_MS),
            injected_bugs,
        }
    }

    /// Ends a round, given the survey of every node of the cluster. After a failure, further rounds are still safe.
    pub fn end_round(
        &mut self,
        now: Now,
        surveys: &BTreeMap<NodeId, NodeSurvey>,
    ) -> Result<(), ErasureFailure> {
        let shards = || surveys.values().flat_map(|survey| survey.shards.values());
        let (ended, live_keys) = (self.stage, count_live_keys(surveys));
        self.keys = self.keys.max(live_keys);
        self.records = shards()
            .map(|shard| shard.key_records + shard.other_records)
            .sum();
        self.has_other_copies = surveys.values().any(|survey| survey.has_other_copies);

        let has_keys = self.has_other_copies || shards().any(|shard| shard.key_records > 0);
        if has_keys || self.records > 0 {
            self.barriers.clear();
            self.waits_for = nodes_where(surveys, |survey| {
                survey.has_other_copies || !survey.shards.values().all(ShardSurvey::is_clean)
            });
            self.stage = if has_keys {
                ErasureStage::Keys
            } else {
                ErasureStage::History
            };
        } else {
            self.stage = self.after_clean_round(surveys);
        }

        let written_ms = shards().map(|shard| shard.written_ms).max().unwrap_or(0);
        if written_ms > self.written.0 {
            self.written = (written_ms, self.written.1 + 1);
        }
        if self.written.1 >= ERASURE_WRITTEN_ROUNDS_MAX {
            return Err(ErasureFailure::StillWritten);
        }
        self.check_progress(now, ended, live_keys)
    }

    fn after_clean_round(&mut self, surveys: &BTreeMap<NodeId, NodeSurvey>) -> ErasureStage {
        self.waits_for.clear();
        match self.stage {
            ErasureStage::Keys => ErasureStage::History,
            ErasureStage::History if self.injected_bugs.erasure_skips_logs.is_on() => {
                ErasureStage::Done
            }
            ErasureStage::History => ErasureStage::Logs,
            ErasureStage::Files => ErasureStage::Check,
            ErasureStage::Logs | ErasureStage::Check | ErasureStage::Done => {
                for (group, log) in surveys.values().flat_map(|survey| &survey.logs) {
                    if let Some(index) = log.barrier {
                        // A group whose disk was rolled back reuses its indexes.
                        let first = self.barriers.entry(*group).or_insert(index);
                        *first = index.min(*first);
                    }
                }
                self.waits_for = nodes_where(surveys, |survey| !self.has_compacted(survey));

                match (self.waits_for.is_empty(), self.stage) {
                    (false, _) => ErasureStage::Logs,
                    (true, ErasureStage::Logs) => ErasureStage::Files,
                    (true, _) => ErasureStage::Done,
                }
            }
        }
    }

    fn has_compacted(&self, survey: &NodeSurvey) -> bool {
        survey.logs.iter().all(|(group, log)| {
            self.barriers
                .get(group)
                .is_some_and(|barrier| log.compacted >= *barrier)
        })
    }

    fn check_progress(
        &mut self,
        now: Now,
        ended: ErasureStage,
        live_keys: u64,
    ) -> Result<(), ErasureFailure> {
        let found = [live_keys, self.records, self.waits_for.len() as u64];
        let fewest = self.fewest.entry(ended).or_insert([u64::MAX; 3]);
        for (fewest, found) in fewest.iter_mut().zip(found) {
            // A purge takes as long as the size of the data requires.
            if found < *fewest || ended == ErasureStage::Files {
                *fewest = found;
                self.stalls_at_ns = now.after_ms(ERASURE_STALL_MS);
            }
        }

        if now.mono_ns > self.stalls_at_ns && self.stage < ErasureStage::Files {
            return Err(ErasureFailure::Stalled);
        }
        Ok(())
    }
}

/// Counts each shard in the replica that has the most live keys. The others have received some of the deletes.
fn count_live_keys(surveys: &BTreeMap<NodeId, NodeSurvey>) -> u64 {
    let mut keys = BTreeMap::<ShardId, u64>::new();
    for (shard, found) in surveys.values().flat_map(|survey| &survey.shards) {
        let most = keys.entry(*shard).or_default();
        *most = found.live_keys.max(*most);
    }
    keys.values().sum()
}

fn nodes_where(
    surveys: &BTreeMap<NodeId, NodeSurvey>,
    matches: impl Fn(&NodeSurvey) -> bool,
) -> Vec<NodeId> {
    let found = surveys.iter().filter(|(_, survey)| matches(survey));
    found.map(|(node, _)| *node).collect()
}

#[cfg(test)]
mod tests {
    use super::ErasureStage::{Check, Done, Files, History, Keys, Logs};
    use super::*;
    use crate::erasure::ReplicaLog;
    use crate::time::MS;

    fn at(ms: u64) -> Now {
        Now {
            mono_ns: ms * MS,
            wall_ms: ms,
        }
    }

    fn round(
        erasure: &mut Erasure,
        ms: u64,
        change: impl Fn(&mut ShardSurvey),
        compacted: u64,
    ) -> Result<ErasureStage, ErasureFailure> {
        let mut shard = ShardSurvey::default();
        change(&mut shard);
        let barrier = (erasure.stage == Logs).then_some(ms);
        let survey = NodeSurvey {
            has_other_copies: false,
            shards: [(ShardId(0), shard)].into(),
            logs: [(GroupId::default(), ReplicaLog { compacted, barrier })].into(),
        };
        erasure.end_round(at(ms), &[(NodeId(1), survey)].into())?;
        Ok(erasure.stage)
    }

    #[test]
    fn files_are_purged_only_after_the_logs_have_passed_the_first_barrier() {
        let mut erasure = Erasure::new(at(0), InjectedBugs::default());
        let rounds = [(1, 0), (2, 0), (3, 0), (4, 2), (5, 3), (6, 3), (7, 3)];
        let stages =
            rounds.map(|(ms, compacted)| round(&mut erasure, ms, |_| {}, compacted).unwrap());
        assert_eq!(stages, [History, Logs, Logs, Logs, Files, Check, Done]);
    }

    #[test]
    fn trace_after_the_purge_needs_another_barrier_and_purge() {
        let mut erasure = Erasure::new(at(0), InjectedBugs::default());
        for ms in 1..=4 {
            round(&mut erasure, ms, |_| {}, 3).unwrap();
        }
        assert_eq!(erasure.stage, Check);

        assert_eq!(
            round(&mut erasure, 5, |shard| shard.other_records = 1, 3),
            Ok(History)
        );
        assert_eq!(
            round(&mut erasure, 6, |shard| shard.key_records = 1, 3),
            Ok(Keys)
        );
        let stages = [7, 8, 9].map(|ms| round(&mut erasure, ms, |_| {}, 3).unwrap());
        assert_eq!(stages, [History, Logs, Logs]);
    }

    #[test]
    fn erasure_gives_up_on_new_writes_and_on_records_that_stay() {
        let failure = |is_written: bool| {
            let mut erasure = Erasure::new(at(0), InjectedBugs::default());
            let failed = (1..200).find_map(|second| {
                let ms = second * 1_000;
                let found = |shard: &mut ShardSurvey| {
                    (shard.key_records, shard.written_ms) = (1, ms * u64::from(is_written));
                };
                round(&mut erasure, ms, found, 0).err()
            });
            (failed, erasure.waits_for)
        };
        assert_eq!(failure(true).0, Some(ErasureFailure::StillWritten));
        assert_eq!(
            failure(false),
            (Some(ErasureFailure::Stalled), vec![NodeId(1)])
        );
    }
}
