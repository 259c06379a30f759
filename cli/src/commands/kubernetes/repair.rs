//! Chooses the outdated pod that may be replaced although the release is not healthy.
//!
//! A template is *proven* once all pods of its zone have been ready with it. A pod that has the current template and is not
//! ready, or is about to get that template, is *on trial*.
//!
//! Invariants:
//! * While a pod is on trial, no second pod gets an unproven template.
//! * A pod that has failed with an unproven template always gets a proven one back.

use super::objects::{Pod, PodPhase, ZoneSet};

pub(super) fn pod_to_replace<'a>(sets: &'a [ZoneSet], proven: &[String]) -> Option<&'a Pod> {
    let on_trial: Vec<PodPhase> = sets.iter().flat_map(phases_on_trial).collect();
    let pods = || {
        sets.iter()
            .flat_map(|set| set.pods.values().map(move |pod| (set, pod)))
    };
    let are_all_serving =
        pods().all(|(_, pod)| matches!(pod.phase, PodPhase::Ready | PodPhase::Unreachable));
    let has_failed_trial =
        pods().any(|(_, pod)| pod.phase != PodPhase::Ready && !proven.contains(&pod.revision));

    let may_replace = |(set, pod): &(&ZoneSet, &Pod)| {
        let (is_rollback, is_suspect) = (
            proven.contains(&set.revision),
            !proven.contains(&pod.revision),
        );
        // Pods that have started may be unready only because they need this one for a quorum.
        let completes_rollback =
            is_rollback && (is_suspect || on_trial.iter().all(|phase| *phase == PodPhase::Unready));
        match pod.phase {
            PodPhase::Ready | PodPhase::Terminating => false,
            PodPhase::NotStarted => {
                completes_rollback || on_trial.is_empty() && (is_suspect || !has_failed_trial)
            }
            PodPhase::Unready => completes_rollback || on_trial.is_empty() && is_suspect,
            // It may still be part of a quorum.
            PodPhase::Unreachable => {
                (is_rollback || is_suspect) && on_trial.is_empty() && are_all_serving
            }
        }
    };

    let candidates = pods()
        .filter(|(_, pod)| pod.is_outdated)
        .filter(may_replace)
        .map(|(_, pod)| pod);
    candidates.max_by_key(|pod| (!proven.contains(&pod.revision), &pod.created))
}

fn phases_on_trial(set: &ZoneSet) -> impl Iterator<Item = PodPhase> {
    (0..set.replicas).filter_map(|ordinal| match set.pods.get(&ordinal) {
        None => Some(PodPhase::NotStarted),
        Some(pod) => (pod.phase == PodPhase::Terminating
            || !pod.is_outdated && pod.phase != PodPhase::Ready)
            .then_some(pod.phase),
    })
}
