//! The command table (the name, arity, key positions and handler of each command), and the
//! implementations of the data commands.
//!
//! This module never calls the store; `transactions` does that. A data command is a function of the
//! values of its keys. The same code therefore runs a single command and a transaction of many, and
//! its tests need no store.

mod args;
mod collections;
mod counters;
mod expiry;
mod floats;
mod hashes;
pub(crate) mod increx;
pub(crate) mod index_query;
mod keys;
mod set;
mod siblings;
mod strings;
#[cfg(test)]
mod tests;

use az::SaturatingAs;
use meridian_node_server::redis_state::pubsub::TopicKind;

use super::overlay::TxnOverlay;
use super::protocol::reply::Reply;

pub(super) use args::{CommandArgs, KeySpec};
pub(super) use collections::{
    BlockingPop, MemberCommand, MemberFormat, failure_reply, parse_member_command,
};
use collections::{list_search, lists, multi_pop, pop_without_blocking, score_aggregation, sets};
pub(super) use hashes::field_pairs;
pub(super) use set::{SetCondition, SetOptions};
pub(super) use siblings::{SiblingCommand, siblings_reply};

/// The implementation of a command that reads or writes keys. It accesses them through the
/// transaction's private copy, the `TxnOverlay`.
pub(super) type CommandFn = fn(&mut TxnOverlay, CommandArgs<'_>) -> Result<Reply, Reply>;

/// Specifies which part of the Redis front end executes a command.
#[derive(Clone, Copy)]
pub(super) enum CommandHandler {
    /// A data command, whose outcome depends on the values of its keys: its key positions and its
    /// implementation.
    Data(KeySpec, CommandFn),
    Local(LocalCommand),
    Multi(MultiCommand),
    Script(ScriptCommand),
    Subscribe(SubscribeCommand, TopicKind),
    Standalone(StandaloneCommand),
}

/// Whether a pub/sub command adds or removes subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubscribeCommand {
    Add,
    Remove,
}

/// A command that runs or manages scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScriptCommand {
    /// `EVAL` or one of its variants. `is_named` is true if the client sends the script's name (its
    /// SHA-1) instead of its source.
    Eval {
        is_named: bool,
        may_write: bool,
    },
    Manage,
}

impl ScriptCommand {
    const EVAL: Self = Self::Eval {
        is_named: false,
        may_write: true,
    };
    const EVAL_RO: Self = Self::Eval {
        is_named: false,
        may_write: false,
    };
    const EVALSHA: Self = Self::Eval {
        is_named: true,
        may_write: true,
    };
    const EVALSHA_RO: Self = Self::Eval {
        is_named: true,
        may_write: false,
    };
}

/// A command that does not access the store. It is allowed inside `MULTI`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocalCommand {
    Client,
    Command,
    Config,
    Echo,
    Info,
    Ping,
    Pubsub,
    Slowlog,
    Time,
}

/// A command that controls a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MultiCommand {
    Discard,
    Exec,
    Multi,
    Unwatch,
    Watch,
}

/// A command that cannot be part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StandaloneCommand {
    Auth,
    Dbsize,
    Flushall,
    Flushdb,
    Hello,
    Keys,
    Query,
    Quit,
    Reset,
    Scan,
    Select,
    Siblings(SiblingCommand),
    Wait,
}

impl StandaloneCommand {
    /// Returns whether the command discards all session state, including a queued transaction. Such
    /// a command runs immediately even inside `MULTI`.
    pub(super) const fn resets_session(self) -> bool {
        matches!(self, Self::Quit | Self::Reset)
    }
}

/// An entry in the table of supported Redis commands: a command's name, arity and handler.
#[derive(Clone, Copy)]
pub(super) struct CommandSpec {
    pub(super) name: &'static str,
    /// The number of arguments, including the command name. A negative number `-n` means at least
    /// `n`.
    pub(super) arity: i64,
    pub(super) handler: CommandHandler,
}

const fn data(name: &'static str, arity: i64, keys: KeySpec, run: CommandFn) -> CommandSpec {
    CommandSpec {
        name,
        arity,
        handler: CommandHandler::Data(keys, run),
    }
}

/// Returns the entry of a [`MemberCommand`].
const fn members(name: &'static str, arity: i64) -> CommandSpec {
    data(name, arity, KeySpec::First, collections::run)
}

const fn sibling(name: &'static str, arity: i64, command: SiblingCommand) -> CommandSpec {
    other(
        name,
        arity,
        CommandHandler::Standalone(StandaloneCommand::Siblings(command)),
    )
}

const fn other(name: &'static str, arity: i64, handler: CommandHandler) -> CommandSpec {
    CommandSpec {
        name,
        arity,
        handler,
    }
}

/// All supported commands, sorted by name.
pub(super) static ALL: &[CommandSpec] = &[
    data("append", 3, KeySpec::First, strings::append),
    other(
        "auth",
        -2,
        CommandHandler::Standalone(StandaloneCommand::Auth),
    ),
    data("blmove", 6, KeySpec::FirstTwo, pop_without_blocking),
    data("blpop", -3, KeySpec::AllButLast, pop_without_blocking),
    data("brpop", -3, KeySpec::AllButLast, pop_without_blocking),
    data("brpoplpush", 4, KeySpec::FirstTwo, pop_without_blocking),
    data("bzpopmax", -3, KeySpec::AllButLast, pop_without_blocking),
    data("bzpopmin", -3, KeySpec::AllButLast, pop_without_blocking),
    other("client", -2, CommandHandler::Local(LocalCommand::Client)),
    other("command", -1, CommandHandler::Local(LocalCommand::Command)),
    other("config", -2, CommandHandler::Local(LocalCommand::Config)),
    data("copy", -3, KeySpec::FirstTwo, keys::copy),
    other(
        "dbsize",
        1,
        CommandHandler::Standalone(StandaloneCommand::Dbsize),
    ),
    data("decr", 2, KeySpec::First, counters::decr),
    data("decrby", 3, KeySpec::First, counters::decrby),
    data("del", -2, KeySpec::All, keys::del),
    data("delex", -2, KeySpec::First, keys::delex),
    other("discard", 1, CommandHandler::Multi(MultiCommand::Discard)),
    other("echo", 2, CommandHandler::Local(LocalCommand::Echo)),
    other("eval", -3, CommandHandler::Script(ScriptCommand::EVAL)),
    other(
        "eval_ro",
        -3,
        CommandHandler::Script(ScriptCommand::EVAL_RO),
    ),
    other(
        "evalsha",
        -3,
        CommandHandler::Script(ScriptCommand::EVALSHA),
    ),
    other(
        "evalsha_ro",
        -3,
        CommandHandler::Script(ScriptCommand::EVALSHA_RO),
    ),
    other("exec", 1, CommandHandler::Multi(MultiCommand::Exec)),
    data("exists", -2, KeySpec::All, keys::exists),
    data("expire", -3, KeySpec::First, expiry::expire),
    data("expireat", -3, KeySpec::First, expiry::expireat),
    data("expiretime", 2, KeySpec::First, expiry::expiretime),
    other(
        "flushall",
        -1,
        CommandHandler::Standalone(StandaloneCommand::Flushall),
    ),
    other(
        "flushdb",
        -1,
        CommandHandler::Standalone(StandaloneCommand::Flushdb),
    ),
    data("get", 2, KeySpec::First, strings::get),
    data("getdel", 2, KeySpec::First, strings::getdel),
    data("getex", -2, KeySpec::First, strings::getex),
    data("getrange", 4, KeySpec::First, strings::getrange),
    data("getset", 3, KeySpec::First, strings::getset),
    data("hdel", -3, KeySpec::First, hashes::hdel),
    other(
        "hello",
        -1,
        CommandHandler::Standalone(StandaloneCommand::Hello),
    ),
    data("hexists", 3, KeySpec::First, hashes::hexists),
    data("hget", 3, KeySpec::First, hashes::hget),
    data("hgetall", 2, KeySpec::First, hashes::hgetall),
    data("hincrby", 4, KeySpec::First, hashes::hincrby),
    data("hincrbyfloat", 4, KeySpec::First, floats::hincrbyfloat),
    data("hkeys", 2, KeySpec::First, hashes::hkeys),
    data("hlen", 2, KeySpec::First, hashes::hlen),
    data("hmget", -3, KeySpec::First, hashes::hmget),
    data("hmset", -4, KeySpec::First, hashes::hmset),
    data("hrandfield", -2, KeySpec::First, hashes::hrandfield),
    data("hscan", -3, KeySpec::First, hashes::hscan),
    data("hset", -4, KeySpec::First, hashes::hset),
    data("hsetnx", 4, KeySpec::First, hashes::hsetnx),
    data("hstrlen", 3, KeySpec::First, hashes::hstrlen),
    data("hvals", 2, KeySpec::First, hashes::hvals),
    data("incr", 2, KeySpec::First, counters::incr),
    data("incrby", 3, KeySpec::First, counters::incrby),
    data("incrbyfloat", 3, KeySpec::First, floats::incrbyfloat),
    data("increx", -2, KeySpec::First, increx::increx),
    other("info", -1, CommandHandler::Local(LocalCommand::Info)),
    other(
        "keys",
        2,
        CommandHandler::Standalone(StandaloneCommand::Keys),
    ),
    sibling("kv.del", -2, SiblingCommand::Delete),
    sibling("kv.get", -2, SiblingCommand::Get),
    sibling("kv.put", -3, SiblingCommand::Put),
    other(
        "kv.query",
        -2,
        CommandHandler::Standalone(StandaloneCommand::Query),
    ),
    members("lindex", 3),
    data("linsert", 5, KeySpec::First, list_search::linsert),
    members("llen", 2),
    data("lmove", 5, KeySpec::FirstTwo, lists::lmove),
    data("lmpop", -4, KeySpec::Counted, multi_pop::lmpop),
    members("lpop", -2),
    data("lpos", -3, KeySpec::First, list_search::lpos),
    members("lpush", -3),
    members("lpushx", -3),
    members("lrange", 4),
    members("lrem", 4),
    members("lset", 4),
    members("ltrim", 4),
    data("mget", -2, KeySpec::All, strings::mget),
    data("mset", -3, KeySpec::Pairs, strings::mset),
    data("msetnx", -3, KeySpec::Pairs, strings::msetnx),
    other("multi", 1, CommandHandler::Multi(MultiCommand::Multi)),
    data("persist", 2, KeySpec::First, expiry::persist),
    data("pexpire", -3, KeySpec::First, expiry::pexpire),
    data("pexpireat", -3, KeySpec::First, expiry::pexpireat),
    data("pexpiretime", 2, KeySpec::First, expiry::pexpiretime),
    other("ping", -1, CommandHandler::Local(LocalCommand::Ping)),
    data("psetex", 4, KeySpec::First, set::set),
    other(
        "psubscribe",
        -2,
        CommandHandler::Subscribe(SubscribeCommand::Add, TopicKind::Pattern),
    ),
    data("pttl", 2, KeySpec::First, expiry::pttl),
    data("publish", 3, KeySpec::None, |view, words| {
        view.publish(words.at(1), words.at(2))
    }),
    other("pubsub", -2, CommandHandler::Local(LocalCommand::Pubsub)),
    other(
        "punsubscribe",
        -1,
        CommandHandler::Subscribe(SubscribeCommand::Remove, TopicKind::Pattern),
    ),
    other(
        "quit",
        -1,
        CommandHandler::Standalone(StandaloneCommand::Quit),
    ),
    data("rename", 3, KeySpec::FirstTwo, keys::rename),
    data("renamenx", 3, KeySpec::FirstTwo, keys::renamenx),
    other(
        "reset",
        1,
        CommandHandler::Standalone(StandaloneCommand::Reset),
    ),
    members("rpop", -2),
    data("rpoplpush", 3, KeySpec::FirstTwo, lists::lmove),
    members("rpush", -3),
    members("rpushx", -3),
    members("sadd", -3),
    other(
        "scan",
        -2,
        CommandHandler::Standalone(StandaloneCommand::Scan),
    ),
    members("scard", 2),
    other("script", -2, CommandHandler::Script(ScriptCommand::Manage)),
    data("sdiff", -2, KeySpec::All, sets::combine),
    data("sdiffstore", -3, KeySpec::All, sets::combine),
    other(
        "select",
        2,
        CommandHandler::Standalone(StandaloneCommand::Select),
    ),
    data("set", -3, KeySpec::First, set::set),
    data("setex", 4, KeySpec::First, set::set),
    data("setnx", 3, KeySpec::First, set::setnx),
    data("setrange", 4, KeySpec::First, strings::setrange),
    data("sinter", -2, KeySpec::All, sets::combine),
    data("sinterstore", -3, KeySpec::All, sets::combine),
    members("sismember", 3),
    other("slowlog", -2, CommandHandler::Local(LocalCommand::Slowlog)),
    members("smembers", 2),
    members("smismember", -3),
    data("smove", 4, KeySpec::FirstTwo, sets::smove),
    members("spop", -2),
    members("srandmember", -2),
    members("srem", -3),
    data("sscan", -3, KeySpec::First, sets::scan),
    data("strlen", 2, KeySpec::First, strings::strlen),
    other(
        "subscribe",
        -2,
        CommandHandler::Subscribe(SubscribeCommand::Add, TopicKind::Channel),
    ),
    data("substr", 4, KeySpec::First, strings::getrange),
    data("sunion", -2, KeySpec::All, sets::combine),
    data("sunionstore", -3, KeySpec::All, sets::combine),
    other("time", 1, CommandHandler::Local(LocalCommand::Time)),
    data("touch", -2, KeySpec::All, keys::exists),
    data("ttl", 2, KeySpec::First, expiry::ttl),
    data("type", 2, KeySpec::First, keys::key_type),
    data("unlink", -2, KeySpec::All, keys::del),
    other(
        "unsubscribe",
        -1,
        CommandHandler::Subscribe(SubscribeCommand::Remove, TopicKind::Channel),
    ),
    other("unwatch", 1, CommandHandler::Multi(MultiCommand::Unwatch)),
    other(
        "wait",
        3,
        CommandHandler::Standalone(StandaloneCommand::Wait),
    ),
    other("watch", -2, CommandHandler::Multi(MultiCommand::Watch)),
    members("zadd", -4),
    members("zcard", 2),
    members("zcount", 4),
    members("zincrby", 4),
    data(
        "zinterstore",
        -4,
        KeySpec::FirstAndCounted,
        score_aggregation::store,
    ),
    members("zlexcount", 4),
    data("zmpop", -4, KeySpec::Counted, multi_pop::zmpop),
    members("zmscore", -3),
    members("zpopmax", -2),
    members("zpopmin", -2),
    members("zrandmember", -2),
    members("zrange", -4),
    members("zrangebylex", -4),
    members("zrangebyscore", -4),
    members("zrank", -3),
    members("zrem", -3),
    members("zremrangebylex", 4),
    members("zremrangebyrank", 4),
    members("zremrangebyscore", 4),
    members("zrevrange", -4),
    members("zrevrangebylex", -4),
    members("zrevrangebyscore", -4),
    members("zrevrank", -3),
    data("zscan", -3, KeySpec::First, sets::scan),
    members("zscore", 3),
    data(
        "zunionstore",
        -4,
        KeySpec::FirstAndCounted,
        score_aggregation::store,
    ),
];

/// The commands that never modify data: those that read keys, sorted by name, then `ping` and
/// `time`.
const READ_ONLY: [&str; 52] = [
    "exists",
    "expiretime",
    "get",
    "getrange",
    "hexists",
    "hget",
    "hgetall",
    "hkeys",
    "hlen",
    "hmget",
    "hrandfield",
    "hscan",
    "hstrlen",
    "hvals",
    "lindex",
    "llen",
    "lpos",
    "lrange",
    "mget",
    "pexpiretime",
    "pttl",
    "scard",
    "sdiff",
    "sinter",
    "sismember",
    "smembers",
    "smismember",
    "srandmember",
    "sscan",
    "strlen",
    "substr",
    "sunion",
    "touch",
    "ttl",
    "type",
    "zcard",
    "zcount",
    "zlexcount",
    "zmscore",
    "zrandmember",
    "zrange",
    "zrangebylex",
    "zrangebyscore",
    "zrank",
    "zrevrange",
    "zrevrangebylex",
    "zrevrangebyscore",
    "zrevrank",
    "zscan",
    "zscore",
    "ping",
    "time",
];

/// Returns whether the command `name` never modifies data. The name is case-insensitive.
pub(super) fn is_read_only(name: &[u8]) -> bool {
    let mut names = READ_ONLY.iter();
    names.any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// The maximum length of a command name.
const NAME_BYTES_MAX: usize = 16;

/// Returns the table entry of the command `name`. The name is case-insensitive.
pub(super) fn lookup(name: &[u8]) -> Option<&'static CommandSpec> {
    let mut lower = [0; NAME_BYTES_MAX];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    let found = ALL.binary_search_by(|spec| spec.name.as_bytes().cmp(lower));
    found.ok().and_then(|index| ALL.get(index))
}

impl CommandSpec {
    pub(super) fn accepts_arg_count(&self, count: usize) -> bool {
        let count = count.saturating_as::<i64>();
        if self.arity < 0 {
            count >= -self.arity
        } else {
            count == self.arity
        }
    }
}
