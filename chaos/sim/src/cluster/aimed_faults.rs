//! Injects faults at the marks that `nemesis::aim` chooses. A node that crashes at a mark does so in the step that
//! reaches it, before any output of that step is sent.
//!
//! Later faults tend to end a wait that would otherwise be endless, for example by restarting the node. Some
//! runs therefore end their faults after a strike.

use std::collections::BTreeMap;

use meridian_core::api::request::{Query, Read, ReadLevel, Request, ShardRequest};
use meridian_core::ids::KeyspaceId;
use meridian_core::marks::{Mark, MarkSet};
use rand::rngs::SmallRng;

use super::Cluster;
use super::client_events::{ClientEvent, Signal};
use super::event::Event;
use super::request_ids::AIMED_READS;
use crate::nemesis::aim::{Aim, Frequency};
use crate::nemesis::{FaultAction, FaultKind};
use crate::operator_plan::OperatorAction;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;

/// The fractions of the strikes at rare and at other marks that also start an administrative operation.
const OPERATION_SHARES: (f64, f64) = (0.55, 0.35);

/// Of those, the fraction whose node is absent for the whole operation.
const ABSENCE_SHARE: f64 = 0.65;

/// The fraction of strikes that consist of two faults.
const DOUBLE_FAULT_SHARE: f64 = 0.3;

/// The fraction of strikes that hit the sender of the node's last message, which is in the middle of the exchange too.
const PEER_SHARE: f64 = 0.35;

/// The fraction of the strikes at rare marks that try to destroy a disk. A run can lose only one.
const RARE_WIPE_SHARE: f64 = 0.3;

/// The fraction of restarts after which the disk is slow for a while, as with cold caches.
const COLD_START_SHARE: f64 = 0.5;

/// In a run that may end early, the fractions of the strikes at rare and at frequent marks that are its last.
const LAST_STRIKE_SHARES: (f64, f64) = (0.2, 0.05);

/// The time from the last strike until all faults are healed, in milliseconds.
const END_DELAY_MS: std::ops::Range<u64> = 500..14_000;

/// The state of the aimed faults of a run.
#[derive(Debug)]
pub(crate) struct AimedFaults {
    pub(crate) aim: Aim,
    rng: SmallRng,
    /// The sender of the last message that each node has received from its own zone.
    pub(crate) last_senders: BTreeMap<usize, usize>,
    /// The number of aimed reads so far.
    reads: u64,
    /// The node of the strike that has ended the faults.
    pub(crate) last_victim: Option<usize>,
}

impl AimedFaults {
    pub(crate) fn new(scenario: &Scenario, streams: RngStreams) -> Self {
        Self {
            aim: Aim::new(streams, scenario.faults.start_ns),
            rng: streams.stream("aimed-faults", 0),
            last_senders: BTreeMap::new(),
            reads: 0,
            last_victim: None,
        }
    }
}

impl Cluster {
    /// Returns the faults that strike `node` at one of the marks that it has just reached, and may start an
    /// administrative operation.
    pub(crate) fn strike_at_marks(&mut self, node: usize) -> Vec<(FaultKind, FaultAction)> {
        let (now, reached) = (self.queue.now(), MarkSet::take_recent());
        if !self.scenario.faults.is_aimed || !self.has_new_faults() {
            return Vec::new();
        }
        if reached
            .marks()
            .any(|mark| Frequency::of(mark) != Frequency::Constant)
        {
            self.aim_read(node);
        }
        let Some(mark) = self.aimed.aim.strike(now, reached) else {
            return Vec::new();
        };
        self.note(format_args!("strike n{} at {mark:?}", node + 1));

        let is_rare = Frequency::of(mark) == Frequency::Rare;
        let share = if is_rare {
            OPERATION_SHARES.0
        } else {
            OPERATION_SHARES.1
        };
        let has_operation = self.aimed.rng.chance(share) && self.start_second_operation();
        if has_operation && self.aimed.rng.chance(ABSENCE_SHARE) {
            self.consider_early_end(node, mark);
            return self.draw_absence(node);
        }

        let peer = self.aimed.last_senders.get(&node).copied();
        let victim = peer
            .filter(|_| self.aimed.rng.chance(PEER_SHARE))
            .unwrap_or(node);
        self.consider_early_end(victim, mark);

        let rng = &mut self.aimed.rng;
        let first = (is_rare && rng.chance(RARE_WIPE_SHARE)).then_some(FaultKind::Wipe);
        let count = 1 + usize::from(rng.chance(DOUBLE_FAULT_SHARE));
        let kinds = [first, None].into_iter().take(count);
        kinds
            .filter_map(|kind| self.nemesis.fault_at(victim, kind, rng))
            .collect()
    }

    /// Returns the faults by which `node` misses a whole operation, and then slowly continues what it was doing before.
    fn draw_absence(&mut self, node: usize) -> Vec<(FaultKind, FaultAction)> {
        let (faults, rng) = (&self.scenario.faults, &mut self.aimed.rng);
        let for_ns = rng.between(3, 12) * SEC;
        if faults.weight(FaultKind::StallDisk) == 0 || rng.chance(0.3) {
            let nodes = vec![(node, for_ns)];
            return vec![(FaultKind::Crash, FaultAction::Crash { nodes })];
        }

        let slow = FaultAction::SlowDisk {
            node,
            factor: rng.between(20, 100),
            for_ns: for_ns + 2 * SEC,
        };
        vec![
            (
                FaultKind::StallDisk,
                FaultAction::StallDisk { node, for_ns },
            ),
            (FaultKind::SlowDisk, slow),
        ]
    }

    /// Sends `node` a read of its own replica, which meets the next step of the protocol (`cluster::reads`).
    fn aim_read(&mut self, node: usize) {
        let Some(key) = self.keys.pick_hot(&mut self.aimed.rng) else {
            return;
        };
        let read = Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::Eventual,
            query: Query::Get { key },
            session: None,
        };

        self.aimed.reads += 1;
        let event = Event::Request {
            node,
            id: AIMED_READS << 32 | self.aimed.reads,
            timeout_ns: SEC,
            request: Box::new(Request::Shard(ShardRequest::Read(read))),
        };
        self.queue.after(0, event);
    }

    /// May slow down the disk of a node that is about to restart, so that messages overtake its recovery.
    pub(crate) fn draw_cold_start(&mut self, node: usize) {
        let is_possible =
            self.scenario.faults.is_aimed && self.scenario.faults.weight(FaultKind::SlowDisk) > 0;
        let rng = &mut self.aimed.rng;
        if is_possible && rng.chance(COLD_START_SHARE) {
            let (factor, for_ns) = (rng.between(20, 100), rng.between(500, 3_000) * MS);
            self.apply_fault(FaultAction::SlowDisk {
                node,
                factor,
                for_ns,
            });
        }
    }

    /// Returns whether the nemesis may still start faults.
    pub(crate) const fn has_new_faults(&self) -> bool {
        !self.is_healing && self.aimed.last_victim.is_none()
    }

    /// Starts one of the kinds of operation that the scenario has, since its checkers expect no others. Returns
    /// whether it has any.
    fn start_second_operation(&mut self) -> bool {
        let scenario = &self.scenario;
        let actions = [
            (scenario.alters > 0, OperatorAction::Alter(0)),
            (scenario.splits > 0, OperatorAction::Split(2)),
            (scenario.promotions > 0, OperatorAction::Promote(0)),
            (
                scenario.alters + scenario.splits > 0,
                OperatorAction::Cancel,
            ),
            (
                scenario.has_member_requests(),
                OperatorAction::ChangeMembers,
            ),
        ];
        let possible: Vec<_> = actions
            .into_iter()
            .filter(|(is_possible, _)| *is_possible)
            .collect();

        if let Some(&(_, action)) = self.aimed.rng.pick(&possible) {
            self.queue.after(0, Event::Operate { action, attempt: 0 });
        }
        !possible.is_empty()
    }

    fn consider_early_end(&mut self, node: usize, mark: Mark) {
        let (rare, frequent) = LAST_STRIKE_SHARES;
        let (now, rng) = (self.queue.now(), &mut self.aimed.rng);
        let is_last = rng.chance(if Frequency::of(mark) == Frequency::Constant {
            frequent
        } else {
            rare
        });
        if !self.scenario.may_end_early || !is_last || now < 6 * SEC {
            return;
        }

        let end_ns = now + rng.between(END_DELAY_MS.start, END_DELAY_MS.end) * MS;
        self.scenario.duration_ns = self.scenario.duration_ns.min(end_ns);
        self.aimed.last_victim = Some(node);
        self.queue
            .at(end_ns, Event::Client(ClientEvent::Signal(Signal::Heal)));
    }
}
