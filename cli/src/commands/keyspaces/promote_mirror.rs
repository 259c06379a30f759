//! `kv promote` and `kv divergence`: failover of a `snapshot` keyspace whose home zone is
//! unavailable.
//!
//! `kv promote` makes a mirror the home zone, without the cooperation of the old home zone.
//! `kv divergence` reports the writes that the mirror was missing.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;

use super::alter;
use crate::app::App;
use crate::args::{DivergenceArgs, PromoteArgs};
use crate::commands::control::catalog_survey::CatalogSurvey;
use crate::commands::{confirm, control};
use crate::exit::{CommandResult, CommandStatus};
use crate::{human_format, json};

/// Makes a mirror the home zone of a `snapshot` keyspace. Then prints the keyspace and a summary of
/// the writes that the mirror was missing.
pub(in crate::commands) async fn promote(app: &mut App<'_>, args: PromoteArgs) -> CommandResult {
    let admin = app.client().await?.admin();
    if let Some(zone) = args
        .zone
        .as_ref()
        .filter(|_| confirm::should_prompt(app, args.confirm))
    {
        let name = &args.keyspace;
        let warning = format!(
            "This makes {zone} the home zone of keyspace {name}. The keyspace continues from the last snapshot \
             that was copied to {zone}. Writes that the old home zone accepted after that snapshot are missing until it \
             returns, and are lost if it never does"
        );
        confirm::prompt(app, &warning).await?;
    }
    let request = wire::KeyspaceAlterRequest {
        name: args.keyspace,
        promote: args.zone.unwrap_or_default(),
        force: args.force,
        cancel: args.cancel,
        ..wire::KeyspaceAlterRequest::default()
    };
    let wait = (!args.no_wait && !args.cancel).then_some(args.wait);
    let accepted = Box::pin(alter::submit(&admin, request)).await?;
    let (keyspace, lagging) = Box::pin(alter::finish(app, &admin, accepted, wait)).await?;
    alter::show(app, &keyspace, &lagging, &[])?;
    if let Some(divergence) = keyspace.divergence.as_ref().filter(|_| !app.out.json) {
        app.out
            .line(&human_format::divergence(&keyspace.name, divergence))?;
    }
    Ok(CommandStatus::Success)
}

/// Runs `kv divergence`: reports the writes that a mirror was missing when it became the home zone,
/// and lists those that have since been recovered from the old home zone.
pub(in crate::commands) async fn divergence(
    app: &mut App<'_>,
    args: DivergenceArgs,
) -> CommandResult {
    let admin = app.client().await?.admin();
    if args.give_up {
        if confirm::should_prompt(app, args.confirm) {
            let name = &args.keyspace;
            let warning = format!(
                "Keyspace {name} was failed over, and some writes may exist only in its former home zone. This \
                 stops waiting for that zone to return, so those writes are permanently lost"
            );
            confirm::prompt(app, &warning).await?;
        }
        let request = wire::KeyspaceAlterRequest {
            name: args.keyspace.clone(),
            give_up_return: true,
            ..wire::KeyspaceAlterRequest::default()
        };
        Box::pin(alter::submit(&admin, request)).await?;
        control::await_propagation(app, &admin).await;
        let shown = Box::pin(show_divergence(app, admin, &args)).await;
        return shown.map_err(|failure| failure.after_change("the writes were given up"));
    }
    Box::pin(show_divergence(app, admin, &args)).await
}

async fn show_divergence(app: &mut App<'_>, admin: Admin, args: &DivergenceArgs) -> CommandResult {
    let survey = CatalogSurvey::take(&admin).await;
    let keyspace = alter::fetch_keyspace(&survey, &admin, &args.keyspace).await?;
    let Some(divergence) = keyspace.divergence else {
        app.out.hint(
            "nothing to report: this command shows the writes that a failover with `kv promote` left behind, and this \
             keyspace has had no such failover",
        );
        return Ok(CommandStatus::Success);
    };
    if app.out.json {
        app.out
            .object(&json::divergence(&keyspace.name, &divergence))?;
    } else {
        app.out
            .line(&human_format::divergence(&keyspace.name, &divergence))?;
    }
    for shard in 0..keyspace.shards {
        list_recovered(
            app,
            &admin,
            &survey,
            &keyspace.name,
            shard,
            args.limit.unwrap_or(u64::MAX),
        )
        .await?;
    }
    Ok(CommandStatus::Success)
}

/// Prints up to `limit` of one shard's writes that were recovered from the old home zone after a
/// failover, fetching them page by page.
async fn list_recovered(
    app: &mut App<'_>,
    admin: &Admin,
    survey: &CatalogSurvey,
    keyspace: &str,
    shard: u32,
    limit: u64,
) -> CommandResult {
    let mut request = wire::ReturnedRequest {
        keyspace: keyspace.to_owned(),
        shard,
        ..wire::ReturnedRequest::default()
    };
    let mut remaining = limit;
    let mut printed_counts = false;
    loop {
        let page = control::read_with_survey(survey, admin, |node| {
            let request = request.clone();
            async move { node.returned(request).await }
        })
        .await?;
        if !printed_counts && page.writes > 0 {
            if app.out.json {
                app.out.object(&json::recovery_counts(shard, &page))?;
            } else {
                app.out.line(&human_format::recovery_counts(shard, &page))?;
            }
        }
        printed_counts = true;
        for row in page.rows {
            if remaining == 0 {
                return Ok(CommandStatus::Success);
            }
            remaining -= 1;
            if app.out.json {
                app.out.object(&json::recovered_key(shard, &row))?;
            } else {
                app.out.line(&human_format::recovered_key(&row))?;
            }
        }
        if page.next.is_empty() {
            return Ok(CommandStatus::Success);
        }
        request.from = page.next;
    }
}
