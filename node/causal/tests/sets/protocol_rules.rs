//! Tests of the numbered protocol rules in `docs/internals/invariants.md` that concern sibling
//! sets. Each test replays a counterexample that motivated a rule.

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, OpId, ReplaceMode, Sibling, SiblingDedup,
    SiblingSet, VersionVector, ZoneId, put_context,
};

const A: ZoneId = ZoneId(1);
const B: ZoneId = ZoneId(2);
const C: ZoneId = ZoneId(3);

fn dot(zone: ZoneId, counter: u64) -> Dot {
    Dot::new(Incarnation::new(zone, 7), counter)
}

fn received_vector(entries: &[(ZoneId, u64)]) -> VersionVector {
    entries
        .iter()
        .map(|(zone, counter)| (dot(*zone, 1).incarnation, *counter))
        .collect()
}

fn value(dot: Dot, text: &'static str) -> Sibling {
    Sibling {
        dot,
        content: Content::Value(Bytes::from_static(text.as_bytes())),
        written_at: Hlc::new(dot.counter * 10, 0),
        expires_at_ms: None,
        op_id: None,
        transaction: None,
        ttl_change: None,
    }
}

fn tombstone(dot: Dot) -> Sibling {
    Sibling {
        content: Content::Tombstone,
        ..value(dot, "")
    }
}

fn operation(dot: Dot, text: &'static str, id: u128) -> Sibling {
    Sibling {
        op_id: Some(OpId { stamp_ms: 0, id }),
        ..value(dot, text)
    }
}

/// Builds a set of concurrent writes, at a replica that has received nothing else.
fn concurrent_set(siblings: impl IntoIterator<Item = Sibling>) -> SiblingSet {
    let mut set = SiblingSet::new();
    for sibling in siblings {
        set.apply(sibling, &CausalContext::new(), &VersionVector::new());
    }
    set
}

/// Applies a write that replaces the siblings specified by `replace`, and returns the context that
/// the client would receive.
fn write(set: &mut SiblingSet, sibling: Sibling, replace: &ReplaceMode) -> CausalContext {
    let dot = sibling.dot;
    let replaced = set.replaced_context(dot.zone(), replace, SiblingDedup::Content);
    let mut received = set.context().vector().clone();
    received.advance(dot.incarnation, dot.counter);
    set.apply(sibling, &replaced, &received);
    set.condense_context(put_context(&replaced, dot))
}

#[track_caller]
fn assert_sibling_dots(set: &SiblingSet, dots: &[Dot]) {
    let found: Vec<Dot> = set.siblings().iter().map(|sibling| sibling.dot).collect();
    assert_eq!(found, dots);
}

#[test]
fn rule_1_stale_writer_that_writes_twice_erases_no_unread_sibling() {
    let mut set = concurrent_set([value(dot(A, 5), "x"), value(dot(B, 3), "y")]);
    let returned = write(
        &mut set,
        value(dot(A, 6), "stale"),
        &ReplaceMode::Exactly(CausalContext::new()),
    );
    assert!(!returned.covers(dot(A, 5)));
    write(
        &mut set,
        value(dot(A, 7), "stale again"),
        &ReplaceMode::Exactly(returned),
    );
    assert_sibling_dots(&set, &[dot(A, 5), dot(A, 7), dot(B, 3)]);
}

#[test]
fn rule_1_folding_the_stored_context_does_not_affect_the_returned_context() {
    let mut set = concurrent_set([value(dot(A, 5), "x")]);
    let replaced = CausalContext::new();
    set.apply(
        value(dot(A, 6), "y"),
        &replaced,
        &received_vector(&[(A, 6)]),
    );
    assert_eq!(set.context().dots(), []);
    assert_eq!(put_context(&replaced, dot(A, 6)).dots(), [dot(A, 6)]);
}

#[test]
fn rule_1_context_of_a_sole_writer_does_not_grow_with_each_put() {
    let mut set = SiblingSet::new();
    let mut client_context = CausalContext::new();
    for n in 1..200 {
        client_context = write(
            &mut set,
            value(dot(A, n * 3), "v"),
            &ReplaceMode::Exactly(client_context),
        );
        assert!(client_context.dots().is_empty());
    }
    assert_sibling_dots(&set, &[dot(A, 597)]);
}

#[test]
fn rule_2_blind_write_replaces_the_only_version_from_any_zone() {
    let mut set = concurrent_set([value(dot(B, 3), "y")]);
    write(&mut set, value(dot(A, 6), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(A, 6)]);
}

#[test]
fn rule_2_blind_write_in_conflict_replaces_own_zones_newest_version_in_any_incarnation() {
    let old = Dot::new(Incarnation::new(A, 99), 2);
    let newest = Sibling {
        written_at: Hlc::new(9_999, 0),
        ..value(old, "newest")
    };
    let mut set = concurrent_set([value(dot(A, 5), "x"), newest, value(dot(B, 300), "y")]);
    let returned = write(&mut set, value(dot(A, 6), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(A, 5), dot(A, 6), dot(B, 300)]);
    assert!(returned.covers(old) && !returned.covers(dot(A, 5)) && !returned.covers(dot(B, 300)));
}

#[test]
fn rule_2_blind_write_from_a_zone_without_a_sibling_joins_the_conflict() {
    let mut set = concurrent_set([value(dot(A, 5), "x"), value(dot(B, 3), "y")]);
    write(&mut set, value(dot(C, 1), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(A, 5), dot(B, 3), dot(C, 1)]);
}

#[test]
fn rule_2_writing_with_an_empty_context_replaces_nothing() {
    let mut set = concurrent_set([value(dot(A, 5), "x")]);
    write(
        &mut set,
        value(dot(A, 6), "z"),
        &ReplaceMode::Exactly(CausalContext::new()),
    );
    assert_sibling_dots(&set, &[dot(A, 5), dot(A, 6)]);
}

#[test]
fn rule_2_explicit_overwrite_replaces_all_siblings() {
    let mut set = concurrent_set([
        value(dot(A, 5), "x"),
        value(dot(B, 3), "y"),
        tombstone(dot(C, 2)),
    ]);
    write(&mut set, value(dot(A, 6), "z"), &ReplaceMode::All);
    assert_sibling_dots(&set, &[dot(A, 6)]);
}

#[test]
fn rule_3_blind_delete_of_one_of_two_siblings_leaves_a_conflict() {
    let mut set = concurrent_set([value(dot(A, 5), "x"), value(dot(B, 3), "y")]);
    write(&mut set, tombstone(dot(A, 6)), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(A, 6), dot(B, 3)]);
    assert!(set.is_conflict());
    write(&mut set, value(dot(C, 1), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(A, 6), dot(B, 3), dot(C, 1)]);
}

#[test]
fn rule_3_stale_write_conflicts_with_a_delete_it_has_not_seen() {
    let mut set = concurrent_set([value(dot(A, 5), "x")]);
    let read = set.read_context();
    write(&mut set, tombstone(dot(A, 6)), &ReplaceMode::Newest);
    assert!(set.has_only_tombstones() && !set.is_conflict());
    write(&mut set, value(dot(A, 7), "y"), &ReplaceMode::Exactly(read));
    assert_sibling_dots(&set, &[dot(A, 6), dot(A, 7)]);
    assert!(set.is_conflict());
}

#[test]
fn rule_3_tombstones_alone_do_not_conflict_and_a_blind_write_replaces_them() {
    let mut set = concurrent_set([tombstone(dot(A, 5)), tombstone(dot(B, 3))]);
    assert!(!set.is_conflict());
    write(&mut set, value(dot(C, 1), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(C, 1)]);
}

#[test]
fn rule_4_expired_version_keeps_its_dot_and_wins_over_the_live_copy() {
    let lease = Sibling {
        expires_at_ms: Some(50),
        ..value(dot(A, 5), "x")
    };
    let live = concurrent_set([lease, value(dot(B, 3), "y")]);
    let mut expired = live.clone();
    assert!(expired.expire(dot(A, 5)));
    assert!(!expired.expire(dot(A, 5)), "it has expired already");
    assert!(!expired.expire(dot(B, 3)), "it has no expiry");
    let mut merged = live;
    merged.merge(&expired);
    assert_eq!(merged, expired);
    assert_sibling_dots(&merged, &[dot(A, 5), dot(B, 3)]);
    assert!(merged.siblings()[0].is_expired() && merged.is_conflict());
}

#[test]
fn rule_8_write_that_arrives_after_its_successor_stays_superseded() {
    let mut set = SiblingSet::new();
    let seen = put_context(&CausalContext::new(), dot(B, 3));
    set.apply(
        value(dot(A, 5), "successor"),
        &seen,
        &received_vector(&[(A, 5)]),
    );
    set.apply(
        value(dot(B, 3), "late"),
        &CausalContext::new(),
        &received_vector(&[(A, 5), (B, 3)]),
    );
    assert_sibling_dots(&set, &[dot(A, 5)]);
    assert_eq!(
        set.context(),
        &CausalContext::from_vector(received_vector(&[(A, 5), (B, 3)]))
    );
}

#[test]
fn rule_9_absent_key_covers_all_writes_that_its_shard_has_received() {
    let stored = concurrent_set([
        value(dot(A, 5), "deleted and dropped there"),
        value(dot(B, 3), "unknown there"),
    ]);
    let mut joined = stored.clone();
    joined.join_at(
        &SiblingSet::new(),
        &received_vector(&[(A, 5), (B, 3)]),
        &received_vector(&[(A, 9)]),
    );
    assert_sibling_dots(&joined, &[dot(B, 3)]);
    let mut reverse = SiblingSet::new();
    reverse.join_at(
        &stored,
        &received_vector(&[(A, 9)]),
        &received_vector(&[(A, 5), (B, 3)]),
    );
    assert_eq!(reverse, joined);
}

#[test]
fn rule_11_superseded_write_is_not_resurrected_after_abandoned_anti_entropy() {
    // On the remote replica, (A, 9) has replaced (B, 3). The local replica has received neither
    // through ordered replication.
    let mut remote = concurrent_set([value(dot(B, 3), "old")]);
    let replaced = remote.read_context();
    remote.apply(
        value(dot(A, 9), "new"),
        &replaced,
        &received_vector(&[(A, 9), (B, 3)]),
    );
    let mut local = SiblingSet::new();
    local.join_at(
        &remote,
        &VersionVector::new(),
        &received_vector(&[(A, 9), (B, 3)]),
    );
    local.apply(
        value(dot(B, 3), "old"),
        &CausalContext::new(),
        &received_vector(&[(B, 3)]),
    );
    assert_sibling_dots(&local, &[dot(A, 9)]);
}

#[test]
fn rule_11_key_emptied_by_anti_entropy_is_kept_until_the_vector_covers_it() {
    let mut local = concurrent_set([value(dot(A, 5), "joined out of order from a third zone")]);
    local.join_at(
        &SiblingSet::new(),
        &VersionVector::new(),
        &received_vector(&[(A, 9)]),
    );
    assert!(local.is_empty());
    assert!(!local.context().is_within(&VersionVector::new()));
    assert!(local.context().is_within(&received_vector(&[(A, 9)])));
    local.apply(
        value(dot(A, 5), "late"),
        &CausalContext::new(),
        &received_vector(&[(A, 5)]),
    );
    assert_sibling_dots(&local, &[]);
}

#[test]
fn rule_12_digest_covers_key_dots_and_values_but_not_the_context() {
    let set = concurrent_set([value(dot(A, 5), "x"), tombstone(dot(B, 3))]);
    let mut folded = SiblingSet::new();
    folded.apply(
        value(dot(A, 5), "x"),
        &CausalContext::new(),
        &received_vector(&[(A, 5)]),
    );
    folded.apply(
        tombstone(dot(B, 3)),
        &CausalContext::new(),
        &received_vector(&[(A, 5), (B, 3)]),
    );
    assert_ne!(set.context(), folded.context());
    assert_eq!(set.digest(b"k"), folded.digest(b"k"));
    assert_ne!(set.digest(b"k"), set.digest(b"other"));
    assert_ne!(
        set.digest(b"k"),
        concurrent_set([value(dot(A, 5), "z"), tombstone(dot(B, 3))]).digest(b"k")
    );
    assert_ne!(
        set.digest(b"k"),
        concurrent_set([value(dot(A, 6), "x"), tombstone(dot(B, 3))]).digest(b"k")
    );
    assert_ne!(
        set.digest(b"k"),
        concurrent_set([value(dot(A, 5), "x")]).digest(b"k")
    );
}

#[test]
fn rule_12_key_without_a_live_sibling_has_no_digest() {
    assert_eq!(
        concurrent_set([tombstone(dot(A, 5)), tombstone(dot(B, 3))]).digest(b"k"),
        None
    );
    assert_eq!(SiblingSet::new().digest(b"k"), None);
}

#[test]
fn rule_13_write_after_a_dropped_tombstone_replaces_it_in_other_zones() {
    let seen = received_vector(&[(A, 5), (B, 3)]);
    let remote = concurrent_set([tombstone(dot(B, 3))]);
    for replace in [
        ReplaceMode::Newest,
        ReplaceMode::All,
        ReplaceMode::Exactly(CausalContext::new()),
    ] {
        let replaced =
            SiblingSet::absent(&seen).replaced_context(A, &replace, SiblingDedup::Content);
        let mut set = remote.clone();
        set.apply(
            value(dot(A, 6), "new"),
            &replaced,
            &received_vector(&[(A, 6), (B, 3)]),
        );
        assert_sibling_dots(&set, &[dot(A, 6)]);
    }
}

#[test]
fn rule_17_operation_applied_in_two_zones_is_one_version() {
    let set = concurrent_set([
        operation(dot(A, 5), "x", 1),
        operation(dot(B, 3), "x", 1),
        value(dot(C, 2), "y"),
    ]);
    let versions = set.versions();
    assert_eq!(versions.len(), 2);
    assert_eq!(
        versions[0].dots().collect::<Vec<_>>(),
        [dot(A, 5), dot(B, 3)]
    );
    assert_eq!(set.live_versions(), 2);
    let covered = versions[0].context();
    assert!(covered.covers(dot(A, 5)) && covered.covers(dot(B, 3)) && !covered.covers(dot(A, 4)));
}

#[test]
fn rule_17_duplicated_operation_does_not_conflict_and_one_blind_write_replaces_it() {
    let mut set = concurrent_set([operation(dot(A, 5), "x", 1), operation(dot(B, 3), "x", 1)]);
    assert!(!set.is_conflict());
    write(&mut set, value(dot(C, 1), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(C, 1)]);
}

#[test]
fn rule_17_duplicated_operation_in_a_conflict_is_replaced_as_a_unit() {
    let duplicated = [operation(dot(A, 5), "x", 1), operation(dot(B, 3), "x", 1)];
    let mut set = concurrent_set(duplicated.into_iter().chain([value(dot(C, 2), "y")]));
    write(&mut set, value(dot(A, 6), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(A, 6), dot(C, 2)]);
}

#[test]
fn rule_17_identical_resolutions_in_two_zones_do_not_conflict() {
    let until = |dot, ms| Sibling {
        expires_at_ms: Some(ms),
        ..value(dot, "x")
    };
    let mut set = concurrent_set([value(dot(A, 5), "x"), value(dot(B, 3), "x")]);
    assert!(!set.is_conflict() && set.is_conflict_by(SiblingDedup::Operation));
    let versions = set.versions();
    let dots: Vec<Dot> = versions[0].dots().collect();
    assert_eq!((versions.len(), dots), (1, vec![dot(A, 5), dot(B, 3)]));
    write(&mut set, value(dot(C, 1), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(C, 1)]);

    let identical = concurrent_set([until(dot(A, 5), 50), until(dot(B, 3), 50)]);
    assert_eq!(identical.versions()[0].expires_at_ms(), Some(50));
    assert!(!identical.is_conflict());
    for other in [
        until(dot(B, 3), 60),
        value(dot(B, 3), "x"),
        tombstone(dot(B, 3)),
    ] {
        assert!(concurrent_set([until(dot(A, 5), 50), other]).is_conflict());
    }
}

#[test]
fn rule_17_equal_values_in_a_conflict_are_replaced_by_one_blind_write() {
    let identical = [value(dot(A, 5), "x"), value(dot(B, 3), "x")];
    let mut set = concurrent_set(identical.into_iter().chain([value(dot(C, 2), "y")]));
    write(&mut set, value(dot(A, 6), "z"), &ReplaceMode::Newest);
    assert_sibling_dots(&set, &[dot(A, 6), dot(C, 2)]);
}

#[test]
fn rule_17_operation_superseded_in_one_zone_stays_visible_from_the_other() {
    let mut local = concurrent_set([operation(dot(A, 5), "x", 1)]);
    write(&mut local, value(dot(A, 6), "z"), &ReplaceMode::Newest);
    local.merge(&concurrent_set([operation(dot(B, 3), "x", 1)]));
    assert_sibling_dots(&local, &[dot(A, 6), dot(B, 3)]);
    assert!(local.is_conflict());
}

#[test]
fn rule_17_two_values_with_one_op_id_are_both_visible() {
    let set = concurrent_set([
        operation(dot(A, 5), "x", 1),
        operation(dot(B, 3), "other", 1),
    ]);
    assert!(set.is_conflict());
    assert_eq!(set.live_versions(), 2);
}

#[test]
fn rule_17_version_is_live_until_all_of_its_dots_have_expired() {
    let leased = |dot| Sibling {
        expires_at_ms: Some(50),
        ..operation(dot, "x", 1)
    };
    let mut set = concurrent_set([leased(dot(A, 5)), leased(dot(B, 3))]);
    set.expire(dot(A, 5));
    assert!(set.has_live() && !set.is_conflict());
    assert!(set.versions()[0].is_live() && set.versions()[0].value().as_ref().is_some());
    set.expire(dot(B, 3));
    assert_eq!((set.live_versions(), set.versions().len()), (0, 1));
}

#[test]
fn versions_of_a_backup_keep_the_winner_of_a_tie_when_they_are_renumbered() {
    let tied = |sibling: Sibling| Sibling {
        written_at: Hlc::new(5, 0),
        ..sibling
    };
    let winner = |set: &SiblingSet| set.lww_view(SiblingDedup::Value).has_live();
    let deleted = [
        tombstone(dot(A, 1)),
        value(dot(A, 2), "x"),
        tombstone(dot(A, 3)),
    ];
    let written = [
        value(dot(A, 1), "x"),
        tombstone(dot(A, 2)),
        value(dot(A, 3), "x"),
    ];

    for (siblings, is_live) in [(deleted, false), (written, true)] {
        let source = concurrent_set(siblings.map(tied));
        let versions = source.versions_for_backup().into_iter().zip(1..);
        let restored = concurrent_set(versions.map(|(version, counter)| Sibling {
            dot: dot(A, counter),
            ..version.newest().unwrap().clone()
        }));
        assert_eq!([winner(&source), winner(&restored)], [is_live; 2]);
    }
}
