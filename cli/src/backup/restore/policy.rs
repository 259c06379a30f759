//! Determines the replication policy of a restored keyspace: the policy in the backup, overridden
//! by command-line options.

use std::collections::BTreeSet;

use meridian_client::proto::admin::v1::Policy;

use super::super::nodes;
use crate::args::PolicyArgs;
use crate::exit::Failure;

/// Minimum number of zones of a `sync` keyspace.
const SYNC_ZONES_MIN: usize = 3;

/// Returns the `original` policy with the overrides in `args` applied. Fails if the result names
/// zones that the cluster does not have.
pub(in crate::backup) fn settled(
    keyspace: &str,
    was: Policy,
    args: &PolicyArgs,
    zones: &[String],
) -> Result<Policy, Failure> {
    let policy = overlaid(was, args.to_wire());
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
pub(in crate::backup) fn of_several(args: &PolicyArgs, was_mode: &str) -> PolicyArgs {
    let mut args = args.clone();
    let said = args.to_wire().mode;
    let mode = if said.is_empty() { was_mode } else { &said };
    if mode == "async" {
        args.home = None;
    } else {
        (args.max_lag, args.on_breach) = (None, None);
    }
    if mode != "sync" {
        (args.ack, args.on_zone_loss) = (None, None);
    }
    if mode != "snapshot" {
        args.interval = None;
    }
    args
}

/// Rejects a policy before the restore starts if the keyspace could never become available while
/// the zones in `unreachable` are down, or if the cluster would reject the policy with an error
/// that does not name the keyspace.
pub(super) fn refuse_unfit(
    keyspace: &str,
    policy: &Policy,
    silent: &[String],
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
    if silent.contains(home) {
        return Err(Failure::Unreached {
            error: nodes::silence(home),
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
fn overlaid(was: Policy, said: Policy) -> Policy {
    let was = if said.mode.is_empty() || said.mode == was.mode {
        was
    } else {
        Policy {
            zones: was.zones,
            read_level: was.read_level,
            read_max_age_ms: was.read_max_age_ms,
            read_zones: was.read_zones,
            conflicts: was.conflicts,
            keep_losers_ms: was.keep_losers_ms,
            ..Policy::default()
        }
    };
    let text = |said: String, was: String| if said.is_empty() { was } else { said };
    let number = |said: u64, was: u64| if said == 0 { was } else { said };
    let has_level = !said.read_level.is_empty();
    let levels = if has_level { &said } else { &was };
    Policy {
        read_level: levels.read_level.clone(),
        read_max_age_ms: levels.read_max_age_ms,
        read_zones: levels.read_zones,
        zones: if said.zones.is_empty() {
            was.zones
        } else {
            said.zones
        },
        mode: text(said.mode, was.mode),
        ack: text(said.ack, was.ack),
        on_zone_loss: text(said.on_zone_loss, was.on_zone_loss),
        home: text(said.home, was.home),
        interval_ms: number(said.interval_ms, was.interval_ms),
        max_lag_ms: number(said.max_lag_ms, was.max_lag_ms),
        on_breach: text(said.on_breach, was.on_breach),
        epoch: 0,
        keep_losers_ms: match said.conflicts.as_str() {
            "siblings" => said.keep_losers_ms,
            _ => said.keep_losers_ms.or(was.keep_losers_ms),
        },
        conflicts: text(said.conflicts, was.conflicts),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Conflicts, Mode};

    fn was() -> Policy {
        Policy {
            mode: "snapshot".to_owned(),
            zones: vec!["a".to_owned(), "b".to_owned()],
            home: "b".to_owned(),
            interval_ms: 5_000,
            ..Policy::default()
        }
    }

    fn settled_in(zones: &[&str], args: &PolicyArgs) -> Result<Policy, Failure> {
        let zones: Vec<_> = zones.iter().map(|zone| (*zone).to_owned()).collect();
        settled("k", was(), args, &zones)
    }

    #[test]
    fn a_keyspace_comes_back_as_it_was_but_for_what_is_said() {
        let as_it_was = settled_in(&["a", "b"], &PolicyArgs::default());
        assert_eq!(as_it_was.unwrap(), was());
        let other_mode = PolicyArgs {
            mode: Some(Mode::Async),
            ..PolicyArgs::default()
        };
        let policy = settled_in(&["a", "b"], &other_mode).unwrap();
        assert_eq!((policy.mode.as_str(), policy.interval_ms), ("async", 0));
        assert_eq!((policy.zones, policy.home), (was().zones, String::new()));
    }

    #[test]
    fn what_has_lost_is_kept_for_as_long_as_before_unless_that_is_said() {
        let settled = |was: (&str, Option<u64>), said: PolicyArgs| {
            let was = Policy {
                conflicts: was.0.to_owned(),
                keep_losers_ms: was.1,
                ..Policy::default()
            };
            let policy = super::settled("k", was, &said, &[]).unwrap();
            (policy.conflicts, policy.keep_losers_ms)
        };
        let said = |conflicts| PolicyArgs {
            conflicts,
            ..PolicyArgs::default()
        };
        let newest = ("newest".to_owned(), Some(5));
        assert_eq!(settled(("newest", Some(5)), said(None)), newest);
        let again = said(Some(Conflicts::Newest));
        assert_eq!(settled(("newest", Some(5)), again), newest);
        let siblings = said(Some(Conflicts::Siblings));
        assert_eq!(settled(("newest", Some(5)), siblings).1, None);
    }

    #[test]
    fn what_is_said_of_all_keyspaces_counts_for_those_that_know_it() {
        let said = PolicyArgs {
            home: Some("a".to_owned()),
            interval: Some(std::time::Duration::from_secs(1)),
            ..PolicyArgs::default()
        };
        let known = |mode| {
            let args = of_several(&said, mode);
            (args.home.is_some(), args.interval.is_some())
        };
        assert_eq!(known("async"), (false, false));
        assert_eq!(known("sync"), (true, false));
        assert_eq!(known("snapshot"), (true, true));
        let all_async = PolicyArgs {
            mode: Some(Mode::Async),
            ..said.clone()
        };
        assert_eq!(of_several(&all_async, "snapshot").home, None);
    }

    #[test]
    fn a_home_that_does_not_answer_is_refused_with_the_keyspace_and_the_option() {
        let refused = |policy: &Policy, silent: &[&str]| {
            let silent: Vec<_> = silent.iter().map(|zone| (*zone).to_owned()).collect();
            let refused = refuse_unfit("k", policy, &silent).err();
            refused.map(|failure| (failure.code(), format!("{failure:?}")))
        };
        assert_eq!(refused(&was(), &["a"]), None);
        let (code, said) = refused(&was(), &["b"]).unwrap();
        assert_eq!(code, 5);
        assert!(
            said.contains("keyspace k") && said.contains("--home"),
            "{said}"
        );
        let elsewhere = Policy {
            home: "c".to_owned(),
            ..was()
        };
        assert!(refused(&elsewhere, &[]).unwrap().1.contains("--home"));
        let sync = Policy {
            mode: "sync".to_owned(),
            ..was()
        };
        assert!(refused(&sync, &[]).unwrap().1.contains("keyspace k"));
    }

    #[test]
    fn zones_that_are_not_there_are_named_with_the_options_that_help() {
        let failure = settled_in(&["a", "c"], &PolicyArgs::default()).unwrap_err();
        let said = format!("{failure:?}");
        assert!(
            said.contains("not have: b; select") && said.contains("--zones a,c"),
            "{said}"
        );
        let elsewhere = PolicyArgs {
            zones: vec!["a".to_owned(), "c".to_owned()],
            home: Some("c".to_owned()),
            ..PolicyArgs::default()
        };
        assert_eq!(settled_in(&["a", "c"], &elsewhere).unwrap().home, "c");
    }
}
