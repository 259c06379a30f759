//! Sends the status requests, reads and writes with which the liveness phase probes the cluster.

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::api::request::{LocalRequest, Query, Read, ReadLevel, Request, ShardRequest};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::{KeyspaceId, ShardId};

use super::{ConvergenceProbe, LivenessStage, LivenessState, ZoneShard, poll_ns};
use crate::client::build_request;
use crate::cluster::Cluster;
use crate::cluster::client_events::Owner;
use crate::cluster::request_translation::translate;
use crate::history::{ClientAction, Operation, OperationOutcome};
use crate::simulation::OrdinarySimulation;
use crate::violation::CheckerResult;

/// The client under which the test writes appear in the history.
const WORLD_CLIENT: u16 = 0xffff;

impl LivenessState {
    /// Sends a new round of requests to check convergence: a Raft status request to every core, and
    /// a lag query, a read and a write for every shard in every zone.
    pub(super) fn send_probes(&mut self, sim: &mut OrdinarySimulation) -> CheckerResult {
        self.probes.clear();
        sim.responses.clear();
        self.applied = sim.cluster.keyspace().applied_indexes();
        let is_running = |operation: &Operation| {
            operation.return_ns.is_none() && operation.client != usize::from(WORLD_CLIENT)
        };
        if sim.cluster.history.operations.iter().any(is_running) {
            return Ok(());
        }
        for node in 0..sim.cluster.nodes.len() {
            for core in 0..sim
                .cluster
                .nodes
                .get(node)
                .map_or(0, crate::node::SimNode::core_count)
            {
                self.send_probe(
                    sim,
                    ConvergenceProbe::Groups { node, core },
                    node,
                    core,
                    Request::Local(LocalRequest::Groups),
                )?;
            }
        }
        for zone in sim.cluster.keyspace().zones() {
            for shard in 0..sim.cluster.keyspace().shards() {
                self.probe_shard(sim, zone, shard)?;
                if self.phase != LivenessStage::ExpiringOpIds {
                    self.send_test_write(sim, (zone, shard))?;
                }
            }
        }
        Ok(())
    }

    fn probe_shard(
        &mut self,
        sim: &mut OrdinarySimulation,
        zone: usize,
        shard: u16,
    ) -> CheckerResult {
        let node = sim.cluster.nodes.first_in(zone);
        let core = core_for_shard(&sim.cluster, shard);
        let keyspace = KeyspaceId::DEFAULT;
        let lag = Request::Shard(ShardRequest::Lag {
            keyspace,
            shard: ShardId(shard),
        });
        if !sim.cluster.keyspace().is_mirror_zone(zone) {
            self.send_probe(sim, ConvergenceProbe::Lag { zone, shard }, node, core, lag)?;
        }
        let query = Query::Digest {
            shard: ShardId(shard),
        };
        let read = Request::from(Read {
            keyspace,
            level: if sim.cluster.keyspace().is_mirror_zone(zone) {
                ReadLevel::Eventual
            } else {
                ReadLevel::Linearizable
            },
            query,
            session: None,
        });
        self.send_probe(
            sim,
            ConvergenceProbe::Read { zone, shard },
            node,
            core,
            read,
        )
    }

    /// Sends the write that tests whether a shard accepts writes in a zone after healing, unless it
    /// was already acknowledged. The write is recorded in the history like any other operation.
    fn send_test_write(
        &mut self,
        sim: &mut OrdinarySimulation,
        target: ZoneShard,
    ) -> CheckerResult {
        let next = sim.cluster.history.operations.len();
        let number = *self.test_writes.entry(target).or_insert(next);
        if number == next {
            self.test_write_count += 1;
            let operation = self.new_test_write(sim, target);
            sim.cluster.history.operations.push(operation);
        }
        let Some(operation) = sim.cluster.history.operations.get(number) else {
            return Ok(());
        };
        if operation.receipt().is_some() {
            return Ok(());
        }
        let request = build_request(&operation.action);
        let core = core_for_shard(&sim.cluster, target.1);
        let node = sim.cluster.nodes.first_in(target.0);
        self.send_probe(
            sim,
            ConvergenceProbe::Write {
                target,
                operation: number,
            },
            node,
            core,
            request,
        )
    }

    fn new_test_write(&self, sim: &OrdinarySimulation, (zone, shard): ZoneShard) -> Operation {
        let now = sim.now();
        let node = sim.cluster.nodes.first_in(zone);
        let stamp_ms = sim
            .cluster
            .nodes
            .get(node)
            .map_or(0, |machine| machine.clock.stamp_ms(now));
        let number = self.test_write_count;
        let id = u128::from(WORLD_CLIENT) << 64 | u128::from(number);
        let mut keys = (0..u64::MAX).map(|n| Bytes::from(format!("p/{zone}/{n}")));
        let key = keys.find(|key| sim.cluster.keys.shard_of(key) == ShardId(shard));
        Operation {
            client: usize::from(WORLD_CLIENT),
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

    fn send_probe(
        &mut self,
        sim: &mut OrdinarySimulation,
        probe: ConvergenceProbe,
        node: usize,
        core: usize,
        request: Request,
    ) -> CheckerResult {
        let id = sim.cluster.next_call_id(Owner::SCRIPT, 0);
        let translated = translate(&sim.cluster, node, id, request);
        if let (ConvergenceProbe::Write { operation, .. }, Some((_, Some(target)))) =
            (&probe, &translated)
            && let Some(operation) = sim.cluster.history.operations.get_mut(*operation)
        {
            operation.keyspace = target.keyspace;
        }
        self.probes.insert(id, probe);

        let timeout_ns = poll_ns(&sim.cluster);
        translated.map_or(Ok(()), |(request, _)| {
            sim.cluster.submit(node, core, id, timeout_ns, request)
        })
    }
}

fn core_for_shard(cluster: &Cluster, shard: u16) -> usize {
    let cores = usize::try_from(cluster.scenario.cores).unwrap_or(1);
    usize::from(shard).checked_rem(cores).unwrap_or(0)
}
