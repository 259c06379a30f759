//! Simulator tests for sets, sorted sets and lists, and for maps that have a member index and are deleted by clears.

use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::scenario::ScenarioKind;

use crate::disasters::{expect_detected, expect_detected_by_any};

#[test]
fn clear_that_deletes_unseen_fields_is_detected() {
    expect_detected(
        ScenarioKind::Collections,
        InjectedBug::ClearDeletesUnseen,
        "maps",
    );
}

#[test]
fn index_that_omits_a_field_is_detected() {
    expect_detected_by_any(
        ScenarioKind::Collections,
        InjectedBug::IndexSkipsReadded,
        &["caches", "maps", "mirrors"],
    );
}

#[test]
fn retried_pop_that_returns_nothing_is_detected() {
    expect_detected(
        ScenarioKind::Collections,
        InjectedBug::PopRetryForgets,
        "members",
    );
}

#[test]
fn pushes_that_replace_each_other_are_detected() {
    expect_detected(
        ScenarioKind::Collections,
        InjectedBug::PushesShareNames,
        "members",
    );
}

#[test]
fn lost_increment_of_a_score_is_detected() {
    expect_detected(
        ScenarioKind::Collections,
        InjectedBug::ScoresShareTotals,
        "members",
    );
}
