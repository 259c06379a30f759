//! `kv counter`: increments and reads counters, which sum the increments from all zones.

use meridian_client::WriteOptions;
use serde_json::Value;

use crate::app::{App, CommandSession};
use crate::args::CounterCommand;
use crate::exit::{CommandResult, CommandStatus};
use crate::json;

pub(crate) async fn run(app: &mut App<'_>, command: CounterCommand) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    match command {
        CounterCommand::Add {
            key,
            by,
            bounds,
            ttl,
            write_level,
            op_id,
        } => {
            let options = WriteOptions {
                level: write_level.unwrap_or_default(),
                op_id,
                ttl,
                session: session.token.clone(),
                ..WriteOptions::default()
            };
            app.check_retry(options.op_id).await?;
            let added = app
                .client()
                .await?
                .add_within(key.bytes()?, by, bounds.range(), &options)
                .await?;
            session.save_token(&added.written.session)?;
            let mut as_json = json::written(&added.written);
            if let Some(object) = as_json.as_object_mut() {
                object.insert("number".to_owned(), added.sum.into());
            }
            show(app, added.sum, &as_json)
        }
        CounterCommand::Get { key, level } => {
            let options = app.read_options(level, &session)?;
            let key = key.bytes()?;
            let keyspace = app.client().await?.open_here().reading(options);
            let number = keyspace.count(&key).await?;
            show(app, number, &json::counter(&key, number))
        }
    }
}

fn show(app: &mut App<'_>, number: i64, as_json: &Value) -> CommandResult {
    if app.out.json {
        app.out.object(as_json)?;
    } else {
        app.out.line(&number.to_string())?;
    }
    Ok(CommandStatus::Success)
}
