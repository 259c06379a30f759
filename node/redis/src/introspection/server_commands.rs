//! Replies to `CONFIG GET`, `COMMAND`, `TIME` and `HELLO`, which clients use to query the server
//! when they connect.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_node_server::redis_state::glob;

use crate::commands::{self, CommandHandler, KeySpec};
use crate::protocol::arguments::is_keyword;
use crate::protocol::reply::Reply;
use crate::protocol::{errors, unsupported};

/// The Redis version whose commands Meridian implements. Clients use it to decide which commands
/// they send.
pub(crate) const REDIS_VERSION: &str = "7.2.0";

/// Handles `CONFIG GET pattern …`. Only the settings that clients are known to check are reported.
pub(crate) fn config(args: &[Bytes], databases: usize) -> Result<Reply, Reply> {
    let [_, subcommand, patterns @ ..] = args else {
        return Err(errors::arity("config"));
    };
    if !is_keyword(subcommand, "GET") {
        let message =
            "only CONFIG GET is supported; change settings in the node's configuration file";
        return Ok(errors::unsupported(message));
    }
    if patterns.is_empty() {
        return Err(errors::arity("config|get"));
    }
    let databases = databases.to_string();
    let settings = [
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        ("databases", &databases),
        ("maxmemory", "0"),
        ("maxmemory-policy", "noeviction"),
        ("notify-keyspace-events", ""),
        ("save", ""),
        ("timeout", "0"),
    ];
    let is_requested = |name: &str| {
        let name = name.as_bytes();
        let mut patterns = patterns.iter();
        patterns.any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name))
    };
    let requested = settings.into_iter().filter(|(name, _)| is_requested(name));
    let requested = requested.map(|(name, value)| (name, Reply::text(value)));
    Ok(Reply::Map(requested.collect()))
}

/// Handles `COMMAND [COUNT | DOCS | INFO name … | LIST]`.
pub(crate) fn command(args: &[Bytes]) -> Result<Reply, Reply> {
    let all = || Reply::List(commands::ALL.iter().map(describe_command).collect());
    let Some(subcommand) = args.get(1) else {
        return Ok(all());
    };
    let given_names = args.get(2..).unwrap_or_default();
    if is_keyword(subcommand, "COUNT") {
        let count = commands::ALL.len().saturating_as::<i64>();
        return Ok(Reply::Number(count));
    }
    if is_keyword(subcommand, "LIST") {
        let names = commands::ALL.iter().map(|spec| Reply::text(spec.name));
        return Ok(Reply::List(names.collect()));
    }
    if is_keyword(subcommand, "DOCS") {
        // The docs only provide hints to interactive clients, which also work without them.
        return Ok(Reply::Map(Vec::new()));
    }
    if is_keyword(subcommand, "INFO") {
        let describe =
            |name: &Bytes| commands::lookup(name).map_or(Reply::NullArray, describe_command);
        return Ok(if given_names.is_empty() {
            all()
        } else {
            Reply::List(given_names.iter().map(describe).collect())
        });
    }
    Err(subcommand_error("command", subcommand, &[]))
}

/// Returns the reply to `TIME`: the Unix time in seconds, and the microseconds within that second.
pub(crate) fn time(now_us: u64) -> Reply {
    let (seconds, micros) = (now_us / 1_000_000, now_us % 1_000_000);
    Reply::List(vec![
        Reply::text(&seconds.to_string()),
        Reply::text(&micros.to_string()),
    ])
}

/// Returns the error for an unknown subcommand, or the arity error if the subcommand is in `known`
/// and so must have had the wrong arguments.
pub(crate) fn subcommand_error(command: &str, subcommand: &Bytes, known: &[&str]) -> Reply {
    if let Some(known) = known.iter().find(|known| is_keyword(subcommand, known)) {
        return errors::arity(&format!("{command}|{known}"));
    }
    let command = command.to_ascii_uppercase();
    let message = format!(
        "unknown subcommand '{}'. Meridian supports only some {command} subcommands.",
        subcommand.escape_ascii()
    );
    if unsupported::is_subcommand(subcommand) {
        return errors::unsupported(message);
    }
    Reply::error(format!("ERR {message}"))
}

/// Returns the `COMMAND` entry of one command: its name, arity, flags, and key positions (first,
/// last, step).
fn describe_command(spec: &commands::CommandSpec) -> Reply {
    let (first, last, step) = match spec.handler {
        CommandHandler::Data(KeySpec::First | KeySpec::FirstAndCounted, _)
        | CommandHandler::Standalone(commands::StandaloneCommand::Siblings(_)) => (1, 1, 1),
        CommandHandler::Data(KeySpec::FirstTwo, _) => (1, 2, 1),
        CommandHandler::Data(KeySpec::All, _)
        | CommandHandler::Multi(commands::MultiCommand::Watch) => (1, -1, 1),
        CommandHandler::Data(KeySpec::Pairs, _) => (1, -1, 2),
        CommandHandler::Data(KeySpec::AllButLast, _) => (1, -2, 1),
        CommandHandler::Data(KeySpec::None | KeySpec::Counted, _)
        | CommandHandler::Subscribe(..)
        | CommandHandler::Local(_)
        | CommandHandler::Multi(_)
        | CommandHandler::Script(_)
        | CommandHandler::Standalone(_) => (0, 0, 0),
    };
    Reply::List(vec![
        Reply::text(spec.name),
        Reply::Number(spec.arity),
        Reply::List(Vec::new()),
        Reply::Number(first),
        Reply::Number(last),
        Reply::Number(step),
    ])
}

/// Returns the reply to `HELLO`.
pub(crate) fn hello(protocol: i64, id: u64) -> Reply {
    Reply::Map(vec![
        ("server", Reply::text("meridian")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Number(protocol)),
        ("id", Reply::Number(id.saturating_as::<i64>())),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text("master")),
        ("modules", Reply::List(Vec::new())),
    ])
}
