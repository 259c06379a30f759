//! The `kv` equivalents of commands and flags of `redis-cli` and `etcdctl`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// A subcommand of `kv`, the unknown words after it (`*` for any), and the command to use instead.
pub(super) const EQUIVALENTS: &[(&str, &str, &str)] = &[
    ("set", "*", "kv put KEY VALUE"),
    ("list", "*", "kv scan --keys-only"),
    ("", "set", "kv put KEY VALUE"),
    ("", "get", "kv get KEY"),
    ("", "setex psetex", "kv put KEY VALUE --ttl 60s"),
    ("", "setnx", "kv put KEY VALUE --if-absent"),
    ("", "del unlink rm", "kv delete KEY"),
    ("", "exists type", "kv get KEY"),
    ("", "keys ls", "kv scan --keys-only --prefix PREFIX"),
    ("", "mget mset multi", "kv txn"),
    ("", "dbsize", "kv count"),
    ("", "ttl pttl", "kv ttl KEY"),
    ("", "expire pexpire", "kv expire KEY 60s"),
    ("", "persist", "kv expire KEY never"),
    ("", "incr incrby", "kv counter add KEY 1"),
    ("", "decr decrby", "kv counter add KEY -1"),
    ("", "hset hmset", "kv map put KEY FIELD VALUE"),
    ("", "hget hgetall", "kv map get KEY"),
    ("", "hdel", "kv map delete KEY FIELD"),
    ("", "sadd srem smembers", "kv set -h"),
    ("", "zadd zrem zrange", "kv sorted-set -h"),
    ("", "lpush rpush lpop rpop lrange", "kv list -h"),
    ("", "flushdb flushall", "kv delete --all"),
    ("", "select", "kv -k KEYSPACE get KEY"),
    ("", "ping", "kv health"),
    ("", "info endpoint member alarm", "kv status"),
    ("", "monitor", "kv top"),
    ("", "snapshot save bgsave", "kv backup create DIRECTORY"),
    ("", "version", "kv --version"),
    ("get", "--prefix --limit", "kv scan --prefix PREFIX"),
    ("get", "--keys-only", "kv scan --keys-only --prefix PREFIX"),
    ("get", "--from-key", "kv scan --from KEY"),
    ("get", "--count-only", "kv count --prefix PREFIX"),
    ("get", "--print-value-only", "kv get KEY --raw"),
    ("get", "-w --write-out", "kv get KEY --json"),
    ("put", "ex px", "kv put KEY VALUE --ttl 60s"),
    ("put", "nx", "kv put KEY VALUE --if-absent"),
    ("scan", "--count --count-only", "kv count --prefix PREFIX"),
    ("scan", "0 --pattern --match", "kv scan --prefix PREFIX"),
    ("delete", "--prefix", "kv delete --prefix PREFIX"),
    ("watch", "--prefix", "kv watch --prefix PREFIX"),
    ("lease", "grant", "kv lease acquire NAME --ttl 60s"),
    ("lease", "revoke", "kv lease end NAME:1"),
];

/// Replaces clap's suggestions, which go by spelling, if the rejected word after `command` has an equivalent.
pub(super) fn add_tip(mut error: clap::Error, command: &str) -> clap::Error {
    let Some(equivalent) = find_equivalent(&error, command) else {
        return error;
    };

    let tip = if matches!(command, "set" | "list") {
        format!("did you mean `{equivalent}`? `kv {command} -h` has the commands for {command}s")
    } else {
        format!("use `{equivalent}`")
    };
    for misleading in [
        ContextKind::SuggestedSubcommand,
        ContextKind::SuggestedArg,
        ContextKind::Usage,
    ] {
        error.remove(misleading);
    }
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![tip.into()]),
    );
    error
}

fn find_equivalent(error: &clap::Error, command: &str) -> Option<&'static str> {
    let kinds = [
        ErrorKind::InvalidSubcommand,
        ErrorKind::UnknownArgument,
        ErrorKind::InvalidValue,
    ];
    let rejected = error
        .get(ContextKind::InvalidSubcommand)
        .or_else(|| error.get(ContextKind::InvalidArg));
    let rejected = rejected
        .filter(|_| kinds.contains(&error.kind()))?
        .to_string()
        .to_lowercase();
    let rejected = rejected.split(' ').next()?;

    EQUIVALENTS.iter().find_map(|(parent, words, equivalent)| {
        let is_listed = words.split(' ').any(|word| word == rejected || word == "*");
        (*parent == command && is_listed).then_some(*equivalent)
    })
}
