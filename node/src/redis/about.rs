//! Replies to `CONFIG GET`, `COMMAND`, `TIME` and `HELLO`, which clients use to query the server
//! when they connect.

use bytes::Bytes;

use super::arguments::is;
use super::commands::{self, Does, Keys};
use super::reply::Reply;
use crate::pattern;

/// The Redis version whose commands Meridian implements. Clients use it to decide which commands
/// they send.
pub(super) const REDIS_VERSION: &str = "7.2.0";

/// Handles `CONFIG GET pattern …`. Only the settings that clients are known to check are reported.
pub(super) fn config(words: &[Bytes], databases: usize) -> Result<Reply, Reply> {
    let [_, action, patterns @ ..] = words else {
        return Err(super::refusals::arity("config"));
    };
    if !is(action, "GET") {
        let message =
            "ERR only CONFIG GET is supported; change settings in the node's configuration file";
        return Ok(Reply::error(message));
    }
    if patterns.is_empty() {
        return Err(super::refusals::arity("config|get"));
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
    let is_wanted = |name: &str| {
        let name = name.as_bytes();
        let mut patterns = patterns.iter();
        patterns.any(|pattern| pattern::matches(&pattern.to_ascii_lowercase(), name))
    };
    let wanted = settings.into_iter().filter(|(name, _)| is_wanted(name));
    let wanted = wanted.map(|(name, value)| (name, Reply::text(value)));
    Ok(Reply::Map(wanted.collect()))
}

/// Handles `COMMAND [COUNT | DOCS | INFO name … | LIST]`.
pub(super) fn command(words: &[Bytes]) -> Result<Reply, Reply> {
    let all = || Reply::List(commands::ALL.iter().map(described).collect());
    let Some(action) = words.get(1) else {
        return Ok(all());
    };
    let named = words.get(2..).unwrap_or_default();
    if is(action, "COUNT") {
        let count = i64::try_from(commands::ALL.len()).unwrap_or(i64::MAX);
        return Ok(Reply::Number(count));
    }
    if is(action, "LIST") {
        let names = commands::ALL.iter().map(|spec| Reply::text(spec.name));
        return Ok(Reply::List(names.collect()));
    }
    if is(action, "DOCS") {
        // The docs only provide hints to interactive clients, which also work without them.
        return Ok(Reply::Map(Vec::new()));
    }
    if is(action, "INFO") {
        let one = |name: &Bytes| commands::named(name).map_or(Reply::NotDone, described);
        return Ok(if named.is_empty() {
            all()
        } else {
            Reply::List(named.iter().map(one).collect())
        });
    }
    Err(no_such_part("command", action, &[]))
}

/// Returns the reply to `TIME`: the Unix time in seconds, and the microseconds within that second.
pub(super) fn time(now_us: u64) -> Reply {
    let (seconds, rest) = (now_us / 1_000_000, now_us % 1_000_000);
    Reply::List(vec![
        Reply::text(&seconds.to_string()),
        Reply::text(&rest.to_string()),
    ])
}

/// Returns the error for an unknown subcommand, or the arity error if the subcommand is in `known`
/// and so must have had the wrong arguments.
pub(super) fn no_such_part(command: &str, part: &Bytes, known: &[&str]) -> Reply {
    if let Some(known) = known.iter().find(|known| is(part, known)) {
        return super::refusals::arity(&format!("{command}|{known}"));
    }
    let command = command.to_ascii_uppercase();
    Reply::error(format!(
        "ERR unknown subcommand '{}'. Meridian supports only some {command} subcommands.",
        part.escape_ascii()
    ))
}

/// Returns the `COMMAND` entry of one command: its name, arity, flags, and key positions (first,
/// last, step).
fn described(spec: &commands::Spec) -> Reply {
    let (first, last, step) = match spec.does {
        Does::Data(Keys::First, _) => (1, 1, 1),
        Does::Data(Keys::FirstTwo, _) => (1, 2, 1),
        Does::Data(Keys::All, _) | Does::Gathers(commands::Gathers::Watch) => (1, -1, 1),
        Does::Data(Keys::Pairs, _) => (1, -1, 2),
        Does::Data(Keys::None, _)
        | Does::Listens(..)
        | Does::Tells(_)
        | Does::Gathers(_)
        | Does::Scripts(_)
        | Does::Alone(_) => (0, 0, 0),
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
pub(super) fn hello(protocol: i64, id: u64) -> Reply {
    Reply::Map(vec![
        ("server", Reply::text("meridian")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Number(protocol)),
        ("id", Reply::Number(i64::try_from(id).unwrap_or(i64::MAX))),
        ("mode", Reply::text("standalone")),
        ("role", Reply::text("master")),
        ("modules", Reply::List(Vec::new())),
    ])
}
