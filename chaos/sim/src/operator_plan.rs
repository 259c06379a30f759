//! Plans the actions of a simulated operator: when the keyspace's replication policy is changed and
//! to what, and when which mirror is promoted to be the home zone.
//!
//! The operator only requests changes that are valid for the topology. The cluster determines
//! whether they succeed. Each action is drawn from its own random stream, so that the actions of a
//! seed stay the same when other parts of the simulator change.
//!
//! `workloads::operator` sends the requests.

use meridian_causal::ZoneId;
use meridian_core::catalog::{AckRequirement, Mode, OnZoneLoss, Policy, PolicyChange};
use rand::rngs::SmallRng;

use crate::node::zone_id;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::{Scenario, Topology};

/// An administrative action of the simulated operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorAction {
    /// Changes the keyspace's replication policy. The value is the index among the run's policy
    /// changes.
    Alter(u32),
    /// Promotes a read-only mirror to be the home zone. The value is the index among the run's
    /// promotions.
    Promote(u32),
    /// Splits the keyspace's shards. The value is the factor.
    Split(u16),
    /// Cancels the policy change or mirror promotion in progress, if any.
    Cancel,
    /// Adds, drains, moves or removes a node.
    ChangeMembers,

    /// Sends the operator request at this index of the scenario's script (its fixed schedule of
    /// faults).
    Scripted(usize),
}

/// The earliest time of an operator action. The cluster needs to bootstrap first.
pub const FIRST_ACTION_NS: u64 = 4 * SEC;

/// Returns the operator actions of a run, each with its time.
pub fn plan_actions(scenario: &Scenario, streams: RngStreams) -> Vec<(u64, OperatorAction)> {
    if !scenario.script.is_empty() {
        return Vec::new();
    }
    let mut rng = streams.stream("operator.plan", 0);
    let mut actions = Vec::new();
    for number in 0..scenario.alters {
        let at = draw_time(scenario, &mut rng);
        let cancels = rng.chance(0.25);
        let timeout = rng.between(100, 4_000) * MS;
        actions.push((at, OperatorAction::Alter(number)));
        if cancels {
            actions.push((at + timeout, OperatorAction::Cancel));
        }
    }
    actions.extend(plan_promotions(scenario, streams));
    actions.extend(plan_splits(scenario, streams));
    actions.extend(plan_member_changes(scenario, streams));

    actions
}

/// Returns the time of an alter, a split or a promotion. It is earlier in a run that may not last its whole duration.
fn draw_time(scenario: &Scenario, rng: &mut SmallRng) -> u64 {
    let last_ns = scenario.duration_ns >> u32::from(scenario.may_end_early);
    rng.between(FIRST_ACTION_NS, last_ns.max(FIRST_ACTION_NS))
}

fn plan_promotions(scenario: &Scenario, streams: RngStreams) -> Vec<(u64, OperatorAction)> {
    let mut rng = streams.stream("operator.promotions", 0);
    let mut actions = Vec::new();
    for number in 0..scenario.promotions {
        let at = draw_time(scenario, &mut rng);
        let cancels = rng.chance(0.1);
        let timeout = rng.between(100, 4_000) * MS;
        actions.push((at, OperatorAction::Promote(number)));
        if cancels {
            actions.push((at + timeout, OperatorAction::Cancel));
        }
    }
    actions
}

fn plan_splits(scenario: &Scenario, streams: RngStreams) -> Vec<(u64, OperatorAction)> {
    let mut rng = streams.stream("operator.splits", 0);
    let mut actions = Vec::new();
    for _ in 0..scenario.splits {
        let at = draw_time(scenario, &mut rng);
        actions.push((
            at,
            OperatorAction::Split(if rng.chance(0.6) { 2 } else { 3 }),
        ));
        if rng.chance(0.15) {
            actions.push((at + rng.between(100, 4_000) * MS, OperatorAction::Cancel));
        }
    }
    actions
}

/// The number of membership changes per simulated minute.
const MEMBER_CHANGES_PER_MINUTE: u64 = 20;

fn plan_member_changes(scenario: &Scenario, streams: RngStreams) -> Vec<(u64, OperatorAction)> {
    if !scenario.has_member_requests() {
        return Vec::new();
    }
    let mut rng = streams.stream("operator.members", 0);
    let last = scenario.duration_ns.max(FIRST_ACTION_NS + 1);
    let count = (scenario.duration_ns * MEMBER_CHANGES_PER_MINUTE).div_ceil(60 * SEC);
    let times = (0..count).map(|_| rng.between(FIRST_ACTION_NS, last));
    times
        .map(|at| (at, OperatorAction::ChangeMembers))
        .collect()
}

/// Chooses the zone whose mirror is promoted, for a keyspace with the policy `current`. Returns
/// `None` unless the keyspace is in `snapshot` mode.
pub fn draw_promotion_zone(
    topology: Topology,
    current: &Policy,
    rng: &mut SmallRng,
) -> Option<ZoneId> {
    let is_mirror = |zone: &ZoneId| Some(*zone) != current.home;
    let all = all_zones(topology);
    let zones = if current.zones.is_empty() {
        all
    } else {
        current.zones.clone()
    };
    let mirrors: Vec<ZoneId> = zones.into_iter().filter(is_mirror).collect();
    let picked = rng.pick(&mirrors).copied();
    picked.filter(|_| current.mode == Mode::Snapshot)
}

/// Chooses the policy change to request for a keyspace with the policy `current`. `topology` has the
/// zones that can store data.
pub fn draw_policy_change(
    topology: Topology,
    has_witness: bool,
    current: &Policy,
    rng: &mut SmallRng,
) -> PolicyChange {
    if current.mode == Mode::Snapshot && topology.zones > 1 && rng.chance(0.4) {
        return draw_failover(topology, current, rng);
    }
    let modes: &[Mode] = if topology.zones + u16::from(has_witness) > 2 {
        &[Mode::Async, Mode::Sync, Mode::Snapshot]
    } else {
        &[Mode::Async, Mode::Snapshot]
    };
    // Usually choose a different mode. Occasionally keep the mode and change only the zones.
    let others: Vec<Mode> = modes
        .iter()
        .copied()
        .filter(|mode| *mode != current.mode)
        .collect();
    let modes = if rng.chance(0.85) {
        others.as_slice()
    } else {
        modes
    };
    let mode = rng.pick(modes).copied().unwrap_or_default();
    let zones = draw_zones(topology, mode, rng);
    let mut change = PolicyChange {
        mode: Some(mode),
        zones: Some(zones.clone()),
        ..PolicyChange::default()
    };
    match mode {
        Mode::Async => {}
        Mode::Sync => {
            if rng.chance(0.3) {
                change.ack = Some(AckRequirement::All);
                change.on_zone_loss = rng.chance(0.5).then_some(OnZoneLoss::Degrade);
            }
        }
        Mode::Snapshot => {
            change.home = rng.pick(&zones).copied();
            change.interval_ms = Some(rng.between(100, 2_500));
        }
    }
    change
}

/// Returns a planned failover, which changes only the home zone.
fn draw_failover(topology: Topology, current: &Policy, rng: &mut SmallRng) -> PolicyChange {
    let all = all_zones(topology);
    let zones = if current.zones.is_empty() {
        all.as_slice()
    } else {
        current.zones.as_slice()
    };
    let others: Vec<ZoneId> = zones
        .iter()
        .copied()
        .filter(|zone| Some(*zone) != current.home)
        .collect();
    PolicyChange {
        home: rng.pick(&others).or(zones.first()).copied(),
        ..PolicyChange::default()
    }
}

fn all_zones(topology: Topology) -> Vec<ZoneId> {
    (0..usize::from(topology.zones)).map(zone_id).collect()
}

/// Chooses the zones of a new replication policy: usually all of them. For the modes that can work
/// with fewer zones, one zone is sometimes omitted.
fn draw_zones(topology: Topology, mode: Mode, rng: &mut SmallRng) -> Vec<ZoneId> {
    let mut zones = all_zones(topology);
    if mode != Mode::Sync && zones.len() > 1 && rng.chance(0.3) {
        zones.remove(rng.index(zones.len()));
    }
    zones
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw_changes(topology: Topology, current: &Policy) -> Vec<PolicyChange> {
        let mut rng = RngStreams::new(9).stream("test", 0);
        (0..200)
            .map(|_| draw_policy_change(topology, false, current, &mut rng))
            .collect()
    }

    #[test]
    fn all_modes_are_requested_with_three_zones_but_sync_is_not_with_one() {
        let modes = |topology| -> std::collections::BTreeSet<&str> {
            let changes = draw_changes(topology, &Policy::default());
            let modes = changes.iter().filter_map(|change| change.mode);
            modes.map(Mode::name).collect()
        };
        let three = modes(Topology::THREE_BY_ONE);
        assert_eq!(three, ["async", "snapshot", "sync"].into());
        assert_eq!(modes(Topology::ONE_BY_THREE), ["async", "snapshot"].into());
    }

    #[test]
    fn snapshot_keyspace_fails_over_to_another_of_its_zones() {
        let current = Policy {
            mode: Mode::Snapshot,
            home: Some(ZoneId(1)),
            zones: vec![ZoneId(1), ZoneId(3)],
            ..Policy::default()
        };
        let changes = draw_changes(Topology::THREE_BY_ONE, &current);
        let mut planned = changes.iter().filter(|change| change.mode.is_none());
        assert!(planned.clone().count() > 20);
        assert!(planned.all(|change| change.home == Some(ZoneId(3))));
    }

    #[test]
    fn requested_home_is_one_of_the_requested_zones() {
        for change in draw_changes(Topology::THREE_BY_THREE, &Policy::default()) {
            let zones = change.zones.unwrap_or_default();
            assert!(change.home.is_none_or(|home| zones.contains(&home)));
        }
    }
}
