//! Sets and fetches the request rate limits of users.

use std::collections::HashMap;

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;
use serde_json::json;

use crate::app::App;
use crate::commands::control::{self, ResendPolicy};
use crate::commands::usage::optional_details;
use crate::exit::{CommandResult, CommandStatus};

/// Sets the limit of a user, or removes it if `per_second` is 0.
pub(super) async fn set(
    app: &mut App<'_>,
    admin: &Admin,
    name: &str,
    per_second: u32,
) -> CommandResult {
    let change = control::change(admin, ResendPolicy::Safe, |node| async move {
        let user = name.to_owned();
        node.user_rate_limit(wire::RateLimitRequest { user, per_second })
            .await
    });
    Box::pin(change).await?;
    let lagging = control::await_propagation(app, admin).await;

    if app.out.json {
        let mut result =
            json!({"user": name, "rate_limit": (per_second > 0).then_some(per_second)});
        lagging.add_to(&mut result);
        app.out.object(&result)?;
    } else if per_second == 0 {
        app.out.line(&format!("user {name} has no rate limit"))?;
    } else {
        app.out.line(&format!(
            "user {name} is limited to {per_second} requests per second on each node"
        ))?;
    }
    Ok(CommandStatus::Success)
}

pub(super) async fn fetch(app: &mut App<'_>, admin: &Admin) -> HashMap<String, u32> {
    let response = admin
        .any_node(|node| async move { node.user_rate_limits(wire::RateLimitsRequest {}).await })
        .await;
    optional_details(app, "rate limits", response)
        .unwrap_or_default()
        .per_second
}
