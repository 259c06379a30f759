//! `kv upgrade finish`, and the line in `kv status` that reports an upgrade in progress.

use meridian_client::proto::admin::v1 as wire;
use serde_json::json;

use crate::app::App;
use crate::args::UpgradeCommand;
use crate::commands::confirm;
use crate::commands::control::{self, ResendPolicy};
use crate::exit::{CommandResult, CommandStatus};

pub(crate) async fn run(app: &mut App<'_>, command: UpgradeCommand) -> CommandResult {
    match command {
        UpgradeCommand::Finish(confirm_args) => {
            if confirm::should_prompt(app, confirm_args) {
                let warning = "This enables the new release's features by raising the cluster's feature level. \
                    Afterwards no node can be downgraded to the previous release";
                confirm::prompt(app, warning).await?;
            }
            finish(app).await
        }
    }
}

async fn finish(app: &mut App<'_>) -> CommandResult {
    let admin = app.client().await?.admin();
    let finish = wire::UpgradeFinishRequest {};
    let finished = control::change(&admin, ResendPolicy::Safe, |node| async move {
        node.upgrade_finish(finish).await
    });
    let finished = finished.await?;
    control::await_propagation(app, &admin).await;
    if app.out.json {
        app.out.object(&json!({"level": finished.level}))?;
    } else {
        let level = finished.level;
        app.out
            .line(&format!("the cluster is at feature level {level}"))?;
    }
    Ok(CommandStatus::Success)
}

/// Describes the progress of an upgrade, or returns `None` if no upgrade is in progress. `nodes`
/// yields each node's name and, if the node responded, its status.
pub(in crate::commands) fn progress_line<'a>(
    nodes: impl Iterator<Item = (&'a str, Option<&'a wire::StatusResponse>)> + Clone,
) -> Option<String> {
    let statuses = nodes.clone().filter_map(|(_, status)| status);
    let level = statuses.clone().map(|status| status.level).max()?;
    let supported = statuses.clone().map(|status| status.level_known).max()?;
    if level >= supported {
        return None;
    }
    let is_upgraded = |status: &wire::StatusResponse| status.level_known == supported;
    let behind = nodes.filter(|(_, status)| !status.is_some_and(is_upgraded));
    let behind: Vec<&str> = behind.map(|(name, _)| name).collect();
    let next = if !behind.is_empty() {
        format!(
            "waiting for nodes that run an older release or are unreachable: {}",
            behind.join(", ")
        )
    } else if statuses.into_iter().any(|status| status.rise_by_hand) {
        "all nodes run the new release. Run `kv upgrade finish` to complete the upgrade".to_owned()
    } else {
        "all nodes run the new release. The upgrade completes automatically within an hour, or immediately with `kv upgrade finish`"
            .to_owned()
    };
    Some(format!(
        "the cluster's feature level is being upgraded from {level} to {supported}. Status: {next}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(level: u32, level_known: u32) -> wire::StatusResponse {
        wire::StatusResponse {
            level,
            level_known,
            ..wire::StatusResponse::default()
        }
    }

    fn describe(nodes: &[(&str, Option<wire::StatusResponse>)]) -> Option<String> {
        let nodes = nodes.iter();
        progress_line(nodes.map(|(name, status)| (*name, status.as_ref())))
    }

    #[test]
    fn progress_lists_pending_nodes_and_then_how_to_finish() {
        let (old, new) = (node(0, 0), node(0, 1));
        let line = describe(&[("a", Some(new.clone())), ("b", Some(old)), ("c", None)]);
        assert!(line.is_some_and(|line| line.ends_with("unreachable: b, c")));
        let line = describe(&[("a", Some(new))]);
        assert!(line.is_some_and(|line| line.contains("`kv upgrade finish`")));
    }

    #[test]
    fn no_progress_line_if_all_nodes_run_the_same_release() {
        assert_eq!(describe(&[("a", Some(node(1, 1))), ("b", None)]), None);
        assert_eq!(describe(&[("a", Some(node(0, 0)))]), None);
        assert_eq!(describe(&[("a", None)]), None);
    }
}
