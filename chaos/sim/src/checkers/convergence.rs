//! Checks that zones that have replicated everything store identical siblings for every key, and
//! have equal shard digests (invariant 2). The same holds for the replicas within a zone.
//!
//! A key without a live version may be a tombstone on one replica and garbage-collected on another.
//! Both count as absent.

use bytes::Bytes;
use meridian_causal::SiblingSet;

use super::final_state::{FinalClusterState, ReplicaState};
use crate::history::format_set;
use crate::violation::{CheckerResult, Violation};

pub(super) fn check(state: &FinalClusterState) -> CheckerResult {
    let Some(first) = state.replicas.first() else {
        return Ok(());
    };
    for replica in &state.replicas {
        check_scan(replica, state.at_ns)?;
        check_pair(first, replica, state.at_ns)?;
    }
    Ok(())
}

/// Checks that a scan returns exactly the keys that a get finds.
fn check_scan(replica: &ReplicaState, at_ns: u64) -> CheckerResult {
    let found = replica
        .sets
        .iter()
        .filter(|(_, set)| set.has_live())
        .map(|(key, _)| key);
    if found.eq(replica.scanned.iter()) {
        return Ok(());
    }
    let differing: Vec<&Bytes> = replica
        .sets
        .iter()
        .filter(|(key, set)| set.has_live() != replica.scanned.binary_search(key).is_ok())
        .map(|(key, _)| key)
        .collect();
    Err(Violation::new(
        "convergence",
        at_ns,
        format!(
            "n{}: scan and get disagree on keys {differing:?}",
            replica.node + 1
        ),
    ))
}

fn check_pair(a: &ReplicaState, b: &ReplicaState, at_ns: u64) -> CheckerResult {
    for key in a.sets.keys().chain(b.sets.keys()) {
        let (ours, theirs) = (a.sets.get(key), b.sets.get(key));
        if !is_equivalent(ours, theirs) {
            let describe =
                |set: Option<&SiblingSet>| set.map_or_else(|| "nothing".to_string(), format_set);
            return Err(Violation::new(
                "convergence",
                at_ns,
                format!(
                    "replicas did not converge: key {key:?} is {} on n{} but {} on n{}",
                    describe(ours),
                    a.node + 1,
                    describe(theirs),
                    b.node + 1
                ),
            ));
        }
    }
    if a.digests == b.digests {
        return Ok(());
    }
    Err(Violation::new(
        "convergence",
        at_ns,
        format!(
            "replicas did not converge: the digests of n{} and n{} differ: {:?} {:?}",
            a.node + 1,
            b.node + 1,
            a.digests,
            b.digests
        ),
    ))
}

fn is_equivalent(a: Option<&SiblingSet>, b: Option<&SiblingSet>) -> bool {
    let visible = |set: Option<&SiblingSet>| {
        set.filter(|set| set.has_live())
            .map(|set| set.siblings().to_vec())
    };
    visible(a) == visible(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::{
        CausalContext, Content, Dot, Hlc, Incarnation, Sibling, VersionVector, ZoneId,
    };

    fn set(content: Content) -> SiblingSet {
        let dot = Dot::new(Incarnation::new(ZoneId(1), 1), 1);
        let sibling = Sibling {
            dot,
            content,
            written_at: Hlc::default(),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
            ttl_change: None,
        };
        let mut set = SiblingSet::new();
        set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        set
    }

    fn replica(node: usize, set: SiblingSet) -> ReplicaState {
        let key = Bytes::from_static(b"k");
        let scanned = if set.has_live() {
            vec![key.clone()]
        } else {
            Vec::new()
        };
        ReplicaState {
            node,
            zone: node,
            sets: [(key, set)].into(),
            scanned,
            digests: Vec::new(),
        }
    }

    fn check_sets(a: SiblingSet, b: SiblingSet) -> CheckerResult {
        check(&FinalClusterState {
            replicas: vec![replica(0, a), replica(1, b)],
            ..FinalClusterState::default()
        })
    }

    #[test]
    fn collected_tombstone_equals_a_stored_one() {
        assert!(check_sets(set(Content::Tombstone), SiblingSet::new()).is_ok());
    }

    #[test]
    fn value_missing_in_one_zone_is_detected() {
        let value = Content::Value(Bytes::from_static(b"v"));
        assert!(check_sets(set(value.clone()), set(value.clone())).is_ok());
        assert_eq!(
            check_sets(set(value), SiblingSet::new()).unwrap_err().check,
            "convergence"
        );
    }

    #[test]
    fn scan_that_omits_a_key_is_detected() {
        let mut one = replica(0, set(Content::Value(Bytes::from_static(b"v"))));
        one.scanned.clear();
        assert!(
            check(&FinalClusterState {
                replicas: vec![one],
                ..FinalClusterState::default()
            })
            .is_err()
        );
    }
}
