//! Tests of sets, sorted sets and lists.

use crdts::{CmRDT as _, CvRDT as _, Orswot};
use meridian_causal::{
    AddCondition, CollectionKind, ListEnd, Member, MemberAction, MemberChange, MemberOp,
    MemberRange, MemberResult, RangeBounds, Score,
};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::*;
use crate::api::field_selection::FieldSelection;
use crate::collections::{Draft, MemoryMembers, Writer, results_of_read};
use crate::limits::{LARGE_WRITE_BYTES_MAX, MAP_UPDATE_FIELDS_MAX, SMALL_UPDATE_FIELDS_MAX};
use CollectionKind::{List, Set, SortedSet};

fn member(name: &str, score: f64) -> Member {
    Member {
        value: bytes(name),
        score: Score::new(score).unwrap(),
    }
}

fn add(name: &str, score: f64) -> MemberAction {
    MemberAction::Add {
        members: vec![member(name, score)],
        condition: AddCondition::default(),
        counts_updates: false,
    }
}

fn increment(name: &str, amount: f64) -> MemberAction {
    MemberAction::Increment(member(name, amount), AddCondition::default())
}

fn push(end: ListEnd, elements: &[&str]) -> MemberAction {
    MemberAction::Push {
        end,
        elements: elements.iter().map(|element| bytes(element)).collect(),
        requires_list: false,
    }
}

fn change(kind: CollectionKind, actions: impl IntoIterator<Item = MemberAction>) -> Content {
    let ops = actions
        .into_iter()
        .map(|action| MemberOp { kind, action })
        .collect();
    Content::Members(Box::new(MemberChange { ops, renews: false }))
}

#[track_caller]
fn results(outcome: WriteOutcome) -> Vec<MemberResult> {
    let WriteOutcome::Written { results, .. } = outcome else {
        panic!("not written: {outcome:?}")
    };
    results
}

impl TestZone {
    fn run(&mut self, kind: CollectionKind, action: MemberAction) -> MemberResult {
        results(self.write("k", change(kind, [action]), WriteIntent::Blind)).remove(0)
    }

    fn dry_run(&self, ops: &[MemberOp]) -> Vec<MemberResult> {
        let selection = FieldSelection::Members(ops.to_vec());
        let (_, set) = LogicalKeyReader::as_logged(&self.engine, SHARD_PREFIX)
            .load_stamped(b"k", Some(&selection))
            .unwrap();
        results_of_read(&set, ops, self.meta().feature_level).unwrap()
    }

    fn indexed_members(&self, kind: CollectionKind) -> Vec<Member> {
        self.dry_run(&[MemberOp {
            kind,
            action: MemberAction::Read(MemberRange::ranks(0, -1)),
        }])
        .remove(0)
        .members
    }
}

fn two_zones() -> [TestZone; 2] {
    [TestZone::with_counters(1), TestZone::with_counters(2)]
}

fn draw_action(rng: &mut SmallRng, kind: CollectionKind) -> MemberAction {
    let name = format!(
        "{}{}",
        "m".repeat(if rng.random_bool(0.1) { 300 } else { 1 }),
        rng.random_range(0..300)
    );
    let (end, rank) = (
        [ListEnd::Front, ListEnd::Back][rng.random_range(0..2)],
        rng.random_range(-120..120),
    );
    let score = if kind == Set {
        0.0
    } else {
        f64::from(rng.random_range(-9..9))
    };
    let by_score = RangeBounds::Score(
        std::ops::Bound::Excluded(Score::new(score).unwrap()),
        std::ops::Bound::Unbounded,
    );
    let bounds = if kind == SortedSet && rng.random() {
        by_score
    } else {
        RangeBounds::Rank(rank, rng.random_range(-120..120))
    };
    let range = MemberRange {
        bounds,
        is_reversed: rng.random(),
        offset: rng.random_range(0..3),
        limit: rng.random_range(0..4),
    };
    match (rng.random_range(0..16), kind) {
        (0..2, _) => MemberAction::Read(range),
        (2, _) => MemberAction::RemoveRange(range),
        (3, Set) => MemberAction::PopRandom {
            count: 2,
            seed: rng.random(),
        },
        (3, _) => MemberAction::Pop(end, 2),
        (4, List) => MemberAction::RemoveEqual(bytes(&name), end, 2),
        (4, _) => MemberAction::Remove(vec![bytes(&name)]),
        (5, SortedSet) => MemberAction::Rank(bytes(&name), end),
        (6..9, SortedSet) => increment(&name, score),
        (_, List) => push(end, &[&name]),
        (_, Set | SortedSet) => add(&name, score),
    }
}

#[test]
fn indexed_collections_behave_like_those_in_memory() {
    for kind in CollectionKind::ALL {
        let (mut rng, mut zone) = (SmallRng::seed_from_u64(1), TestZone::with_counters(1));
        let mut model = Draft::new(MemoryMembers::default(), Writer::DRY_RUN);
        for _ in 0..80 {
            let actions: Vec<MemberAction> = (0..rng.random_range(1..12))
                .map(|_| draw_action(&mut rng, kind))
                .collect();
            let content = change(kind, actions);
            let ops = content.members().unwrap().ops.clone();
            let expected = model.run_all(&ops).unwrap();
            assert_eq!(zone.dry_run(&ops), expected, "{ops:?}");
            assert_eq!(
                results(zone.write("k", content, WriteIntent::Blind)),
                expected,
                "{ops:?}"
            );
        }
        zone.check();
        let whole: Vec<Member> = zone
            .load_with_map()
            .map()
            .unwrap()
            .members()
            .iter()
            .map(meridian_causal::StoredMember::to_member)
            .collect();
        assert!(whole.len() > crate::limits::INDEX_PAGE_ENTRIES_MAX);
        assert_eq!(zone.indexed_members(kind), whole);
    }
}

fn in_content_order(action: MemberAction) -> MemberAction {
    MemberAction::InContentOrder(Box::new(action))
}

/// Draws a member that shares its first 256 bytes with many others.
fn draw_long_name(rng: &mut SmallRng) -> String {
    let start = ["a", "b"][rng.random_range(0..2)].repeat(rng.random_range(255..258));
    format!("{start}{}", rng.random_range(0..20))
}

/// Draws an action that depends on the order, and returns it with the members of `model` that it selects.
fn draw_ordered_action(rng: &mut SmallRng, model: &[String]) -> (MemberAction, Vec<String>) {
    use std::ops::{Bound, RangeBounds as _};

    let (offset, limit) = (rng.random_range(0..30_u8), rng.random_range(1..5_u8));
    let bounds = [(); 2].map(|()| match (draw_long_name(rng), rng.random()) {
        (name, true) => Bound::Included(name),
        (name, false) => Bound::Excluded(name),
    });
    let (bounds, offset): ((Bound<String>, Bound<String>), _) = match rng.random_range(0..3) {
        0 => ((Bound::Unbounded, Bound::Unbounded), offset),
        _ => (bounds.into(), 0),
    };
    let is_reversed = rng.random();
    let mut selected: Vec<String> = model
        .iter()
        .filter(|name| bounds.contains(*name))
        .cloned()
        .collect();
    if is_reversed {
        selected.reverse();
    }

    let range = MemberRange {
        bounds: RangeBounds::Member(bounds.0.map(Bytes::from), bounds.1.map(Bytes::from)),
        is_reversed,
        offset: offset.into(),
        limit: limit.into(),
    };
    let action = if rng.random() {
        MemberAction::Read(range)
    } else {
        MemberAction::RemoveRange(range)
    };
    (
        action,
        selected
            .into_iter()
            .skip(offset.into())
            .take(limit.into())
            .collect(),
    )
}

#[test]
fn long_members_with_the_same_start_are_ordered_by_content() {
    let (mut rng, mut zone) = (SmallRng::seed_from_u64(1), TestZone::with_counters(1));
    let members = |names: &[String]| {
        names
            .iter()
            .map(|name| member(name, 0.0))
            .collect::<Vec<_>>()
    };
    let mut model: Vec<String> = Vec::new();
    for _ in 0..60 {
        let names = [(); 4].map(|()| draw_long_name(&mut rng));
        for name in &names {
            zone.run(SortedSet, add(name, 0.0));
        }
        model.extend(names.clone());
        model.sort();
        model.dedup();

        let rank = in_content_order(MemberAction::Rank(bytes(&names[0]), ListEnd::Front));
        assert_eq!(
            zone.run(SortedSet, rank).count,
            model.binary_search(&names[0]).unwrap() as u64
        );

        let (action, selected) = draw_ordered_action(&mut rng, &model);
        let result = zone.run(SortedSet, in_content_order(action.clone()));
        if matches!(action, MemberAction::Read(_)) {
            assert_eq!(result.members, members(&selected));
        } else {
            model.retain(|name| !selected.contains(name));
        }

        let popped = zone.run(
            SortedSet,
            in_content_order(MemberAction::Pop(ListEnd::Back, 1)),
        );
        assert_eq!(popped.members, members(model.pop().as_slice()));

        let action = in_content_order(MemberAction::Read(MemberRange::ranks(0, -1)));
        assert_eq!(
            zone.dry_run(&[MemberOp {
                kind: SortedSet,
                action
            }])[0]
                .members,
            members(&model)
        );
    }
}

#[test]
fn too_many_bytes_to_sort_are_rejected_but_can_be_removed_by_score() {
    let mut draft = Draft::new(MemoryMembers::default(), Writer::DRY_RUN);
    let mut run = |action| {
        draft.run(
            &MemberOp {
                kind: SortedSet,
                action,
            }
            .in_content_order(),
        )
    };
    let start = "m".repeat(crate::limits::TIED_MEMBERS_BYTES_MAX / 9);
    (0..10).for_each(|number| drop(run(add(&format!("{start}{number}"), 0.0)).unwrap()));

    let popped = run(MemberAction::Pop(ListEnd::Front, 1));
    assert!(matches!(popped, Err(Error::TooLarge { .. })));

    let score = std::ops::Bound::Included(Score::ZERO);
    let range = MemberRange {
        bounds: RangeBounds::Score(score, score),
        ..MemberRange::ranks(0, -1)
    };
    assert_eq!(run(MemberAction::RemoveRange(range)).unwrap().count, 10);
}

#[test]
fn a_set_is_an_observed_remove_set() {
    for seed in 0..30 {
        let (mut rng, mut zones) = (SmallRng::seed_from_u64(seed), two_zones());
        let mut models = [Orswot::<String, usize>::new(), Orswot::new()];
        for _ in 0..40 {
            let (at, name) = (
                rng.random_range(0..2),
                format!("m{}", rng.random_range(0..3)),
            );
            match rng.random_range(0..5) {
                0 => {
                    let [one, other] = zones.get_disjoint_mut([at, 1 - at]).unwrap();
                    one.pull_all(other);
                    let other = models[1 - at].clone();
                    models[at].merge(other);
                }
                1 | 2 => {
                    zones[at].run(Set, MemberAction::Remove(vec![bytes(&name)]));
                    let op =
                        models[at].rm(name.clone(), models[at].contains(&name).derive_rm_ctx());
                    models[at].apply(op);
                }
                _ => {
                    zones[at].run(Set, add(&name, 0.0));
                    let op = models[at].add(name, models[at].read_ctx().derive_add_ctx(at));
                    models[at].apply(op);
                }
            }
            let expected: std::collections::BTreeSet<Member> = models[at]
                .iter()
                .map(|entry| member(entry.val, 0.0))
                .collect();
            assert_eq!(
                zones[at].indexed_members(Set),
                Vec::from_iter(expected),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn concurrent_increments_are_summed_and_reorder_the_members() {
    let mut zones = two_zones();
    zones[0].run(SortedSet, add("a", 1.0));
    zones[0].run(SortedSet, add("b", 4.0));
    replicate(&mut zones);
    for zone in &mut zones {
        zone.run(SortedSet, increment("a", 2.0));
        zone.run(SortedSet, increment("new", 0.25));
    }
    expect_everywhere(&mut zones, &[r#"[["new",0.5],["b",4],["a",5]]"#]);
    assert_eq!(
        zones[1].run(SortedSet, increment("a", -2.0)).members,
        [member("a", 3.0)]
    );
    replicate(&mut zones);
    assert_eq!(
        zones[0].indexed_members(SortedSet),
        [member("new", 0.5), member("a", 3.0), member("b", 4.0)]
    );
}

#[test]
fn concurrent_pushes_all_survive_in_their_zones_order() {
    let mut zones = two_zones();
    zones[0].run(List, push(ListEnd::Back, &["a1", "a2"]));
    zones[1].run(List, push(ListEnd::Back, &["b1", "b2"]));
    replicate(&mut zones);
    let elements = zones[0].indexed_members(List);
    assert_eq!(elements, zones[1].indexed_members(List));
    for zone in [b"a", b"b"] {
        let own: Vec<u8> = elements
            .iter()
            .filter(|element| element.value.starts_with(zone))
            .map(|element| element.value[1])
            .collect();
        assert_eq!(own, b"12");
    }
}

#[test]
fn a_retried_pop_returns_the_same_element_after_a_restart() {
    let mut zone = TestZone::with_counters(1);
    zone.run(List, push(ListEnd::Back, &["first", "second"]));
    let op_id = zone.new_op_id();
    for _ in 0..2 {
        let pop = change(List, [MemberAction::Pop(ListEnd::Front, 1)]);
        assert_eq!(
            results(zone.write_with_op_id(op_id, "k", pop, WriteIntent::Blind))[0].members,
            [member("first", 0.0)]
        );
        zone.restart(InjectedBugs::default());
    }
    assert_eq!(zone.visible_texts(), [r#"["second"]"#]);
}

#[test]
fn a_pop_of_an_empty_list_stores_no_record() {
    let mut zone = TestZone::with_counters(1);
    zone.put("other", "1");
    assert_eq!(
        zone.run(List, MemberAction::Pop(ListEnd::Front, 1)),
        MemberResult::default()
    );
    assert_eq!(zone.record_count(), 1);
}

#[test]
fn of_two_concurrent_types_one_is_hidden_until_the_other_is_empty() {
    let mut zones = two_zones();
    zones[0].run(Set, add("member", 0.0));
    zones[1].run(List, push(ListEnd::Back, &["element"]));
    expect_everywhere(&mut zones, &[r#"["element"]"#]);
    assert_eq!(
        zones[0]
            .run(List, MemberAction::Pop(ListEnd::Front, 5))
            .members,
        [member("element", 0.0)]
    );
    expect_everywhere(&mut zones, &[r#"["member"]"#]);
}

#[test]
fn a_write_with_a_failed_operation_has_no_effect() {
    let mut zone = TestZone::with_counters(1);
    zone.run(List, push(ListEnd::Back, &["a"]));
    let op_id = zone.new_op_id();
    let mut reason = |content| {
        let outcome = zone.write("k", content, WriteIntent::Blind);
        crate::requests::respond::write_response(op_id, outcome)
            .unwrap_err()
            .reason()
    };
    assert_eq!(
        reason(change(
            List,
            [
                push(ListEnd::Back, &["b"]),
                MemberAction::Replace(5, bytes("c"))
            ]
        )),
        "OUT_OF_RANGE"
    );
    assert_eq!(
        reason(change(
            List,
            [push(ListEnd::Back, &vec!["b"; MAP_UPDATE_FIELDS_MAX + 1])]
        )),
        "TOO_LARGE"
    );
    assert_eq!(reason(change(Set, [add("b", 0.0)])), "WRONG_TYPE");
    assert_eq!(reason(field_changes(&[("b", put("1"))])), "WRONG_TYPE");
    assert_eq!(reason(Content::Add(1)), "WRONG_TYPE");
    assert_eq!(zone.visible_texts(), [r#"["a"]"#]);
}

fn is_too_large(outcome: WriteOutcome, zone: &mut TestZone) -> bool {
    let response = crate::requests::respond::write_response(zone.new_op_id(), outcome);
    response.is_err_and(|error| error.reason() == "TOO_LARGE")
}

#[test]
fn large_write_is_rejected_until_the_log_has_its_feature_level() {
    use crate::catalog::feature_level::FeatureLevel;

    let names = (0..3000)
        .map(|number| format!("f{number}"))
        .collect::<Vec<_>>();
    let fields = names
        .iter()
        .map(|name| (name.as_str(), put("1")))
        .collect::<Vec<_>>();
    let members = change(List, [push(ListEnd::Back, &vec!["a"; 3000])]);
    let mut zone = TestZone::new(1);

    for level in [FeatureLevel::LARGE_COLLECTIONS, FeatureLevel::LARGE_WRITES] {
        zone.apply(vec![Op::RaiseLevel { level }]);
        for (key, content) in [("map", field_changes(&fields)), ("list", members.clone())] {
            let outcome = zone.write(key, content, WriteIntent::Blind);
            let is_rejected = level < FeatureLevel::LARGE_WRITES;
            assert_eq!(is_too_large(outcome, &mut zone), is_rejected, "{key}");
        }
    }
    zone.check();
}

#[test]
fn large_write_to_a_long_key_is_rejected_for_the_size_of_its_records() {
    let (mut zone, key) = (TestZone::with_counters(1), "k".repeat(4096));
    let too_many = LARGE_WRITE_BYTES_MAX / key.len();

    for (count, is_rejected) in [(too_many, true), (SMALL_UPDATE_FIELDS_MAX, false)] {
        let content = change(List, [push(ListEnd::Back, &vec!["a"; count])]);
        let outcome = zone.write(&key, content, WriteIntent::Blind);
        assert_eq!(is_too_large(outcome, &mut zone), is_rejected);
    }
}

#[test]
fn long_request_on_an_indexed_collection_equals_the_same_in_memory() {
    for kind in CollectionKind::ALL {
        let (mut rng, mut zone) = (SmallRng::seed_from_u64(2), TestZone::with_counters(1));
        let mut model = Draft::new(MemoryMembers::default(), Writer::DRY_RUN);
        for _ in 0..3 {
            let content = change(kind, (0..800).map(|_| draw_action(&mut rng, kind)));
            let expected = model.run_all(&content.members().unwrap().ops).unwrap();
            assert_eq!(
                results(zone.write("k", content, WriteIntent::Blind)),
                expected
            );
        }
    }
}
