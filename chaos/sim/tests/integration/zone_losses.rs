//! Simulator tests for transactions whose zone is destroyed.

use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::scenario::ScenarioKind;

use crate::disasters::expect_detected;

#[test]
fn acknowledgment_for_the_anchor_alone_is_detected() {
    let bug = InjectedBug::AckAnchorOnly;
    expect_detected(ScenarioKind::ZoneLoss, bug, "receipts");
}

#[test]
fn acknowledgment_before_a_participant_has_written_is_detected() {
    let bug = InjectedBug::AckBeforeResolve;
    expect_detected(ScenarioKind::ZoneLoss, bug, "receipts");
}

#[test]
fn split_that_ignores_hash_tags_is_detected() {
    let bug = InjectedBug::SplitIgnoresTag;
    expect_detected(ScenarioKind::ZoneLoss, bug, "shard-keys");
}
