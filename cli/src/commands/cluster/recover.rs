//! `kv cluster recover`: continues with the surviving nodes after the permanent loss of a quorum.

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Effect, Error, ErrorKind, NodeAdmin};

use super::recovery_report;
use crate::app::App;
use crate::args::RecoverArgs;
use crate::exit::{CommandResult, CommandStatus, Failure};

/// Delay before an unfinished recovery is requested again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(in crate::commands) async fn run(app: &mut App<'_>, args: RecoverArgs) -> CommandResult {
    let nodes = app.client().await?.admin().nodes();
    let is_survivor =
        |node: &NodeAdmin| !args.lost.contains(&node.zone) && !args.lost_node.contains(&node.node);
    let Some(node) = nodes.into_iter().find(is_survivor) else {
        return Err(Failure::usage(
            "every node is declared lost; deploy a new cluster and restore a backup",
        ));
    };
    let request = wire::RecoverRequest {
        lost_zones: args.lost.clone(),
        lost_nodes: args.lost_node.clone(),
        accepted_plan: args.accept_data_loss.clone().unwrap_or_default(),
    };
    let response = send(app, &node, &request, Instant::now() + args.wait).await?;
    if app.out.json {
        app.out.object(&recovery_report::to_json(&response))?;
    } else {
        app.out.line(&recovery_report::to_text(&response, &args))?;
    }
    Ok(CommandStatus::Success)
}

/// Sends `request`, and repeats it until `deadline` once the recovery may have started.
async fn send(
    app: &mut App<'_>,
    node: &NodeAdmin,
    request: &wire::RecoverRequest,
    deadline: Instant,
) -> Result<wire::RecoverResponse, Failure> {
    let mut unfinished: Option<Error> = None;
    loop {
        let error = match node.cluster_recover(request.clone()).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        if !request.accepted_plan.is_empty() && error.effect() == Effect::Unknown {
            unfinished = Some(error.clone());
        }
        let Some(first) = &unfinished else {
            let advice = format!(
                "the request went to node {}. Every node that is not named in --lost or --lost-node must be running",
                node.node
            );
            return Err(if error.kind() == ErrorKind::Unavailable {
                Failure::WithAdvice { error, advice }
            } else {
                error.into()
            });
        };
        if Instant::now() >= deadline {
            let advice = format!(
                "the recovery is unfinished ({}); run the same command again",
                error.message()
            );
            return Err(Failure::WithAdvice {
                error: first.clone(),
                advice,
            });
        }
        app.out
            .hint(&format!("the recovery is unfinished: {}", error.message()));
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
