//! Checks the set workload, in which clients add elements and a final read returns the entire set.

use std::collections::BTreeSet;

use super::anomaly::{Anomaly, Finding};
use super::history_model::OperationStatus;

/// The maximum number of lost or unexpected elements that the message of one anomaly lists.
const LISTED_ELEMENTS_MAX: usize = 10;

/// An attempt to add one element to the set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetAdd {
    /// The element, which is unique in the history.
    pub element: u64,
    /// The outcome of the attempt.
    pub status: OperationStatus,
}

/// Checks that the final read contains every acknowledged element, and only elements that may have
/// been added.
pub fn find_anomalies(adds: &[SetAdd], last_read: &BTreeSet<u64>, at_ns: u64) -> Vec<Finding> {
    let elements_with = |predicate: fn(OperationStatus) -> bool| -> BTreeSet<u64> {
        let adds = adds.iter().filter(|add| predicate(add.status));
        adds.map(|add| add.element).collect()
    };
    let acknowledged = elements_with(|status| status == OperationStatus::Ok);
    let possible = elements_with(|status| status != OperationStatus::Fail);
    let lost: Vec<u64> = acknowledged.difference(last_read).copied().collect();
    let unexpected: Vec<u64> = last_read.difference(&possible).copied().collect();
    let problems = [
        (
            Anomaly::LostElement,
            lost,
            "were acknowledged but are missing",
        ),
        (
            Anomaly::UnexpectedElement,
            unexpected,
            "are in the set, although no client added them",
        ),
    ];
    let problems = problems
        .into_iter()
        .filter(|(_, elements, _)| !elements.is_empty());
    let problems = problems.map(|(anomaly, elements, description)| {
        let listed: Vec<String> = elements
            .iter()
            .take(LISTED_ELEMENTS_MAX)
            .map(u64::to_string)
            .collect();
        let message = format!(
            "{} elements {description}: {}",
            elements.len(),
            listed.join(" ")
        );
        Finding::new(anomaly, at_ns, message)
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn add(element: u64, status: OperationStatus) -> SetAdd {
        SetAdd { element, status }
    }

    fn anomaly_names(adds: &[SetAdd], read: &[u64]) -> Vec<&'static str> {
        let found = find_anomalies(adds, &read.iter().copied().collect(), 0);
        found.iter().map(|finding| finding.anomaly.name()).collect()
    }

    #[test]
    fn additions_with_unknown_outcome_may_be_present_or_absent() {
        let adds = [
            add(1, OperationStatus::Ok),
            add(2, OperationStatus::Info),
            add(3, OperationStatus::Fail),
        ];
        assert!(anomaly_names(&adds, &[1]).is_empty());
        assert!(anomaly_names(&adds, &[1, 2]).is_empty());
    }

    #[test]
    fn lost_and_unexpected_elements_are_detected() {
        let adds = [add(1, OperationStatus::Ok), add(3, OperationStatus::Fail)];
        assert_eq!(anomaly_names(&adds, &[]), ["lost-element"]);
        assert_eq!(anomaly_names(&adds, &[1, 3]), ["unexpected-element"]);
        assert_eq!(anomaly_names(&adds, &[1, 9]), ["unexpected-element"]);
    }
}
