//! The `kv backup rehearse` command, which tests a restore.
//!
//! It restores a backup into temporary keyspaces, compares them with the backup, and deletes them.
//! It then reports the cost of a real disaster: the restore time and the age of the data.

use std::time::{Duration, Instant};

use meridian_backup::Manifest;
use meridian_client::proto::admin::v1::Policy;
use serde_json::json;

use super::dest::BackupDestination;
use super::find_backups;
use super::restore::{
    LoadOptions, LoadStats, RestorePlan, TargetCluster, TtlPolicy, applicable_args, load,
    resolve_policy, warn_unused_options,
};
use super::show::check_complete;
use super::verify_restore;
use crate::app::App;
use crate::args::BackupRehearseArgs;
use crate::commands::keyspaces::await_keyspace;
use crate::commands::signals::SignalListener;
use crate::exit::{CommandResult, Failure};
use crate::human_format;

/// Maximum length of a keyspace name.
const NAME_CHARS_MAX: usize = 63;

/// Upper bound on the duration of a rehearsal (a test restore). Versions that expire within this
/// time are restored without a TTL, because they could otherwise expire before they are compared
/// with the backup.
const REHEARSAL_MAX_MS: u64 = 86_400_000;

/// The result of the test restore (rehearsal) of one keyspace.
struct RehearsalResult {
    name: String,
    keys: u64,
    restore_time: Duration,
}

pub(crate) async fn run(app: &mut App<'_>, args: BackupRehearseArgs) -> CommandResult {
    let mut signals = SignalListener::listen()?;
    let dest = BackupDestination::open_for_read(&args.dest).await?;
    let requested = args.keyspace.as_deref();
    let manifest = find_backups::find_containing(&dest, &args.at, requested).await?;
    if requested.is_none() {
        warn_unused_options(app.out, &args.policy, &manifest);
    }

    let target = TargetCluster::connect(app).await?;
    let now_ms = target.client.time_ms().await?;
    let mut results = Vec::new();
    let mut oldest_ms = now_ms;
    for from in manifest.selected(requested) {
        oldest_ms = oldest_ms.min(from.cut_time_ms);
        let original: Policy = from.settings.clone().into();
        let overrides = match requested {
            Some(_) => args.policy.clone(),
            None => applicable_args(&args.policy, &original.mode),
        };
        let mut policy = resolve_policy(&from.name, original, &overrides, &target.cluster.zones)?;
        target.validate_policy(&from.name, &policy)?;
        let may_exclude = args.policy.zones.is_empty();
        let excluded = may_exclude.then(|| target.exclude_unreachable(&mut policy));
        if let Some(excluded) = excluded.filter(|excluded| !excluded.is_empty()) {
            let (name, excluded) = (&from.name, excluded.join(", "));
            app.out.hint(&format!(
                "note: the restore test of keyspace {name} excludes unreachable zones: {excluded}"
            ));
        }
        let plan = RestorePlan {
            keys: super::restore::KeyFilter::default(),
            from,
            settings: super::RestoredSettings::resolve(
                from,
                None,
                std::collections::BTreeMap::new(),
                &policy.zones,
            )?,
            name: temporary_name(&from.name),
            policy: retain_losers(policy),
            excluded_zones: Vec::new(),
        };
        results.push(Box::pin(rehearse_keyspace(app, &dest, &target, plan, &mut signals)).await?);
    }
    let age = Duration::from_millis(now_ms.saturating_sub(oldest_ms));
    if results.iter().all(|result| result.keys == 0) {
        app.out.hint(&format!(
            "warning: backup {} has no keys to restore, so the restore test compared no data",
            manifest.id
        ));
    }
    let printed = print_report(app, &manifest, &results, age);
    super::conclude(printed, check_complete(app, &manifest, requested))
}

/// Returns `policy`, changed to retain the values that lose under last-writer-wins for
/// `REHEARSAL_MAX_MS`. They could otherwise be dropped before the restored keyspace is compared
/// with the backup.
fn retain_losers(policy: Policy) -> Policy {
    let is_lww = policy.conflicts == "newest";
    Policy {
        keep_losers_ms: is_lww.then_some(REHEARSAL_MAX_MS),
        ..policy
    }
}

/// Returns the name of the temporary keyspace into which a rehearsal (test restore) restores
/// `keyspace`.
///
/// The name is the same in every rehearsal, so that a rehearsal drops the partial restore left by
/// one that was killed.
fn temporary_name(keyspace: &str) -> String {
    format!("rehearsal-{keyspace}")
        .chars()
        .take(NAME_CHARS_MAX)
        .collect()
}

/// Restores one keyspace and compares it with the backup. Deletes the keyspace afterwards, whatever
/// the outcome.
async fn rehearse_keyspace(
    app: &mut App<'_>,
    dest: &BackupDestination,
    target: &TargetCluster,
    plan: RestorePlan<'_>,
    signals: &mut SignalListener,
) -> Result<RehearsalResult, Failure> {
    if target.cluster.keyspace(&plan.name).is_some() {
        let name = plan.name;
        return Err(Failure::other(format!(
            "the restore test needs the temporary keyspace {name}, which already exists; if an interrupted restore test left it \
             behind, run `kv keyspace delete {name}`"
        )));
    }
    let (name, from) = (plan.name.clone(), plan.from.name.clone());
    let bar = super::progress_bar(app.out);
    let mut started = Vec::new();
    let plans = [plan];
    let started_at = Instant::now();
    let rehearsal = async {
        let options = LoadOptions {
            operation: "restore",
            ttl_policy: TtlPolicy::KeepExpiringWithin(REHEARSAL_MAX_MS),
            has_digests: true,
        };
        let restored = Box::pin(load(dest, target, &bar, &plans, options, &mut started)).await?;
        let mut stats = LoadStats::default();
        for loaded in restored {
            Box::pin(target.publish(&loaded.hidden)).await?;
            stats = loaded.stats;
        }
        let restore_time = started_at.elapsed();
        await_keyspace(app, &target.client.admin(), &name).await;
        Box::pin(verify_restore::run(app, target, &name, &stats)).await?;
        Ok(RehearsalResult {
            name: from,
            keys: stats.keys,
            restore_time,
        })
    };
    let result = tokio::select! {
        result = rehearsal => result,
        signal = signals.next() => Err(Failure::signalled(signal)),
    };
    bar.finish_and_clear();
    for keyspace in started {
        target.abort_restore(app, keyspace).await;
    }
    target.delete_keyspace(&name).await?;
    result
}

fn print_report(
    app: &mut App<'_>,
    manifest: &Manifest,
    results: &[RehearsalResult],
    age: Duration,
) -> Result<(), Failure> {
    let restore_time: Duration = results.iter().map(|result| result.restore_time).sum();
    if app.out.json {
        let keyspaces = results.iter().map(|result| {
            let seconds = result.restore_time.as_secs_f64();
            json!({ "keyspace": result.name, "keys": result.keys, "served_after_seconds": seconds })
        });
        app.out.object(&json!({
            "id": manifest.id.to_string(),
            "age_seconds": age.as_secs_f64(),
            "served_after_seconds": restore_time.as_secs_f64(),
            "keyspaces": keyspaces.collect::<Vec<_>>(),
        }))?;
        return Ok(());
    }
    let rows = results.iter();
    let rows = rows.map(|result| {
        [
            result.name.clone(),
            result.keys.to_string(),
            human_format::age(result.restore_time),
        ]
    });
    let rows: Vec<_> = rows.collect();
    app.out.line(&human_format::table(
        ["keyspace", "keys", "restore time"],
        &rows,
    ))?;
    let (age, restore_time) = (human_format::age(age), human_format::age(restore_time));
    app.out.line(&format!(
        "restore test of backup {} finished: the restore took {restore_time}; the data was backed up {age} ago",
        manifest.id
    ))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_name_is_a_valid_keyspace_name() {
        assert_eq!(temporary_name("orders"), "rehearsal-orders");
        assert_eq!(temporary_name(&"k".repeat(63)).len(), NAME_CHARS_MAX);
    }
}
