//! Commands that set, remove or return the TTL of a key.

use bytes::Bytes;

use super::words::Words;
use crate::redis::arguments::{Unit, is};
use crate::redis::refusals;
use crate::redis::reply::Reply;
use crate::redis::view::View;

pub(super) fn expire(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    limit(view, words, Unit::SECONDS, "expire")
}

pub(super) fn pexpire(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    limit(view, words, Unit::MILLISECONDS, "pexpire")
}

pub(super) fn expireat(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    limit(view, words, Unit::SECONDS_SINCE_1970, "expireat")
}

pub(super) fn pexpireat(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    limit(view, words, Unit::MILLISECONDS_SINCE_1970, "pexpireat")
}

pub(super) fn persist(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let found = view.metadata(words.key())?;
    let timed = found.filter(|found| found.expires_at_ms.is_some());
    let changes = timed.is_some();
    if let Some(found) = timed {
        view.expire(words.key(), found, None);
    }
    Ok(Reply::flag(changes))
}

/// A condition under which `EXPIRE` changes the TTL: the option `NX`, `XX`, `GT` or `LT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum When {
    Untimed,
    Timed,
    Longer,
    Shorter,
}

impl When {
    /// Parses the options of an `EXPIRE` command. The TTL is changed only if all returned
    /// conditions hold.
    fn read(options: &[Bytes]) -> Result<Vec<Self>, Reply> {
        let all = [
            ("NX", Self::Untimed),
            ("XX", Self::Timed),
            ("GT", Self::Longer),
            ("LT", Self::Shorter),
        ];
        let named = |option: &Bytes| {
            let found = all.iter().find(|(name, _)| is(option, name));
            let option = option.escape_ascii();
            let unknown = || Reply::error(format!("ERR Unsupported option {option}"));
            found.map(|(_, when)| *when).ok_or_else(unknown)
        };
        let whens: Vec<Self> = options.iter().map(named).collect::<Result<_, _>>()?;
        let has = |when| whens.contains(&when);
        if has(Self::Untimed) && whens.iter().any(|when| *when != Self::Untimed) {
            let message = "ERR NX and XX, GT or LT options at the same time are not compatible";
            return Err(Reply::error(message));
        }
        if has(Self::Longer) && has(Self::Shorter) {
            let message = "ERR GT and LT options at the same time are not compatible";
            return Err(Reply::error(message));
        }
        Ok(whens)
    }

    /// Returns whether the condition allows changing the expiry time from `expires_at_ms` (`None`
    /// if the key has no TTL) to `at_ms`.
    fn holds(self, expires_at_ms: Option<u64>, at_ms: u64) -> bool {
        let now = expires_at_ms.unwrap_or(u64::MAX);
        match self {
            Self::Untimed => expires_at_ms.is_none(),
            Self::Timed => expires_at_ms.is_some(),
            Self::Longer => at_ms > now,
            Self::Shorter => at_ms < now,
        }
    }
}

fn limit(view: &mut View, words: Words<'_>, unit: Unit, command: &str) -> Result<Reply, Reply> {
    let whens = When::read(words.from(3))?;
    let at_ms = unit.at_ms(words.at(2), view.now_ms)?;
    let at_ms = at_ms.ok_or_else(|| refusals::expire_time(command))?;
    // A time before the Unix epoch is in the past, so it has the same effect as the epoch itself.
    let at_ms = u64::try_from(at_ms).unwrap_or(0);
    let found = match view.unseen(words.key()).filter(|_| whens.is_empty()) {
        Some(found) => Some(found),
        None => view.metadata(words.key())?,
    };
    let holds = |expires_at_ms| whens.iter().all(|when| when.holds(expires_at_ms, at_ms));
    let found = found.filter(|found| holds(found.expires_at_ms));
    let changes = found.is_some();
    if let Some(found) = found {
        view.expire(words.key(), found, Some(at_ms));
    }
    Ok(Reply::flag(changes))
}

/// The replies to `TTL` for a key that does not exist, and for a key without a TTL.
const ABSENT: i64 = -2;
const LASTING: i64 = -1;

fn time(view: &mut View, words: Words<'_>, from_ms: u64, ms: u64) -> Result<Reply, Reply> {
    let Some(found) = view.metadata(words.key())? else {
        return Ok(Reply::Number(ABSENT));
    };
    let number = found.expires_at_ms.map_or(LASTING, |at_ms| {
        let rounded = (at_ms.saturating_sub(from_ms) + ms / 2) / ms;
        i64::try_from(rounded).unwrap_or(i64::MAX)
    });
    Ok(Reply::Number(number))
}

pub(super) fn ttl(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    time(view, words, view.now_ms, 1000)
}

pub(super) fn pttl(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    time(view, words, view.now_ms, 1)
}

pub(super) fn expiretime(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    time(view, words, 0, 1000)
}

pub(super) fn pexpiretime(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    time(view, words, 0, 1)
}
