//! Sends the restored versions of one shard to one zone, with flow control and retransmission.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Error, NodeAdmin};

use super::super::nodes::Nodes;
use super::lane::Lane;
use super::parts;
use crate::exit::Failure;
use crate::human;

/// Maximum unacknowledged bytes per origin zone. This is enough to keep a group busy over an
/// intercontinental link.
const WINDOW_BYTES: usize = 4 << 20;

/// Versions are resent if no acknowledgment has arrived for this long.
const SENT_AGAIN_AFTER: Duration = Duration::from_millis(300);

/// Interval between polls for acknowledgments.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The restore fails if a zone acknowledges nothing for this long.
const STALLED_MAX: Duration = Duration::from_mins(1);

/// The hidden keyspace into which versions are loaded.
pub(super) struct Target {
    pub(super) keyspace: u64,
    /// The zones that must each be sent all versions.
    pub(super) zones: Vec<Nodes>,
    pub(super) nonce: u64,
    /// The op id floor: the restored keyspace has no record of operations from before this time.
    pub(super) op_floor_ms: u64,
}

/// Sends the versions of one shard to one zone, and tracks which of them the zone has acknowledged.
pub(super) struct Receiver<'a> {
    target: &'a Target,
    nodes: &'a Nodes,
    shard: u32,
    /// The unacknowledged versions, by the zone in which they were originally written.
    lanes: BTreeMap<String, Lane>,
    op_floor_ms: u64,
}

impl<'a> Receiver<'a> {
    /// Returns a sender for `shard` in each zone of `target`.
    pub(super) fn all(target: &'a Target, shard: u32) -> Vec<Self> {
        let zones = target.zones.iter();
        let receivers = zones.map(|nodes| Self {
            target,
            nodes,
            shard,
            lanes: BTreeMap::new(),
            op_floor_ms: 0,
        });
        receivers.collect()
    }

    pub(super) fn push(&mut self, key: &Bytes, versions: &[wire::BackupVersion]) {
        for sent in versions.iter().flat_map(|version| parts::of(key, version)) {
            let zone = sent.version.as_ref().map(|version| version.zone.clone());
            self.lanes
                .entry(zone.unwrap_or_default())
                .or_default()
                .push(sent);
        }
    }

    /// Returns whether any stream has enough unsent versions to fill a batch.
    pub(super) fn is_worth_sending(&self) -> bool {
        self.lanes.values().any(Lane::is_worth_sending)
    }

    /// Sends a batch from each stream that can fill one, and waits for acknowledgments if a stream
    /// exceeds `WINDOW_BYTES`.
    pub(super) async fn send(&mut self) -> Result<(), Failure> {
        let mut lanes = std::mem::take(&mut self.lanes);
        for (zone, lane) in &mut lanes {
            if lane.is_worth_sending() {
                self.exchange(zone, lane).await?;
            }
            if lane.bytes() > WINDOW_BYTES {
                self.settle(zone, lane, WINDOW_BYTES / 2).await?;
            }
        }
        self.lanes = lanes;
        Ok(())
    }

    /// Waits until the zone has acknowledged all versions and the op id floor.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        let mut lanes = std::mem::take(&mut self.lanes);
        // Ensure that there is at least one stream, because a shard without keys also needs the op
        // id floor.
        lanes.entry(String::new()).or_default();
        for (zone, lane) in &mut lanes {
            self.settle(zone, lane, 0).await?;
        }
        Ok(())
    }

    /// Sends and resends the versions of `stream` until at most `bytes_max` bytes are
    /// unacknowledged. If `bytes_max` is 0, also waits for the op id floor to be acknowledged.
    async fn settle(
        &mut self,
        zone: &str,
        lane: &mut Lane,
        bytes_max: usize,
    ) -> Result<(), Failure> {
        let (mut grown_at, mut sent_at) = (Instant::now(), Instant::now());
        let is_settled = |this: &Self, lane: &Lane| {
            let has_floor = this.op_floor_ms >= this.target.op_floor_ms;
            lane.bytes() <= bytes_max && (has_floor || bytes_max > 0)
        };
        while !is_settled(self, lane) {
            let (has_grown, is_question) = self.exchange(zone, lane).await?;
            if has_grown {
                (grown_at, sent_at) = (Instant::now(), Instant::now());
            } else if sent_at.elapsed() >= SENT_AGAIN_AFTER {
                lane.send_again();
                sent_at = Instant::now();
            }
            if grown_at.elapsed() > STALLED_MAX {
                return Err(self.stalled());
            }
            if is_question {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Sends the next batch of `stream`. Returns whether the response acknowledged more versions,
    /// and whether the batch was empty and thus only a poll.
    async fn exchange(&mut self, zone: &str, lane: &mut Lane) -> Result<(bool, bool), Error> {
        let (first, versions) = lane.next_batch();
        let is_question = versions.is_empty();
        let request = wire::RestoreWriteRequest {
            keyspace: self.target.keyspace,
            shard: self.shard,
            zone: zone.to_owned(),
            nonce: self.target.nonce,
            first,
            versions,
            op_floor_ms: self.target.op_floor_ms,
        };
        let call = |node: NodeAdmin| {
            let request = request.clone();
            async move { node.restore_write(request).await }
        };
        let turn = usize::try_from(self.shard).unwrap_or(0);
        let answer = self.nodes.ask(turn, call).await?;
        self.op_floor_ms = answer.op_floor_ms;
        Ok((lane.received(answer.received), is_question))
    }

    fn stalled(&self) -> Failure {
        Failure::other(format!(
            "the restore stalled: sending data to zone {} (shard {}) has made no progress for {}; check `kv status`, or use --zones \
             to restore to the reachable zones only",
            self.nodes.zone(),
            self.shard,
            human::age(STALLED_MAX)
        ))
    }
}
