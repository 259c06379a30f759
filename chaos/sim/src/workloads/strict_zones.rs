//! Clients of a second keyspace, whose data must stay in the first two zones even while the link between them is cut.
//! `checkers::residency` checks that. The keyspace is deleted after the faults.

use meridian_causal::Content;
use meridian_core::api::request::{
    ControlRequest, KeyspaceChange, KeyspaceCreate, Query, Read, ReadLevel, Request, Write,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::{Keyspace, Mode, Policy};
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::checkers::residency::{RESIDENT_DATA, check_foreign_disk};
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome};
use crate::nemesis::FaultAction;
use crate::node::zone_id;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::CheckerResult;

const NAME: &str = "strict-zones";
const ZONES: usize = 2;
const STEP_NS: u64 = 200 * MS;

/// The fraction of the steps that cut the link, for long enough that the nodes look for a relay.
const CUT_SHARE: f64 = 0.01;

pub(super) struct StrictZones {
    rng: SmallRng,
    is_enabled: bool,
    has_checked_disks: bool,
}

impl StrictZones {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let has_other_zone =
            usize::from(scenario.data_topology().zones) > ZONES && scenario.retirement.is_none();
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            is_enabled: has_other_zone && scenario.has_feature(NAME),
            has_checked_disks: false,
        }
    }

    fn create_request(&mut self, scenario: &Scenario) -> Request {
        let home = self.rng.chance(0.5).then_some(zone_id(0));
        let policy = Policy {
            mode: home.map_or(Mode::Async, |_| Mode::Snapshot),
            zones: (0..ZONES).map(zone_id).collect(),
            home,
            ..Policy::default()
        };
        let create = KeyspaceCreate {
            name: NAME.to_owned(),
            shards: Some(1),
            policy,
            local_zone: zone_id(0),
        };
        let settings = KeyspaceSettings {
            strict_zones: Some(!scenario.omits_strict_zones),
            ..KeyspaceSettings::default()
        };
        KeyspaceChange::create(create)
            .with_settings(settings)
            .into()
    }

    fn data_request(&mut self, port: &Port<'_>, keyspace: &Keyspace, zone: usize) -> Request {
        let (keyspace, key) = (keyspace.id, RESIDENT_DATA.into());
        let level = match self.rng.index(4) {
            0 => ReadLevel::Linearizable,
            1 => ReadLevel::Zones { count: 2 },
            _ => {
                let (content, op_id) = (
                    Content::Value(RESIDENT_DATA.into()),
                    port.new_op_id(zone, &mut self.rng),
                );
                return Write {
                    keyspace,
                    key,
                    content,
                    intent: WriteIntent::Overwrite,
                    op_id,
                    expires_at_ms: None,
                }
                .into();
            }
        };
        Read {
            keyspace,
            level,
            query: Query::Get { key },
            session: None,
        }
        .into()
    }

    fn cut_link(&mut self, cluster: &mut Cluster) {
        let topology = cluster.scenario.topology;
        let both_ways = |one| {
            topology
                .nodes_of(1)
                .flat_map(move |other| [(one, other), (other, one)])
        };
        let (links, for_ns) = (
            topology.nodes_of(0).flat_map(both_ways).collect(),
            self.rng.between(2, 8) * SEC,
        );
        cluster.apply_fault(FaultAction::Partition { links, for_ns });
    }
}

impl Workload for StrictZones {
    fn start(&mut self, port: &mut Port<'_>) {
        if self.is_enabled {
            port.cluster.foreign_zones = ZONES..usize::MAX;
            port.wake_after(SEC, 0);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        port.wake_after(STEP_NS, 0);
        let zone = self.rng.index(ZONES);
        let node = port.pick_node(zone, &mut self.rng);
        let catalog = port.cluster.nodes.catalog_of(node).unwrap_or_default();

        let call = match (catalog.keyspace_named(NAME), port.cluster.is_healing) {
            (None, true) => return Ok(()),
            (None, false) => Call::new(0, node, self.create_request(&port.cluster.scenario), SEC),
            (Some(keyspace), false) => {
                Call::new(1, node, self.data_request(port, keyspace, zone), SEC)
                    .for_keyspace(keyspace, zone)
            }
            (Some(_), true) => Call::new(
                0,
                node,
                ControlRequest::KeyspaceDelete {
                    name: NAME.to_owned(),
                },
                SEC,
            ),
        };
        port.send(call);

        let cluster = &mut *port.cluster;
        if cluster.has_new_faults() && !cluster.scenario.is_steady && self.rng.chance(CUT_SHARE) {
            self.cut_link(cluster);
        }
        if cluster.is_healing && !std::mem::replace(&mut self.has_checked_disks, true) {
            let foreign = cluster
                .nodes
                .iter()
                .enumerate()
                .skip(cluster.scenario.topology.nodes_of(ZONES).start);
            for (node, machine) in foreign.filter(|(_, machine)| !machine.has_failed()) {
                check_foreign_disk(cluster.now(), node, &**machine.disk.engine())?;
            }
        }
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        if id.client() == 1 && matches!(outcome, Some(Ok(_))) {
            port.count(NAME);
        }
        Ok(())
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        let mut catalogs = port
            .cluster
            .nodes
            .members()
            .filter_map(|node| port.cluster.nodes.catalog_of(node));
        catalogs
            .any(|catalog| catalog.keyspace_named(NAME).is_some())
            .then(|| format!("the keyspace {NAME} has not been deleted"))
    }
}
