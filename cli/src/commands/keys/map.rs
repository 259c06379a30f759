//! `kv map`: reads and writes maps, whose fields can be written independently in every zone.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use meridian_client::{
    FieldSelection, Fields, FieldsChanged, Intent, Map, ReadLevel, WriteOptions,
};

use crate::app::{App, CommandSession};
use crate::args::{KeyArgs, MapCommand, MapWriteArgs};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

/// The number of fields in a page. Every map of an earlier release fits in one, and so in one JSON object.
const PAGE_FIELDS: u32 = 5000;

/// Selects the existing values that a write to a map replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replaces {
    /// The visible values of its fields.
    Values,
    /// Also the values that they have lost.
    LostValues,
    /// Everything in the key.
    Key,
}

pub(crate) async fn run(app: &mut App<'_>, command: MapCommand) -> CommandResult {
    match command {
        MapCommand::Put {
            key,
            pairs,
            if_absent,
            overwrite,
            resolve,
            write,
        } => {
            let replaces = match (overwrite, resolve) {
                (true, _) => Replaces::Key,
                (false, true) => Replaces::LostValues,
                (false, false) => Replaces::Values,
            };
            let fields = parse_field_puts(&pairs, if_absent)?;
            let changed = write_fields(app, &key, fields, replaces, write).await?;
            print_write_result(app, &changed, &human_format::written(&changed.written))
        }
        MapCommand::Delete { key, fields, write } => {
            let fields = fields.iter().map(|name| name.as_bytes());
            let fields = fields.fold(Fields::new(), Fields::delete);
            let changed = write_fields(app, &key, fields, Replaces::Values, write).await?;
            print_write_result(app, &changed, &human_format::written(&changed.written))
        }
        MapCommand::Add {
            key,
            field,
            by,
            bounds,
            write,
        } => {
            let fields = Fields::new().add_within(field.as_bytes(), by, bounds.range());
            let changed = write_fields(app, &key, fields, Replaces::Values, write).await?;
            print_write_result(app, &changed, &changed.number.to_string())
        }
        MapCommand::Get {
            key,
            field,
            lost,
            level,
        } => get(app, &key, field, lost, level).await,
        MapCommand::Count { key, level } => count(app, &key, level).await,
    }
}

fn parse_field_puts(args: &[OsString], if_absent: bool) -> Result<Fields, Failure> {
    let (pairs, []) = args.as_chunks() else {
        return Err(Failure::usage(
            "the last field has no value: use kv map put KEY FIELD VALUE [FIELD VALUE]...",
        ));
    };
    let put = if if_absent {
        Fields::put_if_absent
    } else {
        Fields::put
    };
    let pairs = pairs.iter();
    Ok(pairs.fold(Fields::new(), |fields, [name, value]| {
        put(fields, name.as_bytes(), value.as_bytes())
    }))
}

async fn write_fields(
    app: &mut App<'_>,
    key: &KeyArgs,
    fields: Fields,
    replaces: Replaces,
    write: MapWriteArgs,
) -> Result<FieldsChanged, Failure> {
    let session = CommandSession::from_settings(&app.settings)?;
    let options = WriteOptions {
        intent: if replaces == Replaces::Key {
            Intent::Overwrite
        } else {
            Intent::Blind
        },
        level: write.write_level.unwrap_or_default(),
        op_id: write.op_id,
        ttl: write.ttl,
        session: session.token.clone(),
        ..WriteOptions::default()
    };
    app.check_retry(options.op_id).await?;
    let client = app.client().await?;
    let changed = if replaces == Replaces::LostValues {
        client
            .resolve_fields(key.bytes()?, fields, &options)
            .await?
    } else {
        client.change_fields(key.bytes()?, fields, &options).await?
    };
    session.save_token(&changed.written.session)?;
    Ok(changed)
}

fn print_write_result(app: &mut App<'_>, changed: &FieldsChanged, line: &str) -> CommandResult {
    if app.out.json {
        let mut as_json = json::written(&changed.written);
        if let Some(object) = as_json.as_object_mut() {
            object.insert("number".to_owned(), changed.number.into());
        }
        app.out.object(&as_json)?;
    } else {
        app.out.line(line)?;
    }
    Ok(CommandStatus::Success)
}

async fn get(
    app: &mut App<'_>,
    key: &KeyArgs,
    field: Option<OsString>,
    lost: bool,
    level: Option<ReadLevel>,
) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    let options = app.read_options(level, &session)?;
    let (client, key) = (app.client().await?, key.bytes()?);
    let mut selection = Some(field.as_ref().map_or_else(
        || FieldSelection::page("", PAGE_FIELDS),
        |field| FieldSelection::names([field.as_bytes()]),
    ));
    let (mut is_found, mut has_losers) = (false, false);
    while let Some(current) = selection {
        let page = client.read_fields(&key, &current, &options).await?;
        session.save_token(&page.session)?;
        selection = page
            .next
            .map(|next| FieldSelection::page(next, PAGE_FIELDS));
        let map = &page.map;
        if map.fields.is_empty() && (is_found || selection.is_some()) {
            continue;
        }
        (is_found, has_losers) = (!map.fields.is_empty(), has_losers || !map.lost.is_empty());
        if app.out.json {
            app.out.object(&json::map(&key, map))?;
        } else if !is_found {
            app.out.hint("not found");
        } else if lost {
            print_lines(app, lww_loser_lines(map))?;
        } else {
            print_fields(app, map, field.is_some())?;
        }
    }
    if has_losers && !lost && !app.out.json {
        app.out
            .hint("some fields were written concurrently in several zones, and only the newest value of each is shown. To \
             print the values that lost these conflicts, add --lost");
    }
    Ok(if is_found {
        CommandStatus::Success
    } else {
        CommandStatus::NotFound
    })
}

async fn count(app: &mut App<'_>, key: &KeyArgs, level: Option<ReadLevel>) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    let options = app.read_options(level, &session)?;
    let page = app
        .client()
        .await?
        .read_fields(key.bytes()?, &FieldSelection::none(), &options)
        .await?;
    session.save_token(&page.session)?;
    let count = page.map.field_count();
    if app.out.json {
        app.out.object(&serde_json::json!({ "count": count }))?;
    } else {
        app.out.line(&count.to_string())?;
    }
    Ok(CommandStatus::Success)
}

fn print_fields(app: &mut App<'_>, map: &Map, is_single_field: bool) -> std::io::Result<()> {
    match map.fields.values().next().filter(|_| is_single_field) {
        Some(value) if std::str::from_utf8(value).is_err() && !app.out.is_terminal => {
            app.out.bytes(value)?;
        }
        Some(value) => app.out.line(&human_format::text(value))?,
        None => print_lines(
            app,
            map.fields.iter().map(|(name, value)| {
                format!(
                    "{}\t{}",
                    human_format::escaped(name),
                    human_format::escaped(value)
                )
            }),
        )?,
    }
    Ok(())
}

fn lww_loser_lines(map: &Map) -> impl Iterator<Item = String> {
    map.lost.iter().map(|lost| {
        let (name, value) = (
            human_format::escaped(&lost.name),
            human_format::escaped(&lost.value),
        );
        format!(
            "{name}\t{value}\t{}\t{}",
            lost.zone,
            json::time(lost.written_at_ms)
        )
    })
}

fn print_lines(app: &mut App<'_>, mut lines: impl Iterator<Item = String>) -> std::io::Result<()> {
    lines.try_for_each(|line| app.out.line(&line))
}
