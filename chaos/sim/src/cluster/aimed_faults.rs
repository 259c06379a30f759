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

use super::client_events::{CallId, ClientEvent, Owner, Route, Signal};
use super::event::Event;
use crate::client::WorkloadKeys;
use crate::event_queue::EventQueue;
use crate::nemesis::aim::{Aim, Frequency};
use crate::nemesis::{FaultAction, FaultKind, Nemesis};
use crate::operator_plan::OperatorAction;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::{FaultProfile, Scenario};
use crate::trace::TraceWriter;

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
    reads: u32,
    /// The node of the strike that has ended the faults.
    pub(crate) last_victim: Option<usize>,
    /// If set, a strike only crashes its node briefly, and this many may still happen.
    pub(crate) crashes_left: Option<u32>,
}

/// The parts of the cluster that a strike uses.
pub(super) struct Stage<'a> {
    pub(super) scenario: &'a mut Scenario,
    pub(super) queue: &'a mut EventQueue<Event>,
    pub(super) nemesis: &'a Nemesis,
    pub(super) keys: &'a WorkloadKeys,
    pub(super) trace: &'a mut TraceWriter,
}

impl AimedFaults {
    pub(crate) fn new(scenario: &Scenario, streams: RngStreams) -> Self {
        Self {
            aim: Aim::new(streams, scenario.faults.start_ns),
            rng: streams.stream("aimed-faults", 0),
            last_senders: BTreeMap::new(),
            reads: 0,
            last_victim: None,
            crashes_left: None,
        }
    }

    /// Returns the faults that strike `node` at one of the marks that it has just reached, and may start an
    /// administrative operation.
    pub(super) fn strike_at_marks(
        &mut self,
        stage: &mut Stage<'_>,
        node: usize,
        reached: MarkSet,
    ) -> Vec<(FaultKind, FaultAction)> {
        let now = stage.queue.now();
        if let Some(left) = &mut self.crashes_left {
            let is_struck = *left > 0 && self.aim.strike(now, reached).is_some();
            *left -= u32::from(is_struck);
            let crash = || {
                (
                    FaultKind::Crash,
                    FaultAction::Crash {
                        nodes: vec![(node, SEC / 2)],
                    },
                )
            };
            return is_struck.then(crash).into_iter().collect();
        }

        if reached
            .marks()
            .any(|mark| Frequency::of(mark) != Frequency::Constant)
        {
            self.aim_read(stage, node);
        }
        let Some(mark) = self.aim.strike(now, reached) else {
            return Vec::new();
        };
        stage
            .trace
            .record(now, format_args!("strike n{} at {mark:?}", node + 1));

        let is_rare = Frequency::of(mark) == Frequency::Rare;
        let share = if is_rare {
            OPERATION_SHARES.0
        } else {
            OPERATION_SHARES.1
        };
        let has_operation = self.rng.chance(share) && self.start_second_operation(stage);
        if has_operation && self.rng.chance(ABSENCE_SHARE) {
            self.consider_early_end(stage, node, mark);
            return self.draw_absence(stage, node);
        }

        let peer = self.last_senders.get(&node).copied();
        let victim = peer.filter(|_| self.rng.chance(PEER_SHARE)).unwrap_or(node);
        self.consider_early_end(stage, victim, mark);

        let rng = &mut self.rng;
        let first = (is_rare && rng.chance(RARE_WIPE_SHARE)).then_some(FaultKind::Wipe);
        let count = 1 + usize::from(rng.chance(DOUBLE_FAULT_SHARE));
        let kinds = [first, None].into_iter().take(count);
        kinds
            .filter_map(|kind| stage.nemesis.fault_at(victim, kind, rng))
            .collect()
    }

    /// Returns the faults by which `node` misses a whole operation, and then slowly continues what it was doing before.
    fn draw_absence(
        &mut self,
        stage: &mut Stage<'_>,
        node: usize,
    ) -> Vec<(FaultKind, FaultAction)> {
        let (faults, rng) = (&stage.scenario.faults, &mut self.rng);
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
    fn aim_read(&mut self, stage: &mut Stage<'_>, node: usize) {
        let Some(key) = stage.keys.pick_hot(&mut self.rng) else {
            return;
        };
        let read = Read {
            keyspace: KeyspaceId::DEFAULT,
            level: ReadLevel::Eventual,
            query: Query::Get { key },
            session: None,
        };

        self.reads += 1;
        let event = ClientEvent::Request {
            node,
            id: CallId::new(Owner::NOBODY, 0, self.reads),
            timeout_ns: SEC,
            route: Route::ByName,
            request: Box::new(Request::Shard(ShardRequest::Read(read))),
        };
        stage.queue.after(0, Event::Client(event));
    }

    /// May slow down the disk of a node that is about to restart, so that messages overtake its recovery.
    pub(crate) fn draw_cold_start(
        &mut self,
        faults: &FaultProfile,
        node: usize,
    ) -> Option<FaultAction> {
        let is_possible = faults.is_aimed && faults.weight(FaultKind::SlowDisk) > 0;
        let rng = &mut self.rng;
        (is_possible && rng.chance(COLD_START_SHARE)).then(|| {
            let (factor, for_ns) = (rng.between(20, 100), rng.between(500, 3_000) * MS);
            FaultAction::SlowDisk {
                node,
                factor,
                for_ns,
            }
        })
    }

    /// Starts one of the kinds of operation that the scenario has, since its checkers expect no others. Returns
    /// whether it has any.
    fn start_second_operation(&mut self, stage: &mut Stage<'_>) -> bool {
        let scenario = &stage.scenario;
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

        if let Some(&(_, action)) = self.rng.pick(&possible) {
            stage.queue.after(
                0,
                Event::Client(ClientEvent::Signal(Signal::Operate(action))),
            );
        }
        !possible.is_empty()
    }

    fn consider_early_end(&mut self, stage: &mut Stage<'_>, node: usize, mark: Mark) {
        let (rare, frequent) = LAST_STRIKE_SHARES;
        let (now, rng) = (stage.queue.now(), &mut self.rng);
        let is_last = rng.chance(if Frequency::of(mark) == Frequency::Constant {
            frequent
        } else {
            rare
        });
        if !stage.scenario.may_end_early || !is_last || now < 6 * SEC {
            return;
        }

        let end_ns = now + rng.between(END_DELAY_MS.start, END_DELAY_MS.end) * MS;
        stage.scenario.duration_ns = stage.scenario.duration_ns.min(end_ns);
        self.last_victim = Some(node);
        stage
            .queue
            .at(end_ns, Event::Client(ClientEvent::Signal(Signal::Heal)));
    }
}
