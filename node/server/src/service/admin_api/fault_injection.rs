//! The RPCs that inject faults on links between zones. They validate the request, resolve zone
//! names to ids, and pass the fault to the `FaultInjector`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::limits::BANDWIDTH_BITS_PER_S_MIN;
use meridian_proto::admin::v1 as pb;

use crate::api_error::ApiError;
use crate::limits::DELAY_MS_MAX;
use crate::links::fault_injection::{FaultInjector, ZonePair};
use crate::service::AdminService;

/// Returns the time at which a fault expires. Returns `None` (never) if `for_ms` is 0 or too large
/// for the clock.
fn fault_expiry(for_ms: u64) -> Option<Instant> {
    let duration = (for_ms > 0).then(|| Duration::from_millis(for_ms))?;
    Instant::now().checked_add(duration)
}

impl AdminService {
    pub(super) fn inject_block(
        &self,
        request: &pb::FaultBlockRequest,
        for_ms: u64,
    ) -> Result<(), ApiError> {
        let zones = self.zone_pair(&request.from, &request.to, request.one_way)?;
        tracing::warn!(
            from = request.from,
            to = request.to,
            request.one_way,
            for_ms,
            "fault injection: blocking traffic between zones"
        );
        self.fault_injector()?.block(zones, fault_expiry(for_ms));
        Ok(())
    }

    pub(super) fn heal_faults(&self, request: &pb::FaultHealRequest) -> Result<(), ApiError> {
        let injector = self.fault_injector()?;
        let pair = match (request.from.as_str(), request.to.as_str()) {
            ("", "") => None,
            (from, to) => Some(self.zone_pair(from, to, false)?),
        };
        tracing::warn!(
            from = request.from,
            to = request.to,
            "fault injection: removing faults"
        );
        injector.heal(pair);
        Ok(())
    }

    pub(super) fn inject_delay(
        &self,
        request: &pb::FaultDelayRequest,
        for_ms: u64,
    ) -> Result<(), ApiError> {
        if request.delay_ms > DELAY_MS_MAX {
            let message = format!(
                "a delay of {} ms exceeds the limit of {DELAY_MS_MAX} ms",
                request.delay_ms
            );
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        let zones = self.zone_pair(&request.from, &request.to, request.one_way)?;
        tracing::warn!(
            from = request.from,
            to = request.to,
            request.delay_ms,
            request.one_way,
            for_ms,
            "fault injection: delaying traffic between zones"
        );
        let delay = Duration::from_millis(request.delay_ms);
        self.fault_injector()?
            .set_delay(zones, delay, fault_expiry(for_ms));
        Ok(())
    }

    pub(super) fn inject_loss(
        &self,
        request: &pb::FaultLossRequest,
        for_ms: u64,
    ) -> Result<(), ApiError> {
        let probability = request.probability;
        if !(0.0..=1.0).contains(&probability) {
            let message = format!("invalid probability {probability}: it must be between 0 and 1");
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        let zones = self.zone_pair(&request.from, &request.to, request.one_way)?;
        tracing::warn!(
            from = request.from,
            to = request.to,
            probability,
            request.one_way,
            for_ms,
            "fault injection: dropping messages between zones"
        );
        self.fault_injector()?
            .set_loss(zones, probability, fault_expiry(for_ms));
        Ok(())
    }

    pub(super) fn inject_bandwidth(
        &self,
        request: &pb::FaultBandwidthRequest,
        for_ms: u64,
    ) -> Result<(), ApiError> {
        let bits_per_s = request.bits_per_s;
        if (1..BANDWIDTH_BITS_PER_S_MIN).contains(&bits_per_s) {
            let message = format!(
                "a bandwidth of {bits_per_s} bit/s is too low: the minimum is {BANDWIDTH_BITS_PER_S_MIN} bit/s"
            );
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        let zones = self.zone_pair(&request.from, &request.to, request.one_way)?;
        tracing::warn!(
            from = request.from,
            to = request.to,
            bits_per_s,
            request.one_way,
            for_ms,
            "fault injection: limiting the bandwidth between zones"
        );
        self.fault_injector()?.set_bandwidth(
            zones,
            (bits_per_s > 0).then_some(bits_per_s),
            fault_expiry(for_ms),
        );
        Ok(())
    }

    pub(super) fn list_faults(&self) -> Result<Vec<pb::Fault>, ApiError> {
        let zones = self.known_zones();
        let name = |zone: ZoneId| {
            zones
                .get(&zone)
                .cloned()
                .unwrap_or_else(|| zone.to_string())
        };
        let millis = |time: Duration| time.as_millis().saturating_as::<u64>();
        // Round a remaining time below one millisecond up to 1, because 0 means that the fault
        // never expires.
        let remaining_ms =
            |remaining: Duration| millis(remaining).max(u64::from(!remaining.is_zero()));
        let faults =
            self.fault_injector()?
                .list()
                .into_iter()
                .map(|(from, to, rule, remaining)| pb::Fault {
                    from: name(from),
                    to: name(to),
                    blocked: rule.blocked,
                    delay_ms: millis(rule.delay),
                    loss: rule.loss,
                    bits_per_s: rule.bits_per_s.unwrap_or(0),
                    bandwidth_for_ms: remaining_ms(remaining.bandwidth),
                    block_for_ms: remaining_ms(remaining.block),
                    delay_for_ms: remaining_ms(remaining.delay),
                    loss_for_ms: remaining_ms(remaining.loss),
                });
        Ok(faults.collect())
    }

    fn fault_injector(&self) -> Result<&FaultInjector, ApiError> {
        if self.faults_enabled {
            Ok(self.calls.links.faults())
        } else {
            Err(ApiError::faults_disabled())
        }
    }

    fn zone_pair(&self, from: &str, to: &str, one_way: bool) -> Result<ZonePair, ApiError> {
        self.fault_injector()?;
        if from == to {
            let message = format!(
                "cannot inject a network fault between zone {from:?} and itself; specify two different zones"
            );
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        Ok(ZonePair {
            from: self.known_zone_id(from)?,
            to: self.known_zone_id(to)?,
            one_way,
        })
    }

    /// Returns the zones of the catalog, and those of the cluster file, which a node knows before it has a catalog.
    fn known_zones(&self) -> BTreeMap<ZoneId, String> {
        let seeds = self
            .seed_zones
            .iter()
            .map(|zone| (zone.id, zone.name.clone()));
        seeds
            .chain(self.calls.cluster.catalog().zones.clone())
            .collect()
    }

    /// A name that a retired zone had before refers to the newer zone.
    fn known_zone_id(&self, name: &str) -> Result<ZoneId, ApiError> {
        let found = self
            .known_zones()
            .into_iter()
            .rfind(|(_, known)| known == name);
        found
            .map(|(id, _)| id)
            .ok_or_else(|| ApiError::zone_not_found(name))
    }
}
