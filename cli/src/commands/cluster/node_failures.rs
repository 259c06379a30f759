//! `kv node hold` and `kv node dead-after`, which control the automatic replacement of dead nodes.

use std::time::Duration;

use az::SaturatingAs;
use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::{Value, json};

use crate::app::App;
use crate::commands::control::topology::fetch_topology;
use crate::commands::control::{self, ResendPolicy};
use crate::exit::{CommandResult, CommandStatus};
use crate::human_format;

/// Converts to milliseconds, rounding up, because 0 has a meaning of its own in both requests.
fn to_ms(duration: Duration) -> u64 {
    duration
        .as_nanos()
        .div_ceil(1_000_000)
        .saturating_as::<u64>()
}

/// Starts a maintenance hold of the given duration, or ends the node's hold.
pub(super) async fn hold(
    app: &mut App<'_>,
    admin: &Admin,
    name: String,
    duration: Option<Duration>,
) -> CommandResult {
    let duration_ms = duration.map_or(0, to_ms);
    let request = wire::NodeHoldRequest { name, duration_ms };
    let response = control::change(admin, ResendPolicy::Safe, |node| {
        let request = request.clone();
        async move { node.node_hold(request).await }
    });
    response.await?;
    control::await_propagation(app, admin).await;
    let name = &request.name;
    let line = match duration_ms {
        0 => format!("node {name} has no maintenance hold"),
        ms => format!(
            "node {name} is under maintenance for {}. Its replicas are not replaced during that time",
            human_format::duration(ms)
        ),
    };
    print(app, &json!({"node": name, "hold_ms": duration_ms}), &line)
}

/// Sets the downtime after which a node is replaced, if one is given, and prints the setting.
pub(super) async fn dead_after(
    app: &mut App<'_>,
    admin: &Admin,
    downtime: Option<Duration>,
) -> CommandResult {
    let ms = if let Some(ms) = downtime.map(to_ms) {
        let response = control::change(admin, ResendPolicy::Safe, |node| async move {
            node.node_dead_after(wire::DeadAfterRequest { ms }).await
        });
        response.await?;
        control::await_propagation(app, admin).await;
        ms
    } else {
        fetch_topology(admin).await?.dead_after_ms
    };
    let line = match ms {
        0 => "no node is marked as dead, however long it is down".to_owned(),
        ms => format!(
            "a node that is down for {} is marked as dead, and its replicas are replaced",
            human_format::duration(ms)
        ),
    };
    print(app, &json!({"dead_after_ms": ms}), &line)
}

fn print(app: &mut App<'_>, object: &Value, line: &str) -> CommandResult {
    if app.out.json {
        app.out.object(object)?;
    } else {
        app.out.line(line)?;
    }
    Ok(CommandStatus::Success)
}
