//! The clients of a zone-loss run. Each transaction writes two or three keys of its own, and is retried under
//! its op id. Its keys are then read in each other zone that the acknowledgment names (`receipts`).

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, OpId, ZoneId};
use meridian_core::api::request::{
    Query, Read, ReadLevel, ReadResult, Request, Response, ShardRequest,
};
use meridian_core::api::transaction::{Transaction, TransactionAction, TransactionComparison};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::KeyspaceId;
use rand::rngs::SmallRng;

use crate::cluster::client_events::CallId;
use crate::node::zone_id;
use crate::rng::RandomDraws;
use crate::scenario::Topology;
use crate::simulation::ScriptSimulation;
use crate::violation::{CheckerResult, Violation};

/// A keyspace without hash tags.
pub(super) const PLAIN: &str = "plain";
/// A keyspace with hash tags.
pub(super) const TAGGED: &str = "tagged";

const ATTEMPTS_MAX: u32 = 3;

/// How a transaction is protected against the loss of its zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protection {
    None,
    /// The write level `zones:2`.
    Level,
    /// One hash tag for all keys.
    Tag,
}

impl Protection {
    pub(super) const fn keyspace(self) -> &'static str {
        match self {
            Self::None | Self::Level => PLAIN,
            Self::Tag => TAGGED,
        }
    }
}

/// A transaction that a client has submitted.
#[derive(Debug)]
pub(super) struct Submitted {
    pub(super) protection: Protection,
    /// The keys that it writes.
    pub(super) keys: Vec<Bytes>,
    pub(super) request: Transaction,
    /// Whether it was first sent to the lost zone, before the loss.
    pub(super) is_exposed: bool,
    /// Set once it is acknowledged.
    pub(super) latency_ns: Option<u64>,
    zone: usize,
    started_ns: u64,
    attempts: u32,
}

/// The transactions of all clients, and their results.
pub(super) struct Workload {
    rng: SmallRng,
    topology: Topology,
    lost_zone: usize,
    pub(super) is_running: bool,
    pub(super) is_zone_lost: bool,
    pub(super) transactions: Vec<Submitted>,
    /// The index of the transaction of each unanswered request.
    pending: BTreeMap<CallId, usize>,
    /// The key of each unanswered read that checks an acknowledgment.
    receipt_reads: BTreeMap<CallId, Bytes>,
}

impl Workload {
    pub(super) const fn new(rng: SmallRng, topology: Topology, lost_zone: usize) -> Self {
        Self {
            rng,
            topology,
            lost_zone,
            is_running: false,
            is_zone_lost: false,
            transactions: Vec::new(),
            pending: BTreeMap::new(),
            receipt_reads: BTreeMap::new(),
        }
    }

    /// Handles the responses, and starts a transaction.
    pub(super) fn step(&mut self, sim: &mut ScriptSimulation) -> CheckerResult {
        self.check_receipt_reads(sim)?;

        let answered = sim
            .responses
            .extract_if(.., |id, _| self.pending.contains_key(id));
        for (id, result) in answered.collect::<Vec<_>>() {
            let index = self.pending.remove(&id).unwrap_or(usize::MAX);
            match (result, self.transactions.get_mut(index)) {
                (Ok(Response::Transacted(result)), Some(done)) => {
                    done.latency_ns = Some(sim.now() - done.started_ns);
                    self.read_in_zones(sim, index, &result.zones)?;
                }
                (Err(_), Some(failed)) if self.is_running && failed.attempts < ATTEMPTS_MAX => {
                    self.send(sim, index)?;
                }
                (Ok(_) | Err(_), _) => {}
            }
        }

        // After the loss, the load only has to keep the surviving zones busy.
        if self.is_running && (!self.is_zone_lost || self.rng.chance(0.2)) {
            let transaction = self.draw(sim);
            self.transactions.push(transaction);
            self.send(sim, self.transactions.len() - 1)?;
        }
        Ok(())
    }

    /// Reads the keys of an acknowledged transaction in those of `zones` that did not commit it.
    fn read_in_zones(
        &mut self,
        sim: &mut ScriptSimulation,
        index: usize,
        zones: &[ZoneId],
    ) -> CheckerResult {
        let Some(done) = self.transactions.get(index).filter(|done| done.is_exposed) else {
            return Ok(());
        };
        let others = (0..usize::from(self.topology.zones))
            .filter(|zone| *zone != done.zone && zones.contains(&zone_id(*zone)));

        for node in others.filter_map(|zone| self.topology.nodes_of(zone).next()) {
            for key in &done.keys {
                let read = Read {
                    keyspace: done.request.keyspace,
                    level: ReadLevel::Linearizable,
                    query: Query::Get { key: key.clone() },
                    session: None,
                };
                let id = sim.submit(node, Request::from(read))?;
                self.receipt_reads.insert(id, key.clone());
            }
        }
        Ok(())
    }

    fn check_receipt_reads(&mut self, sim: &mut ScriptSimulation) -> CheckerResult {
        let now = sim.now();
        let answered = sim
            .responses
            .extract_if(.., |id, _| self.receipt_reads.contains_key(id));

        for (id, result) in answered.collect::<Vec<_>>() {
            let key = self.receipt_reads.remove(&id).unwrap_or_default();
            if matches!(result, Ok(Response::Read(ReadResult::Key(found))) if found.is_empty()) {
                let message = format!("a zone that an acknowledgment names lacks {key:?}");
                return Err(Violation::new("receipts", now, message));
            }
        }
        Ok(())
    }

    fn draw(&mut self, sim: &ScriptSimulation) -> Submitted {
        let zone = if self.rng.chance(0.7) {
            self.lost_zone
        } else {
            self.rng.index(usize::from(self.topology.zones))
        };
        let protections = [Protection::None, Protection::Level, Protection::Tag];
        let protection = self
            .rng
            .pick(&protections)
            .copied()
            .unwrap_or(Protection::None);
        let id = self.transactions.len() as u128 + 1;
        let key = |name: &str| Bytes::from(format!("{name}/{{{id}}}"));
        let put = |key: &Bytes| TransactionAction::Write {
            key: key.clone(),
            content: Content::Value(Bytes::from_static(b"value")),
            intent: WriteIntent::Blind,
            expires_at_ms: None,
        };

        // The compared shard and the branch that does not run must not count as parts.
        let count = 2 + self.rng.index(2);
        let keys: Vec<Bytes> = ["order", "payment", "stock"]
            .into_iter()
            .take(count)
            .map(key)
            .collect();
        let (writes, unused) = (
            keys.iter().map(put).collect(),
            keys.iter().skip(1).map(put).collect(),
        );
        let (compare, then, otherwise) = match self.rng.index(4) {
            0 => (
                vec![TransactionComparison::Absent { key: key("refund") }],
                writes,
                Vec::new(),
            ),
            1 => (
                vec![TransactionComparison::Exists { key: key("refund") }],
                unused,
                writes,
            ),
            _ => (Vec::new(), writes, Vec::new()),
        };

        let clocks = self
            .topology
            .nodes_of(zone)
            .filter_map(|node| sim.cluster.nodes.get(node));
        let stamp_ms = clocks
            .map(|machine| machine.clock.stamp_ms(sim.now()))
            .max();
        Submitted {
            protection,
            keys,
            request: Transaction {
                keyspace: KeyspaceId::DEFAULT,
                op_id: OpId {
                    stamp_ms: stamp_ms.unwrap_or(0),
                    id,
                },
                compare,
                then,
                otherwise,
            },
            is_exposed: zone == self.lost_zone && !self.is_zone_lost,
            latency_ns: None,
            zone,
            started_ns: sim.now(),
            attempts: 0,
        }
    }

    fn send(&mut self, sim: &mut ScriptSimulation, index: usize) -> CheckerResult {
        let Some(transaction) = self.transactions.get_mut(index) else {
            return Ok(());
        };
        let nodes: Vec<usize> = self.topology.nodes_of(transaction.zone).collect();
        let node = self.rng.pick(&nodes).copied().unwrap_or(0);
        let catalog = sim.cluster.nodes.catalog_of(node).unwrap_or_default();
        let Some(keyspace) = catalog.keyspace_named(transaction.protection.keyspace()) else {
            return Ok(());
        };

        transaction.attempts += 1;
        transaction.request.keyspace = keyspace.id;
        let zones = if transaction.protection == Protection::Level {
            2
        } else {
            1
        };
        let request = ShardRequest::Transact(Box::new(transaction.request.clone()), zones);
        self.pending.insert(sim.submit(node, request)?, index);
        Ok(())
    }
}
