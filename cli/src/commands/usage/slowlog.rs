//! `kv slowlog`: the latest slow requests of all nodes.

use az::SaturatingAs;
use meridian_client::NodeAdmin;
use meridian_client::proto::admin::v1::{SlowLogRequest, SlowRequest};
use meridian_health_summary::{format_client, format_phases};
use serde_json::{Value, json};

use super::partial_reports::collect;
use super::{check_complete, complete_object, key_text};
use crate::app::App;
use crate::args::SlowlogArgs;
use crate::exit::CommandResult;

pub(in crate::commands) async fn run(app: &mut App<'_>, args: SlowlogArgs) -> CommandResult {
    let admin = app.client().await?.admin();
    let request = &SlowLogRequest {
        limit: args.limit,
        keyspace: app.settings.keyspace.clone().unwrap_or_default(),
        trace_id: args.trace.unwrap_or_default(),
    };
    let call = |node: NodeAdmin| async move { node.slow_log(request.clone()).await };
    let report = collect(&admin, call, |report| &report.missing_nodes).await?;
    let mut requests: Vec<_> = report
        .reports
        .iter()
        .flat_map(|side| &side.requests)
        .collect();
    requests.sort_by_key(|entry| std::cmp::Reverse(entry.at_ms));
    requests.truncate(request.limit.saturating_as());

    for entry in &requests {
        if app.out.json {
            app.out.object(&entry_json(entry))?;
        } else {
            app.out.line(&entry_text(entry))?;
        }
    }
    if requests.is_empty() {
        let scope = if request.keyspace.is_empty() {
            ""
        } else {
            " in keyspace "
        };
        app.out.hint(&format!(
            "found no slow requests{scope}{}",
            request.keyspace
        ));
    }
    check_complete(app, &report.missing_nodes)
}

fn entry_text(entry: &SlowRequest) -> String {
    let subject = format!(
        "{} {} {}",
        entry.keyspace,
        entry.operation,
        key_text(entry.key.as_ref())
    );
    let client = entry.client.as_ref().map(format_client).unwrap_or_default();
    let trace = if entry.trace_id.is_empty() {
        ""
    } else {
        ", trace "
    };
    format!(
        "{}  {:.1} ms on {}  {}: {}\n    {}; from {client}{trace}{}",
        crate::json::time(entry.at_ms),
        entry.total_us as f64 / 1000.0,
        entry.node,
        subject.trim_end(),
        entry.outcome,
        format_phases(entry),
        entry.trace_id
    )
}

fn entry_json(entry: &SlowRequest) -> Value {
    let phases = entry
        .phases
        .iter()
        .map(|phase| (phase.name.clone(), phase.us));
    let object = json!({
        "at": crate::json::time(entry.at_ms),
        "node": entry.node,
        "keyspace": entry.keyspace,
        "operation": entry.operation,
        "outcome": entry.outcome,
        "trace_id": entry.trace_id,
        "total_us": entry.total_us,
        "phases_us": phases.collect::<Value>(),
        "forwarded_to": entry.forwarded_to,
    });
    complete_object(object, entry.key.as_ref(), entry.client.as_ref())
}
