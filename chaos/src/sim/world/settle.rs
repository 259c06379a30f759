//! The liveness phase, which polls the cluster until it has converged. `final_state` then reads the
//! data for the checkers.
//!
//! The cluster has converged when all of these hold:
//! * No client has a request in progress.
//! * No alter is in progress, the writes of deposed home zones have been recovered, and every node
//!   has the same catalog.
//! * The cores of every node run the expected groups. Each group has a leader, has applied all
//!   committed entries, has no anti-entropy round in progress, and has an empty outbox.
//! * Every leader reports that every other zone has all of its effects.
//! * Every zone has accepted one more write and served one more linearizable read for every shard.
//! * No version is still due to expire.
//! * No entry was applied since the status requests were sent.
//! * Every log has been raised to the newest feature level.
//! * One more backup has completed, in runs that make backups.
//!
//! Failure to converge within the time limit is a liveness violation.
//!
//! Some runs converge twice, the first time with one node still partitioned (`partial_partition`).
//! Some runs then skip hours, of which only a moment each is simulated, until every op id has
//! expired. Every zone must then accept writes to every shard again: however wrong the clocks were
//! during the run, no op id floor may be above the current timestamps.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{Content, OpId};
use meridian_core::Input;
use meridian_core::api::request::{Answer, GroupStatus, Query, Read, ReadLevel, Request, Response};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::Mode;
use meridian_core::error::Error;
use meridian_core::ids::{GroupId, KeyspaceId, RequestId, ShardId};
use meridian_core::store::keys::{ExpiryKey, Place};
use meridian_storage::Read as _;

use super::World;
use super::askers::WORLD_CLIENT;
use super::names::NAME;
use super::queued::Event;
use crate::sim::client::request_of;
use crate::sim::history::{Action, Operation, Outcome};
use crate::sim::node::{node_index, zone_id};
use crate::sim::operator::Errand;
use crate::sim::rng::{MS, SEC};
use crate::sim::transact::judge::judge;
use crate::sim::violation::{Checked, Violation};

/// The interval between two convergence checks.
pub(super) const POLL_NS: u64 = 400 * MS;

/// How long an alter may take to finish by itself after a zone's disks were lost, before the
/// operator cancels it.
const ALTER_WAITS_NS: u64 = 20 * SEC;

/// After this time without convergence, a simulated operator corrects the clocks, which may be
/// preventing versions from expiring.
const CLOCKS_WAIT_NS: u64 = 20 * SEC;

/// A request that the simulator sends to check convergence. It is stored so that the response can
/// be interpreted.
#[derive(Clone, Debug)]
enum Question {
    Groups { node: usize, core: usize },
    Lag { zone: usize, shard: u16 },
    Read { zone: usize, shard: u16 },
    Write { place: ZoneShard, operation: usize },
}

impl std::fmt::Display for Question {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Groups { node, core } => {
                write!(f, "the Raft status request to n{} core {core}", node + 1)
            }
            Self::Lag { zone, shard } => {
                write!(
                    f,
                    "the replication lag query for zone {} shard {shard}",
                    zone + 1
                )
            }
            Self::Read { zone, shard } => {
                write!(f, "the final test read in zone {}, shard {shard}", zone + 1)
            }
            Self::Write { place, .. } => {
                write!(
                    f,
                    "the final test write in zone {}, shard {}",
                    place.0 + 1,
                    place.1
                )
            }
        }
    }
}

/// A zero-based zone index and a shard number.
type ZoneShard = (usize, u16);

/// The stages of the liveness phase, which starts when all faults are healed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Settling,
    /// Hours are skipped until every op id has expired.
    Forgetting,
    /// Every zone must accept writes once more.
    Writing,
}

/// The state of the liveness phase.
#[derive(Debug, Default)]
pub(super) struct Settle {
    pub(super) begun_at: u64,
    pub(super) done: bool,
    /// The responses to the simulator's own requests, by request id.
    pub(super) answers: BTreeMap<u64, Result<Response, Error>>,
    questions: BTreeMap<u64, Question>,
    asked: u64,
    phase: Phase,
    /// The history index of the final test write for each zone and shard, filled in by the first
    /// poll. A write that is retried for so long that its op id expires is replaced by a new one.
    probes: BTreeMap<ZoneShard, usize>,
    /// The number of test writes created so far.
    probed: u64,
    /// The applied indexes of all replicas when the last probes were sent.
    applied: Vec<Option<u64>>,
    /// The links that stay cut until the cluster has converged despite them.
    pub(super) cut: Vec<(usize, usize)>,
}

impl Settle {
    /// Allocates the id for the simulator's next request.
    pub(super) const fn next_id(&mut self) -> u64 {
        self.asked += 1;
        (WORLD_CLIENT << 32) | self.asked
    }

    /// Returns whether any group has reported op ids that have not expired yet.
    fn is_any_remembered(&self) -> bool {
        self.answers.values().any(|answer| match answer {
            Ok(Response::Groups(found)) => found.iter().any(|group| group.op_ids > 0),
            Ok(_) | Err(_) => false,
        })
    }
}

impl World {
    pub(super) fn poll(&mut self) -> Checked {
        let now = self.queue.now();
        if now - self.settle.begun_at > CLOCKS_WAIT_NS {
            self.mend_clocks();
        }
        let changed = || "log entries were still being applied during the final check".to_owned();
        let is_same = self.settle.applied == self.applied();
        let unsettled = self.look().or_else(|| (!is_same).then(changed));
        if self.settle.phase == Phase::Forgetting && self.settle.is_any_remembered() {
            self.pass_an_hour();
        }
        let Some(reason) = unsettled else {
            let settled_ns = now - self.settle.begun_at;
            self.stats.settled_ns = self.stats.settled_ns.max(settled_ns);
            if let Some(next) = self.next_phase() {
                self.settle.phase = next;
                self.settle.begun_at = now;
                self.settle.probes.clear();
                self.queue.after(POLL_NS, Event::Poll);
                return self.ask();
            }
            self.check_users()?;
            let state = self.final_state()?;
            self.observer.judge(&self.promises(), &state)?;
            let promoted = self.observer.lineage().promoted();
            judge(&self.records, promoted, self.observer.emptied())?;
            self.begin_restore();
            return Ok(());
        };
        if self.trace.on() {
            self.trace.line(now, format_args!("unsettled: {reason}"));
        }
        if now - self.settle.begun_at > self.scenario.settle_ns {
            let message = format!(
                "the cluster has not recovered {} s after all faults ended: {reason}",
                self.scenario.settle_ns / SEC
            );
            return Err(Violation::new("liveness", now, message).with(self.last_groups()));
        }
        self.queue.after(POLL_NS, Event::Poll);
        self.ask()
    }

    fn next_phase(&mut self) -> Option<Phase> {
        if self.mend_last_cut() {
            return Some(Phase::Settling);
        }
        match self.settle.phase {
            Phase::Settling => self.scenario.hours_pass.then_some(Phase::Forgetting),
            Phase::Forgetting => Some(Phase::Writing),
            Phase::Writing => None,
        }
    }

    /// Describes why the cluster has not converged, based on the responses to the last probes.
    /// Returns `None` if it has converged.
    fn look(&mut self) -> Option<String> {
        if let Some(client) = self.clients.iter().find(|client| client.running.is_some()) {
            return Some(format!("client {} has a pending request", client.index));
        }
        if let Some(client) = self.transactors.iter().find(|one| one.running.is_some()) {
            return Some(format!("client {} has an open transaction", client.index));
        }
        if self.counting.is_under_way() {
            return Some("a counter workload client awaits a response".to_owned());
        }
        if self.locking.is_under_way() {
            return Some("a client is still waiting for a lock".to_owned());
        }
        let changes = self.still_altering().or_else(|| self.still_rising());
        let changes = changes.or_else(|| self.still_retiring());
        let changes = changes.or_else(|| self.still_hearing_of_users());
        let unfinished = changes.or_else(|| self.still_moving());
        if let Some(reason) = unfinished.or_else(|| self.still_backing_up()) {
            return Some(reason);
        }
        if self.settle.questions.is_empty() {
            return Some("the final checks have not started".to_string());
        }
        let mut groups: BTreeMap<GroupId, (usize, GroupStatus)> = BTreeMap::new();
        let (questions, answers) = (&self.settle.questions, &self.settle.answers);
        let (mut written, mut forgotten) = (Vec::new(), Vec::new());
        let mut reason = None;
        for (id, question) in questions {
            let found = match (question, answers.get(id)) {
                (_, None) => Some(format!("no response to {question}")),
                (question, Some(Err(error))) => {
                    if let (Question::Write { place, .. }, Error::OutcomeUnknown { .. }) =
                        (question, error)
                    {
                        forgotten.push(*place);
                    }
                    Some(format!("{question} failed: {error}"))
                }
                (Question::Groups { node, core }, Some(Ok(Response::Groups(found)))) => {
                    self.check_groups(*node, *core, found, &mut groups)
                }
                (Question::Lag { zone, shard }, Some(Ok(Response::Lag(lags)))) => {
                    lags.iter().find(|lag| lag.entries > 0).map(|lag| {
                        format!(
                            "zone {} shard {shard} still has a replication backlog: {lag:?}",
                            zone + 1
                        )
                    })
                }
                (Question::Write { operation, .. }, Some(Ok(Response::Written(receipt)))) => {
                    written.push((*operation, receipt.clone()));
                    Some("waiting for the final test writes to replicate".to_string())
                }
                (Question::Read { zone, shard }, Some(Ok(Response::Read(answer)))) => {
                    self.unlike_home(*zone, *shard, answer)
                }
                (_, Some(Ok(other))) => Some(format!("{question} returned {other:?}")),
            };
            reason = reason.or(found);
        }
        for place in forgotten {
            self.settle.probes.remove(&place);
        }
        let now = self.queue.now();
        for (number, receipt) in written {
            if let Some(operation) = self.history.operations.get_mut(number) {
                operation.return_ns = Some(now);
                operation.outcome = Outcome::Written(receipt);
            }
        }
        reason.or_else(|| self.still_expiring())
    }

    /// Describes an alter that is still in progress, or a node that does not know its outcome yet.
    /// Once the faults are healed, a started alter must finish by itself.
    fn still_altering(&mut self) -> Option<String> {
        if let Some(alter) = self.observer.lineage().under_way().cloned() {
            self.give_up_if_lost();
            return Some(format!("a mode change is still in progress: {alter:?}"));
        }
        if let Some((deposed, alter)) = self.observer.lineage().deposed() {
            let told =
                "has not been deleted yet, although a failover replaced it with a new keyspace";
            return Some(format!("keyspace {} {told}: {alter:?}", deposed.0));
        }
        let serving = self.observer.lineage().serving();
        let knows = |node: &usize| {
            let catalog = self.catalog_of(*node);
            let found = catalog.as_ref().and_then(|one| one.keyspace_named(NAME));
            found.is_some_and(|keyspace| keyspace.id == serving && keyspace.alter.is_none())
        };
        let mut there = (0..self.nodes.len()).filter(|node| self.is_there(*node));
        let node = there.find(|node| !knows(node))?;
        let told = "has outdated keyspace metadata";
        Some(format!(
            "n{} {told}; the current keyspace id is {}",
            node + 1,
            serving.0
        ))
    }

    /// Cancels an alter that can never finish because of lost disks.
    ///
    /// If all disks of a multi-node zone were lost, the successor keyspace has lost its groups in
    /// that zone. If a single node lost its disk during a promotion, its shards of the promoted
    /// mirror are lost.
    fn give_up_if_lost(&mut self) {
        let per_zone = usize::from(self.scenario.topology.nodes_per_zone);
        let under_way = self.observer.lineage().under_way();
        let promotes = under_way.is_some_and(|alter| alter.promotion.is_some());
        let lost_for_good = if promotes { 1 } else { per_zone };
        let lost = per_zone > 1 && self.wiped.len() >= lost_for_good;
        let waited_ns = self.queue.now() - self.settle.begun_at;
        if lost && waited_ns > ALTER_WAITS_NS && self.operator.is_idle() {
            self.operate(Errand::Cancel, 0);
        }
    }

    /// Returns the zero-based indexes of the zones that store the keyspace.
    pub(super) fn zones(&self) -> Vec<usize> {
        let policy = self.observer.lineage().serving_policy();
        let all = 0..usize::from(self.scenario.topology.zones);
        let holds =
            |zone: &usize| policy.zones.is_empty() || policy.zones.contains(&zone_id(*zone));
        all.filter(holds).collect()
    }

    /// Returns the index of the keyspace's home zone, which accepts the writes of a `snapshot`
    /// keyspace.
    fn home(&self) -> Option<usize> {
        let home = self.observer.lineage().serving_policy().home?;
        self.zones().into_iter().find(|zone| zone_id(*zone) == home)
    }

    /// Describes the difference if `zone` is a mirror and its `result` differs from that of the
    /// home zone. On an idle cluster, a mirror soon catches up.
    fn unlike_home(&self, zone: usize, shard: u16, answer: &Answer) -> Option<String> {
        if !self.mirrors(zone) {
            return None;
        }
        let home = self.home();
        let asked = self.settle.questions.iter().find(|(_, question)| {
            matches!(question, Question::Read { zone, shard: of } if *of == shard && Some(*zone) == home)
        });
        let home = asked.and_then(|(id, _)| self.settle.answers.get(id));
        match (answer, home) {
            (Answer::Mirrored(shown, _), Some(Ok(Response::Read(home)))) if **shown == *home => {
                None
            }
            (answer, home) => Some(format!(
                "the read-only mirror in zone {} differs from its source: shard {shard} returns {answer:?} on the mirror, but \
                 {home:?} on the source",
                zone + 1
            )),
        }
    }

    /// Describes a node that stores a version that has not expired yet or whose expiry has not been
    /// logged, if there is one.
    fn still_expiring(&self) -> Option<String> {
        let keyspace = self.observer.lineage().serving();
        let shards = 0..self.scenario.shards;
        let expires = |machine: &crate::sim::node::SimNode| {
            shards.clone().find_map(|shard| {
                let place = Place {
                    keyspace,
                    shard: ShardId(shard),
                };
                let (from, to) = ExpiryKey::due(place, u64::MAX - 1);
                let mut first = None;
                let scanned = machine.disk.engine().scan(&from, &to, &mut |stored, _| {
                    let entry = ExpiryKey::parts(stored).ok();
                    first = entry.map(|(at_ms, key)| format!("{key:?} at {at_ms}"));
                    ControlFlow::Break(())
                });
                first.or_else(|| scanned.err().map(|error| error.to_string()))
            })
        };
        let mut nodes = (1..).zip(&self.nodes);
        let (node, first) = nodes.find_map(|(node, machine)| Some((node, expires(machine)?)))?;
        Some(format!(
            "n{node} still stores values with a TTL, which should all have expired: {first}"
        ))
    }

    fn check_groups(
        &self,
        node: usize,
        core: usize,
        found: &[GroupStatus],
        groups: &mut BTreeMap<GroupId, (usize, GroupStatus)>,
    ) -> Option<String> {
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        let zone = self.scenario.topology.zone_of(node);
        let has_groups = self.zones().contains(&zone) && !self.mirrors(zone);
        let holds = |shard: &u16| has_groups && self.holder(node, ShardId(*shard)) == node;
        let expected = (0..self.scenario.shards)
            .filter(|shard| usize::from(*shard) % cores == core && holds(shard))
            .count();
        let held = found
            .iter()
            .filter(|status| status.group.keyspace != KeyspaceId::CONTROL)
            .count();
        if held != expected {
            return Some(format!(
                "n{} core {core} runs {held} Raft groups, expected {expected}",
                node + 1
            ));
        }
        for status in found {
            let whole =
                status.leader.is_some() && status.commit == status.applied && !status.comparing;
            let data = status.group.keyspace != KeyspaceId::CONTROL;
            // The outbox entries that are retained for caches are never removed.
            let owes = data && status.outbox_bytes > 0 && !self.scenario.has_caches;
            if !whole || owes {
                return Some(format!("n{}: {status:?}", node + 1));
            }
            if self.settle.phase == Phase::Forgetting && status.op_ids > 0 {
                return Some(format!(
                    "n{} has not discarded its expired op ids (idempotency keys): {status:?}",
                    node + 1
                ));
            }
            let (first, seen) = groups
                .entry(status.group)
                .or_insert_with(|| (node, status.clone()));
            if seen.applied != status.applied {
                return Some(format!(
                    "replicas have applied different log indexes: n{} has {status:?}, but n{} has {seen:?}",
                    node + 1,
                    *first + 1
                ));
            }
        }
        None
    }

    /// Returns the history index of the test write that was sent with request id `id`.
    pub(super) fn probed(&self, id: u64) -> Option<usize> {
        match self.settle.questions.get(&id)? {
            Question::Write { operation, .. } => Some(*operation),
            Question::Groups { .. } | Question::Lag { .. } | Question::Read { .. } => None,
        }
    }

    /// Sends a new round of probes to every core, and for every shard in every zone.
    fn ask(&mut self) -> Checked {
        self.settle.questions.clear();
        self.settle.answers.clear();
        self.settle.applied = self.applied();
        if self.clients.iter().any(|client| client.running.is_some()) {
            return Ok(());
        }
        for node in 0..self.nodes.len() {
            for core in 0..self
                .nodes
                .get(node)
                .map_or(0, crate::sim::node::SimNode::cores)
            {
                self.put(Question::Groups { node, core }, node, core, Request::Groups)?;
            }
        }
        for zone in self.zones() {
            for shard in 0..self.scenario.shards {
                self.ask_shard(zone, shard)?;
                if self.settle.phase != Phase::Forgetting {
                    self.ask_write((zone, shard))?;
                }
            }
        }
        Ok(())
    }

    fn ask_shard(&mut self, zone: usize, shard: u16) -> Checked {
        let node = self.first_in(zone);
        let core = self.core_of_shard(shard);
        let keyspace = KeyspaceId::DEFAULT;
        let lag = Request::Lag {
            keyspace,
            shard: ShardId(shard),
        };
        if !self.mirrors(zone) {
            self.put(Question::Lag { zone, shard }, node, core, lag)?;
        }
        let query = Query::Digest {
            shard: ShardId(shard),
        };
        let read = Request::Read(Read {
            keyspace,
            level: if self.mirrors(zone) {
                ReadLevel::Eventual
            } else {
                ReadLevel::Linearizable
            },
            query,
            session: None,
        });
        self.put(Question::Read { zone, shard }, node, core, read)
    }

    /// Sends the final test write for a zone and shard, unless it was already acknowledged. The
    /// write is recorded in the history like any other operation.
    fn ask_write(&mut self, place: ZoneShard) -> Checked {
        let next = self.history.operations.len();
        let number = *self.settle.probes.entry(place).or_insert(next);
        if number == next {
            self.settle.probed += 1;
            let operation = self.probe(place);
            self.history.operations.push(operation);
        }
        let Some(operation) = self.history.operations.get(number) else {
            return Ok(());
        };
        if operation.receipt().is_some() {
            return Ok(());
        }
        let request = request_of(&operation.action);
        let core = self.core_of_shard(place.1);
        let node = self.first_in(place.0);
        self.put(
            Question::Write {
                place,
                operation: number,
            },
            node,
            core,
            request,
        )
    }

    fn probe(&self, (zone, shard): ZoneShard) -> Operation {
        let now = self.queue.now();
        let node = self.first_in(zone);
        let stamp_ms = self
            .nodes
            .get(node)
            .map_or(0, |machine| machine.clock.stamp_ms(now));
        let number = self.settle.probed;
        let id = u128::from(WORLD_CLIENT) << 64 | u128::from(number);
        let mut keys = (0..u64::MAX).map(|n| Bytes::from(format!("p/{zone}/{n}")));
        let key = keys.find(|key| self.keys.shard_of(key) == ShardId(shard));
        Operation {
            client: usize::try_from(WORLD_CLIENT).unwrap_or(usize::MAX),
            zone,
            call_ns: now,
            attempt_ns: now,
            return_ns: None,
            attempts: 1,
            keyspace: KeyspaceId::DEFAULT,
            action: Action::Write {
                key: key.unwrap_or_default(),
                content: Content::Value(Bytes::from(format!("last-{number}"))),
                intent: WriteIntent::Blind,
                op_id: OpId { stamp_ms, id },
                ttl_ms: None,
            },
            outcome: Outcome::Info,
        }
    }

    fn core_of_shard(&self, shard: u16) -> usize {
        let cores = usize::try_from(self.scenario.cores).unwrap_or(1);
        usize::from(shard).checked_rem(cores).unwrap_or(0)
    }

    fn put(&mut self, question: Question, node: usize, core: usize, request: Request) -> Checked {
        let id = self.settle.next_id();
        self.settle.questions.insert(id, question);
        match self.resolved(node, id, request) {
            Some(request) => self.send_own(id, node, core, request),
            None => Ok(()),
        }
    }

    /// Passes one of the simulator's own requests directly to a core.
    pub(super) fn send_own(
        &mut self,
        id: u64,
        node: usize,
        core: usize,
        request: Request,
    ) -> Checked {
        let Some(machine) = self.nodes.get(node) else {
            return Ok(());
        };
        let deadline_ns = machine.clock.now(self.queue.now()).mono_ns + POLL_NS;
        self.input(
            node,
            core,
            Input::Request {
                id: RequestId(id),
                deadline_ns,
                request,
            },
        )
    }

    fn last_groups(&self) -> Vec<String> {
        let answers = self.settle.questions.iter().filter_map(|(id, question)| {
            match (question, self.settle.answers.get(id)) {
                (Question::Groups { node, .. }, Some(Ok(Response::Groups(found)))) => {
                    Some((*node, found))
                }
                (
                    Question::Groups { .. }
                    | Question::Lag { .. }
                    | Question::Read { .. }
                    | Question::Write { .. },
                    _,
                ) => None,
            }
        });
        answers
            .flat_map(|(node, found)| {
                found
                    .iter()
                    .map(move |status| format!("n{}: {status:?}", node + 1))
            })
            .collect()
    }

    /// Returns the node that stores `shard` on behalf of `node`.
    ///
    /// This is normally `node` itself. If a zone has one replica of each shard, the shards are
    /// assigned round-robin to the zone's nodes. In runs with membership changes, the catalog
    /// determines the node.
    pub(super) fn holder(&self, node: usize, shard: ShardId) -> usize {
        let topology = self.scenario.topology;
        if self.scenario.changes_members {
            return self.placed(node, shard).unwrap_or(node);
        }
        if self.observer.lineage().serving_policy().mode != Mode::Sync {
            return node;
        }
        let nodes = topology.nodes_of(topology.zone_of(node));
        let turn = usize::from(shard.0).checked_rem(nodes.len()).unwrap_or(0);
        nodes.start + turn
    }

    /// Returns `node` if it stores `shard` according to the newest catalog, or else another node of
    /// its zone that does.
    fn placed(&self, node: usize, shard: ShardId) -> Option<usize> {
        let topology = self.scenario.topology;
        let zone = topology.zone_of(node);
        let serving = self.observer.lineage().serving();
        let group = self.newest.serving(serving, shard, zone_id(zone))?;
        let holders = group.voters.iter().map(|voter| node_index(voter.node()));
        let in_zone: Vec<usize> = holders
            .filter(|holder| topology.zone_of(*holder) == zone)
            .collect();
        let own = in_zone.iter().find(|holder| **holder == node);
        own.or(in_zone.first()).copied()
    }
}
