//! Chooses the node on which a watch continues. This module does no I/O, and takes the time as an argument.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::reason;
use crate::values::error::Error;

/// The time for which a watch avoids a node that has failed, or a zone that has rejected it. A watch in another zone
/// then tries to return to the client's.
pub(super) const AVOIDANCE: Duration = Duration::from_secs(30);

/// A node that could serve the watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) zone: String,
    /// Whether it is in the client's zone.
    pub(super) is_local: bool,
    pub(super) is_suspect: bool,
}

/// The recent failures of a watch.
#[derive(Debug, Default)]
pub(super) struct NodeChoice {
    /// The time of each node's last failure.
    failures: BTreeMap<String, Instant>,
    /// The error of each zone that cannot continue the watch, and its time.
    rejections: BTreeMap<String, (Error, Instant)>,
}

impl NodeChoice {
    /// Returns the index of the candidate to try. Among equally good ones, it is the first.
    pub(super) fn pick(&mut self, candidates: &[Candidate], now: Instant) -> Option<usize> {
        let is_recent = |at: Instant| now.saturating_duration_since(at) < AVOIDANCE;
        self.failures.retain(|_, at| is_recent(*at));
        self.rejections.retain(|_, (_, at)| is_recent(*at));

        let rank = |node: &Candidate| {
            (
                self.rejections.contains_key(&node.zone),
                self.failures.get(&node.name).copied(),
                node.is_suspect,
            )
        };
        let best = candidates
            .iter()
            .enumerate()
            .min_by_key(|(_, node)| rank(node));
        best.map(|(index, _)| index)
    }

    pub(super) fn record_failure(&mut self, node: &Candidate, now: Instant) {
        self.failures.insert(node.name.clone(), now);
    }

    /// Records that the zone of `node` cannot continue the watch.
    pub(super) fn record_rejection(&mut self, node: &Candidate, error: Error, now: Instant) {
        // The other zones get a new chance before the watch ends.
        if node.is_local {
            self.failures.clear();
        }
        self.rejections.insert(node.zone.clone(), (error, now));
    }

    /// Returns the error that ends the watch, if the client's zone has rejected it and no other can serve it. While
    /// that zone is only unavailable, it may still have the history that the others lack.
    pub(super) fn final_error(&self, candidates: &[Candidate]) -> Option<Error> {
        let is_exhausted = |node: &Candidate| {
            self.rejections.contains_key(&node.zone)
                || (!node.is_local && self.failures.contains_key(&node.name))
        };
        if !candidates.iter().all(is_exhausted) {
            return None;
        }

        let errors = candidates
            .iter()
            .filter_map(|node| Some(&self.rejections.get(&node.zone)?.0));
        errors
            .min_by_key(|error| error.reason() != reason::COMPACTED)
            .cloned()
    }

    /// Forgets the rejections, which concerned an earlier revision.
    pub(super) fn record_progress(&mut self) {
        self.rejections.clear();
    }
}

/// Whether another zone may serve a resumed watch that one zone has rejected with `error`: it may have no gap, be the
/// keyspace's home or one of its zones, or have issued the revision before an upgrade.
pub(super) fn depends_on_zone(error: &Error) -> bool {
    [
        reason::COMPACTED,
        reason::NOT_HOME_ZONE,
        reason::INVALID_ARGUMENT,
        reason::BAD_TOKEN,
    ]
    .contains(&error.reason())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::error::ErrorKind;

    /// Two nodes in the client's zone a, and one in each of b and c.
    fn nodes() -> Vec<Candidate> {
        let node = |name: &str| Candidate {
            name: name.to_owned(),
            zone: name.chars().take(1).collect(),
            is_local: name.starts_with('a'),
            is_suspect: false,
        };
        ["a1", "a2", "b1", "c1"].map(node).into()
    }

    fn gap() -> Error {
        Error::new(ErrorKind::Unavailable, reason::COMPACTED, "gap")
    }

    #[test]
    fn watch_leaves_its_zone_after_each_node_has_failed_and_returns_later() {
        let (nodes, now, mut choice) = (nodes(), Instant::now(), NodeChoice::default());
        for index in 0..2 {
            assert_eq!(choice.pick(&nodes, now), Some(index));
            choice.record_failure(&nodes[index], now);
        }
        assert_eq!(choice.pick(&nodes, now), Some(2));
        assert_eq!(choice.pick(&nodes, now + AVOIDANCE), Some(0));
    }

    #[test]
    fn gap_ends_the_watch_once_every_reachable_zone_has_one() {
        let (nodes, now, mut choice) = (nodes(), Instant::now(), NodeChoice::default());
        choice.record_rejection(&nodes[0], gap(), now);
        assert_eq!(choice.pick(&nodes, now), Some(2));
        choice.record_failure(&nodes[2], now);
        assert!(choice.final_error(&nodes).is_none());

        choice.record_rejection(&nodes[3], gap(), now);
        assert_eq!(
            choice.final_error(&nodes).unwrap().reason(),
            reason::COMPACTED
        );
    }

    #[test]
    fn gaps_in_other_zones_do_not_end_a_watch_whose_own_zone_is_down() {
        let (nodes, now, mut choice) = (nodes(), Instant::now(), NodeChoice::default());
        nodes[..2]
            .iter()
            .for_each(|node| choice.record_failure(node, now));
        nodes[2..]
            .iter()
            .for_each(|node| choice.record_rejection(node, gap(), now));

        assert!(choice.final_error(&nodes).is_none());
        assert_eq!(choice.pick(&nodes, now), Some(0));
    }
}
