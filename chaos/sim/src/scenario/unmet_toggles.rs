//! Finds the parts of a scenario that the options request for every run, but that the other options rule out.

use super::{RunOptions, Scenario, ScenarioKind, ScenarioToggle};

/// Returns the flags that are `always` in `options`, but whose part occurs in none of `seeds` consecutive seeds.
pub fn unmet_toggles(options: &RunOptions, seeds: u64) -> Vec<&'static str> {
    type Occurs = fn(&Scenario) -> bool;
    let toggles: [(&str, ScenarioToggle, Occurs); 11] = [
        ("--steady", options.steady, |run| run.is_steady),
        ("--early-end", options.early_end, |run| run.may_end_early),
        ("--alters", options.alters, |run| run.alters > 0),
        ("--members", options.members, |run| run.changes_members),
        ("--backups", options.backups, |run| {
            run.backup_pause_ns.is_some()
        }),
        ("--retires", options.retires, |run| run.retirement.is_some()),
        ("--caches", options.caches, |run| run.has_caches),
        ("--corruption", options.corruption, |run| run.has_corruption),
        ("--deaths", options.deaths, |run| run.deaths.is_some()),
        ("--splits", options.splits, |run| run.splits > 0),
        ("--wan", options.wan, |run| run.has_wan_faults),
    ];

    // These scenarios have their own events, and none of these.
    let occurs_in_any = |occurs: Occurs| {
        let mut seeds = (0..seeds).map(|offset| options.seed.wrapping_add(offset));
        !matches!(
            options.kind,
            ScenarioKind::Disaster
                | ScenarioKind::CatchUp
                | ScenarioKind::Feed
                | ScenarioKind::Idle
                | ScenarioKind::ZoneLoss
        ) && seeds.any(|seed| occurs(&Scenario::draw(&RunOptions { seed, ..*options })))
    };
    toggles
        .into_iter()
        .filter(|(_, toggle, occurs)| *toggle == ScenarioToggle::Always && !occurs_in_any(*occurs))
        .map(|(flag, ..)| flag)
        .collect()
}
