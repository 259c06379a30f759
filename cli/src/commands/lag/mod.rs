//! `kv lag`: reports the replication backlog from each zone to each other zone.

mod backlog;

use std::time::{Duration, Instant};

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, NodeAdmin};

use super::measure::{self, POLL_INTERVAL, Told, Untold};
use crate::app::App;
use crate::args::WaitArgs;
use crate::exit::{Failure, Outcome};
use crate::{human, json};
use backlog::Backlog;

pub(crate) async fn lag(app: &mut App<'_>, args: WaitArgs) -> Outcome {
    let admin = app.client().await?.admin();
    let keyspace = app.settings.keyspace.clone().unwrap_or_default();
    let began = Instant::now();
    let until = began + args.wait.unwrap_or_default();
    let mut backlog = Backlog::default();
    loop {
        let waited = began.elapsed();
        let told = ask(&admin, &keyspace).await;
        let (rows, failed) = (rows(&told), untold(&told));
        for row in told.iter().flat_map(|told| &told.rows).flatten() {
            backlog.observe(row, waited);
        }
        let pending: Vec<_> = rows
            .iter()
            .filter(|row| !backlog.is_complete(row))
            .collect();
        let settled = failed.is_empty() && pending.is_empty();
        if settled || Instant::now() >= until {
            show(app, &rows)?;
            let timed_out = args.wait.filter(|_| !settled);
            if let Some(wait) = timed_out {
                app.out
                    .failure(&Failure::Other(timeout_message(wait, &pending)));
            }
            return measure::finish(app, &failed, timed_out.is_none());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn timeout_message(wait: Duration, pending: &[&wire::LagRow]) -> String {
    let streams = pending.iter().map(|row| {
        format!(
            "keyspace {} has a backlog from zone {} to zone {}",
            row.keyspace, row.from, row.to
        )
    });
    let cause = if pending.is_empty() {
        "not every zone has reported its lag".to_owned()
    } else {
        let streams: Vec<String> = streams.collect();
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

async fn ask(admin: &Admin, keyspace: &str) -> Vec<Told<wire::LagRow>> {
    let call = |node: NodeAdmin, keyspace: String| async move {
        let told = node.lag(wire::LagRequest { keyspace }).await?;
        Ok(told.rows)
    };
    measure::each(admin, keyspace, call).await
}

/// Returns one row per pair of zones and keyspace. The leaders of a `sync` keyspace are queried
/// through every zone, which produces duplicates; the row with the highest lag is kept.
fn rows(told: &[Told<wire::LagRow>]) -> Vec<wire::LagRow> {
    let rows = told.iter().flat_map(|told| &told.rows).flatten();
    let mut once: Vec<wire::LagRow> = Vec::new();
    for row in rows {
        let same = |known: &&mut wire::LagRow| {
            (&known.from, &known.to, &known.keyspace) == (&row.from, &row.to, &row.keyspace)
        };
        match once.iter_mut().find(same) {
            Some(known) if known.lag_ms < row.lag_ms => known.clone_from(row),
            Some(_) => {}
            None => once.push(row.clone()),
        }
    }
    once
}

/// Returns the failed queries that leave some lag unknown. For a `sync` keyspace, a response from
/// any one zone is enough.
fn untold(told: &[Told<wire::LagRow>]) -> Vec<Untold<'_>> {
    let is_told = |keyspace: &str| {
        let of = told.iter().filter(|told| told.keyspace == keyspace);
        of.filter(|told| told.spans).any(|told| told.rows.is_ok())
    };
    let open = told.iter().filter(|told| !is_told(&told.keyspace));
    open.filter_map(Told::untold).collect()
}

/// Formats the lag, entries and bytes of a row. If the receiving zone has not reported its position
/// to the current leader of some shard, only an upper bound on the entries is printed.
fn measured(row: &wire::LagRow) -> [String; 3] {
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
            let [lag, entries, bytes] = measured(row);
            let (from, to) = (row.from.clone(), row.to.clone());
            [from, to, row.keyspace.clone(), lag, entries, bytes]
        })
        .collect();
    let head = ["from", "to", "keyspace", "lag", "entries", "bytes"];
    app.out.line(&human::table(head, &cells))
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
    fn what_a_zone_has_not_told_is_no_number() {
        let mut row = row("a", "k", 5);
        row.entries = 2662;
        assert_eq!(measured(&row), ["5 ms", "2662", "0"]);
        row.untold_shards = 1;
        assert_eq!(measured(&row), ["unknown", "at most 2662", "unknown"]);
    }

    #[test]
    fn a_timeout_names_the_keyspaces_and_zones_that_are_behind() {
        let message = timeout_message(Duration::from_secs(30), &[&row("a", "k", 5)]);
        assert!(
            message.starts_with("timed out after 30s")
                && message.contains("k has a backlog from zone a to zone b")
        );
        assert!(timeout_message(Duration::ZERO, &[]).contains("not every zone"));
    }

    #[test]
    fn a_pair_of_zones_is_told_once_for_each_keyspace() {
        let told = [
            Told::of(
                "a",
                "k",
                Some(vec![row("global", "k", 1), row("a", "l", 5)]),
            ),
            Told::of("b", "k", Some(vec![row("global", "k", 3)])),
            Told::of("c", "k", Some(vec![row("global", "k", 2)])),
        ];
        assert_eq!(rows(&told), [row("global", "k", 3), row("a", "l", 5)]);
    }

    #[test]
    fn what_another_zone_has_told_of_a_sync_keyspace_is_not_lacking() {
        let told = |spans| {
            let all = [("a", Some(Vec::new())), ("b", None)];
            all.map(|(zone, rows)| {
                let mut told = Told::of(zone, "k", rows);
                told.spans = spans;
                told
            })
        };
        assert_eq!(untold(&told(true)).len(), 0);
        assert_eq!(untold(&told(false)).len(), 1);
    }
}
