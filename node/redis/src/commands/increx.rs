//! `INCREX`, which adds to a number within bounds and can change its TTL.
//!
//! Its reply has the resulting value and the amount that was added, which is 0 if the sum would have left the bounds.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::parse_integer;
use meridian_proto::kv::v1 as kv;

use super::args::CommandArgs;
use super::set::parse_expiry;
use crate::overlay::{TtlChange, TxnOverlay};
use crate::protocol::arguments::{ExpiryUnit, is_keyword};
use crate::protocol::reply::Reply;
use crate::protocol::{errors, floats};

/// The arguments of an `INCREX`.
pub(crate) struct IncrexOptions {
    amount: Amount,
    /// Whether a sum outside the bounds becomes the nearest bound, instead of being rejected.
    saturates: bool,
    ttl: TtlChange,
    /// Whether a key that has a TTL keeps it (`ENX`).
    keeps_existing_ttl: bool,
}

enum Amount {
    Integer(Increment<i64>),
    Float(Increment<f64>),
}

#[derive(Clone, Copy)]
struct Increment<T> {
    by: T,
    min: Option<T>,
    max: Option<T>,
}

/// The options before their numbers are parsed, which depends on the type of the amount.
#[derive(Default)]
struct RawOptions<'a> {
    by: Option<&'a Bytes>,
    is_float: bool,
    min: Option<&'a Bytes>,
    max: Option<&'a Bytes>,
    saturates: bool,
    /// The expiry time if `unit` is set, and otherwise the option `PERSIST`.
    ttl: Option<&'a Bytes>,
    unit: Option<ExpiryUnit>,
    keeps_existing_ttl: bool,
}

/// The reply of an increment, and whether it has written the key.
type Outcome = (Reply, bool);

impl<'a> RawOptions<'a> {
    /// Returns `None` for an unknown or repeated option, and for one without its argument.
    fn parse(options: &'a [Bytes]) -> Option<Self> {
        let (mut raw, mut options) = (Self::default(), options.iter());
        while let Some(option) = options.next() {
            let is = |name| is_keyword(option, name);
            let is_repeated = if is("BYINT") || is("BYFLOAT") {
                raw.is_float = is("BYFLOAT");
                raw.by.replace(options.next()?).is_some()
            } else if is("LBOUND") {
                raw.min.replace(options.next()?).is_some()
            } else if is("UBOUND") {
                raw.max.replace(options.next()?).is_some()
            } else if is("SATURATE") {
                std::mem::replace(&mut raw.saturates, true)
            } else if is("ENX") {
                std::mem::replace(&mut raw.keeps_existing_ttl, true)
            } else if is("PERSIST") {
                raw.ttl.replace(option).is_some()
            } else {
                raw.unit = Some(ExpiryUnit::from_option(option)?);
                raw.ttl.replace(options.next()?).is_some()
            };
            if is_repeated {
                return None;
            }
        }
        Some(raw)
    }

    /// Parses the amount and the bounds with `parse`, which accepts what `expected` describes.
    fn increment<T: PartialOrd + Copy + From<u8>>(
        &self,
        parse: fn(&[u8]) -> Option<T>,
        expected: &str,
    ) -> Result<Increment<T>, Reply> {
        let number = |name: &str, text: Option<&Bytes>| {
            let invalid = || Reply::error(format!("ERR {name} is not {expected}"));
            text.map(|text| parse(text).ok_or_else(invalid)).transpose()
        };
        let by = number("Increment", self.by)?.unwrap_or_else(|| T::from(1));
        let (min, max) = (number("LBOUND", self.min)?, number("UBOUND", self.max)?);

        if min.zip(max).is_some_and(|(min, max)| min > max) {
            return Err(Reply::error("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok(Increment { by, min, max })
    }

    fn ttl_change(&self, now_ms: u64) -> Result<TtlChange, Reply> {
        match (self.ttl, self.unit) {
            (Some(time), Some(unit)) => {
                let at_ms = parse_expiry(unit, time, "increx", now_ms)?;
                Ok(TtlChange::Set(Some(at_ms)))
            }
            (Some(_), None) if self.keeps_existing_ttl => Err(errors::syntax()),
            (Some(_), None) => Ok(TtlChange::Set(None)),
            (None, _) if self.keeps_existing_ttl => {
                Err(Reply::error("ERR ENX flag requires an expiration"))
            }
            (None, _) => Ok(TtlChange::Keep),
        }
    }
}

impl IncrexOptions {
    pub(crate) fn parse(args: CommandArgs<'_>, now_ms: u64) -> Result<Self, Reply> {
        let raw = RawOptions::parse(args.tail(2)).ok_or_else(errors::syntax)?;
        let amount = if raw.is_float {
            let increment = raw.increment(floats::parse, "a valid float")?;
            if increment.by.is_infinite() {
                return Err(Reply::error("ERR BYFLOAT increment cannot be Infinity"));
            }
            Amount::Float(increment)
        } else {
            Amount::Integer(raw.increment(parse_integer, "an integer or out of range")?)
        };

        Ok(Self {
            amount,
            saturates: raw.saturates,
            ttl: raw.ttl_change(now_ms)?,
            keeps_existing_ttl: raw.keeps_existing_ttl,
        })
    }

    /// Returns the command as one increment of `key` with its bounds, unless it must read the key first or deletes it.
    pub(crate) fn to_add(&self, key: Bytes, now_ms: u64) -> Option<(kv::Add, Option<kv::Bounds>)> {
        let Amount::Integer(increment) = self.amount else {
            return None;
        };
        let has_expired = matches!(self.ttl, TtlChange::Set(Some(at_ms)) if at_ms <= now_ms);
        let is_blind = !self.saturates && !self.keeps_existing_ttl && !has_expired;
        is_blind.then(|| (self.ttl.to_add(key, increment.by), increment.bounds()))
    }
}

impl Increment<i64> {
    fn bounds(self) -> Option<kv::Bounds> {
        let Self { min, max, .. } = self;
        min.or(max).map(|_| kv::Bounds {
            field: None,
            min,
            max,
        })
    }
}

pub(super) fn increx(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let (key, options) = (args.key(), IncrexOptions::parse(args, overlay.now_ms)?);
    let (reply, is_written) = match options.amount {
        Amount::Integer(increment) => add_integer(overlay, key, increment, options.saturates)?,
        Amount::Float(increment) => add_float(overlay, key, increment, options.saturates)?,
    };

    if let (TtlChange::Set(expires_at_ms), true) = (options.ttl, is_written)
        && let Some(sum) = overlay.metadata(key)?
        && !(options.keeps_existing_ttl && sum.expires_at_ms.is_some())
    {
        overlay.expire(key, sum, expires_at_ms);
    }
    Ok(reply)
}

/// Returns the reply of an `INCREX` that has added `applied`, and left the integer `value`.
pub(crate) fn integer_reply(value: i64, applied: i64) -> Reply {
    Reply::List(vec![Reply::Number(value), Reply::Number(applied)])
}

fn add_integer(
    overlay: &mut TxnOverlay,
    key: &Bytes,
    increment: Increment<i64>,
    saturates: bool,
) -> Result<Outcome, Reply> {
    let found = overlay.string_value(key)?;
    let value = found.map_or(Some(0), |found| parse_integer(&found.bytes));
    let value = value.ok_or_else(errors::not_a_number)?;

    let exact = i128::from(value) + i128::from(increment.by);
    let sum = exact.saturating_as::<i64>().clamp(
        increment.min.unwrap_or(i64::MIN),
        increment.max.unwrap_or(i64::MAX),
    );
    if i128::from(sum) != exact && !saturates {
        return Ok((integer_reply(value, 0), false));
    }

    let overflow = || Reply::error("ERR applied increment would overflow");
    let applied = sum.checked_sub(value).ok_or_else(overflow)?;
    overlay.add(key, applied)?;
    if let Some(bounds) = increment.bounds() {
        overlay.set_bounds(key, bounds);
    }
    Ok((integer_reply(sum, applied), true))
}

fn add_float(
    overlay: &mut TxnOverlay,
    key: &Bytes,
    increment: Increment<f64>,
    saturates: bool,
) -> Result<Outcome, Reply> {
    super::floats::check_allowed(overlay)?;
    let found = overlay.string_value(key)?;
    let value = found
        .as_ref()
        .map_or(Ok(0.0), |found| floats::parse_argument(&found.bytes))?;

    let exact = floats::add(value, increment.by)?;
    let number = floats::parse_argument(&exact)?;
    let passed_min = increment.min.filter(|min| number < *min);
    let passed_max = increment.max.filter(|max| number > *max);
    let (sum, applied, is_written) = match passed_min.or(passed_max) {
        None => (exact, floats::add(increment.by, 0.0)?, true),
        Some(bound) if saturates => (floats::add(bound, 0.0)?, floats::add(bound, -value)?, true),
        Some(_) => (floats::add(value, 0.0)?, "0".into(), false),
    };

    let double = |text: &Bytes| Reply::Double(text.escape_ascii().to_string());
    let reply = Reply::List(vec![double(&sum), double(&applied)]);
    if is_written {
        overlay.put(key, sum, found.and_then(|found| found.expires_at_ms));
    }
    Ok((reply, is_written))
}
