//! Preserves the order of a batch's writes to the same key. Small and large requests are forwarded
//! to another zone on different connections, so one could overtake the other.

use std::collections::BTreeMap;

use meridian_core::api::traffic_class::TrafficClass;

use crate::cores::CoreSubmission;

/// Splits `batch` into rounds in which all requests for a key have the same traffic class. The
/// caller must complete each round before it submits the next.
pub(super) fn split_into_rounds(batch: Vec<CoreSubmission>) -> Vec<Vec<CoreSubmission>> {
    let class_of = |submission: &CoreSubmission| TrafficClass::of_request(&submission.request.body);
    if batch
        .iter()
        .all(|submission| class_of(submission) == TrafficClass::Urgent)
    {
        return vec![batch];
    }
    let mut latest_by_key = BTreeMap::new();
    let mut rounds: BTreeMap<usize, Vec<CoreSubmission>> = BTreeMap::new();
    for submission in batch {
        let class = class_of(&submission);
        let (latest_class, round) = latest_by_key
            .entry(submission.ticket.key.clone())
            .or_insert((class, 0));
        if *latest_class != class {
            *latest_class = class;
            *round += 1;
        }
        rounds.entry(*round).or_default().push(submission);
    }
    rounds.into_values().collect()
}
