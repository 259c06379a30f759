//! `kv console`: prints a one-time login link for a node's web console.

use meridian_client::proto::admin::v1 as wire;
use serde_json::json;

use crate::app::App;
use crate::exit::{CommandResult, CommandStatus, Failure};

pub(crate) async fn run(app: &mut App<'_>) -> CommandResult {
    let admin = app.client().await?.admin();
    let response = admin
        .any_node(|node| async move { node.console_open(wire::ConsoleOpenRequest {}).await })
        .await?;
    if response.link.is_empty() {
        let message = "the web console is disabled on this node: set console_addr in its node.toml and restart the node";
        return Err(Failure::other(message));
    }
    if app.out.json {
        app.out.object(&json!({ "link": response.link }))?;
    } else {
        app.out.line(&response.link)?;
        app.out.hint(
            "open this link within 10 minutes in a browser on the node's machine. It works once and logs you in to the console with \
             your current identity",
        );
    }
    Ok(CommandStatus::Success)
}
