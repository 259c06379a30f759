//! Changes read leases and regions during a run, and injects the short faults that leases and
//! follower commit are sensitive to: pauses, quick restarts, leadership transfers, brief partitions,
//! late duplicates and narrow links.

use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::{ControlRequest, KeyspaceChange, Request, WanChange};
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::wan_settings::ReadLeases;
use rand::rngs::SmallRng;

use super::Cluster;
use super::event::Event;
use super::faults::FaultStep;
use super::keyspace::KEYSPACE_NAME;
use super::request_ids::SETTINGS;
use crate::bandwidth::BandwidthLimits;
use crate::nemesis::FaultAction;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;

/// Interval between two steps, each of which may change a setting or inject a fault.
const STEP_NS: u64 = 500 * MS;

/// Maximum duration of a fault. None starts this close to the end of the load.
const FAULT_NS_MAX: u64 = 4 * SEC;

/// The state of the WAN faults and settings of a run.
#[derive(Debug)]
pub(crate) struct WanFaults {
    rng: SmallRng,
    pub(crate) bandwidth: BandwidthLimits,
    /// The setting that the operator currently wants.
    read_leases: ReadLeases,
    sent: u64,
    /// The time until which some messages are delivered a second time, much later.
    duplicates_until: u64,
    /// The node that is transferring its leaderships.
    transferring: Option<usize>,
}

impl WanFaults {
    pub(crate) fn new(scenario: &Scenario, streams: RngStreams) -> Self {
        Self {
            rng: streams.stream("wan", 0),
            bandwidth: BandwidthLimits::new(scenario.topology, scenario.injected_bugs),
            read_leases: scenario.read_leases,
            sent: 0,
            duplicates_until: 0,
            transferring: None,
        }
    }

    /// Returns the time at which a message that is sent now arrives a second time, if it does.
    pub(crate) fn late_duplicate(&mut self, now: u64) -> Option<u64> {
        (now < self.duplicates_until && self.rng.chance(0.2))
            .then(|| now + self.rng.between(300, 2_000) * MS)
    }
}

impl Cluster {
    pub(crate) fn schedule_wan_step(&mut self) {
        if self.scenario.has_wan_faults || self.scenario.read_leases != ReadLeases::Off {
            self.queue.after(STEP_NS, Event::Fault(FaultStep::Wan));
        }
    }

    pub(crate) fn run_wan_step(&mut self) -> CheckerResult {
        if let Some(node) = self.wan.transferring.take() {
            self.notify_condition(node, node, self.nodes.advertised_condition(node))?;
        }
        let now = self.queue.now();
        if now + FAULT_NS_MAX >= self.scenario.duration_ns {
            return Ok(());
        }
        self.schedule_wan_step();
        self.request_read_leases();
        if self.scenario.has_wan_faults
            && now >= self.scenario.faults.start_ns
            && self.wan.rng.chance(0.3)
        {
            self.inject_wan_fault()?;
        }
        Ok(())
    }

    fn inject_wan_fault(&mut self) -> CheckerResult {
        let (now, topology, rng) = (self.queue.now(), self.scenario.topology, &mut self.wan.rng);
        let (node, for_ns) = (rng.index(topology.nodes()), rng.between(50, 1_200) * MS);
        let zones = usize::from(topology.zones);
        let (zone, other_zone) = (
            topology.zone_of(node),
            (topology.zone_of(node) + 1 + rng.index(zones - 1)) % zones,
        );
        let kind = rng.index(9);
        self.trace.record(
            now,
            format_args!("wan fault {kind} on n{} for {for_ns} ns", node + 1),
        );
        match kind {
            0 if !self.paused.contains_key(&node) => self.pause_nodes(&[node], for_ns),
            1 => self.crash(node, for_ns / 4),
            2 | 3 => {
                self.wan.transferring = Some(node);
                if self.nodes.advertised_condition(node) == NodeCondition::Healthy {
                    self.notify_condition(node, node, NodeCondition::Stopping)?;
                }
            }
            4 => {
                let links = topology
                    .nodes_of(other_zone)
                    .map(|from| (from, node))
                    .collect();
                self.apply_fault(FaultAction::Partition { links, for_ns });
            }
            5 => self.wan.duplicates_until = now + for_ns,
            6 => {
                let bits_per_s = rng.between(200_000, 2_000_000);
                self.wan
                    .bandwidth
                    .limit(zone, other_zone, bits_per_s, now + FAULT_NS_MAX);
            }
            7 => self.wan.read_leases = rng.pick(&ReadLeases::ALL).copied().unwrap_or_default(),
            _ => {
                let region = Some(format!("region-{}", rng.index(2)));
                let catalog = self.nodes.newest_catalog();
                let names =
                    [zone, other_zone].map(|zone| catalog.zones.values().nth(zone).cloned());
                self.request_wan_change(WanChange::Region {
                    zones: names.into_iter().flatten().collect(),
                    region,
                });
            }
        }
        Ok(())
    }

    /// Requests the wanted read leases, if the keyspace supports them and does not have them yet.
    fn request_read_leases(&mut self) {
        let catalog = self.nodes.newest_catalog();
        let Some(keyspace) = catalog.keyspace_named(KEYSPACE_NAME) else {
            return;
        };
        let leases = self.wan.read_leases.supported_by(&keyspace.policy);
        if leases != catalog.read_leases(keyspace) {
            let settings = KeyspaceSettings {
                read_leases: Some(leases),
                ..KeyspaceSettings::default()
            };
            self.request_setting(KeyspaceChange::of_settings(KEYSPACE_NAME, settings).into());
        }
    }

    fn request_wan_change(&mut self, change: WanChange) {
        self.request_setting(Request::Control(ControlRequest::Wan(change)));
    }

    /// Sends a request whose result is read from the catalog instead of from its response.
    pub(crate) fn request_setting(&mut self, request: Request) {
        self.wan.sent += 1;
        let event = Event::Request {
            node: self.wan.rng.index(self.nodes.len()),
            id: (SETTINGS << 32) | self.wan.sent,
            timeout_ns: SEC,
            request: Box::new(request),
        };
        self.queue.after(MS, event);
    }
}
