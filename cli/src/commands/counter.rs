//! `kv counter`: increments and reads counters, which sum the increments from all zones.

use meridian_client::WriteOptions;
use serde_json::Value;

use crate::app::{App, Session};
use crate::args::CounterCommand;
use crate::exit::{Done, Outcome};
use crate::json;

pub(crate) async fn run(app: &mut App<'_>, command: CounterCommand) -> Outcome {
    let session = Session::of(&app.settings)?;
    match command {
        CounterCommand::Add {
            key,
            by,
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
            let added = app.client().await?.add(key.bytes()?, by, &options).await?;
            session.go_on_with(&added.written.session)?;
            let mut shown = json::written(&added.written);
            if let Some(object) = shown.as_object_mut() {
                object.insert("number".to_owned(), added.sum.into());
            }
            show(app, added.sum, &shown)
        }
        CounterCommand::Get { key, level } => {
            let options = app.read_options(level, &session)?;
            let key = key.bytes()?;
            let keyspace = app.client().await?.open_here().reading(options);
            let number = keyspace.count(&key).await?;
            show(app, number, &json::number(&key, number))
        }
    }
}

fn show(app: &mut App<'_>, number: i64, shown: &Value) -> Outcome {
    if app.out.json {
        app.out.object(shown)?;
    } else {
        app.out.line(&number.to_string())?;
    }
    Ok(Done::AsAsked)
}
