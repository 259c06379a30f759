//! Copies of the other nodes' metric samples, so that the charts keep the past of a node or zone that has
//! become unreachable. Only the totals of all keyspaces are copied.
//!
//! Invariant: at most one hour is kept for each current member.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::{HistoryRequest, HistoryResponse, Sample};
use parking_lot::Mutex;
use prost::Message as _;

use crate::core_client::CoreClient;
use crate::history::{STEP_MS, STEPS};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of recent steps (sampling intervals) that each poll fetches. It bridges a missed poll.
const POLLED_STEPS: u64 = 3;

/// A node's samples in ascending order of their steps, in protobuf encoding, which takes a fifth of the
/// memory.
type EncodedSamples = VecDeque<(u64, Box<[u8]>)>;

/// The copied samples of each peer.
#[derive(Debug, Default)]
pub(super) struct PeerSamples(Mutex<BTreeMap<NodeId, EncodedSamples>>);

impl PeerSamples {
    /// Copies the new samples of all reachable peers once per step. Never returns.
    pub(super) async fn poll(&self, calls: &CoreClient) {
        loop {
            tokio::time::sleep(Duration::from_millis(STEP_MS)).await;
            let step = calls.cluster.clock.times().wall_ms / STEP_MS;
            let request = HistoryRequest {
                keyspace: None,
                from_step: step.saturating_sub(POLLED_STEPS),
            };
            let fetch = calls
                .links
                .call_all_peers(PEER_TIMEOUT, |mut peer| async move {
                    peer.history(request).await
                });
            for (node, history) in fetch.await {
                self.record(node, &history.samples);
            }
            let catalog = calls.cluster.catalog();
            self.0
                .lock()
                .retain(|node, _| catalog.nodes.contains_key(node));
        }
    }

    /// Stores `samples`, which replace those of the same and later steps.
    pub(super) fn record(&self, node: NodeId, samples: &[Sample]) {
        let mut all = self.0.lock();
        let copied = all.entry(node).or_default();
        for sample in samples {
            let is_outdated = |(step, _): &mut (u64, _)| *step >= sample.step;
            while copied.pop_back_if(is_outdated).is_some() {}
            let is_expired = |(step, _): &mut (u64, _)| step.saturating_add(STEPS) < sample.step;
            while copied.pop_front_if(is_expired).is_some() {}
            copied.push_back((sample.step, sample.encode_to_vec().into()));
        }
    }

    /// Returns the copied samples of `node`, if there are any.
    pub(super) fn history_of(&self, node: NodeId) -> Option<HistoryResponse> {
        let all = self.0.lock();
        let copied = all.get(&node).filter(|copied| !copied.is_empty())?.iter();
        Some(HistoryResponse {
            samples: copied
                .filter_map(|(_, bytes)| Sample::decode(&**bytes).ok())
                .collect(),
            ..HistoryResponse::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps_after(polls: &[&[u64]]) -> Option<Vec<u64>> {
        let copies = PeerSamples::default();
        for steps in polls {
            let sample = |step: &u64| Sample {
                step: *step,
                ..Sample::default()
            };
            copies.record(NodeId(1), &steps.iter().map(sample).collect::<Vec<_>>());
        }
        let samples = copies.history_of(NodeId(1))?.samples;
        Some(samples.iter().map(|sample| sample.step).collect())
    }

    #[test]
    fn overlapping_polls_keep_each_step_once_and_for_one_hour() {
        assert_eq!(steps_after(&[&[1, 2], &[2, 3], &[]]).unwrap(), [1, 2, 3]);
        assert_eq!(
            steps_after(&[&[1, 2], &[STEPS + 2]]).unwrap(),
            [2, STEPS + 2]
        );
    }

    #[test]
    fn clock_that_jumps_back_replaces_later_steps_and_no_samples_are_no_history() {
        assert_eq!(steps_after(&[&[7, 8, 9], &[8]]).unwrap(), [7, 8]);
        assert_eq!(steps_after(&[&[]]), None);
    }
}
