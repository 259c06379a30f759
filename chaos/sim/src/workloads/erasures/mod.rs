//! Tenants that write for a while and are then erased, one after another. Once an erasure has succeeded, no record on
//! any disk may have the tenant's name. Violations are reported as `erasures`.

mod rounds;
mod tenant;

use meridian_core::api::request::Response;
use meridian_core::erasure::{Erasure, ErasureStage};
use meridian_core::time::Now;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::request_translation::Target;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;
use rounds::Round;
use tenant::Tenant;

const NAME: &str = "erasures";
const STEP_NS: u64 = 40 * MS;

/// The clients of the workload.
const WRITER: usize = 0;
const ERASER: usize = 1;

enum Phase {
    /// The tenant writes until this time.
    Writing(u64),
    Erasing(Box<Erasure>, Round),
}

pub(super) struct Erasures {
    rng: SmallRng,
    is_enabled: bool,
    tenant: Tenant,
    phase: Option<Phase>,
}

impl Erasures {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            // An erasure needs the newest feature level.
            is_enabled: scenario.has_feature(NAME) && !scenario.mixed_versions,
            tenant: Tenant::default(),
            phase: None,
        }
    }

    fn step(&mut self, port: &mut Port<'_>) -> CheckerResult {
        let now = Now {
            mono_ns: port.now(),
            wall_ms: port.stamp_ms(0),
        };
        match &mut self.phase {
            None if port.cluster.is_healing => {}
            None => {
                self.tenant = self.tenant.next();
                self.phase = Some(Phase::Writing(port.now() + self.rng.between(SEC, 3 * SEC)));
            }
            Some(Phase::Writing(until_ns)) if port.now() < *until_ns => {
                let zone = port.pick_zone(&mut self.rng);
                let request = self
                    .tenant
                    .draw_request(port.new_op_id(zone, &mut self.rng), &mut self.rng);
                port.send(Call::new(
                    WRITER,
                    port.pick_node(zone, &mut self.rng),
                    request,
                    SEC,
                ));
            }
            Some(Phase::Writing(_)) => {
                let erasure = Erasure::new(now, port.cluster.scenario.injected_bugs);
                self.phase = Some(Phase::Erasing(Box::new(erasure), Round::default()));
            }
            Some(Phase::Erasing(erasure, round)) => {
                if let Some(surveys) = round.step(port, &self.tenant.prefix(), erasure.stage) {
                    // After a failure, an operator would repeat the erasure.
                    erasure.end_round(now, &surveys).ok();
                }
                if erasure.stage == ErasureStage::Done {
                    self.phase = None;
                    port.count(NAME);
                    return self.tenant.check_erased(port.cluster);
                }
            }
        }
        Ok(())
    }
}

impl Workload for Erasures {
    fn start(&mut self, port: &mut Port<'_>) {
        if self.is_enabled {
            port.wake_after(SEC, 0);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        port.wake_after(STEP_NS, 0);
        self.step(port)
    }

    fn on_arrival(&mut self, _: &mut Port<'_>, id: CallId, _: &Target) -> bool {
        id.client() != WRITER || matches!(self.phase, Some(Phase::Writing(_)))
    }

    fn on_outcome(&mut self, _: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        if let Some(Phase::Erasing(_, round)) = &mut self.phase {
            let index = if let Some(Ok(Response::Erased(index))) = outcome {
                Some(index)
            } else {
                None
            };
            round.on_outcome(id, index);
        }
        Ok(())
    }

    fn obstacle(&mut self, _: &mut Port<'_>) -> Option<String> {
        Some(match self.phase.as_ref()? {
            Phase::Writing(_) => "a tenant is still writing".to_owned(),
            Phase::Erasing(erasure, round) => format!(
                "the erasure of {:?} remains in the stage {:?}, with {} records on {:?}; {}",
                self.tenant.prefix(),
                erasure.stage,
                erasure.records,
                erasure.waits_for,
                round.last_wait
            ),
        })
    }
}
