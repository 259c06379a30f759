//! Connects the simulated operator to the cluster. It sends requests to alter the keyspace, promote
//! a mirror or cancel such a change, and retries them on random nodes.
//!
//! Responses may be lost, so the outcome of an alter is determined from the catalogs instead
//! (`keyspace_history`).

use meridian_core::api::request::{AlterAsk, KeyspaceAlter, Request, Response};
use meridian_core::catalog::Policy;
use meridian_core::error::Error;
use rand::rngs::SmallRng;

use super::World;
use super::askers::OPERATOR;
use super::names::NAME;
use super::queued::Event;
use crate::sim::nemesis::FaultKind;
use crate::sim::node::zone_id;
use crate::sim::operator::{self, Errand};
use crate::sim::rng::{Draw, MS, SEC, Streams};

/// Maximum number of attempts for one operator action. Each attempt goes to a newly chosen node.
const ATTEMPTS_MAX: u32 = 8;

/// The timeout of one request.
const TIMEOUT_NS: u64 = 2 * SEC;

/// The state of the simulated operator.
#[derive(Debug)]
pub(super) struct Operating {
    rng: SmallRng,
    /// The id of the request in flight, and the action that it belongs to.
    awaited: Option<(u64, Errand)>,
    sent: u64,
    attempts: u32,
}

impl Operating {
    /// Creates an operator that has not sent any request yet.
    pub(super) fn new(streams: Streams) -> Self {
        Self {
            rng: streams.stream("operator", 0),
            awaited: None,
            sent: 0,
            attempts: 0,
        }
    }

    /// Returns whether the operator has no request in flight.
    pub(super) const fn is_idle(&self) -> bool {
        self.awaited.is_none()
    }
}

impl World {
    /// Starts an operator action, or retries it if `attempt` is not 0.
    pub(super) fn operate(&mut self, errand: Errand, attempt: u32) {
        if self.healing && errand != Errand::Cancel {
            return;
        }
        if errand == Errand::ReplaceDisk {
            self.replace_disk();
            return;
        }
        let topology = self.scenario.topology;
        let node = self.operator.rng.index(topology.nodes());
        let zone = topology.zone_of(node);
        let node = self.some_in(zone, node);
        if errand == Errand::Nodes {
            if let Some(ask) = self.ask_of_nodes() {
                self.note_errand(FaultKind::Members, attempt);
                self.send_of_operator(node, errand, Request::Nodes(Box::new(ask)));
            }
            return;
        }
        let now = self.policy_in(zone);
        let ask = match errand {
            Errand::Alter(_) => {
                AlterAsk::Change(operator::change(topology, &now, &mut self.operator.rng))
            }
            Errand::Promote(_) => {
                let Some(ask) = self.promotion(&now, attempt) else {
                    return;
                };
                ask
            }
            Errand::Cancel | Errand::Nodes | Errand::Retire | Errand::ReplaceDisk => {
                AlterAsk::Cancel
            }
            Errand::Scripted(stroke) => {
                let Some(ask) = self.scripted(stroke) else {
                    return;
                };
                ask
            }
        };
        let kind = match errand {
            Errand::Alter(_) | Errand::Scripted(_) => FaultKind::Alter,
            Errand::Promote(_) => FaultKind::Promote,
            Errand::Cancel | Errand::Nodes | Errand::Retire | Errand::ReplaceDisk => {
                FaultKind::CancelAlter
            }
        };
        self.note_errand(kind, attempt);
        let request = Request::KeyspaceAlter(Box::new(KeyspaceAlter {
            name: NAME.to_owned(),
            ask,
            near: zone_id(zone),
        }));
        self.send_of_operator(node, errand, request);
    }

    fn note_errand(&mut self, kind: FaultKind, attempt: u32) {
        self.operator.attempts = attempt;
        if attempt == 0 {
            *self.stats.faults.entry(kind).or_default() += 1;
        }
    }

    /// Builds a request to promote a mirror.
    ///
    /// The usual reason for a promotion is an unreachable home zone, so in most cases this also
    /// partitions the home zone, which keeps running on its own for a while.
    fn promotion(&mut self, now: &Policy, attempt: u32) -> Option<AlterAsk> {
        let topology = self.scenario.topology;
        let zone = operator::promoted(topology, now, &mut self.operator.rng)?;
        if attempt == 0 && self.operator.rng.chance(0.7) {
            let for_ns = self.operator.rng.between(1_000, 20_000) * MS;
            let home =
                (0..usize::from(topology.zones)).find(|zone| Some(zone_id(*zone)) == now.home);
            if let Some(home) = home {
                self.act(self.nemesis.isolation(home, for_ns));
            }
        }
        Some(AlterAsk::Promote { zone, force: true })
    }

    pub(super) fn send_of_operator(&mut self, node: usize, errand: Errand, request: Request) {
        if self.trace.on() {
            let now = self.queue.now();
            self.trace.line(
                now,
                format_args!("operator asks n{}: {request:?}", node + 1),
            );
        }
        self.operator.sent += 1;
        let id = (OPERATOR << 32) | self.operator.sent;
        self.operator.awaited = Some((id, errand));
        let arrives = Event::Arrive {
            node,
            id,
            timeout_ns: TIMEOUT_NS,
            request: Box::new(request),
        };
        self.queue.after(MS, arrives);
        self.queue.after(TIMEOUT_NS, Event::Silence { id });
    }

    /// Handles the result of an operator request, and schedules a retry if appropriate; `None`
    /// means a timeout.
    pub(super) fn operator_answer(&mut self, id: u64, result: Option<Result<Response, Error>>) {
        let Some((_, errand)) = self.operator.awaited.take_if(|(awaited, _)| *awaited == id) else {
            return;
        };
        if self.trace.on() {
            let now = self.queue.now();
            self.trace
                .line(now, format_args!("operator is answered: {result:?}"));
        }
        let again = match result {
            None => true,
            Some(Ok(_)) => false,
            Some(Err(error)) => error.is_retryable() || error == Error::NotAdmitted,
        };
        let attempt = self.operator.attempts + 1;
        if again && attempt < ATTEMPTS_MAX && errand != Errand::Retire {
            self.queue
                .after(500 * MS, Event::Operate { errand, attempt });
        }
    }
}
