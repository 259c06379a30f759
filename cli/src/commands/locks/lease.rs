//! `kv lease`: acquires, renews, ends and shows leases.
//!
//! These commands are for scripts that manage a lease themselves. `kv lock` holds a lease
//! automatically while it runs a command.

use std::time::Duration;

use meridian_client::{LeaseOptions, LeaseRef, LeaseShown};

use crate::app::{App, arg_bytes};
use crate::args::{LeaseAcquireArgs, LeaseCommand};
use crate::exit::{CommandResult, CommandStatus};
use crate::{human_format, json};

pub(crate) async fn run(app: &mut App<'_>, command: LeaseCommand) -> CommandResult {
    let client = app.client().await?;
    match command {
        LeaseCommand::Acquire(args) => {
            let granted = client
                .lease_acquire(arg_bytes(&args.name), &lease_options(&args))
                .await?;
            print(app, &granted.lease, granted.ttl, None)
        }
        LeaseCommand::Renew { lease } => {
            let granted = client.lease_renew(&lease).await?;
            print(app, &granted.lease, granted.ttl, None)
        }
        LeaseCommand::End { lease } => {
            client.lease_end(&lease).await?;
            app.out.hint("lease released");
            Ok(CommandStatus::Success)
        }
        LeaseCommand::Show { name } => show(app, client.lease_show(arg_bytes(&name)).await?),
        LeaseCommand::List { prefix } => {
            list(
                app,
                &client,
                prefix.as_deref().map(arg_bytes).unwrap_or_default(),
            )
            .await
        }
    }
}

async fn list(
    app: &mut App<'_>,
    client: &meridian_client::Client,
    prefix: bytes::Bytes,
) -> CommandResult {
    let held = client.lease_list(prefix).await?;
    if held.is_empty() {
        app.out.hint("no client holds a lease");
    }
    for info in held {
        print(app, &info.lease, info.ttl, Some(info.acquired_at_ms))?;
    }
    Ok(CommandStatus::Success)
}

fn show(app: &mut App<'_>, info: Option<LeaseShown>) -> CommandResult {
    let Some(info) = info else {
        app.out.hint("no client holds this lease");
        return Ok(CommandStatus::NotFound);
    };
    print(app, &info.lease, info.ttl, Some(info.acquired_at_ms))
}

/// Builds the options for acquiring a lease from the command-line arguments.
pub(super) fn lease_options(args: &LeaseAcquireArgs) -> LeaseOptions {
    LeaseOptions {
        ttl: args.ttl,
        wait: args.wait,
        op_id: None,
    }
}

fn print(
    app: &mut App<'_>,
    lease: &LeaseRef,
    ttl: Duration,
    acquired_at_ms: Option<u64>,
) -> CommandResult {
    if app.out.json {
        app.out.object(&json::lease(lease, ttl, acquired_at_ms))?;
    } else {
        let name = human_format::text(&lease.name);
        let ttl = humantime::format_duration(ttl);
        let lease = format!("{name}:{}", lease.token);
        app.out.result(&lease, &format!("   TTL {ttl}"))?;
    }
    Ok(CommandStatus::Success)
}
