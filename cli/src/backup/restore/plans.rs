//! Plans a restore: selects the backup, the keyspaces to restore, and their names and policies.

use meridian_backup::{KeyspaceManifest, Manifest};
use meridian_client::proto::admin::v1 as wire;

use super::super::cluster::{self, ClusterOverview};
use super::super::dest::BackupDestination;
use super::key_filter::KeyFilter;
use super::replication_policy;
use super::settings::RestoredSettings;
use super::target_cluster::TargetCluster;
use crate::app::App;
use crate::args::RestoreArgs;
use crate::backup::find_backups;
use crate::commands::keyspaces::has_no_keys;
use crate::exit::Failure;
use crate::human_format;
use crate::output_streams::OutputStreams;

/// The number of epochs that a keyspace of another cluster is assumed to have used up after its backup, at
/// most. Each alter, promotion and lost group uses one. Fencing tokens stay exact as JSON numbers up to epoch 31.
const UNSEEN_EPOCHS_MAX: u64 = 16;

/// The plan for restoring one keyspace: its source in the backup, its new name and its policy.
pub(in crate::backup) struct RestorePlan<'a> {
    pub(in crate::backup) from: &'a KeyspaceManifest,
    pub(in crate::backup) name: String,
    pub(in crate::backup) policy: wire::Policy,
    pub(in crate::backup) settings: RestoredSettings,
    pub(in crate::backup) keys: KeyFilter,
    /// The zones that were left out of the restored keyspace's replication policy because they are
    /// unreachable. The user can add them later.
    pub(in crate::backup) excluded_zones: Vec<String>,
}

/// Returns the manifest of the backup to restore: the one named by `--at`, or else the newest that
/// contains the requested keyspaces.
pub(super) async fn select_backup(
    out: &mut OutputStreams,
    dest: &BackupDestination,
    args: &RestoreArgs,
) -> Result<Manifest, Failure> {
    let keyspace = args.keyspace.as_deref();
    let (mut skipped, mut selective) = (Vec::new(), 0_usize);
    let is_match = |manifest: &Manifest| {
        let missing = manifest.missing_names();
        if keyspace.map_or(args.all && !missing.is_empty(), |name| {
            missing.contains(&name)
        }) {
            skipped.push(format!(
                "backup {} is missing keyspaces ({})",
                manifest.id,
                missing.join(", ")
            ));
            return false;
        }
        if args.all && !manifest.all {
            selective += 1;
            return false;
        }
        keyspace.is_none_or(|name| manifest.keyspace(name).is_some())
    };
    let found = find_backups::find(dest, &args.at, keyspace, is_match).await?;
    if let Some(manifest) = found {
        reject_partial(&manifest, dest.name(), args)?;
        for newer in skipped {
            out.hint(&format!(
                "note: using an earlier backup because the newer {newer}"
            ));
        }
        if selective > 0 {
            let newer = human_format::pluralize(selective, "newer backup", "newer backups");
            out.hint(&format!(
                "note: skipped {newer} of only some keyspaces; see `kv backup list {}`",
                dest.name()
            ));
        }
        if args.all && !manifest.all {
            out.hint(&format!(
                "note: backup {} was created with --keyspace, so the cluster may have had other keyspaces, which are not restored",
                manifest.id
            ));
        }
        return Ok(manifest);
    }
    let requested = keyspace.map_or_else(
        || "all keyspaces".to_owned(),
        |name| format!("keyspace {name}"),
    );
    let mut message = format!("{} has no backup of {requested}", dest.name());
    if let Some(newest) = skipped.first() {
        message = format!(
            "{message}: {newest}; {}",
            partial_backup_advice(dest.name())
        );
    }
    Err(Failure::other(message))
}

/// Rejects `--all` if the selected backup is missing a keyspace, which can happen if it was named
/// by `--at`.
fn reject_partial(manifest: &Manifest, location: &str, args: &RestoreArgs) -> Result<(), Failure> {
    let missing = manifest.missing_names();
    if !args.all || missing.is_empty() {
        return Ok(());
    }
    let (id, missing, advice) = (
        manifest.id,
        missing.join(", "),
        partial_backup_advice(location),
    );
    Err(Failure::other(format!(
        "nothing was restored because backup {id} is missing keyspaces ({missing}); {advice}"
    )))
}

fn partial_backup_advice(location: &str) -> String {
    format!(
        "to restore the keyspaces that a partial backup does contain, run `kv restore {location} --at BACKUP_ID -k KEYSPACE --as \
         KEYSPACE` for each one"
    )
}

/// Returns a plan for each keyspace that the command restores.
pub(super) fn build<'a>(
    args: &RestoreArgs,
    manifest: &'a Manifest,
    target: &TargetCluster,
) -> Result<Vec<RestorePlan<'a>>, Failure> {
    let plan = |from: &'a KeyspaceManifest, name: &str| {
        let original: wire::Policy = from.settings.clone().into();
        let overrides = if args.all {
            replication_policy::applicable_args(&args.policy, &original.mode)
        } else {
            args.policy.clone()
        };
        let mut policy = replication_policy::resolve_policy(
            &from.name,
            original,
            &overrides,
            &target.cluster.zones,
        )?;
        target.validate_policy(&from.name, &policy)?;
        let is_own_backup =
            manifest.cluster_id.is_some() && manifest.cluster_id == target.cluster.id;
        policy.epoch =
            u64::from(from.token_epoch) + if is_own_backup { 0 } else { UNSEEN_EPOCHS_MAX };

        // Zones that the user selected explicitly are never left out.
        let may_exclude = args.policy.zones.is_empty();
        let excluded = may_exclude.then(|| target.exclude_unreachable(&mut policy));
        let (replaced, requested) = (
            target.cluster.keyspace(name),
            args.settings.to_wire(args.strict_zones),
        );
        Ok(RestorePlan {
            from,
            settings: RestoredSettings::resolve(
                from,
                replaced.filter(|_| args.all),
                requested,
                &policy.zones,
            )?,
            name: name.to_owned(),
            keys: KeyFilter::of(args),
            policy,
            excluded_zones: excluded.unwrap_or_default(),
        })
    };
    if let Some(name) = &args.name {
        return Ok(vec![plan(single_keyspace(args, manifest)?, name)?]);
    }
    let all = manifest.keyspaces.iter();
    all.map(|from| plan(from, &from.name)).collect()
}

/// Returns the keyspace of the backup that `--as` or `--into` reads.
pub(super) fn single_keyspace<'a>(
    args: &RestoreArgs,
    manifest: &'a Manifest,
) -> Result<&'a KeyspaceManifest, Failure> {
    if let Some(found) = args
        .keyspace
        .as_ref()
        .and_then(|name| manifest.keyspace(name))
    {
        return Ok(found);
    }
    let names = manifest
        .keyspaces
        .iter()
        .map(|keyspace| keyspace.name.as_str());
    let (id, names) = (manifest.id, names.collect::<Vec<_>>().join(", "));
    match (&args.keyspace, manifest.keyspaces.as_slice()) {
        (Some(name), _) => Err(find_backups::missing_keyspace_error(manifest, name)),
        (None, [only]) if manifest.missing.is_empty() => Ok(only),
        (None, _) => Err(Failure::usage(format!(
            "backup {id} covers several keyspaces; select one with -k KEYSPACE (available: {names})"
        ))),
    }
}

/// Fails if a keyspace called `name` already exists.
///
/// With `may_replace_empty`, which is set for `--all`, a keyspace without keys is accepted, such as
/// `default` in a new cluster.
pub(super) async fn check_name_available(
    app: &mut App<'_>,
    cluster: &ClusterOverview,
    name: &str,
    may_replace_empty: bool,
) -> Result<(), Failure> {
    let Some(found) = cluster.keyspace(name) else {
        return Ok(());
    };
    if !may_replace_empty {
        return Err(Failure::other(format!(
            "cannot restore as {name} because that keyspace already exists; choose another name with --as, or first run \
             `kv keyspace delete {name}`"
        )));
    }
    if is_empty(app, found).await? {
        return Ok(());
    }
    Err(Failure::other(format!(
        "nothing was restored because keyspace {name} already contains keys; to restore it under another name, replace --all \
         with `-k {name} --as NAME`"
    )))
}

async fn is_empty(app: &mut App<'_>, keyspace: &wire::Keyspace) -> Result<bool, Failure> {
    let policy = keyspace.policy.clone().unwrap_or_default();
    let nearest = app.client().await?.zone();
    let zone = cluster::preferred_zone(&policy, &nearest);
    let client = cluster::zone_client(app, &zone, &keyspace.name).await?;
    Ok(has_no_keys(&client).await?)
}
