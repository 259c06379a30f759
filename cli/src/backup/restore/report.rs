//! Prints the result of a restore, as text or JSON.

use std::time::Duration;

use meridian_backup::Manifest;
use serde_json::json;

use super::{LoadedKeyspace, RestorePlan};
use crate::app::App;
use crate::backup::BackupSelector;
use crate::backup::show::warnings;
use crate::exit::Failure;
use crate::{human_format, json};

/// Prints the report for the restored keyspaces, in the order in which the backup lists them.
pub(super) fn print(
    app: &mut App<'_>,
    manifest: &Manifest,
    at: Option<BackupSelector>,
    restored: &[LoadedKeyspace<'_>],
    elapsed: Duration,
) -> Result<(), Failure> {
    for warning in restored.iter().flat_map(|loaded| warnings(loaded.from)) {
        app.out.note(&warning);
    }
    if has_no_keys(restored) {
        let cause = no_keys_cause(manifest, restored);
        app.out
            .hint(&format!("warning: no keys were restored, because {cause}"));
    }

    let gap = |loaded: &LoadedKeyspace<'_>| at.and_then(|at| at.gap(loaded.from));
    if app.out.json {
        for loaded in restored {
            let from = loaded.from;
            app.out.object(&json!({
                "keyspace": loaded.hidden.name,
                "from": from.name,
                "backup": manifest.id.to_string(),
                "cut_at": json::time(from.cut_time_ms),
                "gap_seconds": gap(loaded).map(|gap| gap.as_secs_f64()),
                "stale": from.stale,
                "zones_not_heard": from.zones_not_heard,
                "keys": loaded.stats.keys,
                "expired": loaded.stats.filtered.expired,
                "excluded": loaded.excluded,
                // A restore keeps every conflicting value.
                "lost": 0,
                "leased": loaded.stats.source.counts.leased,
                "strangers": loaded.stats.filtered.unknown_zones,
                "seconds": elapsed.as_secs_f64(),
            }))?;
        }
        return Ok(());
    }
    let rows = restored.iter().map(|loaded| {
        let (from, keys) = (loaded.from, loaded.stats.keys.to_string());
        [
            loaded.hidden.name.clone(),
            keys,
            from.name.clone(),
            json::time(from.cut_time_ms),
        ]
    });
    let rows: Vec<_> = rows.collect();
    app.out.line(&human_format::table(
        ["keyspace", "keys", "source keyspace", "snapshot time"],
        &rows,
    ))?;
    for loaded in restored {
        if let Some(gap) = gap(loaded) {
            let (name, gap) = (&loaded.hidden.name, human_format::age(gap));
            app.out.line(&format!("keyspace {name} has the state of {gap} before the requested time; later writes are not restored"))?;
        }
        if loaded.excluded > 0 {
            let (name, keys) = (&loaded.hidden.name, human_format::keys(loaded.excluded));
            app.out.line(&format!(
                "--exclude-prefix left {keys} out of keyspace {name}"
            ))?;
        }
        for hint in difference_hints(loaded) {
            app.out.hint(&hint);
        }
    }
    let (id, elapsed) = (manifest.id, human_format::age(elapsed));
    app.out
        .line(&format!("restored from backup {id} in {elapsed}"))?;
    Ok(())
}

pub(super) fn has_no_keys(restored: &[LoadedKeyspace<'_>]) -> bool {
    restored.iter().all(|loaded| loaded.stats.keys == 0)
}

/// Returns the error for a restore of all keyspaces that would restore no key.
pub(super) fn no_keys_error(
    manifest: &Manifest,
    location: &str,
    restored: &[LoadedKeyspace<'_>],
) -> Failure {
    Failure::other(format!(
        "nothing was restored because {}; run `kv backup list {location}` and select another backup with --at ID, or add \
         --allow-empty to create the empty keyspaces",
        no_keys_cause(manifest, restored)
    ))
}

fn no_keys_cause(manifest: &Manifest, restored: &[LoadedKeyspace<'_>]) -> String {
    let id = manifest.id;
    let mut stats = restored.iter().map(|loaded| &loaded.stats);
    if stats.any(|stats| stats.filtered.expired > 0) {
        format!("the values in backup {id} have expired (--keep-expired restores them)")
    } else {
        format!("backup {id} has no keys to restore")
    }
}

/// Warns about the zones that a restored keyspace is not replicated to because they were
/// unreachable, and prints the command that adds them later. Returns whether there were any.
pub(super) fn warn_excluded_zones(app: &mut App<'_>, plans: &[RestorePlan<'_>]) -> bool {
    let affected = plans.iter().filter(|plan| !plan.excluded_zones.is_empty());
    let mut any_excluded = false;
    for plan in affected {
        let (name, zones) = (&plan.name, plan.excluded_zones.join(", "));
        let all = [&plan.policy.zones[..], &plan.excluded_zones[..]]
            .concat()
            .join(",");
        app.out.note(&format!(
            "keyspace {name} was restored, but has no replicas in these unreachable zones: {zones}; to replicate it to them once \
             they are reachable, run `kv keyspace alter {name} --zones {all}`"
        ));
        any_excluded = true;
    }
    any_excluded
}

/// Returns a hint for each kind of value that the restore skipped or changed.
fn difference_hints(restored: &LoadedKeyspace<'_>) -> Vec<String> {
    let (name, filtered) = (&restored.hidden.name, &restored.stats.filtered);
    let mut hints = Vec::new();
    if filtered.expired > 0 {
        hints.push(format!(
            "keyspace {name}: skipped {} values that have expired since the backup; use --keep-expired to restore them without a TTL",
            filtered.expired
        ));
    }

    let leased = restored.stats.source.counts.leased;
    if leased > 0 {
        hints.push(format!(
            "keyspace {name}: {leased} values were not restored because they were attached to leases, and backups exclude such values"
        ));
    }
    for (zone, versions) in &filtered.unknown_zones {
        hints.push(format!(
            "keyspace {name}: {versions} values were originally written in zone {zone}, which this cluster does not have. The values \
             were restored, and their zone of origin was changed to the zone that they were restored to"
        ));
    }
    hints
}
