//! The `kv restore` command, which restores keyspaces from a backup, either next to existing
//! keyspaces or into a new cluster.
//!
//! ```text
//! RestoreBegin: create a hidden keyspace
//!   -> send versions until every zone has them and the digest matches
//!   -> RestoreEnd: publish the keyspace under its name
//! ```
//!
//! `kv import --create` takes the same steps, through `TargetCluster` and `KeyspaceLoader`.

mod backed_up_prefix;
mod backup_shard;
mod hidden_keyspace;
mod key_filter;
mod keyspace_loader;
mod load_keyspace;
mod load_stats;
mod load_target;
mod plans;
mod preserve_grants;
mod replication_policy;
mod report;
mod resend_timer;
mod send_buffer;
mod settings;
mod shard_sender;
mod space_check;
mod split_maps;
mod target_cluster;
mod version_filter;
mod zone_sender;

use std::time::Instant;

use meridian_backup::Manifest;

pub(crate) use self::backed_up_prefix::{BackedUpKey, BackedUpPrefix};
pub(crate) use self::hidden_keyspace::HiddenKeyspace;
pub(crate) use self::key_filter::KeyFilter;
pub(crate) use self::keyspace_loader::{KeyspaceLoader, LoadOptions, ShardSource};
use self::load_keyspace::LoadedKeyspace;
pub(super) use self::load_keyspace::load;
pub(super) use self::load_stats::{LoadStats, visible_digest};
pub(super) use self::plans::RestorePlan;
use self::preserve_grants::KeyspaceGrants;
pub(super) use self::replication_policy::{applicable_args, resolve_policy, warn_unused_options};
pub(crate) use self::settings::RestoredSettings;
pub(crate) use self::space_check::report_pauses;
pub(crate) use self::target_cluster::{TargetCluster, explain_abandoned};
pub(crate) use self::version_filter::TtlPolicy;
use super::access_rule;
use super::dest::BackupDestination;
use crate::app::App;
use crate::args::RestoreArgs;
use crate::commands::keyspaces::await_keyspace;
use crate::commands::signals::SignalListener;
use crate::exit::{CommandResult, CommandStatus, Failure};

pub(crate) async fn run(app: &mut App<'_>, args: RestoreArgs) -> CommandResult {
    // clap does not detect this conflict if --keyspace precedes the subcommand.
    if args.all && args.keyspace.is_some() {
        app.out.hint("warning: --all restores every keyspace despite --keyspace; to restore only one, use --as NAME");
    }

    let started_at = Instant::now();
    let mut signals = SignalListener::listen()?;
    let dest = BackupDestination::open_for_read(&args.dest).await?;
    let manifest = plans::select_backup(app.out, &dest, &args).await?;
    if args.all {
        warn_unused_options(app.out, &args.policy, &manifest);
    }
    let target = connect(app, &args, &manifest).await?;
    let plans = plans::build(&args, &manifest, &target)?;
    Box::pin(check_target(app, &target, &plans, &args)).await?;
    let options = LoadOptions {
        operation: "restore",
        ttl_policy: TtlPolicy::of(args.keep_expired),
        has_digests: false,
    };
    let bar = super::progress_bar(app.out);
    let mut started = Vec::new();
    let admin = target.client.admin();
    let loaded = tokio::select! {
        never = Box::pin(report_pauses(app.out, &bar, &admin, space_check::zones(&plans))) => match never {},
        loaded = load(&dest, &target, &bar, &plans, options, &mut started) => loaded,
        signal = signals.next() => Err(Failure::signalled(signal)),
    };
    bar.finish_and_clear();
    let published = match loaded {
        Ok(restored) if args.all && !args.allow_empty && report::has_no_keys(&restored) => {
            Err(report::no_keys_error(&manifest, dest.name(), &restored))
        }
        Ok(restored) => Box::pin(publish_all(app, &target, &restored, args.all))
            .await
            .map(|grants_kept| (restored, grants_kept)),
        Err(failure) => Err(failure),
    };
    let (restored, grants_kept) = match published {
        Ok(published) => published,
        Err(failure) => {
            for keyspace in started {
                target.abort_restore(app, keyspace).await;
            }
            return Err(explain_abandoned(failure, "restore"));
        }
    };

    if !args.exclude_prefix.is_empty() && restored.iter().all(|loaded| loaded.excluded == 0) {
        app.out
            .hint("warning: no key in the backup matches --exclude-prefix");
    }
    let printed = report::print(app, &manifest, args.at.at, &restored, started_at.elapsed());
    let outcome = match (grants_kept, report::warn_excluded_zones(app, &plans)) {
        (false, _) => Err(Failure::some_failed()),
        (true, true) => Err(Failure::incomplete()),
        (true, false) => Ok(CommandStatus::Success),
    };
    super::conclude(printed, outcome)
}

async fn connect(
    app: &mut App<'_>,
    args: &RestoreArgs,
    backup: &Manifest,
) -> Result<TargetCluster, Failure> {
    let mut target = TargetCluster::connect(app).await?;
    let status = access_rule::fetch_status(&target.client.admin()).await?;
    target.denies_unknown_names = !args.allow_unknown_names
        && access_rule::must_deny(backup, target.cluster.id.as_deref(), &status);

    if target.denies_unknown_names && status.tls != "off" && !status.has_users() {
        app.out.hint(
            "note: backups omit users, so after the restore only operator certificates have access until you run `kv user import` or \
             `kv user create`",
        );
    }
    Ok(target)
}

/// Checks that the cluster has the names and the disk space for `plans`.
async fn check_target(
    app: &mut App<'_>,
    target: &TargetCluster,
    plans: &[RestorePlan<'_>],
    args: &RestoreArgs,
) -> Result<(), Failure> {
    for plan in plans {
        plans::check_name_available(app, &target.cluster, &plan.name, args.all).await?;
    }
    if args.skip_space_check {
        return Ok(());
    }
    Box::pin(space_check::check(&target.client.admin(), plans)).await
}

/// Publishes the restored keyspaces, that is, makes them available to clients under their names.
/// Keyspaces that were published stay available even if a later one fails.
///
/// A restored keyspace may replace an empty keyspace of the same name. Returns whether all
/// permissions that roles had on the replaced keyspaces were preserved.
async fn publish_all(
    app: &mut App<'_>,
    target: &TargetCluster,
    restored: &[LoadedKeyspace<'_>],
    replaces_empty: bool,
) -> Result<bool, Failure> {
    let mut grants_kept = true;
    for (index, keyspace) in restored.iter().enumerate() {
        match Box::pin(publish_keyspace(
            app,
            target,
            &keyspace.hidden,
            replaces_empty,
        ))
        .await
        {
            Ok(kept) => grants_kept &= kept,
            Err(failure) => {
                let names = restored
                    .iter()
                    .take(index)
                    .map(|keyspace| keyspace.hidden.name.as_str());
                let names: Vec<&str> = names.collect();
                if !names.is_empty() {
                    app.out.note(&format!(
                        "these keyspaces were restored before the error and are available: {}",
                        names.join(", ")
                    ));
                }
                return Err(failure);
            }
        }
    }
    Ok(grants_kept)
}

async fn publish_keyspace(
    app: &mut App<'_>,
    target: &TargetCluster,
    keyspace: &HiddenKeyspace,
    replaces_empty: bool,
) -> Result<bool, Failure> {
    let grants = KeyspaceGrants::fetch(target, &keyspace.name).await?;
    if target.cluster.keyspace(&keyspace.name).is_some() {
        // Check again, because a client may have written to the keyspace during the restore.
        plans::check_name_available(app, &target.cluster, &keyspace.name, replaces_empty).await?;
        target.delete_keyspace(&keyspace.name).await?;
    }
    if let Err(error) = Box::pin(target.publish(keyspace)).await {
        grants.report_all_lost(app);
        return Err(error.into());
    }
    let kept = grants.reapply(app, target).await;
    await_keyspace(app, &target.client.admin(), &keyspace.name).await;
    Ok(kept)
}
