//! The clients that write the watched keyspace. They overwrite and delete a few keys, and put others once, with a TTL. Every
//! other write is one of `typed_writes`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::{Content, Dot, OpId};
use meridian_core::api::request::{Request, Response, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::RequestId;
use rand::rngs::SmallRng;

use super::contents::KEYSPACE;
use super::typed_writes;
use crate::machines::Machines;
use crate::rng::RandomDraws;
use crate::scenario::Topology;
use crate::violation::CheckerResult;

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
    pending: BTreeMap<RequestId, SentWrite>,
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

    /// Handles the responses, and may send a write.
    pub(super) fn step(&mut self, machines: &mut Machines) -> CheckerResult {
        let acknowledged_ns = machines.now();
        let answered: Vec<_> = machines
            .responses
            .extract_if(.., |id, _| self.pending.contains_key(id))
            .collect();
        for (id, result) in answered {
            if let (Some(write), Ok(Response::Written(receipt))) =
                (self.pending.remove(&id), result)
                && !write.key.starts_with(typed_writes::PREFIX.as_bytes())
            {
                self.acknowledged.push(AcknowledgedWrite {
                    write,
                    dot: receipt.dot,
                    acknowledged_ns,
                });
            }
        }

        if self.is_running && self.rng.chance(0.6) {
            self.send(machines)?;
        }
        Ok(())
    }

    /// Draws a TTL that ends before the final check, or long after it.
    fn ttl_ms(&mut self) -> u64 {
        self.rng.between(100, TTL_MS_MAX) + u64::from(self.rng.chance(0.3)) * 86_400_000
    }

    fn send(&mut self, machines: &mut Machines) -> CheckerResult {
        let (node, sent_ns) = (self.rng.index(self.topology.nodes()), machines.now());
        let keyspace = machines
            .catalog(node)
            .and_then(|catalog| Some(catalog.keyspace_named(KEYSPACE)?.id));
        let Some((keyspace, machine)) = keyspace.zip(machines.nodes.get(node)) else {
            return Ok(());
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
        self.pending
            .insert(machines.submit(node, Request::from(write))?, sent);
        Ok(())
    }
}
