//! Secondary indexes that are created and dropped while all zones write their keys. Each query in a view must equal a
//! filtered scan of that view. Violations are reported as `indexes`.

mod model;
mod probe;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::api::request::{KeyspaceChange, Request};
use meridian_core::catalog::Catalog;
use meridian_core::catalog::indexes::{IndexDefinition, IndexId, NamedIndexes};
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::ids::GroupId;
use meridian_core::salvage::has_complete_state;
use meridian_core::shard::load_meta;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::key_prefixes::INDEXED_PREFIXES;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::{CheckerResult, Violation};
use probe::Probe;

const NAME: &str = "indexes";
const STEP_NS: u64 = 40 * MS;

/// The fractions of the steps that create and that drop an index.
const CREATE_SHARE: f64 = 0.1;
const DROP_SHARE: f64 = 0.02;

/// The number of probes that run concurrently. Each is a client, and the one after them writes.
const PROBES: usize = 2;

pub(super) struct Indexes {
    rng: SmallRng,
    is_enabled: bool,
    /// The running probes, each with its node and its last request.
    probes: BTreeMap<usize, (Probe, usize, CallId)>,
    /// The indexes that have passed a probe since the faults ended.
    served: BTreeSet<IndexId>,
    last_error: Option<String>,
    /// The catalog revision of each replica's indexes, by node, boot and group.
    revisions: BTreeMap<(usize, u64, GroupId), u64>,
}

fn definitions() -> Vec<IndexDefinition> {
    let [expiring, transactional] = INDEXED_PREFIXES;
    let all: [(String, &[&str]); 5] = [
        (expiring.to_owned(), &["s:text", "n:number"]),
        (format!("{expiring}{{*}}/"), &["s:text"]),
        (transactional.to_owned(), &["n:number"]),
        (format!("{transactional}{{*}}/"), &["s:text", "n:number"]),
        // Most values of the other workloads have the reserved term.
        (String::new(), &["n:number"]),
    ];
    let parsed = all
        .iter()
        .map(|(prefix, fields)| IndexDefinition::parse(prefix, fields));
    parsed
        .collect::<Result<_, _>>()
        .expect("the definitions are valid")
}

/// Returns the indexes of the simulated keyspace.
pub(crate) fn indexes_in(catalog: &Catalog) -> NamedIndexes {
    let keyspace = catalog.keyspace_named(KEYSPACE_NAME);
    keyspace
        .map(|keyspace| catalog.indexes_of(keyspace).clone())
        .unwrap_or_default()
}

impl Indexes {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            is_enabled: scenario.has_feature(NAME),
            probes: BTreeMap::new(),
            served: BTreeSet::new(),
            last_error: None,
            revisions: BTreeMap::new(),
        }
    }

    fn draw_change(&mut self, port: &Port<'_>, zone: usize) -> Request {
        let is_creation = self.rng.chance(CREATE_SHARE);
        if !is_creation && !self.rng.chance(DROP_SHARE) {
            return writes::draw(port.new_op_id(zone, &mut self.rng), &mut self.rng);
        }

        let mut all = definitions();
        let number = self.rng.index(all.len());
        let change = (
            format!("i{number}"),
            is_creation.then(|| all.swap_remove(number)),
        );
        KeyspaceChange::of_settings(KEYSPACE_NAME, KeyspaceSettings::default())
            .with_indexes([change].into())
            .into()
    }

    fn start_probe(&mut self, port: &mut Port<'_>, client: usize, node: usize) {
        let indexes = indexes_in(&port.cluster.nodes.catalog_of(node).unwrap_or_default());
        let unserved: Vec<_> = indexes
            .into_values()
            .filter(|index| !self.served.contains(&index.id))
            .collect();
        if let Some(index) = self.rng.pick(&unserved) {
            self.continue_probe(port, client, node, Probe::new(index.clone()));
        }
    }

    fn continue_probe(&mut self, port: &mut Port<'_>, client: usize, node: usize, probe: Probe) {
        let id = port.send(Call::new(client, node, probe.request(), SEC));
        self.probes.insert(client, (probe, node, id));
    }

    /// Checks that no replica of `node` has returned to older definitions, which would drop an index that is in use.
    fn check_revisions(&mut self, cluster: &Cluster, node: usize) -> Result<(), String> {
        let nodes = &cluster.nodes;
        let (Some(boot), Some(machine), Some(catalog)) =
            (nodes.boot_of(node), nodes.get(node), nodes.catalog_of(node))
        else {
            return Ok(());
        };
        for group in catalog
            .keyspaces
            .values()
            .flat_map(|keyspace| &keyspace.groups)
        {
            let disk = &**machine.disk.engine();
            let meta = load_meta(disk, group.id).ok().flatten();
            let meta = meta.filter(|_| has_complete_state(disk, group.id) != Ok(false));
            let Some(revision) = meta
                .map(|meta| meta.indexes.revision)
                .filter(|revision| *revision > 0)
            else {
                continue;
            };
            if self.revisions.insert((node, boot, group.id), revision) > Some(revision) {
                return Err(format!(
                    "group {} has returned to the indexes of revision {revision}",
                    group.id
                ));
            }
        }
        Ok(())
    }
}

impl Workload for Indexes {
    fn start(&mut self, port: &mut Port<'_>) {
        if self.is_enabled {
            port.wake_after(SEC, 0);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        port.wake_after(STEP_NS, 0);
        let zone = port.pick_zone(&mut self.rng);
        let node = port.pick_node(zone, &mut self.rng);

        if !port.cluster.is_healing {
            let request = self.draw_change(port, zone);
            port.send(Call::new(PROBES, node, request, SEC));
        }
        let client = self.rng.index(2 * PROBES);
        if client < PROBES && !self.probes.contains_key(&client) {
            self.start_probe(port, client, node);
        }
        self.check_revisions(port.cluster, node)
            .map_err(|message| Violation::new(NAME, port.now(), message))
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        let current = self
            .probes
            .extract_if(.., |_, (_, _, last)| *last == id)
            .next();
        let Some((client, (mut probe, node, _))) = current else {
            return Ok(());
        };

        let is_done = match outcome {
            Some(Ok(response)) => {
                let is_done = probe.on_response(response, &mut self.rng);
                if !is_done.map_err(|message| Violation::new(NAME, port.now(), message))? {
                    self.continue_probe(port, client, node, probe);
                    return Ok(());
                }
                true
            }
            Some(Err(error)) => {
                self.last_error = Some(error.to_string());
                false
            }
            None => false,
        };

        if is_done {
            port.count(NAME);
            self.served
                .extend(port.cluster.is_healing.then_some(probe.index_id()));
        }
        if let Some(request) = probe.close_request() {
            port.send(Call::new(PROBES, node, request, SEC));
        }
        Ok(())
    }

    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        let indexes = indexes_in(&port.cluster.nodes.newest_catalog());
        let (name, _) = indexes
            .iter()
            .find(|(_, index)| !self.served.contains(&index.id))?;
        Some(format!(
            "the index {name} serves no query; the last error is {:?}",
            self.last_error
        ))
    }
}
