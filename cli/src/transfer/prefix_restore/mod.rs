//! `kv restore --prefix P --into KEYSPACE`, which returns one prefix of a live keyspace to a backup's state.
//!
//! ```text
//! hash the backup's keys -> compare them with a scan -> ask -> read the backup again, and write -> delete
//! ```
//!
//! Invariants:
//! * Nothing is written before the whole backup has matched its manifest.
//! * Only ordinary writes are used, so watches follow, and an interrupted restore can be repeated.

mod differences;
mod key_content;
mod key_writes;

use std::time::Instant;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_client::Client;
use meridian_client::proto::admin::v1::Policy;
use serde_json::json;

use self::differences::{Differences, KeyCounts, KeyState};
use self::key_content::KeyContent;
use crate::app::App;
use crate::args::RestoreArgs;
use crate::backup::{self, BackedUpKey, BackedUpPrefix};
use crate::commands::confirm;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

/// The number of keys that are written at once.
const IN_FLIGHT: usize = 256;

pub(crate) async fn run(
    app: &mut App<'_>,
    keyspace: String,
    mut args: RestoreArgs,
) -> CommandResult {
    if !args.yes && !args.dry_run && !confirm::is_interactive() {
        return Err(Failure::usage(
            "a restore into a live keyspace needs confirmation, and there is no terminal to prompt on: add --yes, or preview \
             it with --dry-run",
        ));
    }
    args.keyspace.get_or_insert_with(|| keyspace.clone());

    let started_at = Instant::now();
    let (client, policy) = backup::keyspace_client(app, &keyspace).await?;
    let source = Box::pin(BackedUpPrefix::open(
        app.out,
        &args,
        &policy,
        client.time_ms().await?,
    ))
    .await?;
    let has_all_zones = Box::pin(await_zones(app, &client, &keyspace, &policy)).await;

    let bar = backup::progress_bar(app.out).with_message("comparing");
    let found = Box::pin(Differences::find(&source, &client, &bar)).await;
    bar.finish_and_clear();
    let found = found?;
    let counts = found.counts();
    check_not_empty(&source, counts, args.allow_empty)?;

    if !args.dry_run && counts.created + counts.changed + counts.deleted > 0 {
        if !args.yes {
            let warning = format!(
                "This returns {}: {}",
                describe(&source, &keyspace),
                describe_counts(counts, false)
            );
            confirm::prompt(app, &warning).await?;
        }
        let bar = backup::progress_bar(app.out).with_message("writing");
        let written = Box::pin(write(&source, &client, found, &bar)).await;
        bar.finish_and_clear();
        written.map_err(|failure| {
            failure.after_change("the restore, which is safe to repeat, may have written some keys")
        })?;
    }

    let printed = print(app, &source, &keyspace, (counts, args.dry_run), started_at);
    let outcome = if has_all_zones {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::incomplete())
    };
    backup::conclude(printed, outcome)
}

/// Waits for the writes of the other zones, which the restore must undo too. Returns whether all have arrived.
async fn await_zones(app: &mut App<'_>, client: &Client, keyspace: &str, policy: &Policy) -> bool {
    if policy.mode != "async" {
        return true;
    }

    let missing = backup::await_zones(&app.settings, client, keyspace, &policy.zones).await;
    for (zone, error) in &missing {
        app.out.hint(&format!(
            "warning: the latest writes of zone {zone} cannot be undone; repeat the restore once it has caught up ({error})"
        ));
    }
    missing.is_empty()
}

/// A mistyped prefix or an older backup would otherwise delete a whole tenant.
fn check_not_empty(
    source: &BackedUpPrefix,
    counts: KeyCounts,
    allow_empty: bool,
) -> Result<(), Failure> {
    if allow_empty || counts.created + counts.changed + counts.unchanged > 0 {
        return Ok(());
    }
    Err(Failure::other(format!(
        "nothing was restored because backup {} has no key to restore with the prefix {:?}; check the prefix, select another \
         backup with --at, or add --allow-empty to delete the {} that it has now",
        source.backup,
        human_format::text(&source.keys.prefix),
        human_format::keys(counts.deleted),
    )))
}

/// Deletes last, so that the prefix is never empty.
async fn write(
    source: &BackedUpPrefix,
    client: &Client,
    found: Differences,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let states = &found.backed_up;
    let write_key = |key: BackedUpKey| async move {
        match states.get(&key.key) {
            Some(KeyState::Missing(_)) => {
                key_writes::overwrite(client, KeyContent::from_backup(&key)?).await?;
            }
            Some(KeyState::Changed) => {
                Box::pin(key_writes::update(client, KeyContent::from_backup(&key)?)).await?;
            }
            Some(KeyState::Unchanged | KeyState::Unknown) | None => return Ok(()),
        }
        bar.inc(1);
        Ok(())
    };
    source
        .read()
        .try_for_each_concurrent(IN_FLIGHT, write_key)
        .await?;

    let deletes = stream::iter(found.surplus).map(|key| key_writes::delete(client, key));
    let deletes = deletes
        .buffer_unordered(IN_FLIGHT)
        .inspect_ok(|()| bar.inc(1));
    Ok(deletes.try_collect::<()>().await?)
}

fn describe(source: &BackedUpPrefix, keyspace: &str) -> String {
    format!(
        "the prefix {:?} of keyspace {keyspace} to its state of {} (backup {})",
        human_format::text(&source.keys.prefix),
        json::time(source.from.cut_time_ms),
        source.backup
    )
}

fn describe_counts(counts: KeyCounts, is_done: bool) -> String {
    let KeyCounts {
        created,
        changed,
        deleted,
        unchanged,
    } = counts;
    let created = human_format::keys(created);
    if is_done {
        format!("{created} created, {changed} changed, {deleted} deleted, {unchanged} unchanged")
    } else {
        format!(
            "{created} to create, {changed} to change, {deleted} to delete, {unchanged} unchanged"
        )
    }
}

fn print(
    app: &mut App<'_>,
    source: &BackedUpPrefix,
    keyspace: &str,
    (counts, is_dry_run): (KeyCounts, bool),
    started_at: Instant,
) -> Result<(), Failure> {
    if !app.out.json {
        let verb = if is_dry_run {
            "would return"
        } else {
            "returned"
        };
        let line = format!(
            "{verb} {}: {}",
            describe(source, keyspace),
            describe_counts(counts, !is_dry_run)
        );
        return Ok(app.out.line(&line)?);
    }

    Ok(app.out.object(&json!({
        "keyspace": keyspace,
        "from": source.from.name,
        "backup": source.backup.to_string(),
        "cut_at": json::time(source.from.cut_time_ms),
        "gap_seconds": source.gap.map(|gap| gap.as_secs_f64()),
        "created": counts.created,
        "changed": counts.changed,
        "deleted": counts.deleted,
        "unchanged": counts.unchanged,
        "dry_run": is_dry_run,
        "seconds": started_at.elapsed().as_secs_f64(),
    }))?)
}
