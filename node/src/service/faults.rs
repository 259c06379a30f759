//! The RPCs that inject faults on links between zones. They validate the request, resolve zone
//! names to ids, and pass the fault to the `FaultInjector`.

use std::time::{Duration, Instant};

use meridian_causal::ZoneId;
use meridian_proto::admin::v1 as pb;

use super::AdminService;
use crate::convert::Failure;
use crate::limits::DELAY_MS_MAX;
use crate::links::conditioner::{Between, Conditioner};

/// Returns the time at which a fault expires. Returns `None` (never) if `for_ms` is 0 or too large
/// for the clock.
fn end(for_ms: u64) -> Option<Instant> {
    let lasts = (for_ms > 0).then(|| Duration::from_millis(for_ms))?;
    Instant::now().checked_add(lasts)
}

impl AdminService {
    pub(super) fn block(
        &self,
        request: &pb::FaultBlockRequest,
        for_ms: u64,
    ) -> Result<(), Failure> {
        let between = self.between(&request.from, &request.to, request.one_way)?;
        tracing::warn!(
            from = request.from,
            to = request.to,
            request.one_way,
            for_ms,
            "fault injection: blocking traffic between zones"
        );
        self.conditioner()?.block(between, end(for_ms));
        Ok(())
    }

    pub(super) fn heal(&self, request: &pb::FaultHealRequest) -> Result<(), Failure> {
        let conditioner = self.conditioner()?;
        let pair = match (request.from.as_str(), request.to.as_str()) {
            ("", "") => None,
            (from, to) => Some(self.between(from, to, false)?),
        };
        tracing::warn!(
            from = request.from,
            to = request.to,
            "fault injection: removing faults"
        );
        conditioner.heal(pair);
        Ok(())
    }

    pub(super) fn delay(
        &self,
        request: &pb::FaultDelayRequest,
        for_ms: u64,
    ) -> Result<(), Failure> {
        if request.delay_ms > DELAY_MS_MAX {
            let message = format!(
                "a delay of {} ms exceeds the limit of {DELAY_MS_MAX} ms",
                request.delay_ms
            );
            return Err(Failure::invalid("INVALID_ARGUMENT", message));
        }
        let between = self.between(&request.from, &request.to, request.one_way)?;
        tracing::warn!(
            from = request.from,
            to = request.to,
            request.delay_ms,
            request.one_way,
            for_ms,
            "fault injection: delaying traffic between zones"
        );
        let delay = Duration::from_millis(request.delay_ms);
        self.conditioner()?.delay(between, delay, end(for_ms));
        Ok(())
    }

    pub(super) fn lose(&self, request: &pb::FaultLossRequest, for_ms: u64) -> Result<(), Failure> {
        let probability = request.probability;
        if !(0.0..=1.0).contains(&probability) {
            let message = format!("invalid probability {probability}: it must be between 0 and 1");
            return Err(Failure::invalid("INVALID_ARGUMENT", message));
        }
        let between = self.between(&request.from, &request.to, request.one_way)?;
        tracing::warn!(
            from = request.from,
            to = request.to,
            probability,
            request.one_way,
            for_ms,
            "fault injection: dropping messages between zones"
        );
        self.conditioner()?.lose(between, probability, end(for_ms));
        Ok(())
    }

    pub(super) fn faults(&self) -> Result<Vec<pb::Fault>, Failure> {
        let known = |zone: ZoneId| self.seed_zones.iter().find(|seed| seed.id == zone);
        let name =
            |zone: ZoneId| known(zone).map_or_else(|| zone.to_string(), |seed| seed.name.clone());
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        // Round a remaining time below one millisecond up to 1, because 0 means that the fault
        // never expires.
        let left_ms = |left: Duration| millis(left).max(u64::from(!left.is_zero()));
        let faults = self
            .conditioner()?
            .list()
            .into_iter()
            .map(|(from, to, rule, left)| pb::Fault {
                from: name(from),
                to: name(to),
                blocked: rule.blocked,
                delay_ms: millis(rule.delay),
                loss: rule.loss,
                block_for_ms: left_ms(left.block),
                delay_for_ms: left_ms(left.delay),
                loss_for_ms: left_ms(left.loss),
            });
        Ok(faults.collect())
    }

    fn conditioner(&self) -> Result<&Conditioner, Failure> {
        if self.faults {
            Ok(&self.calls.links.conditioner)
        } else {
            Err(Failure::faults_disabled())
        }
    }

    fn between(&self, from: &str, to: &str, one_way: bool) -> Result<Between, Failure> {
        self.conditioner()?;
        if from == to {
            let message = format!(
                "cannot inject a network fault between zone {from:?} and itself; specify two different zones"
            );
            return Err(Failure::invalid("INVALID_ARGUMENT", message));
        }
        Ok(Between {
            from: self.zone(from)?,
            to: self.zone(to)?,
            one_way,
        })
    }

    fn zone(&self, name: &str) -> Result<ZoneId, Failure> {
        let zones = &self.seed_zones;
        let found = zones.iter().find(|zone| zone.name == name);
        found
            .map(|zone| zone.id)
            .ok_or_else(|| Failure::zone_not_found(name))
    }
}
