//! The clients of a disaster run. Every write has a key of its own, and is never retried.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, Dot, OpId};
use meridian_core::api::lease::LeaseAcquire;
use meridian_core::api::request::{DriverRequest, Request, Response, ShardRequest, Write};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Keyspace, Mode};
use meridian_core::ids::KeyspaceId;
use rand::rngs::SmallRng;

use crate::cluster::client_events::CallId;
use crate::rng::RandomDraws;
use crate::simulation::ScriptSimulation;
use crate::violation::CheckerResult;

/// A `sync` keyspace with `--ack majority`, which also has the transactions and the lock.
pub(super) const MAJORITY: &str = "default";
/// A `sync` keyspace with `--ack all`.
pub(super) const ACK_ALL: &str = "all";
/// An `async` keyspace.
pub(super) const ASYNC: &str = "async";
/// A `snapshot` keyspace.
pub(super) const MIRRORED: &str = "mirrored";
/// A keyspace whose mode is being changed when the zones are lost.
pub(super) const ALTERED: &str = "altered";

pub(super) const KEYSPACES: [&str; 5] = [MAJORITY, ACK_ALL, ASYNC, MIRRORED, ALTERED];

/// A put of one key, or a transaction that puts two.
#[derive(Debug)]
pub(super) struct SubmittedWrite {
    pub(super) keyspace: &'static str,
    pub(super) keys: Vec<Bytes>,
    pub(super) op_id: OpId,
    /// The node that received the request, and when.
    pub(super) node: usize,
    pub(super) at_ns: u64,
    pub(super) is_sync: bool,
    pub(super) is_acknowledged: bool,
    /// The id of an acknowledged put.
    pub(super) dot: Option<Dot>,
}

/// The requests of all clients, and their results.
pub(super) struct Workload {
    rng: SmallRng,
    op_ids: u128,
    pub(super) writes: BTreeMap<CallId, SubmittedWrite>,
    /// The highest fencing token that a client has received.
    pub(super) last_token: u64,
}

/// Returns `request` in the form in which `node` accepts it for `keyspace`.
pub(super) fn routed(
    sim: &ScriptSimulation,
    node: usize,
    keyspace: &Keyspace,
    request: Request,
) -> DriverRequest {
    let zone = sim.cluster.nodes.get(node).map(|machine| machine.zone);
    request.with_forwarding(keyspace.policy.mode == Mode::Snapshot && keyspace.policy.home != zone)
}

impl Workload {
    pub(super) const fn new(rng: SmallRng) -> Self {
        Self {
            rng,
            op_ids: 0,
            writes: BTreeMap::new(),
            last_token: 0,
        }
    }

    fn next_op_id(&mut self, sim: &ScriptSimulation, node: usize) -> OpId {
        self.op_ids += 1;
        let stamp_ms = sim
            .cluster
            .nodes
            .get(node)
            .map_or(0, |machine| machine.clock.stamp_ms(sim.now()));
        OpId {
            stamp_ms,
            id: self.op_ids,
        }
    }

    /// Returns a request for the lock, which its holder never releases.
    pub(super) fn lock_request(
        &mut self,
        sim: &ScriptSimulation,
        node: usize,
        keyspace: KeyspaceId,
    ) -> Request {
        let op_id = self.next_op_id(sim, node);
        Request::Shard(ShardRequest::LeaseAcquire(LeaseAcquire {
            keyspace,
            name: Bytes::from_static(b"lock"),
            ttl_ms: 200,
            op_id,
            wait: false,
        }))
    }

    /// Submits a random request to a random node.
    pub(super) fn submit(&mut self, sim: &mut ScriptSimulation) -> CheckerResult {
        let (node, choice) = (
            self.rng.index(sim.cluster.nodes.len()),
            self.rng.index(KEYSPACES.len() + 3),
        );
        let name = KEYSPACES.get(choice).copied().unwrap_or(MAJORITY);
        let catalog = sim.cluster.nodes.catalog_of(node).unwrap_or_default();
        let Some(keyspace) = catalog.keyspace_named(name) else {
            return Ok(());
        };
        if choice == KEYSPACES.len() {
            let request = self.lock_request(sim, node, keyspace.id);
            return sim
                .submit(node, routed(sim, node, keyspace, request))
                .map(drop);
        }
        let op_id = self.next_op_id(sim, node);
        let key = |suffix: &str| Bytes::from(format!("{}{suffix}", op_id.id));
        let (content, intent) = (
            Content::Value(Bytes::from_static(b"value")),
            WriteIntent::Blind,
        );
        let (keys, request) = if choice == KEYSPACES.len() + 1 {
            let keys = vec![key("a"), key("b")];
            let put = |key: &Bytes| TransactionAction::Write {
                key: key.clone(),
                content: content.clone(),
                intent: intent.clone(),
                expires_at_ms: None,
            };
            let transaction = Transaction {
                keyspace: keyspace.id,
                op_id,
                compare: Vec::new(),
                then: keys.iter().map(put).collect(),
                otherwise: Vec::new(),
            };
            (keys, Request::from(transaction))
        } else {
            (
                vec![key("")],
                Request::from(Write {
                    keyspace: keyspace.id,
                    key: key(""),
                    content,
                    intent,
                    op_id,
                    expires_at_ms: None,
                }),
            )
        };
        let id = sim.submit(node, routed(sim, node, keyspace, request))?;
        let (at_ns, is_sync) = (sim.now(), keyspace.policy.mode == Mode::Sync);
        self.writes.insert(
            id,
            SubmittedWrite {
                keyspace: name,
                keys,
                op_id,
                node,
                at_ns,
                is_sync,
                is_acknowledged: false,
                dot: None,
            },
        );
        Ok(())
    }

    /// Takes the responses to the clients' requests.
    pub(super) fn collect(
        &mut self,
        sim: &mut ScriptSimulation,
        is_awaited: impl Fn(CallId) -> bool,
    ) {
        for (id, result) in sim.responses.extract_if(.., |id, _| !is_awaited(*id)) {
            let dot = match result {
                Ok(Response::Written(receipt)) => Some(receipt.dot),
                Ok(Response::Transacted(_)) => None,
                Ok(Response::LeaseHeld(grant)) => {
                    self.last_token = self.last_token.max(grant.lease.token);
                    continue;
                }
                Ok(_) | Err(_) => continue,
            };
            if let Some(write) = self.writes.get_mut(&id) {
                (write.is_acknowledged, write.dot) = (true, dot);
            }
        }
    }
}
