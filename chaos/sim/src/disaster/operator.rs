//! The operator of a disaster run, who runs `kv cluster recover` until it succeeds, and then the
//! commands that it prints.

use meridian_causal::ZoneId;
use meridian_core::api::quorum_recovery::{RecoveryRequest, RecoveryStep};
use meridian_core::api::request::{AlterAction, ControlRequest, LocalRequest, Request, Response};
use meridian_core::catalog::{Catalog, Keyspace, Mode, PolicyChange};
use meridian_core::quorum_recovery::{
    KeyspaceState, LostMembers, RecoveryAction, RecoveryCoordinator, RecoveryError, RecoveryPlan,
};

use super::Disaster;
use super::workload::ALTERED;
use crate::node::node_id;
use crate::rng::{MS, RandomDraws, SEC};
use crate::violation::{CheckerResult, Violation};

/// The number of times that one run of the command repeats a step.
const ROUNDS_MAX: usize = 100;

/// The number of failed promotions after which the operator gives up the altered keyspace.
const PROMOTIONS_MAX: u32 = 8;

impl Disaster<'_> {
    /// Recovers the cluster, and returns the final report.
    pub(super) fn recover(&mut self) -> Result<RecoveryPlan, Box<Violation>> {
        let mut returns = self.rng.chance(0.7);
        let mut planned = Vec::new();
        let mut report = self.retry("the recovery", |run, node| {
            let plan = match run.run_command(node, None)? {
                Ok(plan) if !plan.is_finished => plan,
                other => return Ok(other),
            };
            planned.extend(plan.keyspaces);
            if std::mem::take(&mut returns) {
                let delay_ms = if run.rng.chance(0.3) { 300 } else { 8_000 };
                run.return_at = Some(run.sim.now() + run.rng.between(0, delay_ms) * MS);
            }
            run.counts.runs += 1;
            run.run_command(node, Some(plan.id))
        })?;
        // Only the plan names all losses, because the shards without a replica exist again afterwards.
        for keyspace in &mut report.keyspaces {
            let last = planned
                .iter()
                .rfind(|outlook| outlook.name == keyspace.name);
            keyspace.lost_shards = last
                .map(|outlook| outlook.lost_shards.clone())
                .unwrap_or_default();
            if let Some(outlook) = last.filter(|_| keyspace.state == KeyspaceState::PossibleLoss) {
                keyspace.state = outlook.state;
            }
        }
        Ok(report)
    }

    /// Repeats the command after all repairs, and checks that it denies no loss of the `first` report.
    pub(super) fn check_repeated_report(&mut self, first: &RecoveryPlan) -> CheckerResult {
        self.crashes_left = 0;
        let repeated = self.retry("the repeated recovery", |run, node| {
            run.run_command(node, None)
        })?;

        let state = |report: &RecoveryPlan, name: &str| {
            let outlook = report.keyspaces.iter().find(|outlook| outlook.name == name);
            outlook.map(|outlook| outlook.state)
        };
        let denied = first.keyspaces.iter().find(|outlook| {
            outlook.state != KeyspaceState::Unaffected
                && state(&repeated, &outlook.name) == Some(KeyspaceState::Unaffected)
        });
        denied.map_or(Ok(()), |outlook| {
            let message = format!(
                "the repeated report lists the keyspace {} as unaffected",
                outlook.name
            );
            Err(Violation::new("report", self.sim.now(), message))
        })
    }

    /// Runs the command once on `node`, which may crash meanwhile.
    fn run_command(
        &mut self,
        node: usize,
        accepted_plan: Option<String>,
    ) -> Result<Result<RecoveryPlan, String>, Box<Violation>> {
        let Some((boot, catalog)) = self
            .sim
            .cluster
            .nodes
            .boot_of(node)
            .zip(self.sim.cluster.nodes.catalog_of(node))
        else {
            return Ok(Err("the node is down".to_owned()));
        };
        let lost = LostMembers {
            zones: self
                .lost_zones
                .iter()
                .map(|zone| format!("zone-{}", zone + 1))
                .collect(),
            nodes: self
                .lost_node
                .iter()
                .map(|node| format!("n{}", node + 1))
                .collect(),
        };
        let mut coordinator = RecoveryCoordinator::new(node_id(node), catalog, lost, accepted_plan);
        for _ in 0..ROUNDS_MAX {
            let requests = match coordinator.advance() {
                Ok(RecoveryAction::Report(plan)) => return Ok(Ok(plan)),
                Ok(RecoveryAction::Send(requests)) => requests,
                Ok(RecoveryAction::Wait) => {
                    self.wait(200 * MS)?;
                    continue;
                }
                Err(error) => {
                    if matches!(error, RecoveryError::StillRunning { .. }) && !self.is_cut {
                        self.power_off_lost_zones();
                    }
                    return Ok(Err(error.to_string()));
                }
            };
            self.inject_fault(&requests, coordinator.has_started());
            let wrapped = requests
                .iter()
                .map(|request| Request::Local(LocalRequest::Recovery(Box::new(request.clone()))));
            let results = self.call_all(node, wrapped.collect())?;
            if self.sim.cluster.nodes.boot_of(node) != Some(boot) {
                return Ok(Err("the node has crashed".to_owned()));
            }
            for (request, result) in requests.iter().zip(results) {
                if let (RecoveryStep::Fence(_), Ok(Response::Surveyed(survey))) =
                    (&request.step, &result)
                {
                    for dot in survey
                        .replicas
                        .iter()
                        .filter_map(|replica| replica.last_applied)
                    {
                        let last = self.applied.entry(dot.incarnation).or_insert(dot.counter);
                        *last = dot.counter.min(*last);
                    }
                }
                if let Err(error) = coordinator.record(request, result)
                    && self.rng.chance(0.3)
                {
                    return Ok(Err(error.to_string()));
                }
            }
        }
        Ok(Err("the command has timed out".to_owned()))
    }

    /// May crash a survivor while it handles the step that `requests` belong to.
    fn inject_fault(&mut self, requests: &[RecoveryRequest], has_started: bool) {
        let step = match requests.first().map(|request| &request.step) {
            Some(RecoveryStep::Survey) if !has_started => 0,
            Some(RecoveryStep::Fence(_)) => 1,
            Some(RecoveryStep::Force(_)) => 2,
            Some(RecoveryStep::Survey | RecoveryStep::ListTransactions) | None => 3,
        };
        // Until every survivor has the fence, lost zones that have returned are ordinary members.
        if step <= 2 && has_started && !self.is_cut {
            self.isolated_since = self.sim.now();
        }
        let chance = [0.03, 0.25, 0.4, 0.1].get(step).copied().unwrap_or(0.0);
        if self.crash_survivor(chance)
            && let Some(count) = self.counts.crashes.get_mut(step)
        {
            *count += 1;
        }
    }

    /// Schedules the crash of a survivor with the probability `chance`. Returns whether it did.
    fn crash_survivor(&mut self, chance: f64) -> bool {
        if self.crashes_left == 0 || !self.rng.chance(chance) {
            return false;
        }
        self.crashes_left -= 1;
        let delay_max_ns = if self.rng.chance(0.5) {
            2 * MS
        } else {
            150 * MS
        };
        let (node, delay_ns, down_ns) = (
            self.pick_survivor(),
            self.rng.between(0, delay_max_ns),
            self.rng.between(MS, SEC),
        );
        self.sim.crash_after(delay_ns, node, down_ns);
        true
    }

    /// Moves every keyspace off the lost zones, until those are retired.
    pub(super) fn repair_keyspaces(&mut self) -> CheckerResult {
        if let Some(node) = self.lost_node {
            let catalog = self.newest_catalog();
            self.sim.rebuild(node, &catalog);
        }
        self.retry("the retirement of the lost zones", |run, node| {
            run.crash_survivor(0.05);
            let catalog = run.newest_catalog();
            let requests: Vec<Request> = catalog
                .open_keyspaces()
                .filter_map(|keyspace| run.next_command(node, &catalog, keyspace))
                .collect();
            let is_altering = catalog
                .keyspaces
                .values()
                .any(|keyspace| keyspace.alter.is_some());
            let remaining = usize::from(run.scenario.topology.zones) - run.lost_zones.len();
            if requests.is_empty() && !is_altering && catalog.zones.len() == remaining {
                return Ok(Ok(()));
            }
            let results = run.call_all(node, requests)?;
            Ok(Err(format!(
                "zones {:?}, alter in progress: {is_altering}, last results: {results:?}",
                catalog.zones
            )))
        })
    }

    /// Returns the command that `keyspace` needs next, if any.
    fn next_command(
        &mut self,
        node: usize,
        catalog: &Catalog,
        keyspace: &Keyspace,
    ) -> Option<Request> {
        let policy = &keyspace.policy;
        let zones: Vec<ZoneId> = policy
            .zones
            .iter()
            .copied()
            .filter(|zone| !catalog.is_zone_lost(*zone))
            .collect();
        let Some(home) = self.rng.pick(&zones).copied() else {
            return Some(Request::Control(ControlRequest::KeyspaceDelete {
                name: keyspace.name.clone(),
            }));
        };
        let is_deposed = |other: &Keyspace| other.lineage == keyspace.lineage && other.is_deposed();
        let action = match policy.mode {
            _ if keyspace.alter.is_some() => return None,
            _ if catalog.keyspaces.values().any(is_deposed) => AlterAction::AbandonRecovery,
            Mode::Snapshot if policy.home.is_some_and(|home| catalog.is_zone_lost(home)) => {
                self.promotions += u32::from(keyspace.name == ALTERED);
                // Just after an alter, the lost node may have had its zone's only copy of a shard.
                let may_lack_copy = keyspace.name == ALTERED && self.lost_node.is_some();
                if may_lack_copy && self.promotions > PROMOTIONS_MAX {
                    return Some(Request::Control(ControlRequest::KeyspaceDelete {
                        name: keyspace.name.clone(),
                    }));
                }
                AlterAction::Promote {
                    zone: home,
                    force: true,
                }
            }
            Mode::Sync => {
                let mode = if self.rng.chance(0.5) {
                    Mode::Async
                } else {
                    Mode::Snapshot
                };
                let home = (mode == Mode::Snapshot).then_some(home);
                AlterAction::Change(PolicyChange {
                    mode: Some(mode),
                    zones: Some(zones),
                    home,
                    ..PolicyChange::default()
                })
            }
            Mode::Async | Mode::Snapshot => return None,
        };
        Some(self.alter_request(node, &keyspace.name, action))
    }
}
