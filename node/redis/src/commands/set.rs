//! `SET` and its variants, which write a string with an optional condition and TTL.

use bytes::Bytes;

use super::args::CommandArgs;
use crate::overlay::{RedisValue, TxnOverlay};
use crate::protocol::arguments::{ExpiryUnit, is_keyword};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The condition under which `SET` writes its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SetCondition {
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
pub(crate) struct SetOptions {
    pub(crate) condition: SetCondition,
    /// The expiry time, which may be in the past.
    pub(crate) expires_at_ms: Option<u64>,
    pub(crate) keeps_ttl: bool,
    /// Whether the reply is the previous value (the `GET` option).
    pub(crate) returns_old: bool,
}

impl SetOptions {
    const DEFAULT: Self = Self {
        condition: SetCondition::Always,
        expires_at_ms: None,
        keeps_ttl: false,
        returns_old: false,
    };

    /// Parses `SET`, `SETNX`, `SETEX` or `PSETEX`, and returns the options and the value. The value
    /// follows the key in `SET`, and is the last argument of the other commands.
    pub(crate) fn parse(args: CommandArgs<'_>, now_ms: u64) -> Result<(Self, &Bytes), Reply> {
        let name = args.at(0);
        let with_ttl = |unit, command| {
            let at_ms = parse_expiry(unit, args.at(2), command, now_ms)?;
            let parsed = Self {
                expires_at_ms: Some(at_ms),
                ..Self::DEFAULT
            };
            Ok((parsed, args.at(3)))
        };
        if is_keyword(name, "setex") {
            return with_ttl(ExpiryUnit::SECONDS, "setex");
        }
        if is_keyword(name, "psetex") {
            return with_ttl(ExpiryUnit::MILLISECONDS, "psetex");
        }
        if is_keyword(name, "setnx") {
            let parsed = Self {
                condition: SetCondition::IfAbsent,
                ..Self::DEFAULT
            };
            return Ok((parsed, args.at(2)));
        }
        Ok((Self::parse_options(args.tail(3), now_ms)?, args.at(2)))
    }

    fn parse_options(options: &[Bytes], now_ms: u64) -> Result<Self, Reply> {
        let mut parsed = Self::DEFAULT;
        let mut expiry = None;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            if is_keyword(option, "GET") {
                parsed.returns_old = true;
            } else if is_keyword(option, "KEEPTTL") {
                parsed.keeps_ttl = true;
            } else if let Some(unit) = ExpiryUnit::from_option(option) {
                let conflicts = expiry.is_some_and(|(previous, _)| previous != unit);
                let argument = options.next().filter(|_| !conflicts);
                expiry = Some((unit, argument.ok_or_else(errors::syntax)?));
            } else {
                let condition = parse_condition(option, &mut options).ok_or_else(errors::syntax)?;
                let conflicts =
                    parsed.condition != SetCondition::Always && parsed.condition != condition;
                if conflicts {
                    return Err(errors::syntax());
                }
                parsed.condition = condition;
            }
        }
        if let Some((unit, argument)) = expiry {
            if parsed.keeps_ttl {
                return Err(errors::syntax());
            }
            parsed.expires_at_ms = Some(parse_expiry(unit, argument, "set", now_ms)?);
        }
        Ok(parsed)
    }

    fn is_condition_met(&self, found: Option<&RedisValue>) -> bool {
        let is_value = |value: &Bytes| found.is_some_and(|found| found.bytes == *value);
        match &self.condition {
            SetCondition::Always => true,
            SetCondition::IfAbsent => found.is_none(),
            SetCondition::IfPresent => found.is_some(),
            SetCondition::IfEqual(value) => is_value(value),
            SetCondition::IfNotEqual(value) => !is_value(value),
        }
    }
}

/// Parses a condition option. For `IFEQ` and `IFNE`, takes the value to compare from `rest`.
pub(super) fn parse_condition<'a>(
    option: &Bytes,
    rest: &mut impl Iterator<Item = &'a Bytes>,
) -> Option<SetCondition> {
    if is_keyword(option, "NX") {
        Some(SetCondition::IfAbsent)
    } else if is_keyword(option, "XX") {
        Some(SetCondition::IfPresent)
    } else if is_keyword(option, "IFEQ") {
        rest.next().cloned().map(SetCondition::IfEqual)
    } else if is_keyword(option, "IFNE") {
        rest.next().cloned().map(SetCondition::IfNotEqual)
    } else {
        None
    }
}

/// Parses the expiry argument of `SET` or `GETEX`, which must be positive. Returns a Unix time in
/// milliseconds, which may be in the past.
pub(super) fn parse_expiry(
    unit: ExpiryUnit,
    argument: &[u8],
    command: &str,
    now_ms: u64,
) -> Result<u64, Reply> {
    let invalid = || errors::invalid_expire_time(command);
    if crate::protocol::arguments::parse_integer(argument)? <= 0 {
        return Err(invalid());
    }
    let at_ms = unit.to_unix_ms(argument, now_ms)?;
    let at_ms = at_ms.and_then(|at_ms| u64::try_from(at_ms).ok());
    at_ms.ok_or_else(invalid)
}

pub(super) fn set(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let (parsed, value) = SetOptions::parse(args, overlay.now_ms)?;
    let key = args.key();
    let needs_read =
        parsed.condition != SetCondition::Always || parsed.returns_old || parsed.keeps_ttl;
    if !needs_read {
        overlay.put(key, value.clone(), parsed.expires_at_ms);
        return Ok(Reply::OK);
    }
    let compares = matches!(
        parsed.condition,
        SetCondition::IfEqual(_) | SetCondition::IfNotEqual(_)
    );
    let found = if parsed.returns_old || compares {
        overlay.string_value(key)?
    } else {
        overlay.metadata(key)?
    };
    let is_met = parsed.is_condition_met(found.as_ref());
    let (previous, expires_at_ms) = match found {
        Some(found) => (Reply::Bulk(found.bytes), found.expires_at_ms),
        None => (Reply::Null, None),
    };
    if is_met {
        let kept = expires_at_ms.filter(|_| parsed.keeps_ttl);
        overlay.put(key, value.clone(), parsed.expires_at_ms.or(kept));
    }
    Ok(match (parsed.returns_old, is_met) {
        (true, _) => previous,
        (false, true) => Reply::OK,
        (false, false) => Reply::Null,
    })
}

pub(super) fn setnx(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    set(overlay, args).map(|reply| Reply::flag(reply == Reply::OK))
}
