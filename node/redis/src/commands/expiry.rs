//! Commands that set, remove or return the TTL of a key.

use az::SaturatingAs;
use bytes::Bytes;

use super::args::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::arguments::{ExpiryUnit, is_keyword};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

pub(super) fn expire(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    set_expiry(overlay, args, ExpiryUnit::SECONDS, "expire")
}

pub(super) fn pexpire(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    set_expiry(overlay, args, ExpiryUnit::MILLISECONDS, "pexpire")
}

pub(super) fn expireat(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    set_expiry(overlay, args, ExpiryUnit::UNIX_SECONDS, "expireat")
}

pub(super) fn pexpireat(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    set_expiry(overlay, args, ExpiryUnit::UNIX_MILLISECONDS, "pexpireat")
}

pub(super) fn persist(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let found = overlay.metadata(args.key())?;
    let expiring = found.filter(|found| found.expires_at_ms.is_some());
    let is_changed = expiring.is_some();
    if let Some(found) = expiring {
        overlay.expire(args.key(), found, None);
    }
    Ok(Reply::flag(is_changed))
}

/// A condition under which `EXPIRE` changes the TTL: the option `NX`, `XX`, `GT` or `LT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpireCondition {
    NoTtl,
    HasTtl,
    Longer,
    Shorter,
}

impl ExpireCondition {
    /// Parses the options of an `EXPIRE` command. The TTL is changed only if all returned
    /// conditions hold.
    fn parse_all(options: &[Bytes]) -> Result<Vec<Self>, Reply> {
        let all = [
            ("NX", Self::NoTtl),
            ("XX", Self::HasTtl),
            ("GT", Self::Longer),
            ("LT", Self::Shorter),
        ];
        let parse = |option: &Bytes| {
            let found = all.iter().find(|(name, _)| is_keyword(option, name));
            let option = option.escape_ascii();
            let unknown = || Reply::error(format!("ERR Unsupported option {option}"));
            found.map(|(_, condition)| *condition).ok_or_else(unknown)
        };
        let conditions: Vec<Self> = options.iter().map(parse).collect::<Result<_, _>>()?;
        let has = |condition| conditions.contains(&condition);
        if has(Self::NoTtl) && conditions.iter().any(|condition| *condition != Self::NoTtl) {
            let message = "ERR NX and XX, GT or LT options at the same time are not compatible";
            return Err(Reply::error(message));
        }
        if has(Self::Longer) && has(Self::Shorter) {
            let message = "ERR GT and LT options at the same time are not compatible";
            return Err(Reply::error(message));
        }
        Ok(conditions)
    }

    /// Returns whether the condition allows changing the expiry time from `expires_at_ms` (`None`
    /// if the key has no TTL) to `at_ms`.
    fn is_met(self, expires_at_ms: Option<u64>, at_ms: u64) -> bool {
        let current_ms = expires_at_ms.unwrap_or(u64::MAX);
        match self {
            Self::NoTtl => expires_at_ms.is_none(),
            Self::HasTtl => expires_at_ms.is_some(),
            Self::Longer => at_ms > current_ms,
            Self::Shorter => at_ms < current_ms,
        }
    }
}

fn set_expiry(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
    unit: ExpiryUnit,
    command: &str,
) -> Result<Reply, Reply> {
    let conditions = ExpireCondition::parse_all(args.tail(3))?;
    let at_ms = unit.to_unix_ms(args.at(2), overlay.now_ms)?;
    let at_ms = at_ms.ok_or_else(|| errors::invalid_expire_time(command))?;
    // A time before the Unix epoch is in the past, so it has the same effect as the epoch itself.
    let at_ms = u64::try_from(at_ms).unwrap_or(0);
    let found = match overlay
        .blind_value(args.key())
        .or_else(|| overlay.extended_collection(args.key()))
        .filter(|_| conditions.is_empty())
    {
        Some(found) => Some(found),
        None => overlay.metadata(args.key())?,
    };
    let are_met = |expires_at_ms| {
        conditions
            .iter()
            .all(|condition| condition.is_met(expires_at_ms, at_ms))
    };
    let found = found.filter(|found| are_met(found.expires_at_ms));
    let is_changed = found.is_some();
    if let Some(found) = found {
        overlay.expire(args.key(), found, Some(at_ms));
    }
    Ok(Reply::flag(is_changed))
}

/// The replies to `TTL` for a key that does not exist, and for a key without a TTL.
const KEY_MISSING: i64 = -2;
const NO_EXPIRY: i64 = -1;

fn get_expiry(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
    origin_ms: u64,
    unit_ms: u64,
) -> Result<Reply, Reply> {
    let Some(found) = overlay.metadata(args.key())? else {
        return Ok(Reply::Number(KEY_MISSING));
    };
    let number = found.expires_at_ms.map_or(NO_EXPIRY, |at_ms| {
        let rounded = (at_ms.saturating_sub(origin_ms) + unit_ms / 2) / unit_ms;
        rounded.saturating_as::<i64>()
    });
    Ok(Reply::Number(number))
}

pub(super) fn ttl(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    get_expiry(overlay, args, overlay.now_ms, 1000)
}

pub(super) fn pttl(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    get_expiry(overlay, args, overlay.now_ms, 1)
}

pub(super) fn expiretime(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    get_expiry(overlay, args, 0, 1000)
}

pub(super) fn pexpiretime(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    get_expiry(overlay, args, 0, 1)
}
