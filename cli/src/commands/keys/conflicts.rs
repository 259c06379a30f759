//! `kv conflicts`: lists the keys that have several siblings.

use std::time::Duration;

use meridian_client::{DEFAULT_KEYSPACE, ScanQuery, Versions};
use serde_json::json;

use crate::app::{App, CommandSession};
use crate::args::ConflictsArgs;
use crate::exit::{CommandResult, CommandStatus};
use crate::{human_format, json};

pub(crate) async fn run(app: &mut App<'_>, args: ConflictsArgs) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    let read = app.read_options(args.range.level, &session)?;
    let query = ScanQuery {
        keys_only: true,
        conflicts_only: true,
        ..args.range.query(read)
    };
    let mut scan = app.client().await?.scan(query).with_large_maps(true);
    let mut count: u64 = 0;
    while let Some(page) = scan.next_page().await? {
        for versions in &page.entries {
            count += 1;
            if !args.count {
                show(app, versions)?;
            }
        }
    }
    if args.count && app.out.json {
        app.out.object(&json!({"conflicts": count}))?;
    } else if args.count {
        app.out.line(&count.to_string())?;
    } else if !app.out.json {
        // Name the keyspace, because other keyspaces may have conflicts that are not counted here.
        let keyspace = app.settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
        let line = format!(
            "{} with conflicting values in keyspace {keyspace}",
            human_format::keys(count)
        );
        app.out.hint(&line);
    }
    Ok(CommandStatus::Success)
}

fn show(app: &mut App<'_>, versions: &Versions) -> std::io::Result<()> {
    let zones = sibling_zones(versions);
    let age = newest_sibling_age(versions);
    if app.out.json {
        return app.out.object(&json::conflict(versions, &zones, age));
    }
    let line = format!(
        "{}\t{} siblings\t{}\t{} ago",
        human_format::escaped(&versions.key),
        versions.siblings.len(),
        zones.join(", "),
        human_format::age(age),
    );
    app.out.line(&line)
}

/// Returns the zones that wrote the siblings, sorted and without duplicates.
fn sibling_zones(versions: &Versions) -> Vec<&str> {
    let mut zones: Vec<_> = versions
        .siblings
        .iter()
        .map(|sibling| sibling.zone.as_str())
        .collect();
    zones.sort_unstable();
    zones.dedup();
    zones
}

/// Returns the age of the newest sibling, which is how long the conflict has been unchanged.
fn newest_sibling_age(versions: &Versions) -> Duration {
    let ages = versions.siblings.iter().map(|sibling| sibling.age);
    ages.min().unwrap_or_default()
}
