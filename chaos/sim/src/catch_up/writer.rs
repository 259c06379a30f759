//! The client of a catch-up run, which writes at a constant rate and never waits for a response.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_core::api::request::Request;
use meridian_core::ids::{KeyspaceId, RequestId};

use super::plan::CatchUpPlan;
use crate::wan::requests::put;
use crate::wan_cluster::WanCluster;

/// One write in this many creates a key that expires. The others overwrite a fixed set of keys in turn.
pub(super) const EXPIRING_SHARE_DIVISOR: u64 = 4;

const TTL_MS: u64 = 1_000;

/// The time after which a write without a response counts as unknown.
const RESPONSE_MS_MAX: u64 = 6_000;

/// A write to one of the fixed keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overwrite {
    pub(super) at_ms: u64,
    pub(super) key: u64,
    /// The number with which the value starts. It grows with every write.
    pub(super) number: u64,
}

pub(super) struct Writer {
    keyspace: KeyspaceId,
    plan: CatchUpPlan,
    written: u64,
    overwrites: u64,
    pending: VecDeque<(RequestId, Overwrite)>,
    /// The acknowledged overwrites, oldest first.
    pub(super) acked: Vec<Overwrite>,
    pub(super) unacked: u64,
}

/// Returns the name of a fixed key. The order of the names differs from the order of the writes.
pub(super) fn key_name(key: u64) -> String {
    format!("k{:016x}", key.reverse_bits())
}

/// Returns the number of the write that stored `value`.
pub(super) fn write_number(value: &Bytes) -> Option<u64> {
    value.first_chunk().copied().map(u64::from_be_bytes)
}

impl Writer {
    pub(super) const fn new(keyspace: KeyspaceId, plan: CatchUpPlan) -> Self {
        Self {
            keyspace,
            plan,
            written: 0,
            overwrites: 0,
            pending: VecDeque::new(),
            acked: Vec::new(),
            unacked: 0,
        }
    }

    /// Writes every fixed key once.
    pub(super) fn fill(&mut self, cluster: &mut WanCluster) {
        for _ in 0..self.plan.keys {
            self.overwrite(cluster);
            cluster.run(2);
        }
    }

    /// Runs the cluster for one second of writes.
    pub(super) fn run_second(&mut self, cluster: &mut WanCluster) {
        let first = self.written;
        for ms in 1..=1_000 {
            if self.written < first + ms * self.plan.writes_per_s / 1_000 {
                self.write(cluster);
            }
            cluster.run(1);
        }

        while let Some(&(id, write)) = self.pending.front() {
            match cluster.take_response(id) {
                Some(Ok(_)) => self.acked.push(write),
                None if cluster.now_ms < write.at_ms + RESPONSE_MS_MAX => break,
                Some(Err(_)) | None => self.unacked += 1,
            }
            self.pending.pop_front();
        }
    }

    fn write(&mut self, cluster: &mut WanCluster) {
        self.written += 1;
        if !self.written.is_multiple_of(EXPIRING_SHARE_DIVISOR) {
            return self.overwrite(cluster);
        }

        let key = format!("t{}", self.written);
        let mut write = put(cluster, self.keyspace, &key, self.value(0));
        write.expires_at_ms = Some(write.op_id.stamp_ms + TTL_MS);
        cluster.submit(0, Request::from(write));
    }

    fn overwrite(&mut self, cluster: &mut WanCluster) {
        self.overwrites += 1;
        let (key, number) = (self.overwrites % self.plan.keys, self.overwrites);
        let write = put(cluster, self.keyspace, &key_name(key), self.value(number));

        let (at_ms, id) = (cluster.now_ms, cluster.submit(0, Request::from(write)));
        self.pending
            .push_back((id, Overwrite { at_ms, key, number }));
    }

    fn value(&self, number: u64) -> Vec<u8> {
        let mut value = number.to_be_bytes().to_vec();
        value.resize(usize::try_from(self.plan.value_bytes).unwrap_or(0), 7);
        value
    }
}
