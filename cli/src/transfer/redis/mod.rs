//! `kv import redis://HOST:PORT/DB`, which copies one database of a running Redis.
//!
//! `connection` connects, and `scanner` reads all keys with `SCAN`, in parts of bounded size. `copy` writes those parts to the
//! cluster, and `verify` compares them with it. Only commands that read are sent to Redis.

mod connection;
mod copy;
mod data_files;
mod key_parts;
mod scan_state;
mod scanner;
mod server_info;
mod verify;

use std::path::Path;

pub(super) use data_files::reject_data_file;

use crate::app::App;
use crate::args::{ImportArgs, ParseArgs};
use crate::exit::{CommandResult, CommandStatus, Failure};
use connection::RedisAddress;
use scanner::RedisSource;

/// Returns the argument of `kv import` if it is the URL of a Redis.
pub(super) fn as_url(source: &Path) -> Option<&str> {
    let schemes = ["redis://", "rediss://", "redis+unix://"];
    source
        .to_str()
        .filter(|text| schemes.iter().any(|scheme| text.starts_with(scheme)))
}

/// Fails if the argument of `kv import` is no file, and looks like the address of a server.
pub(super) fn reject_bare_address(source: &Path) -> Result<(), Failure> {
    let text = source.to_string_lossy();
    let port = text
        .rsplit_once(':')
        .and_then(|(_, rest)| rest.split('/').next());
    let is_address = text.contains("://") || port.is_some_and(|port| port.parse::<u16>().is_ok());
    if !is_address || source.exists() {
        return Ok(());
    }

    // The argument is not repeated, because it may contain a password.
    Err(Failure::other(
        "the source is not a file, and looks like an address without the scheme of Redis; use redis://HOST:PORT/DB, or rediss:// for TLS",
    ))
}

pub(super) async fn import(app: &mut App<'_>, args: &ImportArgs, url: &str) -> CommandResult {
    check_options(args)?;
    let address = RedisAddress::new(url, &args.redis)?;
    let source = interruptible(RedisSource::open(
        address,
        args.key_prefix.as_deref().unwrap_or_default(),
    ))
    .await?;
    for warning in source.info.scope_warnings(source.address.database()) {
        app.out.hint(&warning);
    }
    let state = if args.preview {
        interruptible(copy::preview(app.out, source)).await?
    } else {
        let client = app.client().await?;
        let copied = if args.redis.verify_only {
            None
        } else {
            Some(Box::pin(copy::run(app, args, client.clone(), source.clone())).await?)
        };
        match copied {
            Some(copied) if !args.redis.verify => copied,
            Some(_) | None => {
                let verified = verify::run(app.out, &client, source, args.redis.this_node_only);
                interruptible(Box::pin(verified)).await?
            }
        }
    };
    state.report_skipped(app.out, &args.redis.allow_skipped)?;
    Ok(CommandStatus::Success)
}

fn check_options(args: &ImportArgs) -> Result<(), Failure> {
    if args.parsing != ParseArgs::default() {
        return Err(Failure::usage(
            "options that describe the format of a file do not apply to an import from Redis: omit them",
        ));
    }
    if args.redis.this_node_only && !args.redis.verify && !args.redis.verify_only {
        return Err(Failure::usage(
            "--this-node-only applies only to a verification: add --verify or --verify-only",
        ));
    }
    if args.if_absent {
        return Err(Failure::usage(
            "--if-absent does not apply to an import from Redis, because a partly copied collection would count as existing; \
             import into an empty keyspace, or use --key-prefix",
        ));
    }
    Ok(())
}

/// Runs `work` until it ends or the user presses Ctrl-C.
async fn interruptible<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::select! {
        result = work => result,
        _ = tokio::signal::ctrl_c() => Err(Failure::other("the command was interrupted")),
    }
}
