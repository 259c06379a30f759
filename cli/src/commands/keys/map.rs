//! `kv map`: reads and writes maps, whose fields can be written independently in every zone.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use meridian_client::{Fields, FieldsChanged, Intent, Map, ReadLevel, WriteOptions};

use crate::app::{App, CommandSession};
use crate::args::{KeyArgs, MapCommand, MapWriteArgs};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

pub(crate) async fn run(app: &mut App<'_>, command: MapCommand) -> CommandResult {
    match command {
        MapCommand::Put {
            key,
            pairs,
            if_absent,
            overwrite,
            write,
        } => {
            let intent = if overwrite {
                Intent::Overwrite
            } else {
                Intent::Blind
            };
            let changed = write_fields(
                app,
                &key,
                parse_field_puts(&pairs, if_absent)?,
                intent,
                write,
            )
            .await?;
            print_write_result(app, &changed, &human_format::written(&changed.written))
        }
        MapCommand::Delete { key, fields, write } => {
            let fields = fields.iter().map(|name| name.as_bytes());
            let fields = fields.fold(Fields::new(), Fields::delete);
            let changed = write_fields(app, &key, fields, Intent::Blind, write).await?;
            print_write_result(app, &changed, &human_format::written(&changed.written))
        }
        MapCommand::Add {
            key,
            field,
            by,
            write,
        } => {
            let fields = Fields::new().add(field.as_bytes(), by);
            let changed = write_fields(app, &key, fields, Intent::Blind, write).await?;
            print_write_result(app, &changed, &changed.number.to_string())
        }
        MapCommand::Get {
            key,
            field,
            lost,
            level,
        } => get(app, &key, field, lost, level).await,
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
    intent: Intent,
    write: MapWriteArgs,
) -> Result<FieldsChanged, Failure> {
    let session = CommandSession::from_settings(&app.settings)?;
    let options = WriteOptions {
        intent,
        level: write.write_level.unwrap_or_default(),
        op_id: write.op_id,
        ttl: write.ttl,
        session: session.token.clone(),
        ..WriteOptions::default()
    };
    let changed = app
        .client()
        .await?
        .change_fields(key.bytes()?, fields, &options)
        .await?;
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
    let entry = app.client().await?.entry(key.bytes()?, &options).await?;
    session.save_token(&entry.session)?;
    let mut map = entry.only_map()?.cloned().unwrap_or_default();
    if let Some(field) = &field {
        map.fields.retain(|name, _| name == field.as_bytes());
        map.lost.retain(|lost| lost.name == field.as_bytes());
    }
    if app.out.json {
        app.out.object(&json::map(&entry.key, &map))?;
    } else if map.fields.is_empty() {
        app.out.hint("not found");
    } else if lost {
        print_lines(app, lww_loser_lines(&map))?;
    } else {
        print_fields(app, &map, field.is_some())?;
    }
    Ok(if map.fields.is_empty() {
        CommandStatus::NotFound
    } else {
        CommandStatus::Success
    })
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
    if !map.lost.is_empty() {
        app.out
            .hint("some fields were written concurrently in several zones, and only the newest value of each is shown. To \
             print the values that lost these conflicts, add --lost");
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
