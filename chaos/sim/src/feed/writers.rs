//! The clients that write the watched keyspace. They overwrite and delete a few keys, and put others once, with a TTL. Every
//! other write is one of `typed_writes`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Content, Dot, OpId};
use meridian_core::api::request::{Response, Write};
use meridian_core::api::write::WriteIntent;
use rand::rngs::SmallRng;

use super::contents::{KEYSPACE, STEP_NS};
use super::typed_writes;
use crate::cluster::client_events::CallId;
use crate::cluster::client_events::Outcome;
use crate::rng::RandomDraws;
use crate::scenario::Topology;
use crate::simulation::REQUEST_TIMEOUT_NS;
use crate::violation::CheckerResult;
use crate::workloads::port::{Call, Port};
use crate::workloads::workload::Workload;

pub(super) const TTL_MS_MAX: u64 = 6_000;

const KEYS: usize = 16;

/// A write that a client has sent.
#[derive(Clone, Debug)]
pub(super) struct SentWrite {
    pub(super) key: Bytes,
    pub(super) zone: usize,
    pub(super) has_ttl: bool,
    pub(super) sent_ns: u64,
}

#[derive(Debug)]
pub(super) struct AcknowledgedWrite {
    pub(super) write: SentWrite,
    pub(super) dot: Dot,
    pub(super) acknowledged_ns: u64,
}

pub(super) struct Writers {
    rng: SmallRng,
    topology: Topology,
    sent: u64,
    pending: BTreeMap<CallId, SentWrite>,
    pub(super) is_running: bool,
    /// Every key to which a write was sent.
    pub(super) keys: BTreeSet<Bytes>,
    /// The plain writes, in the order of their acknowledgments.
    pub(super) acknowledged: Vec<AcknowledgedWrite>,
}

impl Writers {
    pub(super) const fn new(rng: SmallRng, topology: Topology) -> Self {
        Self {
            rng,
            topology,
            sent: 0,
            pending: BTreeMap::new(),
            is_running: false,
            keys: BTreeSet::new(),
            acknowledged: Vec::new(),
        }
    }

    /// Draws a TTL that ends before the final check, or long after it.
    fn ttl_ms(&mut self) -> u64 {
        self.rng.between(100, TTL_MS_MAX) + u64::from(self.rng.chance(0.3)) * 86_400_000
    }

    fn send(&mut self, port: &mut Port<'_>) {
        let (node, sent_ns) = (self.rng.index(self.topology.nodes()), port.now());
        let keyspace = port
            .cluster
            .nodes
            .catalog_of(node)
            .and_then(|catalog| Some(catalog.keyspace_named(KEYSPACE)?.id));
        let Some((keyspace, machine)) = keyspace.zip(port.cluster.nodes.get(node)) else {
            return;
        };
        self.sent += 1;

        let (wall_ms, has_ttl) = (machine.clock.now(sent_ns).wall_ms, self.rng.chance(0.15));
        let key = if has_ttl {
            format!("ttl/{}", self.sent)
        } else {
            format!("key/{}", self.rng.index(KEYS))
        };
        let is_delete = !has_ttl && self.rng.chance(0.2);
        let mut write = Write {
            keyspace,
            key: key.into(),
            content: if is_delete {
                Content::Tombstone
            } else {
                Content::Value(self.sent.to_string().into())
            },
            intent: WriteIntent::Overwrite,
            op_id: OpId {
                stamp_ms: wall_ms,
                id: self.sent.into(),
            },
            expires_at_ms: has_ttl.then(|| wall_ms + self.rng.between(100, TTL_MS_MAX)),
        };

        if self.rng.chance(0.5) {
            let typed = typed_writes::draw(&mut self.rng, sent_ns, self.sent.to_string().into());
            (write.key, write.content, write.intent) = (typed.key, typed.content, typed.intent);
            write.expires_at_ms = typed.has_ttl.then(|| wall_ms + self.ttl_ms());
        }
        self.keys.insert(write.key.clone());

        let sent = SentWrite {
            key: write.key.clone(),
            zone: self.topology.zone_of(node),
            has_ttl,
            sent_ns,
        };
        self.pending.insert(
            port.send(Call::new(0, node, write, REQUEST_TIMEOUT_NS).direct()),
            sent,
        );
    }
}

impl Workload for Writers {
    fn start(&mut self, port: &mut Port<'_>) {
        port.wake_after(STEP_NS, 0);
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        port.wake_after(STEP_NS, 0);
        if self.is_running && self.rng.chance(0.6) {
            self.send(port);
        }
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        if let Some(Ok(Response::Written(receipt))) = outcome
            && let Some(write) = self.pending.remove(&id)
            && !write.key.starts_with(typed_writes::PREFIX.as_bytes())
        {
            self.acknowledged.push(AcknowledgedWrite {
                write,
                dot: receipt.dot,
                acknowledged_ns: port.now(),
            });
        }
        Ok(())
    }
}
