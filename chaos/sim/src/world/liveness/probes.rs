//! Sends the status requests, reads and writes with which the liveness phase probes the cluster.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::Input;
use meridian_core::api::request::{
    DriverRequest, LocalRequest, Query, Read, ReadLevel, Request, ShardRequest,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::{KeyspaceId, RequestId, ShardId};

use super::{ConvergenceProbe, LivenessStage, ZoneShard};
use crate::client::build_request;
use crate::history::{ClientAction, Operation, OperationOutcome};
use crate::violation::CheckerResult;
use crate::world::World;
use crate::world::request_ids::WORLD_CLIENT;

impl World {
    /// Returns the index in the operation history of request `id`, if it is one of the writes that
    /// test whether the healed cluster accepts writes.
    pub(in crate::world) fn test_write_index(&self, id: u64) -> Option<usize> {
        match self.liveness.probes.get(&id)? {
            ConvergenceProbe::Write { operation, .. } => Some(*operation),
            ConvergenceProbe::Groups { .. }
            | ConvergenceProbe::Lag { .. }
            | ConvergenceProbe::Read { .. } => None,
        }
    }

    /// Sends a new round of requests to check convergence: a Raft status request to every core, and
    /// a lag query, a read and a write for every shard in every zone.
    pub(super) fn send_probes(&mut self) -> CheckerResult {
        self.liveness.probes.clear();
        self.liveness.responses.clear();
        self.liveness.applied = self.applied_indexes();
        if self.clients.iter().any(|client| client.running.is_some()) {
            return Ok(());
        }
        for node in 0..self.nodes.len() {
            for core in 0..self
                .nodes
                .get(node)
                .map_or(0, crate::node::SimNode::core_count)
            {
                self.send_probe(
                    ConvergenceProbe::Groups { node, core },
                    node,
                    core,
                    Request::Local(LocalRequest::Groups),
                )?;
            }
        }
        for zone in self.keyspace().zones() {
            for shard in 0..self.keyspace().shards() {
                self.probe_shard(zone, shard)?;
                if self.liveness.phase != LivenessStage::ExpiringOpIds {
                    self.send_test_write((zone, shard))?;
                }
            }
        }
        Ok(())
    }

    fn probe_shard(&mut self, zone: usize, shard: u16) -> CheckerResult {
        let node = self.nodes.first_in(zone);
        let core = self.core_for_shard(shard);
        let keyspace = KeyspaceId::DEFAULT;
        let lag = Request::Shard(ShardRequest::Lag {
            keyspace,
            shard: ShardId(shard),
        });
        if !self.keyspace().is_mirror_zone(zone) {
            self.send_probe(ConvergenceProbe::Lag { zone, shard }, node, core, lag)?;
        }
        let query = Query::Digest {
            shard: ShardId(shard),
        };
        let read = Request::from(Read {
            keyspace,
            level: if self.keyspace().is_mirror_zone(zone) {
                ReadLevel::Eventual
            } else {
                ReadLevel::Linearizable
            },
            query,
            session: None,
        });
        self.send_probe(ConvergenceProbe::Read { zone, shard }, node, core, read)
    }

    /// Sends the write that tests whether a shard accepts writes in a zone after healing, unless it
    /// was already acknowledged. The write is recorded in the history like any other operation.
    fn send_test_write(&mut self, target: ZoneShard) -> CheckerResult {
        let next = self.history.operations.len();
        let number = *self.liveness.test_writes.entry(target).or_insert(next);
        if number == next {
            self.liveness.test_write_count += 1;
            let operation = self.new_test_write(target);
            self.history.operations.push(operation);
        }
        let Some(operation) = self.history.operations.get(number) else {
            return Ok(());
        };
        if operation.receipt().is_some() {
            return Ok(());
        }
        let request = build_request(&operation.action);
        let core = self.core_for_shard(target.1);
        let node = self.nodes.first_in(target.0);
        self.send_probe(
            ConvergenceProbe::Write {
                target,
                operation: number,
            },
            node,
            core,
            request,
        )
    }

    fn new_test_write(&self, (zone, shard): ZoneShard) -> Operation {
        let now = self.queue.now();
        let node = self.nodes.first_in(zone);
        let stamp_ms = self
            .nodes
            .get(node)
            .map_or(0, |machine| machine.clock.stamp_ms(now));
        let number = self.liveness.test_write_count;
        let id = u128::from(WORLD_CLIENT) << 64 | u128::from(number);
        let mut keys = (0..u64::MAX).map(|n| Bytes::from(format!("p/{zone}/{n}")));
        let key = keys.find(|key| self.keys.shard_of(key) == ShardId(shard));
        Operation {
            client: WORLD_CLIENT.saturating_as::<usize>(),
            zone,
            call_ns: now,
            attempt_ns: now,
            return_ns: None,
            attempts: 1,
            keyspace: KeyspaceId::DEFAULT,
            action: ClientAction::Write {
                key: key.unwrap_or_default(),
                content: Content::Value(Bytes::from(format!("last-{number}"))),
                intent: WriteIntent::Blind,
                op_id: OpId { stamp_ms, id },
                ttl_ms: None,
            },
            outcome: OperationOutcome::Info,
        }
    }

    fn core_for_shard(&self, shard: u16) -> usize {
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        usize::from(shard).checked_rem(cores).unwrap_or(0)
    }

    fn send_probe(
        &mut self,
        probe: ConvergenceProbe,
        node: usize,
        core: usize,
        request: Request,
    ) -> CheckerResult {
        let id = self.liveness.next_id();
        self.liveness.probes.insert(id, probe);
        match self.resolve_request(node, id, request) {
            Some(request) => self.inject_request(id, node, core, request),
            None => Ok(()),
        }
    }

    /// Passes one of the simulator's own requests directly to a core.
    pub(in crate::world) fn inject_request(
        &mut self,
        id: u64,
        node: usize,
        core: usize,
        request: DriverRequest,
    ) -> CheckerResult {
        let Some(machine) = self.nodes.get(node) else {
            return Ok(());
        };
        let deadline_ns = machine.clock.now(self.queue.now()).mono_ns + self.poll_ns();
        self.push_input(
            node,
            core,
            Input::Request {
                id: RequestId(id),
                deadline_ns,
                request,
            },
        )
    }
}
