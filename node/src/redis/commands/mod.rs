//! The command table (the name, arity, key positions and handler of each command), and the
//! implementations of the data commands.
//!
//! This module never calls the store; `transactions` does that. A data command is a function of the
//! values of its keys. The same code therefore runs a single command and a transaction of many, and
//! its tests need no store.

mod expiry;
mod hashes;
mod keys;
mod numbers;
mod set;
mod strings;
#[cfg(test)]
mod tests;
mod words;

use super::reply::Reply;
use super::view::View;
use crate::channels::Topic;

pub(super) use hashes::pairs;
pub(super) use set::{Condition, Setting};
pub(super) use words::{Keys, Words};

/// The implementation of a data command, which reads and changes its keys through the overlay.
pub(super) type Run = fn(&mut View, Words<'_>) -> Result<Reply, Reply>;

/// Specifies which part of the front end executes a command.
#[derive(Clone, Copy)]
pub(super) enum Does {
    /// A data command, whose outcome depends on the values of its keys: its key positions and its
    /// implementation.
    Data(Keys, Run),
    Tells(Tells),
    Gathers(Gathers),
    Scripts(Scripts),
    Listens(Listens, Topic),
    Alone(Alone),
}

/// Whether a pub/sub command adds or removes subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listens {
    Begin,
    End,
}

/// A command that runs or manages scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scripts {
    /// `EVAL` or one of its variants. `is_named` is true if the client sends the script's name (its
    /// SHA-1) instead of its source.
    Run {
        is_named: bool,
        may_write: bool,
    },
    Keep,
}

impl Scripts {
    const EVAL: Self = Self::Run {
        is_named: false,
        may_write: true,
    };
    const EVAL_RO: Self = Self::Run {
        is_named: false,
        may_write: false,
    };
    const EVALSHA: Self = Self::Run {
        is_named: true,
        may_write: true,
    };
    const EVALSHA_RO: Self = Self::Run {
        is_named: true,
        may_write: false,
    };
}

/// A command that does not access the store. It is allowed inside `MULTI`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tells {
    Client,
    Command,
    Config,
    Echo,
    Info,
    Ping,
    Pubsub,
    Time,
}

/// A command that controls a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gathers {
    Discard,
    Exec,
    Multi,
    Unwatch,
    Watch,
}

/// A command that cannot be part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alone {
    Auth,
    Dbsize,
    Flushall,
    Flushdb,
    Hello,
    Keys,
    Quit,
    Reset,
    Scan,
    Select,
    Wait,
}

impl Alone {
    /// Returns whether the command discards all session state, including a queued transaction. Such
    /// a command runs immediately even inside `MULTI`.
    pub(super) const fn ends_all(self) -> bool {
        matches!(self, Self::Quit | Self::Reset)
    }
}

/// An entry in the command table.
#[derive(Clone, Copy)]
pub(super) struct Spec {
    pub(super) name: &'static str,
    /// The number of arguments, including the command name. A negative number `-n` means at least
    /// `n`.
    pub(super) arity: i64,
    pub(super) does: Does,
}

const fn data(name: &'static str, arity: i64, keys: Keys, run: Run) -> Spec {
    Spec {
        name,
        arity,
        does: Does::Data(keys, run),
    }
}

const fn other(name: &'static str, arity: i64, does: Does) -> Spec {
    Spec { name, arity, does }
}

/// All supported commands, sorted by name.
pub(super) static ALL: &[Spec] = &[
    data("append", 3, Keys::First, strings::append),
    other("auth", -2, Does::Alone(Alone::Auth)),
    other("client", -2, Does::Tells(Tells::Client)),
    other("command", -1, Does::Tells(Tells::Command)),
    other("config", -2, Does::Tells(Tells::Config)),
    data("copy", -3, Keys::FirstTwo, keys::copy),
    other("dbsize", 1, Does::Alone(Alone::Dbsize)),
    data("decr", 2, Keys::First, numbers::decr),
    data("decrby", 3, Keys::First, numbers::decrby),
    data("del", -2, Keys::All, keys::del),
    data("delex", -2, Keys::First, keys::delex),
    other("discard", 1, Does::Gathers(Gathers::Discard)),
    other("echo", 2, Does::Tells(Tells::Echo)),
    other("eval", -3, Does::Scripts(Scripts::EVAL)),
    other("eval_ro", -3, Does::Scripts(Scripts::EVAL_RO)),
    other("evalsha", -3, Does::Scripts(Scripts::EVALSHA)),
    other("evalsha_ro", -3, Does::Scripts(Scripts::EVALSHA_RO)),
    other("exec", 1, Does::Gathers(Gathers::Exec)),
    data("exists", -2, Keys::All, keys::exists),
    data("expire", -3, Keys::First, expiry::expire),
    data("expireat", -3, Keys::First, expiry::expireat),
    data("expiretime", 2, Keys::First, expiry::expiretime),
    other("flushall", -1, Does::Alone(Alone::Flushall)),
    other("flushdb", -1, Does::Alone(Alone::Flushdb)),
    data("get", 2, Keys::First, strings::get),
    data("getdel", 2, Keys::First, strings::getdel),
    data("getex", -2, Keys::First, strings::getex),
    data("getrange", 4, Keys::First, strings::getrange),
    data("getset", 3, Keys::First, strings::getset),
    data("hdel", -3, Keys::First, hashes::hdel),
    other("hello", -1, Does::Alone(Alone::Hello)),
    data("hexists", 3, Keys::First, hashes::hexists),
    data("hget", 3, Keys::First, hashes::hget),
    data("hgetall", 2, Keys::First, hashes::hgetall),
    data("hincrby", 4, Keys::First, hashes::hincrby),
    data("hkeys", 2, Keys::First, hashes::hkeys),
    data("hlen", 2, Keys::First, hashes::hlen),
    data("hmget", -3, Keys::First, hashes::hmget),
    data("hmset", -4, Keys::First, hashes::hmset),
    data("hscan", -3, Keys::First, hashes::hscan),
    data("hset", -4, Keys::First, hashes::hset),
    data("hsetnx", 4, Keys::First, hashes::hsetnx),
    data("hstrlen", 3, Keys::First, hashes::hstrlen),
    data("hvals", 2, Keys::First, hashes::hvals),
    data("incr", 2, Keys::First, numbers::incr),
    data("incrby", 3, Keys::First, numbers::incrby),
    other("info", -1, Does::Tells(Tells::Info)),
    other("keys", 2, Does::Alone(Alone::Keys)),
    data("mget", -2, Keys::All, strings::mget),
    data("mset", -3, Keys::Pairs, strings::mset),
    data("msetnx", -3, Keys::Pairs, strings::msetnx),
    other("multi", 1, Does::Gathers(Gathers::Multi)),
    data("persist", 2, Keys::First, expiry::persist),
    data("pexpire", -3, Keys::First, expiry::pexpire),
    data("pexpireat", -3, Keys::First, expiry::pexpireat),
    data("pexpiretime", 2, Keys::First, expiry::pexpiretime),
    other("ping", -1, Does::Tells(Tells::Ping)),
    data("psetex", 4, Keys::First, set::set),
    other(
        "psubscribe",
        -2,
        Does::Listens(Listens::Begin, Topic::Pattern),
    ),
    data("pttl", 2, Keys::First, expiry::pttl),
    data("publish", 3, Keys::None, |view, words| {
        view.publish(words.at(1), words.at(2))
    }),
    other("pubsub", -2, Does::Tells(Tells::Pubsub)),
    other(
        "punsubscribe",
        -1,
        Does::Listens(Listens::End, Topic::Pattern),
    ),
    other("quit", -1, Does::Alone(Alone::Quit)),
    data("rename", 3, Keys::FirstTwo, keys::rename),
    data("renamenx", 3, Keys::FirstTwo, keys::renamenx),
    other("reset", 1, Does::Alone(Alone::Reset)),
    other("scan", -2, Does::Alone(Alone::Scan)),
    other("script", -2, Does::Scripts(Scripts::Keep)),
    other("select", 2, Does::Alone(Alone::Select)),
    data("set", -3, Keys::First, set::set),
    data("setex", 4, Keys::First, set::set),
    data("setnx", 3, Keys::First, set::setnx),
    data("setrange", 4, Keys::First, strings::setrange),
    data("strlen", 2, Keys::First, strings::strlen),
    other(
        "subscribe",
        -2,
        Does::Listens(Listens::Begin, Topic::Channel),
    ),
    data("substr", 4, Keys::First, strings::getrange),
    other("time", 1, Does::Tells(Tells::Time)),
    data("touch", -2, Keys::All, keys::exists),
    data("ttl", 2, Keys::First, expiry::ttl),
    data("type", 2, Keys::First, keys::kind),
    data("unlink", -2, Keys::All, keys::del),
    other(
        "unsubscribe",
        -1,
        Does::Listens(Listens::End, Topic::Channel),
    ),
    other("unwatch", 1, Does::Gathers(Gathers::Unwatch)),
    other("wait", 3, Does::Alone(Alone::Wait)),
    other("watch", -2, Does::Gathers(Gathers::Watch)),
];

/// The commands that never modify data: the data commands sorted by name, then `ping` and `time`.
const READ_ONLY: [&str; 23] = [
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
    "hscan",
    "hstrlen",
    "hvals",
    "mget",
    "pexpiretime",
    "pttl",
    "strlen",
    "substr",
    "touch",
    "ttl",
    "type",
    "ping",
    "time",
];

/// Returns whether the command `name` never modifies data. The name is case-insensitive.
pub(super) fn reads_only(name: &[u8]) -> bool {
    let mut names = READ_ONLY.iter();
    names.any(|one| name.eq_ignore_ascii_case(one.as_bytes()))
}

/// The maximum length of a command name.
const NAME_BYTES_MAX: usize = 16;

/// Returns the table entry of the command `name`. The name is case-insensitive.
pub(super) fn named(name: &[u8]) -> Option<&'static Spec> {
    let mut lower = [0; NAME_BYTES_MAX];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    let found = ALL.binary_search_by(|spec| spec.name.as_bytes().cmp(lower));
    found.ok().and_then(|at| ALL.get(at))
}

impl Spec {
    pub(super) fn takes(&self, words: usize) -> bool {
        let words = i64::try_from(words).unwrap_or(i64::MAX);
        if self.arity < 0 {
            words >= -self.arity
        } else {
            words == self.arity
        }
    }
}
