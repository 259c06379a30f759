//! `kv ttl` and `kv expire`, which read and change the expiry time of a key of any type.

use bytes::Bytes;
use meridian_client::{Client, Entry, Error, ReadOptions, ScanQuery, WriteOptions, reason};
use serde_json::Map;

use super::put_delete::print_receipt;
use crate::app::{App, CommandSession};
use crate::args::{ExpireArgs, TtlArgs};
use crate::exit::{CommandResult, CommandStatus};
use crate::json;

pub(crate) async fn ttl(app: &mut App<'_>, args: TtlArgs) -> CommandResult {
    let key = args.key.bytes()?;
    let session = CommandSession::from_settings(&app.settings)?;
    let options = app.read_options(args.level, &session)?;
    let Some(entry) = Box::pin(read(&app.client().await?, &key, options)).await? else {
        return not_found(app, &key);
    };

    let expiry = entry.last_expiry();
    let left_ms = expiry.map(|expiry| json::millis(expiry.left));
    if app.out.json {
        let mut object = key_object(&key, true);
        object.insert(
            "expires_at".to_owned(),
            expiry.map(|expiry| json::time(expiry.at_ms)).into(),
        );
        object.insert("expires_in_ms".to_owned(), left_ms.into());
        app.out.object(&object.into())?;
    } else {
        let seconds = left_ms.map(|ms| ms.div_ceil(1000).to_string());
        app.out.line(seconds.as_deref().unwrap_or("never"))?;
    }
    Ok(CommandStatus::Success)
}

pub(crate) async fn expire(app: &mut App<'_>, args: ExpireArgs) -> CommandResult {
    let key = args.key.bytes()?;
    let session = CommandSession::from_settings(&app.settings)?;
    let options = WriteOptions {
        level: args.write_level.unwrap_or_default(),
        op_id: args.op_id,
        session: session.token.clone(),
        ..WriteOptions::default()
    };
    app.check_retry(options.op_id).await?;

    let ttl = Some(args.ttl).filter(|ttl| !ttl.is_zero());
    match app.client().await?.expire(&key, ttl, &options).await {
        Err(error) if error.reason() == reason::KEY_NOT_FOUND => not_found(app, &key),
        written => print_receipt(app, &written?, &session),
    }
}

/// Returns the key if it exists. Only a scan can return a large collection without its members.
async fn read(client: &Client, key: &Bytes, read: ReadOptions) -> Result<Option<Entry>, Error> {
    match client.entry(key, &read).await {
        Err(error) if error.reason() == reason::MAP_TOO_LARGE => {}
        entry => return Ok(Some(entry?).filter(|entry| entry.found)),
    }

    let query = ScanQuery {
        from: key.clone(),
        to: [key, &[0][..]].concat().into(),
        read,
        ..ScanQuery::default()
    };
    let page = client
        .scan(query)
        .with_large_maps(true)
        .next_entries()
        .await?;
    Ok(page.into_iter().flatten().next())
}

fn key_object(key: &[u8], found: bool) -> Map<String, serde_json::Value> {
    let mut object = Map::new();
    json::set_bytes(&mut object, "key", key);
    object.insert("found".to_owned(), found.into());
    object
}

fn not_found(app: &mut App<'_>, key: &[u8]) -> CommandResult {
    if app.out.json {
        app.out.object(&key_object(key, false).into())?;
    } else {
        app.out.note("not found");
    }
    Ok(CommandStatus::NotFound)
}
