//! Combines the zones' responses to a `zones(n)` read into one result, by the rules that
//! `multi_zone` describes.

use std::collections::BTreeMap;

use meridian_causal::{Dot, SiblingSet, VersionVector, ZoneId};

use crate::api::internal_requests::InternalResponse;
use crate::api::read_levels::{AnnotatedRead, ZoneKeyState};
use crate::api::request::{ReadResult, Response};
use crate::ids::NodeId;

/// The state of the key in each zone that has responded.
pub(super) type ZoneResponses = BTreeMap<ZoneId, ZoneKeyState>;

/// Extracts the state of the key from a zone's response.
pub(super) fn extract_key_state(response: Response) -> Option<ZoneKeyState> {
    if let Response::Internal(inner) = response {
        let InternalResponse::ZoneKeyState(state) = *inner else {
            return None;
        };
        return Some(*state);
    }
    let Response::Read(result) = response else {
        return None;
    };
    let ReadResult::Annotated(combined) = result else {
        return ZoneKeyState::from_mirror(result);
    };
    let ReadResult::Key(set) = combined.result else {
        return None;
    };
    Some(ZoneKeyState::from_home(set, combined.seen))
}

fn latest_response(responses: &ZoneResponses) -> Option<&ZoneKeyState> {
    responses.values().max_by_key(|state| state.rank)
}

/// Returns the version vector of the responses that make up the result: that of the latest response
/// if all zones follow one log, and otherwise the join of all.
pub(super) fn combined_vector(responses: &ZoneResponses, single_log: bool) -> VersionVector {
    if single_log {
        return latest_response(responses)
            .map_or_else(VersionVector::new, |state| state.seen.clone());
    }
    let mut seen = VersionVector::new();
    for state in responses.values() {
        seen.join(&state.seen);
    }
    seen
}

/// Combines the zones' responses into one result. If all zones follow one log, the latest response
/// is used. Otherwise all responses are joined.
pub(super) fn combine_responses(
    responses: ZoneResponses,
    single_log: bool,
    by: NodeId,
) -> AnnotatedRead {
    let set = if single_log {
        latest_response(&responses).map_or_else(SiblingSet::new, |latest| latest.set.clone())
    } else {
        join_responses(&responses, &ZoneResponses::new())
    };
    annotate(set, &responses, single_log, by)
}

/// Joins the zones' states of a key, without the map fields that any of the zones has superseded.
/// `expiries` are the responses of the second round, if there was one.
pub(super) fn join_responses(responses: &ZoneResponses, expiries: &ZoneResponses) -> SiblingSet {
    // A zone without a map may only be hiding expired fields, whose TTL another zone has extended.
    let proves_deletions = |zone: &ZoneId, state: &ZoneKeyState| {
        let has_no_ttl =
            |expiry: &ZoneKeyState| !expiry.set.has_live() && expiry.set.expiry_cutoff_ms() == 0;
        let mut maps = responses.values().filter_map(|other| other.set.map());
        state.set.map().is_some()
            || expiries.get(zone).is_some_and(has_no_ttl)
            || maps.all(|map| state.seen.includes(map.context().vector()))
    };

    let mut joined = SiblingSet::new();
    for (zone, state) in responses {
        let others = responses
            .iter()
            .filter(|(other, theirs)| *other != zone && proves_deletions(other, theirs));
        joined.merge(&others.fold(state.set.clone(), |set, (_, other)| {
            set.without_superseded_fields(&other.set, &other.seen)
        }));
    }
    joined
}

/// Joins the zones' states of the record that stores a map's TTL.
pub(super) fn join_expiries(responses: &ZoneResponses) -> SiblingSet {
    let (mut joined, mut seen) = (SiblingSet::new(), VersionVector::new());
    for state in responses.values() {
        joined.join_at(&state.set, &seen, &state.seen);
        seen.join(&state.seen);
    }
    joined
}

/// Adds to `set`, the result of `responses`, the zones that have each of its siblings.
pub(super) fn annotate(
    set: SiblingSet,
    responses: &ZoneResponses,
    single_log: bool,
    by: NodeId,
) -> AnnotatedRead {
    let seen = combined_vector(responses, single_log);
    let zones_with = |dot: Dot| {
        let has_dot = |state: &ZoneKeyState| {
            state
                .set
                .siblings()
                .iter()
                .any(|sibling| sibling.dot == dot)
        };
        let zones = responses.iter().filter(|(_, state)| has_dot(state));
        zones.map(|(zone, _)| *zone).collect()
    };
    let dots = set.siblings().iter().map(|sibling| sibling.dot);
    let mirrors = responses
        .iter()
        .filter_map(|(zone, state)| Some((*zone, state.mirror?)));
    AnnotatedRead {
        served_by: by,
        seen,
        age_ms: None,
        zones: responses.keys().copied().collect(),
        sibling_zones: dots.map(|dot| (dot, zones_with(dot))).collect(),
        mirrors: mirrors.collect(),
        result: ReadResult::Key(set),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use meridian_causal::{CausalContext, Content, Hlc, Incarnation, Sibling};

    fn write_in_zone(set: &mut SiblingSet, zone: u16, replaced: &CausalContext) -> Dot {
        let dot = Dot::new(Incarnation::new(ZoneId(zone), 1), 1);
        let sibling = Sibling {
            dot,
            content: Content::Value(Bytes::from_static(b"v")),
            written_at: Hlc::default(),
            expires_at_ms: None,
            op_id: None,
            transaction: None,
            ttl_change: None,
        };
        set.apply(sibling, replaced, &VersionVector::new());
        dot
    }

    fn zone_responses(sets: Vec<SiblingSet>) -> ZoneResponses {
        let state = (1..).zip(sets).map(|(rank, set)| ZoneKeyState {
            rank,
            set,
            seen: VersionVector::new(),
            mirror: None,
        });
        (1..).map(ZoneId).zip(state).collect()
    }

    #[test]
    fn result_lists_the_zones_that_have_each_sibling() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = write_in_zone(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let b = write_in_zone(&mut two, 2, &CausalContext::new());
        let combined = combine_responses(zone_responses(vec![one, two]), false, NodeId(1));
        let (first, second) = (ZoneId(1), ZoneId(2));
        assert_eq!(
            combined.sibling_zones,
            vec![(a, vec![first, second]), (b, vec![second])]
        );
    }

    #[test]
    fn version_superseded_in_one_zone_does_not_reappear() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = write_in_zone(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let b = write_in_zone(&mut two, 2, &CausalContext::from_dot(a));
        let combined = combine_responses(zone_responses(vec![one, two]), false, NodeId(1));
        assert_eq!(combined.sibling_zones, vec![(b, vec![ZoneId(2)])]);
    }

    #[test]
    fn with_a_single_log_the_latest_response_wins_and_dropped_versions_stay_dropped() {
        let (mut one, mut two) = (SiblingSet::new(), SiblingSet::new());
        let a = write_in_zone(&mut one, 1, &CausalContext::new());
        two.merge(&one);
        let combined = combine_responses(
            zone_responses(vec![SiblingSet::new(), two]),
            true,
            NodeId(1),
        );
        assert_eq!(
            combined.sibling_zones,
            vec![(a, vec![ZoneId(2)])],
            "it came later"
        );
        let combined = combine_responses(
            zone_responses(vec![one, SiblingSet::new()]),
            true,
            NodeId(1),
        );
        assert_eq!(combined.sibling_zones, vec![], "it has gone since");
        assert_eq!(combined.zones, vec![ZoneId(1), ZoneId(2)]);
    }

    #[test]
    fn result_has_the_stamp_of_each_mirror_and_prefers_the_home_zone() {
        let stamp = crate::api::mirror::MirrorReadInfo {
            generation: 4,
            view: 9,
            cut_ms: u64::MAX - 1,
            age_ms: 5,
        };
        let mut old = SiblingSet::new();
        let a = write_in_zone(&mut old, 1, &CausalContext::new());
        let mut new = old.clone();
        new.merge(&old);
        let mirrored = ReadResult::Mirrored(Box::new(ReadResult::Key(old)), stamp);
        let mirror = extract_key_state(Response::Read(mirrored)).unwrap();
        let home = ZoneKeyState::from_home(SiblingSet::new(), VersionVector::new());
        let found = ZoneResponses::from([(ZoneId(1), home), (ZoneId(2), mirror.clone())]);
        let combined = combine_responses(found, true, NodeId(1));
        assert_eq!(combined.sibling_zones, vec![]);
        assert_eq!(combined.mirrors, vec![(ZoneId(2), stamp)]);
        let combined =
            combine_responses(ZoneResponses::from([(ZoneId(2), mirror)]), true, NodeId(1));
        assert_eq!(combined.sibling_zones, vec![(a, vec![ZoneId(2)])]);
        assert!(extract_key_state(Response::ViewClosed).is_none());
    }
}
