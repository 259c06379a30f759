//! `kv index`, which creates, lists and drops secondary indexes.

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, KeyspaceOptions};
use meridian_health_summary::format_index_state;

use super::alter;
use super::index_format::{table, to_json};
use crate::app::App;
use crate::args::{ConfirmArgs, IndexCommand};
use crate::commands::{confirm, control};
use crate::exit::{CommandResult, CommandStatus, Failure};

/// The interval between two progress lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

pub(in crate::commands) async fn run(app: &mut App<'_>, command: IndexCommand) -> CommandResult {
    let (admin, keyspace) = (app.client().await?.admin(), app.keyspace_or_selected(None));
    match command {
        IndexCommand::Create {
            name,
            prefix,
            fields,
            no_wait,
        } => {
            let options =
                KeyspaceOptions::default().index(&name, &prefix.unwrap_or_default(), &fields);
            change(app, &admin, &keyspace, options).await?;
            if no_wait {
                app.out.hint(&format!(
                    "index {name} is being built; to see the progress: kv -k {keyspace} index list"
                ));
                return Ok(CommandStatus::Success);
            }
            let built = follow_build(app, &admin, &keyspace, &name).await;
            show(
                app,
                &[built.map_err(|failure| failure.after_change("the index was created"))?],
            )
        }
        IndexCommand::List => show(app, &admin.list_indexes(&keyspace).await?),
        IndexCommand::Drop { name, confirm } => {
            drop_index(app, &admin, (&keyspace, &name), confirm).await
        }
    }
}

async fn change(
    app: &mut App<'_>,
    admin: &Admin,
    keyspace: &str,
    options: KeyspaceOptions,
) -> Result<(), Failure> {
    let request = wire::KeyspaceAlterRequest {
        name: keyspace.to_owned(),
        settings: options.settings,
        ..wire::KeyspaceAlterRequest::default()
    };
    Box::pin(alter::submit(admin, request)).await?;
    control::await_propagation(app, admin).await;
    Ok(())
}

async fn follow_build(
    app: &mut App<'_>,
    admin: &Admin,
    keyspace: &str,
    name: &str,
) -> Result<wire::Index, Failure> {
    let mut printed_at = Instant::now();
    let report = |index: &wire::Index| {
        if printed_at.elapsed() >= REPORT_INTERVAL {
            app.out.hint(&format!(
                "{} entries; {}",
                index.entries,
                format_index_state(index)
            ));
            printed_at = Instant::now();
        }
    };
    Ok(admin.await_index(keyspace, name, report).await?)
}

async fn drop_index(
    app: &mut App<'_>,
    admin: &Admin,
    (keyspace, name): (&str, &str),
    confirm_args: ConfirmArgs,
) -> CommandResult {
    // The cluster accepts any name, so that a request can be sent again.
    let indexes = admin.list_indexes(keyspace).await?;
    if !indexes.iter().any(|index| index.name == name) {
        return Err(Failure::other(format!(
            "keyspace {keyspace} has no index {name}; to list its indexes: kv -k {keyspace} index list"
        )));
    }
    if confirm::should_prompt(app, confirm_args) {
        let warning =
            format!("This drops index {name} of keyspace {keyspace}. Its queries then fail");
        confirm::prompt(app, &warning).await?;
    }

    change(
        app,
        admin,
        keyspace,
        KeyspaceOptions::default().without_index(name),
    )
    .await?;
    app.out.hint(&format!("index {name} dropped"));
    Ok(CommandStatus::Success)
}

fn show(app: &mut App<'_>, indexes: &[wire::Index]) -> CommandResult {
    if app.out.json {
        for index in indexes {
            app.out.object(&to_json(index))?;
        }
    } else if !indexes.is_empty() {
        app.out.line(&table(indexes))?;
    }
    Ok(CommandStatus::Success)
}
