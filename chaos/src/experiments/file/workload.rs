//! Checks that the `[workload.NAME]` table fits the rest of its experiment file.

use meridian_core::catalog::Mode;
use toml::Spanned;

use super::error::ParseError;
use crate::experiments::experiment::{Experiment, ExperimentKeyspace};
use crate::experiments::fault::{Fault, FaultType};
use crate::experiments::guarantee::Guarantee;
use crate::experiments::workloads::NamedWorkload;
use crate::experiments::workloads::workload::Profile;

/// Replaces the ordinary load of `experiment`, and its default guarantees, with those of `workload`.
pub(super) fn add_workload(
    experiment: &mut Experiment,
    workload: &Spanned<NamedWorkload>,
) -> Result<(), ParseError> {
    let invalid = |problem: String| ParseError::at(workload, format!("workload: {problem}"));
    let profile = workload.get_ref().get().profile().map_err(invalid)?;
    for fault in &experiment.faults {
        check_fault(fault, profile).map_err(invalid)?;
    }

    let zones = experiment.topology.zones.len();
    for keyspace in &mut experiment.keyspaces {
        check_mode(keyspace, zones, profile).map_err(invalid)?;
        if !keyspace.has_hold_list {
            let converges =
                (keyspace.policy.mode != Mode::Snapshot).then_some(Guarantee::Convergence);
            let guarantees = [
                Some(profile.guarantee),
                converges,
                Some(Guarantee::Recovers),
            ];
            keyspace.guarantees = guarantees.into_iter().flatten().collect();
        }
    }

    (experiment.load.clients, experiment.load.txn_clients) = (0, 0);
    experiment.workload = Some((workload.get_ref().clone(), profile));
    Ok(())
}

fn check_mode(keyspace: &ExperimentKeyspace, zones: usize, profile: Profile) -> Result<(), String> {
    let mode = if zones == 1 {
        Mode::Sync
    } else {
        keyspace.policy.mode
    };
    if profile.modes.contains(&mode) {
        return Ok(());
    }

    let names: Vec<_> = profile.modes.iter().map(|mode| mode.name()).collect();
    Err(format!(
        "it needs a [[keyspace]] whose mode is {}",
        names.join(" or ")
    ))
}

fn check_fault(fault: &Fault, profile: Profile) -> Result<(), String> {
    let changes_mode = matches!(fault.kind, FaultType::ChangeMode(_));
    let is_alter = changes_mode || matches!(fault.kind, FaultType::Split(_));
    if profile.only_alters && !(is_alter && fault.after.is_some()) {
        return Err(
            "it supports only the faults `alter` and `split`, with `after`; remove the others"
                .to_owned(),
        );
    }
    if changes_mode && !profile.only_alters {
        return Err("its checks assume one mode; remove the fault `alter`".to_owned());
    }
    Ok(())
}
