//! `kv put` and `kv delete` for a single key.

use std::path::Path;

use bytes::Bytes;
use meridian_client::{Intent, WriteOptions, Written};
use tokio::io::AsyncReadExt as _;

use super::delete_many;
use crate::app::{App, CommandSession, arg_bytes, parse_key};
use crate::args::{DeleteArgs, PutArgs, WriteArgs};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

/// Maximum number of bytes to read from standard input or a file. Nodes accept no larger message.
/// Below this limit, the node itself reports a value that is too large.
const VALUE_BYTES_MAX: u64 = 15 << 20;

pub(crate) async fn put(app: &mut App<'_>, args: PutArgs) -> CommandResult {
    let key = args.key.bytes()?;
    let value = read_value(&args).await?;
    let session = CommandSession::from_settings(&app.settings)?;
    let mut options = write_options(&args.write, &session);
    app.check_retry(options.op_id).await?;
    options.ttl = args.ttl;
    options.lease = args.lease;
    let written = app.client().await?.put(key, value, &options).await?;
    print_receipt(app, &written, &session)
}

pub(crate) async fn delete(app: &mut App<'_>, args: DeleteArgs) -> CommandResult {
    let Some(key) = &args.key else {
        return delete_many::run(app, &args).await;
    };
    let key = parse_key(key, args.key_base64)?;
    let session = CommandSession::from_settings(&app.settings)?;
    let options = write_options(&args.write, &session);
    app.check_retry(options.op_id).await?;
    let written = app.client().await?.delete(key, &options).await?;
    print_receipt(app, &written, &session)
}

fn write_options(args: &WriteArgs, session: &CommandSession) -> WriteOptions {
    let intent = match (&args.context, &args.if_context, &args.if_value) {
        (Some(context), _, _) => Intent::Context(context.clone()),
        (None, Some(context), _) => Intent::IfContext(context.clone()),
        (None, None, Some(value)) => Intent::IfValue(arg_bytes(value)),
        (None, None, None) if args.overwrite => Intent::Overwrite,
        (None, None, None) if args.if_absent => Intent::IfAbsent,
        (None, None, None) => Intent::Blind,
    };
    WriteOptions {
        intent,
        level: args.write_level.unwrap_or_default(),
        op_id: args.op_id,
        ttl: None,
        lease: None,
        session: session.token.clone(),
    }
}

pub(super) fn print_receipt(
    app: &mut App<'_>,
    written: &Written,
    session: &CommandSession,
) -> CommandResult {
    session.save_token(&written.session)?;
    if app.out.json {
        app.out.object(&json::written(written))?;
    } else {
        app.out.line(&human_format::written(written))?;
    }
    Ok(CommandStatus::Success)
}

async fn read_value(args: &PutArgs) -> Result<Bytes, Failure> {
    match (&args.file, &args.value) {
        (Some(file), _) => read_file(file).await,
        (None, Some(value)) if value == "-" => read_all(tokio::io::stdin(), "standard input").await,
        (None, Some(value)) => Ok(arg_bytes(value)),
        (None, None) => Err(Failure::usage(
            "missing value: use kv put KEY VALUE, or kv put KEY --file FILE",
        )),
    }
}

async fn read_file(path: &Path) -> Result<Bytes, Failure> {
    let name = path.display().to_string();
    let file = tokio::fs::File::open(path).await;
    let file = file
        .map_err(|error| Failure::other(format!("cannot read the value from {name}: {error}")))?;
    read_all(file, &name).await
}

async fn read_all(reader: impl tokio::io::AsyncRead + Unpin, name: &str) -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    let reading = reader
        .take(VALUE_BYTES_MAX + 1)
        .read_to_end(&mut value)
        .await;
    let read = reading
        .map_err(|error| Failure::other(format!("cannot read the value from {name}: {error}")))?;
    if u64::try_from(read).is_ok_and(|read| read > VALUE_BYTES_MAX) {
        return Err(Failure::usage(format!(
            "the value in {name} is too large: it exceeds {VALUE_BYTES_MAX} bytes"
        )));
    }
    Ok(value.into())
}
