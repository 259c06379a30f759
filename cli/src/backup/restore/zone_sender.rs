//! Sends the restored versions of one shard to one zone, with flow control and retransmission.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Error, NodeAdmin, reason};

use super::resend_timer::{ResendTimer, poll_interval};
use super::send_buffer::VersionSendBuffer;
use super::split_maps;
use crate::backup::zone_nodes::{ZoneNodes, disk_full_error, last_reason};
use crate::exit::Failure;
use crate::human_format;

/// Maximum number of unacknowledged bytes in each of a shard's send buffers. There is one buffer
/// for each zone in which versions were originally written. This size is enough to keep a shard's
/// Raft group busy over an intercontinental link.
const WINDOW_BYTES: usize = 4 << 20;

/// The restore fails if a zone acknowledges nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The restore fails, and frees its space, if a zone stays short of disk space for this long.
const PAUSE_TIMEOUT: Duration = Duration::from_mins(10);

/// Interval between attempts while a zone is short of disk space.
const PAUSE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The keyspace into which a restore loads its data, and the zones that must receive that data. The
/// keyspace is hidden from clients until the restore completes.
pub(super) struct LoadTarget {
    pub(super) keyspace: u64,
    /// The zones that must each be sent all versions.
    pub(super) zones: Vec<ZoneNodes>,
    pub(super) nonce: u64,
    /// The time before which the restored keyspace has no record of op ids. Retries of older writes
    /// fail with `OUTCOME_UNKNOWN`.
    pub(super) op_floor_ms: u64,
}

/// Sends the versions of one shard to one zone, and tracks which of them the zone has acknowledged.
pub(super) struct ZoneSender<'a> {
    target: &'a LoadTarget,
    nodes: &'a ZoneNodes,
    shard: u32,
    /// The unacknowledged versions, by the zone in which they were originally written.
    streams: BTreeMap<String, VersionSendBuffer>,
    resend: ResendTimer,
    op_floor_ms: u64,
}

impl<'a> ZoneSender<'a> {
    /// Returns a sender for `shard` in each zone of `target`.
    pub(super) fn for_each_zone(target: &'a LoadTarget, shard: u32) -> Vec<Self> {
        let zones = target.zones.iter();
        let senders = zones.map(|nodes| Self {
            target,
            nodes,
            shard,
            streams: BTreeMap::new(),
            resend: ResendTimer::new(),
            op_floor_ms: 0,
        });
        senders.collect()
    }

    pub(super) fn push(&mut self, key: &Bytes, versions: &[wire::BackupVersion]) {
        for message in versions
            .iter()
            .flat_map(|version| split_maps::restore_versions(key, version))
        {
            let zone = message.version.as_ref().map(|version| version.zone.clone());
            self.streams
                .entry(zone.unwrap_or_default())
                .or_default()
                .push(message);
        }
    }

    /// Returns whether any of the send buffers has enough unsent versions to fill a batch.
    pub(super) fn has_full_batch(&self) -> bool {
        self.streams.values().any(VersionSendBuffer::has_full_batch)
    }

    /// Sends a batch from each send buffer that can fill one, and waits for acknowledgments if a
    /// buffer holds more than `WINDOW_BYTES`.
    pub(super) async fn send(&mut self) -> Result<(), Failure> {
        let mut streams = std::mem::take(&mut self.streams);
        for (zone, stream) in &mut streams {
            if stream.has_full_batch() {
                self.send_batch(zone, stream).await?;
            }
            if stream.bytes() > WINDOW_BYTES {
                self.drain_to(zone, stream, WINDOW_BYTES / 2).await?;
            }
        }
        self.streams = streams;
        Ok(())
    }

    /// Waits until the zone has acknowledged all versions, and has stored `op_floor_ms`, the time
    /// before which the restored keyspace cannot deduplicate retried writes.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        let mut streams = std::mem::take(&mut self.streams);
        // Ensure that there is at least one stream, because a shard without keys also needs the op
        // id floor.
        streams.entry(String::new()).or_default();
        for (zone, stream) in &mut streams {
            self.drain_to(zone, stream, 0).await?;
        }
        Ok(())
    }

    /// Sends and resends the versions of `stream` until at most `bytes_max` bytes are
    /// unacknowledged. If `bytes_max` is 0, also waits until the shard has stored `op_floor_ms`,
    /// the time before which it cannot deduplicate retried writes.
    async fn drain_to(
        &mut self,
        zone: &str,
        stream: &mut VersionSendBuffer,
        bytes_max: usize,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let (mut progress_at, mut sent_at) = (started, started);
        let is_drained = |this: &Self, stream: &VersionSendBuffer| {
            let has_floor = this.op_floor_ms >= this.target.op_floor_ms;
            stream.bytes() <= bytes_max && (has_floor || bytes_max > 0)
        };
        while !is_drained(self, stream) {
            let (has_progress, is_poll) = self.send_batch(zone, stream).await?;
            if has_progress {
                (progress_at, sent_at) = (Instant::now(), Instant::now());
            } else if self.resend.try_resend(sent_at.elapsed()) {
                stream.rewind();
                sent_at = Instant::now();
            }
            if progress_at.elapsed() > STALL_TIMEOUT {
                return Err(self.stalled_error());
            }
            if is_poll {
                tokio::time::sleep(poll_interval(started.elapsed())).await;
            }
        }
        Ok(())
    }

    /// Sends the next batch of `stream`. Returns whether the response acknowledged more versions
    /// or ended a pause, and whether the batch was empty and thus only a poll.
    async fn send_batch(
        &mut self,
        zone: &str,
        stream: &mut VersionSendBuffer,
    ) -> Result<(bool, bool), Error> {
        let (first, versions) = stream.next_batch();
        let is_poll = versions.is_empty();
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
        let node_index = usize::try_from(self.shard).unwrap_or(0);
        let mut paused_at = None;
        let response = loop {
            match self.nodes.call_any(node_index, &call).await {
                Err(error) if last_reason(&error) == reason::DISK_FULL => {}
                result => break result?,
            }
            if paused_at.get_or_insert_with(Instant::now).elapsed() > PAUSE_TIMEOUT {
                return Err(self.out_of_space_error());
            }
            tokio::time::sleep(PAUSE_RETRY_INTERVAL).await;
        };

        self.op_floor_ms = response.op_floor_ms;
        Ok((
            stream.acknowledge(response.received) || paused_at.is_some(),
            is_poll,
        ))
    }

    fn out_of_space_error(&self) -> Error {
        disk_full_error(format!(
            "the restore was abandoned: a node in zone {} has been short of disk space for {}; add disk space or delete data, and \
             restore again",
            self.nodes.zone(),
            human_format::age(PAUSE_TIMEOUT)
        ))
    }

    fn stalled_error(&self) -> Failure {
        Failure::other(format!(
            "the restore stalled: sending data to zone {} (shard {}) has made no progress for {}; check `kv status`, or use --zones \
             to restore to the reachable zones only",
            self.nodes.zone(),
            self.shard,
            human_format::age(STALL_TIMEOUT)
        ))
    }
}
