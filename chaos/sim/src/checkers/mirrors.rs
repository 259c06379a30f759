//! Checks that a read-only mirror returns exactly one complete cut of the home zone's data
//! (invariant 6).
//!
//! Each response from a mirror names the id of its view and the mirror's generation. The response
//! is compared with the past states of the Raft groups that `cut_history` records:
//!
//! * Each key in the response must have the state that the home zone's group had at the log index
//!   of that view, neither a later nor an earlier one.
//! * A scan page must contain all live keys in its range.
//! * A generation of a zone must always correspond to the same view.
//!
//! The data that a node returns is therefore always the cut that it claims to be. Freshness is not
//! checked.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::api::mirror::MirrorReadInfo;
use meridian_core::api::request::ReadResult;
use meridian_core::catalog::shard_of;
use meridian_core::catalog::zone_copies::FallbackSource;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::cut_history::CutHistory;
use crate::history::ClientAction;
use crate::keyspace_history::PromotedKeyspace;
use crate::violation::{CheckerResult, Violation};

/// Identifies a mirror's generation by keyspace, zone and generation number.
type MirrorGenerationId = (KeyspaceId, usize, u64);

/// Checks mirror responses against the home zone's snapshots, and that each of a mirror's
/// generations always refers to the same snapshot.
#[derive(Debug, Default)]
pub(super) struct MirrorChecker {
    views: BTreeMap<MirrorGenerationId, u64>,
    /// The number of mirror responses checked.
    pub(super) checked: u64,
    /// The mirrors' generations that the checked responses came from.
    pub(super) generations: BTreeSet<MirrorGenerationId>,
}

/// Checks that a keyspace created by promoting a mirror contains exactly the snapshot that the
/// mirror was serving.
pub(super) fn check_promoted(
    cuts: &CutHistory,
    now: u64,
    shards: u16,
    promoted: &PromotedKeyspace,
) -> CheckerResult {
    if let Some(source) = &promoted.retained {
        return check_promoted_copy(cuts, now, shards, promoted.keyspace, source);
    }

    let view = promoted.point.view;
    for shard in (0..shards).map(ShardId) {
        let mismatch = cuts.mismatch_at_view(promoted.predecessor, shard, view, |source| {
            source.state_mismatch(&cuts.live_keys(promoted.keyspace, shard))
        });
        if let Some(mismatch) = mismatch {
            let message = format!(
                "a failover to a read-only mirror changed the data: the new keyspace {} should equal snapshot {view} of the old \
                 keyspace {}: {mismatch}",
                promoted.keyspace.0, promoted.predecessor.0
            );
            return Err(Violation::new("promotion", now, message));
        }
    }
    Ok(())
}

/// Checks that a keyspace that was created from a retained copy contains exactly that copy's state.
fn check_promoted_copy(
    cuts: &CutHistory,
    now: u64,
    shards: u16,
    promoted: KeyspaceId,
    source: &FallbackSource,
) -> CheckerResult {
    for (parent, chosen) in (0..).map(ShardId).zip(&source.shards) {
        let children = (parent.0..shards).step_by(source.shards.len());
        let keys = children
            .flat_map(|child| cuts.live_keys(promoted, ShardId(child)))
            .collect();
        let index = chosen.map_or(0, |(_, state)| state.index);

        if let Some(mismatch) =
            cuts.mismatch_at_index(source.copy, parent, index, |old| old.state_mismatch(&keys))
        {
            let message = format!(
                "the new keyspace {} should equal the retained copy of keyspace {}: {mismatch}",
                promoted.0, source.copy.0.0
            );
            return Err(Violation::new("promotion", now, message));
        }
    }
    Ok(())
}

/// A read that a mirror has served.
#[derive(Clone, Copy, Debug)]
pub struct MirrorRead<'a> {
    /// The simulated time at which the client received the response.
    pub now: u64,
    /// The highest cluster time that any node has had. The mirror may hide the versions that are due by then.
    pub cluster_time_ms: u64,
    /// The index of the mirror's zone.
    pub zone: usize,
    /// The keyspace that was read.
    pub keyspace: KeyspaceId,
    /// The client's request.
    pub action: &'a ClientAction,
    /// The mirror's response.
    pub response: &'a ReadResult,
    /// Identifies the snapshot, and the mirror's copy of it, from which the response was read.
    pub stamp: MirrorReadInfo,
}

impl MirrorChecker {
    /// Checks that a response from a read-only mirror matches the snapshot of the home zone that it
    /// claims to come from.
    pub(super) fn check_read(
        &mut self,
        cuts: &CutHistory,
        shards: u16,
        read: MirrorRead<'_>,
    ) -> CheckerResult {
        let MirrorRead {
            now,
            cluster_time_ms,
            zone,
            keyspace,
            action,
            response,
            stamp,
        } = read;
        self.checked += 1;
        let generation = (keyspace, zone, stamp.generation);
        self.generations.insert(generation);
        let first_view = *self.views.entry(generation).or_insert(stamp.view);
        if first_view != stamp.view {
            let message = format!(
                "the mirror in zone {} gave two different snapshots ({first_view} and {}) the same version number, {}",
                zone + 1,
                stamp.view,
                stamp.generation
            );
            return Err(Violation::new("mirrors", now, message));
        }
        let mismatch = match (action, response) {
            (
                ClientAction::Get { key, .. } | ClientAction::Visit { key, .. },
                ReadResult::Key(set),
            ) => {
                let shard = shard_of(key, shards);
                cuts.mismatch_at_view(keyspace, shard, stamp.view, |source| {
                    source.read_at(cluster_time_ms).key_mismatch(key, set)
                })
            }
            (ClientAction::Scan { shard, from, .. }, ReadResult::Page { keys, more }) => cuts
                .mismatch_at_view(keyspace, ShardId(*shard), stamp.view, |source| {
                    source
                        .read_at(cluster_time_ms)
                        .page_mismatch(from, keys, *more)
                }),
            (
                ClientAction::Get { .. }
                | ClientAction::Scan { .. }
                | ClientAction::Write { .. }
                | ClientAction::Visit { .. },
                _,
            ) => Some("the mirror's response is of the wrong type for the request".to_owned()),
        };
        match mismatch {
            None => Ok(()),
            Some(mismatch) => {
                let message = format!(
                    "the read-only mirror in zone {} returned wrong data: its version {} should equal snapshot {} of the source \
                     keyspace: {mismatch}; request: {action:?}",
                    zone + 1,
                    stamp.generation,
                    stamp.view
                );
                Err(Violation::new("mirrors", now, message))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use meridian_causal::{
        CausalContext, Content, Dot, Hlc, Incarnation, Sibling, SiblingSet, VersionVector,
    };
    use meridian_core::api::inputs_outputs::Observation;
    use meridian_core::api::live_versions::LiveVersions;
    use meridian_core::api::request::ReadLevel;
    use meridian_core::ids::GroupId;

    fn set(counter: u64) -> SiblingSet {
        let mut set = SiblingSet::new();
        let sibling = Sibling {
            dot: Dot::new(Incarnation::from_raw(7), counter),
            content: Content::Value(Bytes::from_static(b"v")),
            written_at: Hlc(1),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
            ttl_change: None,
        };
        set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        set
    }

    fn recorded_cuts() -> CutHistory {
        let mut cuts = CutHistory::default();
        let key = Bytes::from_static(b"k");
        for index in [3, 5] {
            cuts.observe(&Observation::Stored {
                group: GroupId::default(),
                index,
                live: LiveVersions::new(&key, &set(index)),
                key: key.clone(),
            });
        }
        cuts.observe(&Observation::Pinned {
            view: 9,
            group: GroupId::default(),
            index: 4,
        });
        cuts
    }

    fn check_response(
        mirrors: &mut MirrorChecker,
        response: &ReadResult,
        view: u64,
    ) -> CheckerResult {
        let level = ReadLevel::Eventual;
        let action = if matches!(response, ReadResult::Page { .. }) {
            ClientAction::Scan {
                shard: 0,
                from: Bytes::new(),
                level,
            }
        } else {
            ClientAction::Get {
                key: Bytes::from_static(b"k"),
                level,
            }
        };
        let stamp = MirrorReadInfo {
            generation: 1,
            view,
            cut_ms: 0,
            age_ms: 0,
        };
        let keyspace = GroupId::default().keyspace;
        mirrors.check_read(
            &recorded_cuts(),
            1,
            MirrorRead {
                now: 0,
                cluster_time_ms: 0,
                zone: 1,
                keyspace,
                action: &action,
                response,
                stamp,
            },
        )
    }

    #[test]
    fn mirror_must_return_the_state_of_a_key_at_the_cut() {
        assert!(check_response(&mut MirrorChecker::default(), &ReadResult::Key(set(3)), 9).is_ok());
        assert!(
            check_response(&mut MirrorChecker::default(), &ReadResult::Key(set(5)), 9).is_err()
        );
        assert!(
            check_response(
                &mut MirrorChecker::default(),
                &ReadResult::Key(SiblingSet::new()),
                9
            )
            .is_err()
        );
    }

    #[test]
    fn write_that_only_a_damaged_replica_applied_is_compared_by_its_dots() {
        let (mut cuts, key, group) = (recorded_cuts(), Bytes::from("k"), GroupId::default());
        cuts.observe(&Observation::Stored {
            group,
            index: 4,
            key: key.clone(),
            live: LiveVersions::without_values(&set(4)),
        });
        let matches = |counter| {
            cuts.mismatch_at_view(group.keyspace, group.shard, 9, |source| {
                source.key_mismatch(&key, &set(counter))
            })
            .is_none()
        };
        assert_eq!([3, 4, 5].map(matches), [false, true, false]);
    }

    #[test]
    fn page_that_omits_a_live_key_is_detected() {
        let page = |keys| ReadResult::Page { keys, more: false };
        let key = Bytes::from_static(b"k");
        assert!(
            check_response(&mut MirrorChecker::default(), &page(vec![(key, set(3))]), 9).is_ok()
        );
        assert!(check_response(&mut MirrorChecker::default(), &page(Vec::new()), 9).is_err());
    }

    #[test]
    fn two_cuts_with_the_same_generation_are_detected() {
        let mut mirrors = MirrorChecker::default();
        assert!(check_response(&mut mirrors, &ReadResult::Key(set(3)), 9).is_ok());
        assert!(check_response(&mut mirrors, &ReadResult::Key(set(3)), 8).is_err());
    }
}
