//! Prints the result of a restore, as text or JSON.

use std::time::Duration;

use meridian_backup::Manifest;
use serde_json::json;

use super::{Plan, Restored};
use crate::app::App;
use crate::exit::Failure;
use crate::{human, json as shapes};

/// Prints the report for the restored keyspaces, in the order in which the backup lists them.
pub(super) fn tell(
    app: &mut App<'_>,
    manifest: &Manifest,
    restored: &[Restored<'_>],
    time: Duration,
) -> Result<(), Failure> {
    if app.out.json {
        for one in restored {
            let from = one.from;
            app.out.object(&json!({
                "keyspace": one.name,
                "from": from.name,
                "backup": manifest.id.to_string(),
                "cut_at": shapes::time(from.cut_time_ms),
                "keys": one.filled.keys,
                "expired": one.filled.changed.expired,
                "lost": one.filled.changed.lost,
                "leased": one.filled.read.counts.leased,
                "strangers": one.filled.changed.strangers,
                "seconds": time.as_secs_f64(),
            }))?;
        }
        return Ok(());
    }
    let rows = restored.iter().map(|one| {
        let (from, keys) = (one.from, one.filled.keys.to_string());
        [
            one.name.clone(),
            keys,
            from.name.clone(),
            shapes::time(from.cut_time_ms),
        ]
    });
    let rows: Vec<_> = rows.collect();
    app.out.line(&human::table(
        ["keyspace", "keys", "source keyspace", "snapshot time"],
        &rows,
    ))?;
    for one in restored {
        for hint in left_out(one) {
            app.out.hint(&hint);
        }
    }
    let (id, time) = (manifest.id, human::age(time));
    app.out
        .line(&format!("restored from backup {id} in {time}"))?;
    Ok(())
}

/// Reports the unreachable zones that were left out, with the command that adds them later. Returns
/// whether there were any.
pub(super) fn without(app: &mut App<'_>, plans: &[Plan<'_>]) -> bool {
    let lacking = plans.iter().filter(|plan| !plan.without.is_empty());
    let mut is_any = false;
    for plan in lacking {
        let (name, zones) = (&plan.name, plan.without.join(", "));
        let all = [&plan.policy.zones[..], &plan.without[..]]
            .concat()
            .join(",");
        app.out.note(&format!(
            "keyspace {name} was restored, but has no replicas in these unreachable zones: {zones}; to replicate it to them once \
             they are reachable, run `kv keyspace alter {name} --zones {all}`"
        ));
        is_any = true;
    }
    is_any
}

/// Returns a hint for each kind of value that the restore skipped or changed.
fn left_out(restored: &Restored<'_>) -> Vec<String> {
    let (name, changed) = (&restored.name, &restored.filled.changed);
    let mut hints = Vec::new();
    if changed.expired > 0 {
        hints.push(format!(
            "keyspace {name}: skipped {} values that have expired since the backup; use --keep-expired to restore them without a TTL",
            changed.expired
        ));
    }
    if changed.lost > 0 {
        hints.push(format!(
            "keyspace {name}: skipped {} older conflicting values and restored only the newest value of each key; restoring all \
             conflicting values is possible only after the cluster has finished its upgrade to the new release",
            changed.lost
        ));
    }
    let leased = restored.filled.read.counts.leased;
    if leased > 0 {
        hints.push(format!(
            "keyspace {name}: {leased} values were not restored because they were attached to leases, and backups exclude such values"
        ));
    }
    for (zone, versions) in &changed.strangers {
        hints.push(format!(
            "keyspace {name}: {versions} values were originally written in zone {zone}, which this cluster does not have. The values \
             were restored, and their zone of origin was changed to the zone that they were restored to"
        ));
    }
    hints
}
