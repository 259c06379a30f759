//! `SET` and its variants, which write a string with an optional condition and TTL.

use bytes::Bytes;

use super::words::Words;
use crate::redis::arguments::{Unit, is};
use crate::redis::refusals;
use crate::redis::reply::Reply;
use crate::redis::view::{Value, View};

/// The condition under which `SET` writes its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) enum Condition {
    Always,
    IfAbsent,
    IfPresent,
    /// The key's current value equals this value.
    IfEqual(Bytes),
    /// The key's current value differs from this value, or the key does not exist.
    IfNotEqual(Bytes),
}

/// The parsed options of a `SET` command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::redis) struct Setting {
    pub(in crate::redis) condition: Condition,
    /// The expiry time, which may be in the past.
    pub(in crate::redis) expires_at_ms: Option<u64>,
    pub(in crate::redis) keeps_time: bool,
    /// Whether the reply is the previous value (the `GET` option).
    pub(in crate::redis) tells: bool,
}

impl Setting {
    const PLAIN: Self = Self {
        condition: Condition::Always,
        expires_at_ms: None,
        keeps_time: false,
        tells: false,
    };

    /// Parses `SET`, `SETNX`, `SETEX` or `PSETEX`, and returns the options and the value. The value
    /// follows the key in `SET`, and is the last argument of the other commands.
    pub(in crate::redis) fn read(words: Words<'_>, now_ms: u64) -> Result<(Self, &Bytes), Reply> {
        let name = words.at(0);
        let timed = |unit, command| {
            let at_ms = time(unit, words.at(2), command, now_ms)?;
            let setting = Self {
                expires_at_ms: Some(at_ms),
                ..Self::PLAIN
            };
            Ok((setting, words.at(3)))
        };
        if is(name, "setex") {
            return timed(Unit::SECONDS, "setex");
        }
        if is(name, "psetex") {
            return timed(Unit::MILLISECONDS, "psetex");
        }
        if is(name, "setnx") {
            let setting = Self {
                condition: Condition::IfAbsent,
                ..Self::PLAIN
            };
            return Ok((setting, words.at(2)));
        }
        Ok((Self::options(words.from(3), now_ms)?, words.at(2)))
    }

    fn options(options: &[Bytes], now_ms: u64) -> Result<Self, Reply> {
        let mut setting = Self::PLAIN;
        let mut timed = None;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            if is(option, "GET") {
                setting.tells = true;
            } else if is(option, "KEEPTTL") {
                setting.keeps_time = true;
            } else if let Some(unit) = Unit::named(option) {
                let is_other = timed.is_some_and(|(before, _)| before != unit);
                let given = options.next().filter(|_| !is_other);
                timed = Some((unit, given.ok_or_else(refusals::syntax)?));
            } else {
                let condition = condition(option, &mut options).ok_or_else(refusals::syntax)?;
                let is_other =
                    setting.condition != Condition::Always && setting.condition != condition;
                if is_other {
                    return Err(refusals::syntax());
                }
                setting.condition = condition;
            }
        }
        if let Some((unit, given)) = timed {
            if setting.keeps_time {
                return Err(refusals::syntax());
            }
            setting.expires_at_ms = Some(time(unit, given, "set", now_ms)?);
        }
        Ok(setting)
    }

    fn holds(&self, found: Option<&Value>) -> bool {
        let is_value = |value: &Bytes| found.is_some_and(|found| found.bytes == *value);
        match &self.condition {
            Condition::Always => true,
            Condition::IfAbsent => found.is_none(),
            Condition::IfPresent => found.is_some(),
            Condition::IfEqual(value) => is_value(value),
            Condition::IfNotEqual(value) => !is_value(value),
        }
    }
}

/// Parses a condition option. For `IFEQ` and `IFNE`, takes the value to compare from `rest`.
pub(super) fn condition<'a>(
    option: &Bytes,
    rest: &mut impl Iterator<Item = &'a Bytes>,
) -> Option<Condition> {
    if is(option, "NX") {
        Some(Condition::IfAbsent)
    } else if is(option, "XX") {
        Some(Condition::IfPresent)
    } else if is(option, "IFEQ") {
        rest.next().cloned().map(Condition::IfEqual)
    } else if is(option, "IFNE") {
        rest.next().cloned().map(Condition::IfNotEqual)
    } else {
        None
    }
}

/// Parses the expiry argument of `SET` or `GETEX`, which must be positive. Returns a Unix time in
/// milliseconds, which may be in the past.
pub(super) fn time(unit: Unit, argument: &[u8], command: &str, now_ms: u64) -> Result<u64, Reply> {
    let refused = || refusals::expire_time(command);
    if crate::redis::arguments::number(argument)? <= 0 {
        return Err(refused());
    }
    let at_ms = unit.at_ms(argument, now_ms)?;
    let at_ms = at_ms.and_then(|at_ms| u64::try_from(at_ms).ok());
    at_ms.ok_or_else(refused)
}

pub(super) fn set(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    let (setting, value) = Setting::read(words, view.now_ms)?;
    let key = words.key();
    let looks = setting.condition != Condition::Always || setting.tells || setting.keeps_time;
    if !looks {
        view.put(key, value.clone(), setting.expires_at_ms);
        return Ok(Reply::OK);
    }
    let compares = matches!(
        setting.condition,
        Condition::IfEqual(_) | Condition::IfNotEqual(_)
    );
    let found = if setting.tells || compares {
        view.value(key)?
    } else {
        view.metadata(key)?
    };
    let holds = setting.holds(found.as_ref());
    let (before, expires_at_ms) = match found {
        Some(found) => (Reply::Bulk(found.bytes), found.expires_at_ms),
        None => (Reply::Nothing, None),
    };
    if holds {
        let kept = expires_at_ms.filter(|_| setting.keeps_time);
        view.put(key, value.clone(), setting.expires_at_ms.or(kept));
    }
    Ok(match (setting.tells, holds) {
        (true, _) => before,
        (false, true) => Reply::OK,
        (false, false) => Reply::Nothing,
    })
}

pub(super) fn setnx(view: &mut View, words: Words<'_>) -> Result<Reply, Reply> {
    set(view, words).map(|reply| Reply::flag(reply == Reply::OK))
}
