//! `kv mirror`: prints the state of a `snapshot` keyspace's mirrors, and sends them a new snapshot
//! on demand.

use meridian_client::proto::admin::v1 as wire;

use crate::app::App;
use crate::args::MirrorCommand;
use crate::exit::{CommandResult, CommandStatus};
use crate::{human_format, json};

pub(crate) async fn run(app: &mut App<'_>, command: MirrorCommand) -> CommandResult {
    let (keyspace, now) = match command {
        MirrorCommand::Status { name } => (app.keyspace_or_selected(name), false),
        MirrorCommand::Now { name } => (app.keyspace_or_selected(name), true),
        MirrorCommand::Promote(args) => {
            return Box::pin(super::promote_mirror::promote(app, args)).await;
        }
    };
    let admin = app.client().await?.admin();
    let request = wire::MirrorRequest {
        keyspace: keyspace.clone(),
        now,
    };
    let mirrors = admin
        .any_node(|node| {
            let request = request.clone();
            async move { node.mirror(request).await }
        })
        .await?;
    for zone in &mirrors.zones {
        if app.out.json {
            app.out.object(&json::mirror(&keyspace, &mirrors, zone))?;
        } else {
            app.out.line(&human_format::mirror(&keyspace, zone))?;
        }
    }
    Ok(CommandStatus::Success)
}
