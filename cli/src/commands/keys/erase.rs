//! `kv erase`: has a node erase a prefix, and shows the progress.

use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_client::proto::admin::v1::{EraseRequest, EraseResponse, EraseStage};
use meridian_client::{Error, NodeAdmin, RunningErasure};
use serde_json::json;

use crate::app::{App, arg_bytes};
use crate::args::EraseArgs;
use crate::backup::keyspace_client;
use crate::commands::confirm;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;
use crate::output_streams::OutputStreams;

/// The shortest interval between two progress lines of one stage.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

pub(in crate::commands) async fn run(app: &mut App<'_>, args: EraseArgs) -> CommandResult {
    if !args.yes && !confirm::is_interactive() {
        return Err(Failure::usage(
            "an erasure needs confirmation, and there is no terminal to prompt on: add --yes",
        ));
    }
    let (keyspace, prefix) = (app.keyspace_or_selected(None), arg_bytes(&args.prefix));
    let (client, _) = keyspace_client(app, &keyspace).await?;
    if !args.yes {
        let count = confirm::describe_key_count(&client, prefix.clone()).await;
        confirm::prompt(app, &warning(&keyspace, &prefix, &count)).await?;
    }

    let started_at = Instant::now();
    let request = EraseRequest { keyspace, prefix };
    let start = async |node: NodeAdmin| node.erase(request.clone()).await;
    let erasure = Box::pin(client.admin().any_node(start)).await?;
    let done = follow(app.out, erasure).await?;

    let elapsed = started_at.elapsed();
    if app.out.json {
        let seconds = elapsed.as_secs_f64();
        app.out
            .object(&json!({"erased": done.keys, "nodes": done.nodes, "seconds": seconds}))?;
    } else {
        app.out.line(&format!(
            "erased {} in {}; the prefix is gone from {}",
            human_format::keys(done.keys),
            human_format::age(elapsed),
            human_format::pluralize(done.nodes, "node", "nodes"),
        ))?;
    }
    Ok(CommandStatus::Success)
}

fn warning(keyspace: &str, prefix: &Bytes, count: &str) -> String {
    format!(
        "This erases all keys with the prefix {:?} from keyspace {keyspace} in every zone (to be erased: {count}). \
         It also trims the history of the keyspace's other keys, so watches that are not up to date must start again",
        human_format::text(prefix)
    )
}

/// Prints the progress, and returns the last report.
async fn follow(
    out: &mut OutputStreams,
    mut erasure: RunningErasure,
) -> Result<EraseResponse, Error> {
    let (mut last, mut printed_at) = (EraseResponse::default(), Instant::now());
    while let Some(progress) = erasure.next().await? {
        let is_repeated = progress.stage == last.stage;
        if let Some(line) = describe(&progress, is_repeated)
            && (!is_repeated || printed_at.elapsed() >= REPORT_INTERVAL)
        {
            out.hint(&line);
            printed_at = Instant::now();
        }
        last = progress;
    }
    Ok(last)
}

fn describe(progress: &EraseResponse, with_cause: bool) -> Option<String> {
    let step = match progress.stage() {
        EraseStage::Keys => "1/5 deleting the keys in every zone",
        EraseStage::History => "2/5 trimming the history",
        EraseStage::Logs => "3/5 compacting the Raft logs",
        EraseStage::Files => "4/5 rewriting the files",
        EraseStage::Check => "5/5 checking every node",
        EraseStage::Unspecified | EraseStage::Done => return None,
    };
    let (nodes, views) = (
        progress.waits_for.join(", "),
        progress.open_views.join(", "),
    );

    Some(if !with_cause || nodes.is_empty() {
        step.to_owned()
    } else if progress.awaits_alter {
        format!("{step}: waiting for a change of the keyspace to finish")
    } else if !views.is_empty() {
        format!("{step}: waiting for a view, backup or long scan that is open on {views}")
    } else if progress.records > 0 {
        format!(
            "{step}: {} left on {nodes}",
            human_format::records(progress.records)
        )
    } else {
        format!("{step}: waiting for {nodes}")
    })
}
