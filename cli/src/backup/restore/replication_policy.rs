//! Determines the replication policy of a restored keyspace: the policy in the backup, overridden
//! by command-line options.

use std::collections::BTreeSet;

use meridian_backup::Manifest;
use meridian_client::proto::admin::v1::Policy;

use crate::args::PolicyArgs;
use crate::backup::zone_nodes;
use crate::exit::Failure;
use crate::output_streams::OutputStreams;

/// Minimum number of zones of a `sync` keyspace.
const SYNC_ZONES_MIN: usize = 3;

/// Returns the `original` policy with the overrides in `args` applied. Fails if the result names
/// zones that the cluster does not have.
pub(in crate::backup) fn resolve_policy(
    keyspace: &str,
    original: Policy,
    args: &PolicyArgs,
    zones: &[String],
) -> Result<Policy, Failure> {
    let policy = apply_overrides(original, args.to_wire());
    let homes = Some(&policy.home).filter(|home| !home.is_empty());
    let named = policy.zones.iter().chain(homes);
    let unknown: BTreeSet<&str> = named
        .filter(|zone| !zones.contains(zone))
        .map(String::as_str)
        .collect();
    if unknown.is_empty() {
        return Ok(policy);
    }
    Err(Failure::usage(format!(
        "cannot restore keyspace {keyspace} to zones that this cluster does not have: {}; select existing zones with `--zones {}` \
         (to also change the keyspace's home zone or replication mode, add --home or --mode)",
        unknown.into_iter().collect::<Vec<_>>().join(", "),
        zones.join(",")
    )))
}

/// Returns the options in `args` that apply to a keyspace whose mode in the backup is
/// `original_mode`.
///
/// When several keyspaces are restored together, each ignores the options that its resulting mode
/// does not support.
pub(in crate::backup) fn applicable_args(args: &PolicyArgs, original_mode: &str) -> PolicyArgs {
    let mut args = args.clone();
    let new_mode = args.to_wire().mode;
    let mode = if new_mode.is_empty() {
        original_mode
    } else {
        &new_mode
    };
    if mode == "async" {
        args.home = None;
    } else {
        (args.max_lag, args.on_breach, args.pops) = (None, None, None);
    }
    if mode != "sync" {
        (args.ack, args.on_zone_loss, args.witness) = (None, None, None);
        args.read_leases = None;
    }
    if mode != "snapshot" {
        args.interval = None;
    }
    args
}

/// Warns of each option in `args` that applies to none of the keyspaces in `manifest`.
pub(in crate::backup) fn warn_unused_options(
    out: &mut OutputStreams,
    args: &PolicyArgs,
    manifest: &Manifest,
) {
    let mut unused = mode_specific_options(args);
    for keyspace in &manifest.keyspaces {
        let original: Policy = keyspace.settings.clone().into();
        unused = &unused - &mode_specific_options(&applicable_args(args, &original.mode));
    }

    for option in unused {
        out.hint(&format!(
            "warning: {option} has no effect, because no keyspace is restored in a mode that supports it"
        ));
    }
}

/// Returns the names of the options in `args` that only some modes support.
fn mode_specific_options(args: &PolicyArgs) -> BTreeSet<&'static str> {
    let options = [
        args.home.is_some().then_some("--home"),
        args.max_lag.is_some().then_some("--max-lag"),
        args.on_breach.is_some().then_some("--on-breach"),
        args.pops.is_some().then_some("--pops"),
        args.ack.is_some().then_some("--ack"),
        args.on_zone_loss.is_some().then_some("--on-zone-loss"),
        args.witness.is_some().then_some("--witness"),
        args.read_leases.is_some().then_some("--read-leases"),
        args.interval.is_some().then_some("--interval"),
    ];
    options.into_iter().flatten().collect()
}

/// Rejects a policy before the restore starts if the keyspace could never become available while
/// the zones in `unreachable` are down, or if the cluster would reject the policy with an error
/// that does not name the keyspace.
pub(super) fn validate(
    keyspace: &str,
    policy: &Policy,
    unreachable: &[String],
) -> Result<(), Failure> {
    let (home, zones) = (&policy.home, &policy.zones);
    if policy.mode == "sync" && !zones.is_empty() && zones.len() < SYNC_ZONES_MIN {
        return Err(Failure::usage(format!(
            "cannot restore keyspace {keyspace}: sync mode needs at least {SYNC_ZONES_MIN} zones, but only {} are selected; add \
             zones with --zones or choose another --mode. To change the zones or mode of this keyspace only, restore it separately \
             under its original name with `-k {keyspace} --as {keyspace}`",
            zones.len()
        )));
    }
    if policy.mode != "snapshot" || home.is_empty() {
        return Ok(());
    }
    if !zones.is_empty() && !zones.contains(home) {
        return Err(Failure::usage(format!(
            "cannot restore keyspace {keyspace}: its home zone {home} is not among the selected zones ({}); choose one \
             of them with --home ZONE",
            zones.join(", ")
        )));
    }
    if unreachable.contains(home) {
        return Err(Failure::WithAdvice {
            error: zone_nodes::unreachable_error(home),
            advice: format!(
                "nothing was restored because the home zone of keyspace {keyspace} is unreachable; choose another \
                 home zone with --home ZONE"
            ),
        });
    }
    Ok(())
}

/// Applies `overrides` to `original`. If the mode changes, only the original settings that are
/// common to all modes are kept.
fn apply_overrides(original: Policy, overrides: Policy) -> Policy {
    let original = if overrides.mode.is_empty() || overrides.mode == original.mode {
        original
    } else {
        Policy {
            zones: original.zones,
            read_level: original.read_level,
            read_max_age_ms: original.read_max_age_ms,
            read_zones: original.read_zones,
            conflicts: original.conflicts,
            keep_losers_ms: original.keep_losers_ms,
            ..Policy::default()
        }
    };
    let text = |overrides: String, original: String| {
        if overrides.is_empty() {
            original
        } else {
            overrides
        }
    };
    let number = |overrides: u64, original: u64| if overrides == 0 { original } else { overrides };
    let has_level = !overrides.read_level.is_empty();
    let levels = if has_level { &overrides } else { &original };
    Policy {
        read_level: levels.read_level.clone(),
        read_max_age_ms: levels.read_max_age_ms,
        read_zones: levels.read_zones,
        zones: if overrides.zones.is_empty() {
            original.zones
        } else {
            overrides.zones
        },
        mode: text(overrides.mode, original.mode),
        ack: text(overrides.ack, original.ack),
        on_zone_loss: text(overrides.on_zone_loss, original.on_zone_loss),
        home: text(overrides.home, original.home),
        interval_ms: number(overrides.interval_ms, original.interval_ms),
        max_lag_ms: number(overrides.max_lag_ms, original.max_lag_ms),
        on_breach: text(overrides.on_breach, original.on_breach),
        epoch: 0,
        // Leases depend on the clocks of the target cluster, so a backup does not record them.
        read_leases: overrides.read_leases,
        // The keyspace that was backed up may still hand out the same elements.
        pops: overrides.pops,
        witness: overrides.witness,
        keep_losers_ms: match overrides.conflicts.as_str() {
            "siblings" => overrides.keep_losers_ms,
            _ => overrides.keep_losers_ms.or(original.keep_losers_ms),
        },
        conflicts: text(overrides.conflicts, original.conflicts),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{ConflictPolicy, Mode};

    fn original_policy() -> Policy {
        Policy {
            mode: "snapshot".to_owned(),
            zones: vec!["a".to_owned(), "b".to_owned()],
            home: "b".to_owned(),
            interval_ms: 5_000,
            ..Policy::default()
        }
    }

    fn resolve_in(zones: &[&str], args: &PolicyArgs) -> Result<Policy, Failure> {
        let zones: Vec<_> = zones.iter().map(|zone| (*zone).to_owned()).collect();
        resolve_policy("k", original_policy(), args, &zones)
    }

    #[test]
    fn original_policy_is_kept_except_for_overrides() {
        let unchanged = resolve_in(&["a", "b"], &PolicyArgs::default());
        assert_eq!(unchanged.unwrap(), original_policy());
        let other_mode = PolicyArgs {
            mode: Some(Mode::Async),
            ..PolicyArgs::default()
        };
        let policy = resolve_in(&["a", "b"], &other_mode).unwrap();
        assert_eq!((policy.mode.as_str(), policy.interval_ms), ("async", 0));
        assert_eq!(
            (policy.zones, policy.home),
            (original_policy().zones, String::new())
        );
    }

    #[test]
    fn lww_loser_retention_is_kept_unless_overridden() {
        let resolve = |original: (&str, Option<u64>), overrides: PolicyArgs| {
            let original = Policy {
                conflicts: original.0.to_owned(),
                keep_losers_ms: original.1,
                ..Policy::default()
            };
            let policy = super::resolve_policy("k", original, &overrides, &[]).unwrap();
            (policy.conflicts, policy.keep_losers_ms)
        };
        let overrides = |conflicts| PolicyArgs {
            conflicts,
            ..PolicyArgs::default()
        };
        let newest = ("newest".to_owned(), Some(5));
        assert_eq!(resolve(("newest", Some(5)), overrides(None)), newest);
        let again = overrides(Some(ConflictPolicy::Newest));
        assert_eq!(resolve(("newest", Some(5)), again), newest);
        let siblings = overrides(Some(ConflictPolicy::Siblings));
        assert_eq!(resolve(("newest", Some(5)), siblings).1, None);
    }

    #[test]
    fn options_for_all_keyspaces_apply_only_to_modes_that_support_them() {
        let overrides = PolicyArgs {
            home: Some("a".to_owned()),
            interval: Some(std::time::Duration::from_secs(1)),
            ..PolicyArgs::default()
        };
        let applies = |mode| {
            let args = applicable_args(&overrides, mode);
            (args.home.is_some(), args.interval.is_some())
        };
        assert_eq!(applies("async"), (false, false));
        assert_eq!(applies("sync"), (true, false));
        assert_eq!(applies("snapshot"), (true, true));
        let all_async = PolicyArgs {
            mode: Some(Mode::Async),
            ..overrides.clone()
        };
        assert_eq!(applicable_args(&all_async, "snapshot").home, None);
    }

    #[test]
    fn read_leases_apply_only_to_sync_and_pops_only_to_async_keyspaces() {
        let overrides = PolicyArgs {
            read_leases: Some("leader".to_owned()),
            pops: Some("anywhere".to_owned()),
            ..PolicyArgs::default()
        };
        let applies = |mode| {
            let args = applicable_args(&overrides, mode);
            (args.read_leases.is_some(), args.pops.is_some())
        };
        assert_eq!(applies("sync"), (true, false));
        assert_eq!(applies("async"), (false, true));
        assert_eq!(applies("snapshot"), (false, false));
    }

    #[test]
    fn unreachable_home_zone_error_names_the_keyspace_and_the_option() {
        let rejection = |policy: &Policy, unreachable: &[&str]| {
            let unreachable: Vec<_> = unreachable.iter().map(|zone| (*zone).to_owned()).collect();
            let rejection = validate("k", policy, &unreachable).err();
            rejection.map(|failure| (failure.code(), format!("{failure:?}")))
        };
        assert_eq!(rejection(&original_policy(), &["a"]), None);
        let (code, message) = rejection(&original_policy(), &["b"]).unwrap();
        assert_eq!(code, 5);
        assert!(
            message.contains("keyspace k") && message.contains("--home"),
            "{message}"
        );
        let other_home = Policy {
            home: "c".to_owned(),
            ..original_policy()
        };
        assert!(rejection(&other_home, &[]).unwrap().1.contains("--home"));
        let sync = Policy {
            mode: "sync".to_owned(),
            ..original_policy()
        };
        assert!(rejection(&sync, &[]).unwrap().1.contains("keyspace k"));
    }

    #[test]
    fn unknown_zones_error_names_the_zones_and_suggests_options() {
        let failure = resolve_in(&["a", "c"], &PolicyArgs::default()).unwrap_err();
        let message = format!("{failure:?}");
        assert!(
            message.contains("not have: b; select") && message.contains("--zones a,c"),
            "{message}"
        );
        let other_home = PolicyArgs {
            zones: vec!["a".to_owned(), "c".to_owned()],
            home: Some("c".to_owned()),
            ..PolicyArgs::default()
        };
        assert_eq!(resolve_in(&["a", "c"], &other_home).unwrap().home, "c");
    }
}
