//! Lists and deletes the hidden keyspaces that a restore or `kv import --create` is loading. A command that is
//! killed leaves its own behind.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::json;

use crate::app::App;
use crate::args::ConfirmArgs;
use crate::commands::confirm;
use crate::commands::control::{self, ResendPolicy};
use crate::exit::{CommandResult, CommandStatus, Failure};

/// Prints the names of the unfinished keyspaces.
pub(super) fn show(app: &mut App<'_>, listed: &wire::KeyspaceListResponse) -> CommandResult {
    for copy in &listed.unfinished {
        if app.out.json {
            app.out.object(&json!({ "name": copy.name }))?;
        } else {
            app.out.line(&copy.name)?;
        }
    }
    Ok(CommandStatus::Success)
}

/// Adds the unfinished keyspaces to the list of the others. In JSON they are notes, because programs take every
/// object for a usable keyspace.
pub(super) fn mention(
    app: &mut App<'_>,
    listed: &wire::KeyspaceListResponse,
) -> std::io::Result<()> {
    for wire::UnfinishedKeyspace { name, .. } in &listed.unfinished {
        let note = format!(
            "note: a restore or import of {name} is unfinished; if it no longer runs, free its disk space with `kv keyspace \
             delete {name} --unfinished`"
        );
        if app.out.json {
            app.out.hint(&note);
        } else {
            app.out.line(&note)?;
        }
    }
    Ok(())
}

pub(super) async fn delete(
    app: &mut App<'_>,
    admin: &Admin,
    copy: &wire::UnfinishedKeyspace,
    confirm_args: ConfirmArgs,
) -> CommandResult {
    let name = &copy.name;
    if confirm::should_prompt(app, confirm_args) {
        let warning = format!(
            "This deletes the unfinished copy of {name}. A restore or import that still loads it fails"
        );
        confirm::prompt(app, &warning).await?;
    }

    let request = wire::RestoreEndRequest {
        keyspace: copy.id,
        give_up: true,
    };
    let deleted = control::change(admin, ResendPolicy::Never, |node| async move {
        node.restore_end(request).await
    });
    Box::pin(deleted).await?;
    control::await_propagation(app, admin).await;
    app.out.hint(&format!("unfinished copy of {name} deleted"));
    Ok(CommandStatus::Success)
}

pub(super) fn not_found(name: &str) -> Failure {
    Failure::other(format!(
        "no restore or import of {name} is unfinished; `kv keyspace list --unfinished` lists those that are"
    ))
}
