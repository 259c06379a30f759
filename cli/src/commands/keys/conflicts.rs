//! `kv conflicts`: lists the keys that have several siblings, and the fields that have lost a value.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use meridian_client::proto::kv::v1::CollectionType;
use meridian_client::{DEFAULT_KEYSPACE, FieldConflict, ScanQuery, Versions};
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
    let client = app.client().await?;
    let mut scan = client.scan(query.clone()).with_large_maps(true);
    let mut count: u64 = 0;
    while let Some(page) = scan.next_page().await? {
        for versions in &page.entries {
            count += 1;
            if !args.count {
                show(app, versions)?;
            }
        }
    }

    let (mut fields, mut last_key) = (client.field_conflicts(query), None);
    while let Some(conflict) = fields.next().await.transpose()? {
        if !args.count {
            show_field(app, &conflict)?;
        }
        count += u64::from(last_key.replace(conflict.key.clone()) != Some(conflict.key));
    }
    if last_key.is_some() && !args.count && !app.out.json {
        app.out.hint(
            "to keep one value of a field, run `kv map put --resolve KEY FIELD VALUE`. For a member or an element, write it again",
        );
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

fn show_field(app: &mut App<'_>, conflict: &FieldConflict) -> std::io::Result<()> {
    let kind = match conflict.collection {
        CollectionType::Unspecified => "field",
        CollectionType::Set | CollectionType::SortedSet => "member",
        CollectionType::List => "element",
    };
    let versions = &conflict.versions;
    let zones: BTreeSet<&str> = versions
        .iter()
        .map(|version| version.zone.as_str())
        .collect();
    let zones = Vec::from_iter(zones);
    let Some(newest) = versions.first() else {
        return Ok(());
    };
    let written = UNIX_EPOCH + Duration::from_millis(newest.written_at_ms);
    let age = written.elapsed().unwrap_or_default();

    if app.out.json {
        return app
            .out
            .object(&json::field_conflict(conflict, kind, &zones, age));
    }
    let line = format!(
        "{}\t{} values of {kind} {}\t{}\t{} ago",
        human_format::escaped(&conflict.key),
        versions.len(),
        human_format::escaped(&newest.name),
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
