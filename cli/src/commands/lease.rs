//! `kv lease`: acquires, renews, ends and shows leases.
//!
//! These commands are for scripts that manage a lease themselves. `kv lock` holds a lease
//! automatically while it runs a command.

use std::time::Duration;

use meridian_client::{LeaseOptions, LeaseRef, LeaseShown};

use crate::app::{App, bytes_of};
use crate::args::{HoldArgs, LeaseCommand};
use crate::exit::{Done, Outcome};
use crate::{human, json};

pub(crate) async fn run(app: &mut App<'_>, command: LeaseCommand) -> Outcome {
    let client = app.client().await?;
    match command {
        LeaseCommand::Acquire(args) => {
            let held = client
                .lease_acquire(bytes_of(&args.name), &options(&args))
                .await?;
            print(app, &held.lease, held.ttl, None)
        }
        LeaseCommand::Renew { lease } => {
            let held = client.lease_renew(&lease).await?;
            print(app, &held.lease, held.ttl, None)
        }
        LeaseCommand::End { lease } => {
            client.lease_end(&lease).await?;
            app.out.hint("lease released");
            Ok(Done::AsAsked)
        }
        LeaseCommand::Show { name } => show(app, client.lease_show(bytes_of(&name)).await?),
    }
}

fn show(app: &mut App<'_>, shown: Option<LeaseShown>) -> Outcome {
    let Some(shown) = shown else {
        app.out.hint("no client holds this lease");
        return Ok(Done::NotFound);
    };
    print(app, &shown.lease, shown.ttl, Some(shown.acquired_at_ms))
}

/// Builds the options for acquiring a lease from the command-line arguments.
pub(super) fn options(args: &HoldArgs) -> LeaseOptions {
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
) -> Outcome {
    if app.out.json {
        app.out.object(&json::lease(lease, ttl, acquired_at_ms))?;
    } else {
        let name = human::text(&lease.name);
        let ttl = humantime::format_duration(ttl);
        let lease = format!("{name}:{}", lease.token);
        app.out.result(&lease, &format!("   TTL {ttl}"))?;
    }
    Ok(Done::AsAsked)
}
