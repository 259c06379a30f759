//! The destination of a load, and the two RPCs that carry versions to it.

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, EncodedVersion, Error, NodeAdmin, reason};

use crate::backup::zone_nodes::{ZoneNodes, disk_full_error, last_reason};
use crate::human_format;

/// The load fails, and frees its space, if a zone stays short of disk space for this long.
const PAUSE_TIMEOUT: Duration = Duration::from_mins(10);

/// Interval between attempts while a zone is short of disk space.
const PAUSE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// One of a shard's sequences of numbered versions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StreamId {
    /// The keys with a single plain value, which nodes store as sorted tables (`RestoreLoad`).
    Sorted,
    /// The other versions that were written in this zone, which nodes merge one by one (`RestoreWrite`).
    Merged(String),
}

/// One message of a stream. Without versions, it only polls.
pub(super) struct StreamMessage<'a> {
    pub(super) shard: u32,
    pub(super) stream: &'a StreamId,
    pub(super) first: u64,
    pub(super) versions: Vec<EncodedVersion>,
    /// Whether the shard has received the entire stream, and should make the rest of it readable.
    pub(super) is_flush: bool,
}

/// The state of a stream in one zone, not counting the message to which this is the response.
pub(super) struct StreamProgress {
    pub(super) received: u64,
    /// The number up to which the versions are readable.
    pub(super) loaded: u64,
    /// Whether the shard has yet to store the op id floor, which only merged streams carry.
    pub(super) lacks_op_floor: bool,
    /// Whether the request had to wait for disk space.
    pub(super) was_paused: bool,
}

/// A hidden keyspace, and the zones that must receive its data.
pub(super) struct LoadTarget {
    keyspace: u64,
    /// The zones that must each be sent all versions.
    pub(super) zones: Vec<ZoneNodes>,
    nonce: u64,
    /// The time before which the keyspace has no record of op ids. Retries of older writes fail with
    /// `OUTCOME_UNKNOWN`.
    op_floor_ms: u64,

    /// The name of the operation in messages.
    pub(super) operation: &'static str,
}

impl LoadTarget {
    pub(super) fn new(
        admin: &Admin,
        keyspace: u64,
        zones: &[String],
        op_floor_ms: u64,
        operation: &'static str,
    ) -> Self {
        Self {
            keyspace,
            zones: zones
                .iter()
                .map(|zone| ZoneNodes::new(admin, zone))
                .collect(),
            nonce: rand::random(),
            op_floor_ms,
            operation,
        }
    }

    /// Sends `message` to one of `nodes`, and waits while their zone is short of disk space.
    pub(super) async fn send(
        &self,
        nodes: &ZoneNodes,
        message: &StreamMessage<'_>,
    ) -> Result<StreamProgress, Error> {
        let node_index = usize::try_from(message.shard).unwrap_or(0);
        let mut paused_at: Option<Instant> = None;
        loop {
            match nodes
                .call_any(node_index, |node| self.call(node, message))
                .await
            {
                Ok(progress) => {
                    return Ok(StreamProgress {
                        was_paused: paused_at.is_some(),
                        ..progress
                    });
                }
                Err(error) if last_reason(&error) == reason::DISK_FULL => {}
                Err(error) => return Err(error),
            }

            if paused_at.get_or_insert_with(Instant::now).elapsed() > PAUSE_TIMEOUT {
                return Err(self.out_of_space_error(nodes.zone()));
            }
            tokio::time::sleep(PAUSE_RETRY_INTERVAL).await;
        }
    }

    /// Returns whether `shard` has the op id floor, which it stores at the end of its load. Changes nothing.
    pub(super) async fn has_op_floor(&self, nodes: &ZoneNodes, shard: u32) -> Result<bool, Error> {
        let call = |node: NodeAdmin| async move {
            let probe = wire::RestoreWriteRequest {
                keyspace: self.keyspace,
                shard,
                ..wire::RestoreWriteRequest::default()
            };
            node.restore_write(probe).await
        };
        let response = nodes
            .call_any(usize::try_from(shard).unwrap_or(0), call)
            .await?;
        Ok(response.op_floor_ms >= self.op_floor_ms)
    }

    async fn call(
        &self,
        node: NodeAdmin,
        message: &StreamMessage<'_>,
    ) -> Result<StreamProgress, Error> {
        match message.stream {
            StreamId::Sorted => self.call_load(&node, message).await,
            StreamId::Merged(zone) => self.call_write(&node, zone, message).await,
        }
    }

    async fn call_load(
        &self,
        node: &NodeAdmin,
        message: &StreamMessage<'_>,
    ) -> Result<StreamProgress, Error> {
        let request = wire::RestoreLoadRequest {
            keyspace: self.keyspace,
            shard: message.shard,
            // The streams are numbered separately, so equal nonces would give two versions the same dot.
            nonce: !self.nonce,
            first: message.first,
            versions: Vec::new(),
            flush: message.is_flush,
        };
        let response = node
            .restore_load_encoded(&request, &message.versions)
            .await?;

        Ok(StreamProgress {
            received: response.received,
            loaded: response.loaded,
            lacks_op_floor: false,
            was_paused: false,
        })
    }

    async fn call_write(
        &self,
        node: &NodeAdmin,
        zone: &str,
        message: &StreamMessage<'_>,
    ) -> Result<StreamProgress, Error> {
        let request = wire::RestoreWriteRequest {
            keyspace: self.keyspace,
            shard: message.shard,
            zone: zone.to_owned(),
            nonce: self.nonce,
            first: message.first,
            versions: Vec::new(),
            op_floor_ms: self.op_floor_ms,
        };
        let response = node
            .restore_write_encoded(&request, &message.versions)
            .await?;

        Ok(StreamProgress {
            received: response.received,
            loaded: response.received,
            lacks_op_floor: response.op_floor_ms < self.op_floor_ms,
            was_paused: false,
        })
    }

    fn out_of_space_error(&self, zone: &str) -> Error {
        let (operation, timeout) = (self.operation, human_format::age(PAUSE_TIMEOUT));
        disk_full_error(format!(
            "the {operation} was abandoned: a node in zone {zone} has been short of disk space for {timeout}; add disk space or \
             delete data, and {operation} again"
        ))
    }
}
