//! Changes read leases and regions during a run, and injects the short faults that leases and
//! follower commit are sensitive to: pauses, quick restarts, leadership transfers, brief partitions,
//! late duplicates and narrow links.

use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::{ControlRequest, KeyspaceChange, WanChange};
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::wan_settings::ReadLeases;

use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::nemesis::FaultAction;
use crate::rng::{MS, RandomDraws, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

/// Interval between two steps, each of which may change a setting or inject a fault.
const STEP_NS: u64 = 500 * MS;

/// Maximum duration of a fault. None starts this close to the end of the load.
const FAULT_NS_MAX: u64 = 4 * SEC;

/// The state of the WAN faults and settings of a run.
#[derive(Debug)]
pub(in crate::workloads) struct WanFaults {
    /// The setting that the operator currently wants.
    read_leases: ReadLeases,

    /// The node that is transferring its leaderships.
    transferring: Option<usize>,
}

impl WanFaults {
    pub(in crate::workloads) const fn new(scenario: &Scenario) -> Self {
        Self {
            read_leases: scenario.read_leases,
            transferring: None,
        }
    }

    fn run_wan_step(&mut self, port: &mut Port<'_>) -> CheckerResult {
        if let Some(node) = self.transferring.take() {
            port.cluster.notify_condition(
                node,
                node,
                port.cluster.nodes.advertised_condition(node),
            )?;
        }
        let now = port.now();
        if now + FAULT_NS_MAX >= port.cluster.scenario.duration_ns {
            return Ok(());
        }
        port.wake_after(STEP_NS, 0);
        self.request_read_leases(port);
        if port.cluster.scenario.has_wan_faults
            && now >= port.cluster.scenario.faults.start_ns
            && port.cluster.wan.rng.chance(0.3)
        {
            self.inject_wan_fault(port)?;
        }
        Ok(())
    }

    fn inject_wan_fault(&mut self, port: &mut Port<'_>) -> CheckerResult {
        let (now, topology, rng) = (
            port.now(),
            port.cluster.scenario.topology,
            &mut port.cluster.wan.rng,
        );
        let (node, for_ns) = (rng.index(topology.nodes()), rng.between(50, 1_200) * MS);
        let zones = usize::from(topology.zones);
        let (zone, other_zone) = (
            topology.zone_of(node),
            (topology.zone_of(node) + 1 + rng.index(zones - 1)) % zones,
        );
        let kind = rng.index(9);
        let is_paused = port.cluster.is_paused(node);
        port.cluster.note(format_args!(
            "wan fault {kind} on n{} for {for_ns} ns",
            node + 1
        ));
        match kind {
            0 if !is_paused => port.cluster.apply_fault(FaultAction::Pause {
                nodes: vec![node],
                for_ns,
            }),
            1 => port.cluster.crash(node, for_ns / 4),
            2 | 3 => {
                self.transferring = Some(node);
                if port.cluster.nodes.advertised_condition(node) == NodeCondition::Healthy {
                    port.cluster
                        .notify_condition(node, node, NodeCondition::Stopping)?;
                }
            }
            4 => {
                let links = topology
                    .nodes_of(other_zone)
                    .map(|from| (from, node))
                    .collect();
                port.cluster
                    .apply_fault(FaultAction::Partition { links, for_ns });
            }
            5 => port.cluster.wan.duplicates_until = now + for_ns,
            6 => {
                let bits_per_s = port.cluster.wan.rng.between(200_000, 2_000_000);
                port.cluster
                    .wan
                    .bandwidth
                    .limit(zone, other_zone, bits_per_s, now + FAULT_NS_MAX);
            }
            7 => {
                self.read_leases = port
                    .cluster
                    .wan
                    .rng
                    .pick(&ReadLeases::ALL)
                    .copied()
                    .unwrap_or_default();
            }
            _ => {
                let region = Some(format!("region-{}", port.cluster.wan.rng.index(2)));
                let catalog = port.cluster.nodes.newest_catalog();
                let names =
                    [zone, other_zone].map(|zone| catalog.zones.values().nth(zone).cloned());
                let zones = names.into_iter().flatten().collect();
                port.request_setting(
                    ControlRequest::Wan(WanChange::Region { zones, region }).into(),
                );
            }
        }
        Ok(())
    }

    /// Requests the wanted read leases, if the keyspace supports them and does not have them yet.
    fn request_read_leases(&mut self, port: &mut Port<'_>) {
        let catalog = port.cluster.nodes.newest_catalog();
        let Some(keyspace) = catalog.keyspace_named(KEYSPACE_NAME) else {
            return;
        };
        let leases = self.read_leases.supported_by(&keyspace.policy);
        if leases != catalog.read_leases(keyspace) {
            let settings = KeyspaceSettings {
                read_leases: Some(leases),
                ..KeyspaceSettings::default()
            };
            port.request_setting(KeyspaceChange::of_settings(KEYSPACE_NAME, settings).into());
        }
    }
}

impl Workload for WanFaults {
    fn start(&mut self, port: &mut Port<'_>) {
        if port.cluster.scenario.has_wan_faults || self.read_leases != ReadLeases::Off {
            port.wake_after(STEP_NS, 0);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        self.run_wan_step(port)
    }
}
