//! `kv lag`: reports the replication backlog from each zone to each other zone.

mod catch_up_tracker;
mod mirror_wait;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, NodeAdmin};

use super::zone_query::{self, POLL_INTERVAL, ZoneQueryError, ZoneQueryResult};
use crate::app::App;
use crate::args::ReplicationWaitArgs;
use crate::exit::{CommandResult, Failure};
use crate::{human_format, json};
use catch_up_tracker::CatchUpTracker;
use mirror_wait::MirrorWait;

pub(crate) async fn run(app: &mut App<'_>, args: ReplicationWaitArgs) -> CommandResult {
    let admin = app.client().await?.admin();
    let keyspace = app.settings.keyspace.clone().unwrap_or_default();
    let started = Instant::now();
    let deadline = started + args.wait.unwrap_or_default();
    let mut backlog = CatchUpTracker::default();
    let mut mirrors = MirrorWait::default();
    loop {
        let waited = started.elapsed();
        let reports = query_lag(&admin, &keyspace).await;
        let mirrored = reports.iter().filter(|report| report.has_mirrors);
        let mirrored: BTreeSet<String> = mirrored.map(|report| report.keyspace.clone()).collect();
        let mirror_problems = match args.wait {
            Some(_) => mirrors.poll(&admin, &mirrored, started.elapsed()).await,
            None => Vec::new(),
        };

        let (rows, failed) = (merge_rows(&reports), query_errors(&reports));
        for row in reports.iter().flat_map(|reports| &reports.rows).flatten() {
            backlog.observe(row, waited);
        }
        let pending: Vec<_> = rows
            .iter()
            .filter(|row| !backlog.is_complete(row))
            .collect();
        let settled = failed.is_empty() && pending.is_empty() && mirror_problems.is_empty();
        if settled || Instant::now() >= deadline {
            show(app, &rows)?;
            if args.wait.is_none() && !mirrored.is_empty() {
                app.out
                    .note(&unchecked_mirrors_note(&mirrored, app.out.json));
            }
            let timed_out = args.wait.filter(|_| !settled);
            if let Some(wait) = timed_out {
                app.out.failure(&Failure::Other(timeout_message(
                    wait,
                    &pending,
                    &mirror_problems,
                )));
            }
            return zone_query::finish(app, &failed, timed_out.is_none());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the note that the rows do not cover the mirrors of `keyspaces`.
fn unchecked_mirrors_note(keyspaces: &BTreeSet<String>, is_json: bool) -> String {
    if is_json {
        return serde_json::json!({"mirrors_not_checked": keyspaces}).to_string();
    }
    let names: Vec<&str> = keyspaces.iter().map(String::as_str).collect();
    format!(
        "the mirrors of keyspace {} were not checked; see kv mirror status, or wait for them with --wait",
        names.join(", ")
    )
}

fn timeout_message(
    wait: Duration,
    pending: &[&wire::LagRow],
    mirror_problems: &[String],
) -> String {
    let streams = pending.iter().map(|row| {
        format!(
            "keyspace {} has a backlog from zone {} to zone {}",
            row.keyspace, row.from, row.to
        )
    });
    let cause = if pending.is_empty() && mirror_problems.is_empty() {
        "not every zone has reported its lag".to_owned()
    } else {
        let streams: Vec<String> = streams.chain(mirror_problems.iter().cloned()).collect();
        format!(
            "writes made before this command started are not yet replicated: {}",
            streams.join(", ")
        )
    };
    let wait = humantime::format_duration(wait);
    format!(
        "timed out after {wait}: {cause}. Run kv status to check for unreachable nodes and zones"
    )
}

async fn query_lag(admin: &Admin, keyspace: &str) -> Vec<ZoneQueryResult<wire::LagRow>> {
    let call = |node: NodeAdmin, keyspace: String| async move {
        let response = node.lag(wire::LagRequest { keyspace }).await?;
        Ok(response.rows)
    };
    zone_query::query_zones(admin, keyspace, call).await
}

/// Returns one row per pair of zones and keyspace. The leaders of a `sync` keyspace are queried
/// through every zone, which produces duplicates; the row with the highest lag is kept.
fn merge_rows(reports: &[ZoneQueryResult<wire::LagRow>]) -> Vec<wire::LagRow> {
    let rows = reports.iter().flat_map(|reports| &reports.rows).flatten();
    let mut merged: Vec<wire::LagRow> = Vec::new();
    for row in rows {
        let same = |known: &&mut wire::LagRow| {
            (&known.from, &known.to, &known.keyspace) == (&row.from, &row.to, &row.keyspace)
        };
        match merged.iter_mut().find(same) {
            Some(known) if known.lag_ms < row.lag_ms => known.clone_from(row),
            Some(_) => {}
            None => merged.push(row.clone()),
        }
    }
    merged
}

/// Returns the failed queries that leave some lag unknown. For a `sync` keyspace, a response from
/// any one zone is enough.
fn query_errors(reports: &[ZoneQueryResult<wire::LagRow>]) -> Vec<ZoneQueryError<'_>> {
    let is_covered = |keyspace: &str| {
        let matching = reports
            .iter()
            .filter(|reports| reports.keyspace == keyspace);
        matching
            .filter(|reports| reports.spans_zones)
            .any(|reports| reports.rows.is_ok())
    };
    let uncovered = reports
        .iter()
        .filter(|reports| !is_covered(&reports.keyspace));
    uncovered.filter_map(ZoneQueryResult::error).collect()
}

/// Formats the lag, the number of unreplicated entries and their bytes as table cells. If the
/// receiving zone has not yet reported its replication progress to the current leader of some
/// shard, only an upper bound on the entries is printed.
fn backlog_cells(row: &wire::LagRow) -> [String; 3] {
    let (lag, entries) = (format!("{} ms", row.lag_ms), row.entries.to_string());
    if row.untold_shards == 0 {
        return [lag, entries, row.bytes.to_string()];
    }
    let unknown = || "unknown".to_owned();
    [unknown(), format!("at most {entries}"), unknown()]
}

fn show(app: &mut App<'_>, rows: &[wire::LagRow]) -> std::io::Result<()> {
    if app.out.json {
        for row in rows {
            app.out.object(&json::lag(row))?;
        }
        return Ok(());
    }
    let cells: Vec<_> = rows
        .iter()
        .map(|row| {
            let [lag, entries, bytes] = backlog_cells(row);
            let (from, to) = (row.from.clone(), row.to.clone());
            [from, to, row.keyspace.clone(), lag, entries, bytes]
        })
        .collect();
    let header = ["from", "to", "keyspace", "lag", "entries", "bytes"];
    app.out.line(&human_format::table(header, &cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(from: &str, keyspace: &str, lag_ms: u64) -> wire::LagRow {
        wire::LagRow {
            from: from.to_owned(),
            to: "b".to_owned(),
            keyspace: keyspace.to_owned(),
            lag_ms,
            ..wire::LagRow::default()
        }
    }

    #[test]
    fn unreported_progress_is_printed_as_unknown() {
        let mut row = row("a", "k", 5);
        row.entries = 2662;
        assert_eq!(backlog_cells(&row), ["5 ms", "2662", "0"]);
        row.untold_shards = 1;
        assert_eq!(backlog_cells(&row), ["unknown", "at most 2662", "unknown"]);
    }

    #[test]
    fn timeout_message_lists_the_lagging_keyspaces_and_zones() {
        let message = timeout_message(Duration::from_secs(30), &[&row("a", "k", 5)], &[]);
        assert!(
            message.starts_with("timed out after 30s")
                && message.contains("k has a backlog from zone a to zone b")
        );
        assert!(timeout_message(Duration::ZERO, &[], &[]).contains("not every zone"));
    }

    #[test]
    fn zone_pair_has_one_row_per_keyspace() {
        let reports = [
            ZoneQueryResult::for_test(
                "a",
                "k",
                Some(vec![row("global", "k", 1), row("a", "l", 5)]),
            ),
            ZoneQueryResult::for_test("b", "k", Some(vec![row("global", "k", 3)])),
            ZoneQueryResult::for_test("c", "k", Some(vec![row("global", "k", 2)])),
        ];
        assert_eq!(
            merge_rows(&reports),
            [row("global", "k", 3), row("a", "l", 5)]
        );
    }

    #[test]
    fn one_zone_response_suffices_for_a_sync_keyspace() {
        let reports = |spans_zones| {
            let all = [("a", Some(Vec::new())), ("b", None)];
            all.map(|(zone, rows)| {
                let mut reports = ZoneQueryResult::for_test(zone, "k", rows);
                reports.spans_zones = spans_zones;
                reports
            })
        };
        assert_eq!(query_errors(&reports(true)).len(), 0);
        assert_eq!(query_errors(&reports(false)).len(), 1);
    }
}
