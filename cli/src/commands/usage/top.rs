//! `kv top`: the busiest keyspaces, clients, keys and shards.

use std::time::Duration;

use az::SaturatingAs;
use meridian_client::NodeAdmin;
use meridian_client::proto::admin::v1::top_request::Order;
use meridian_client::proto::admin::v1::{TopRequest, TopResponse, TopRow};
use meridian_health_summary::format_client;
use serde_json::{Value, json};

use super::partial_reports::{PartialReports, collect};
use super::{check_complete, complete_object, key_text};
use crate::app::App;
use crate::args::{TopArgs, TopOrder};
use crate::exit::CommandResult;
use crate::human_format;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";

pub(in crate::commands) async fn run(app: &mut App<'_>, args: TopArgs) -> CommandResult {
    let admin = app.client().await?.admin();
    let order = match args.by {
        TopOrder::Requests => Order::Requests,
        TopOrder::Bytes => Order::Bytes,
        TopOrder::Conflicts => Order::Conflicts,
    };
    let request = &TopRequest {
        order: order.into(),
        limit: args.limit,
        keyspace: app.settings.keyspace.clone().unwrap_or_default(),
    };
    let is_live = app.out.is_terminal && !app.out.json && !app.is_scripted && !args.once;

    loop {
        let call = |node: NodeAdmin| async move { node.top(request.clone()).await };
        let reports = collect(&admin, call, |report| &report.missing_nodes).await?;
        let report = merge(reports, request);
        if app.out.json {
            app.out.object(&report_json(&report))?;
        } else {
            if is_live {
                app.out.bytes(CLEAR_SCREEN)?;
            }
            app.out.line(&report_text(&report, &request.keyspace))?;
        }

        let status = check_complete(app, &report.missing_nodes);
        if !is_live && !args.follow {
            return status;
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

/// Adds up the reports of the sides of a partition.
fn merge(partial: PartialReports<TopResponse>, request: &TopRequest) -> TopResponse {
    let measure = |row: &TopRow| match request.order() {
        Order::Requests => row.requests,
        Order::Bytes => row.bytes_in + row.bytes_out,
        Order::Conflicts => row.conflicts,
    };
    let ranking = |rows_of: fn(&TopResponse) -> &Vec<TopRow>| {
        let mut sums = Vec::new();
        for row in partial.reports.iter().flat_map(rows_of) {
            add_row(&mut sums, row);
        }
        sums.sort_by(|one, other| measure(other).total_cmp(&measure(one)));
        sums.truncate(request.limit.saturating_as());
        sums
    };

    TopResponse {
        keyspaces: ranking(|report| &report.keyspaces),
        shards: ranking(|report| &report.shards),
        keys: ranking(|report| &report.keys),
        clients: ranking(|report| &report.clients),
        missing_nodes: partial.missing_nodes.clone(),
    }
}

fn add_row(sums: &mut Vec<TopRow>, row: &TopRow) {
    // Keys that the caller may not see have no name, and may differ.
    let is_hidden = row.key.as_ref().is_some_and(|key| key.name.is_empty());
    let is_same = |sum: &&mut TopRow| {
        (&sum.keyspace, sum.shard, &sum.key, &sum.client)
            == (&row.keyspace, row.shard, &row.key, &row.client)
    };
    let Some(sum) = sums.iter_mut().find(is_same).filter(|_| !is_hidden) else {
        return sums.push(row.clone());
    };

    sum.requests += row.requests;
    sum.bytes_in += row.bytes_in;
    sum.bytes_out += row.bytes_out;
    sum.conflicts += row.conflicts;
}

fn report_text(report: &TopResponse, keyspace: &str) -> String {
    let scope = if keyspace.is_empty() {
        String::new()
    } else {
        format!(" to keyspace {keyspace}")
    };
    if report.keyspaces.is_empty() {
        return format!("No requests{scope} in the last five seconds.");
    }

    let sections = [
        format!("Requests{scope} in the last five seconds, estimated from samples:"),
        table("keyspace", &report.keyspaces, |row| row.keyspace.clone()),
        table("client", &report.clients, |row| {
            row.client.as_ref().map(format_client).unwrap_or_default()
        }),
        table("key", &report.keys, |row| {
            format!("{} {}", row.keyspace, key_text(row.key.as_ref()))
        }),
        table("shard", &report.shards, |row| {
            format!("{} {}", row.keyspace, row.shard())
        }),
    ];
    sections.join("\n\n")
}

/// The subject comes last, so that the figures of all tables are aligned.
fn table(subject: &str, rows: &[TopRow], name: impl Fn(&TopRow) -> String) -> String {
    if rows.is_empty() {
        return format!("No {subject} stands out.");
    }

    let bytes = |rate: f64| format!("{:>10}", human_format::bytes(rate.saturating_as()));
    let cells = |row: &TopRow| {
        [
            format!("{:10.1}", row.requests),
            bytes(row.bytes_in),
            bytes(row.bytes_out),
            format!("{:11.1}", row.conflicts),
            name(row),
        ]
    };
    human_format::table(
        [
            "requests/s",
            "      in/s",
            "     out/s",
            "conflicts/s",
            subject,
        ],
        &rows.iter().map(cells).collect::<Vec<_>>(),
    )
}

fn report_json(report: &TopResponse) -> Value {
    let rows = |rows: &[TopRow]| rows.iter().map(row_json).collect::<Value>();
    json!({
        "keyspaces": rows(&report.keyspaces),
        "clients": rows(&report.clients),
        "keys": rows(&report.keys),
        "shards": rows(&report.shards),
        "missing_nodes": report.missing_nodes,
    })
}

fn row_json(row: &TopRow) -> Value {
    let round = |rate: f64| (rate * 10.0).round() / 10.0;
    let object = json!({
        "keyspace": row.keyspace,
        "shard": row.shard,
        "requests_per_s": round(row.requests),
        "bytes_in_per_s": round(row.bytes_in),
        "bytes_out_per_s": round(row.bytes_out),
        "conflicts_per_s": round(row.conflicts),
    });
    complete_object(object, row.key.as_ref(), row.client.as_ref())
}
