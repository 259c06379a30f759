//! The fast path for commands that map to a single operation of the store, as most commands in
//! practice do.
//!
//! The replies must be the same as those of the general implementations in `commands`. Tests
//! compare the two.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use crate::backend::OpResult;
use crate::commands::increx::{IncrexOptions, integer_reply};
use crate::commands::{
    CommandArgs, MemberCommand, MemberFormat, SetCondition, SetOptions, failure_reply, field_pairs,
    parse_member_command,
};
use crate::overlay::{FieldChange, StoredValue, TtlChange, bounded_add, change_fields_op};
use crate::protocol::arguments::{ExpiryUnit, is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;
use crate::random_seed::random_seed;

/// Specifies how the result of an operation is converted into a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyFormat {
    Value,
    StatusOk,
    /// `OK` if the write's condition held, and null otherwise.
    OkOrNull,
    /// 1 if the write's condition held, and 0 otherwise.
    ConditionHeld,
    Sum,
    /// The sum and this amount, or the unchanged value and 0 if the sum is out of bounds.
    SumAndAmount(i64),
    /// The new value of an incremented hash field.
    FieldSum,
    /// The number of hash fields that were added or removed.
    ChangedFields,
    /// 1 if the comparison of the transaction that implements the command held (for `DEL`, if the
    /// key existed), and 0 otherwise.
    ComparisonHeld,
    /// The results of operations on a set, a sorted set or a list.
    Members(MemberFormat),
}

/// A command that has been translated into a single operation, with the format of its reply.
#[derive(Debug)]
pub(crate) struct FastPathCommand {
    pub(crate) op: ShardOp,
    pub(crate) format: ReplyFormat,
}

/// Translates a Redis command into a single operation of the store, or returns `None` if the
/// command needs its general implementation.
pub(super) fn translate(
    args: &[Bytes],
    now_ms: u64,
    level: Option<kv::ReadLevel>,
) -> Option<FastPathCommand> {
    let (name, args) = (args.first()?, CommandArgs(args));
    let key = args.key().clone();
    let fast = |op, format| Some(FastPathCommand { op, format });
    let add = |by| {
        fast(
            ShardOp::Client(Operation::Add(TtlChange::Keep.to_add(key.clone(), by))),
            ReplyFormat::Sum,
        )
    };
    match args.0.len() {
        2 if is_keyword(name, "get") => {
            let get = kv::Get {
                key,
                level,
                ..kv::Get::default()
            };
            fast(ShardOp::Client(Operation::Get(get)), ReplyFormat::Value)
        }
        2 if is_keyword(name, "incr") => add(1),
        2 if is_keyword(name, "decr") => add(-1),
        3 if is_keyword(name, "incrby") => add(parse_integer(args.at(2)).ok()?),
        3 if is_keyword(name, "decrby") => add(parse_integer(args.at(2)).ok()?.checked_neg()?),
        2.. if is_keyword(name, "increx") => translate_increx(key, args, now_ms),
        2 if is_keyword(name, "del") || is_keyword(name, "unlink") => {
            fast(delete_op(key), ReplyFormat::ComparisonHeld)
        }
        3 if is_keyword(name, "expire") => translate_expire(key, args, ExpiryUnit::SECONDS, now_ms),
        3 if is_keyword(name, "pexpire") => {
            translate_expire(key, args, ExpiryUnit::MILLISECONDS, now_ms)
        }
        3.. if ["set", "setex", "psetex", "setnx"]
            .iter()
            .any(|set| is_keyword(name, set)) =>
        {
            translate_set(key, args, now_ms)
        }
        3.. if matches!(name.first(), Some(b'h' | b'H')) => translate_hash_write(key, args),
        _ => translate_member_command(key, args, level),
    }
}

/// Translates a command for a set, a sorted set or a list. The removal of a range may need several writes.
fn translate_member_command(
    key: Bytes,
    args: CommandArgs<'_>,
    level: Option<kv::ReadLevel>,
) -> Option<FastPathCommand> {
    let spec =
        crate::commands::lookup(args.at(0)).filter(|spec| spec.accepts_arg_count(args.0.len()))?;
    let MemberCommand { ops, format } =
        parse_member_command(spec.name, args, random_seed()).ok()??;
    if ops.iter().any(super::range_removal::is_range_removal) {
        return None;
    }
    let op = if ops.iter().any(kv::MemberOp::is_write) {
        ShardOp::Client(Operation::ChangeMembers(kv::ChangeMembers {
            key,
            ops,
            ..kv::ChangeMembers::default()
        }))
    } else {
        ShardOp::Client(Operation::Get(kv::Get {
            key,
            level,
            members: ops,
            ..kv::Get::default()
        }))
    };
    Some(FastPathCommand {
        op,
        format: ReplyFormat::Members(format),
    })
}

/// Translates a command that writes hash fields. These writes read nothing first, so they cost the
/// same in a large hash as in a small one.
fn translate_hash_write(key: Bytes, args: CommandArgs<'_>) -> Option<FastPathCommand> {
    let (name, field) = (args.at(0), args.at(2).clone());
    let (changes, format): (BTreeMap<Bytes, FieldChange>, _) = match args.0.len() {
        4.. if is_keyword(name, "hset") || is_keyword(name, "hmset") => {
            let puts = field_pairs(args)?.into_iter();
            let puts = puts.map(|(name, value)| (name.clone(), FieldChange::Put(value.clone())));
            (
                puts.collect(),
                if is_keyword(name, "hset") {
                    ReplyFormat::ChangedFields
                } else {
                    ReplyFormat::StatusOk
                },
            )
        }
        4 if is_keyword(name, "hsetnx") => (
            [(field, FieldChange::PutIfAbsent(args.at(3).clone()))].into(),
            ReplyFormat::ConditionHeld,
        ),
        4 if is_keyword(name, "hincrby") => (
            [(field, FieldChange::Add(parse_integer(args.at(3)).ok()?))].into(),
            ReplyFormat::FieldSum,
        ),
        _ if is_keyword(name, "hdel") => {
            let names = args.tail(2).iter().cloned();
            (
                names
                    .map(|name| (name, FieldChange::Delete(true)))
                    .collect(),
                ReplyFormat::ChangedFields,
            )
        }
        _ => return None,
    };
    let op = ShardOp::Client(Operation::ChangeFields(change_fields_op(key, changes)));
    Some(FastPathCommand { op, format })
}

fn translate_increx(key: Bytes, args: CommandArgs<'_>, now_ms: u64) -> Option<FastPathCommand> {
    let (add, bounds) = IncrexOptions::parse(args, now_ms)
        .ok()?
        .to_add(key, now_ms)?;
    Some(FastPathCommand {
        format: ReplyFormat::SumAndAmount(add.by),
        op: ShardOp::Client(match bounds {
            Some(bounds) => Operation::BoundedWrite(bounded_add(add, bounds)),
            None => Operation::Add(add),
        }),
    })
}

fn delete_op(key: Bytes) -> ShardOp {
    let compare = kv::compare::Compare::Exists(key.clone());
    let delete = kv::action::Action::Delete(kv::Delete {
        key: key.clone(),
        intent: kv::Intent::Overwrite.into(),
        ..kv::Delete::default()
    });
    let get = kv::action::Action::Get(kv::Get {
        key,
        ..kv::Get::default()
    });
    let action = |action| kv::Action {
        action: Some(action),
    };
    ShardOp::Client(Operation::Transact(kv::Transact {
        compare: vec![kv::Compare {
            compare: Some(compare),
        }],
        then: vec![action(delete)],
        otherwise: vec![action(get)],
        op_id: None,
    }))
}

/// Translates `EXPIRE` or `PEXPIRE`. Returns `None` if the expiry time has passed, because the
/// command is then a delete and runs as a transaction.
fn translate_expire(
    key: Bytes,
    args: CommandArgs<'_>,
    unit: ExpiryUnit,
    now_ms: u64,
) -> Option<FastPathCommand> {
    let expires_at_ms = u64::try_from(unit.to_unix_ms(args.at(2), now_ms).ok()??).ok()?;
    (expires_at_ms > now_ms).then(|| FastPathCommand {
        op: ShardOp::Client(Operation::Expire(kv::Expire {
            key,
            expires_at_ms,
            ..kv::Expire::default()
        })),
        format: ReplyFormat::ConditionHeld,
    })
}

fn translate_set(key: Bytes, args: CommandArgs<'_>, now_ms: u64) -> Option<FastPathCommand> {
    let (options, value) = SetOptions::parse(args, now_ms).ok()?;
    let intent = match options.condition {
        SetCondition::Always => kv::Intent::Overwrite,
        SetCondition::IfAbsent => kv::Intent::IfAbsent,
        SetCondition::IfPresent | SetCondition::IfEqual(_) | SetCondition::IfNotEqual(_) => {
            return None;
        }
    };
    if options.returns_old || options.keeps_ttl {
        return None;
    }
    if options.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
        return None;
    }
    let format = if intent == kv::Intent::Overwrite {
        ReplyFormat::StatusOk
    } else if is_keyword(args.at(0), "setnx") {
        ReplyFormat::ConditionHeld
    } else {
        ReplyFormat::OkOrNull
    };
    let put = kv::Put {
        key,
        value: value.clone(),
        intent: intent.into(),
        expires_at_ms: options.expires_at_ms.unwrap_or(0),
        ..kv::Put::default()
    };
    Some(FastPathCommand {
        op: ShardOp::Client(Operation::Put(put)),
        format,
    })
}

impl ReplyFormat {
    /// Converts the result of an operation into the reply to its command.
    pub(crate) fn to_reply(self, result: OpResult) -> Reply {
        let response = match result {
            Ok(response) => response,
            Err(error) => return self.error_to_reply(&error),
        };
        match (self, response) {
            (Self::Value, WireResponse::Get(get)) => value_reply(StoredValue::from_response(get)),
            (
                Self::Members(format),
                WireResponse::Get(kv::GetResponse { results, .. })
                | WireResponse::Write(kv::WriteResponse { results, .. }),
            ) => format.to_reply(results),
            (Self::StatusOk | Self::OkOrNull, WireResponse::Write(_)) => Reply::OK,
            (Self::ConditionHeld, WireResponse::Write(_)) => Reply::flag(true),
            (Self::Sum | Self::FieldSum | Self::ChangedFields, WireResponse::Write(write)) => {
                match write.number {
                    Some(sum) => Reply::Number(sum),
                    None => unexpected_response(),
                }
            }
            (Self::SumAndAmount(by), WireResponse::Write(write)) => write
                .number
                .map_or_else(unexpected_response, |sum| integer_reply(sum, by)),
            (Self::ComparisonHeld, WireResponse::Transact(txn)) if !txn.repeated => {
                Reply::flag(txn.succeeded)
            }
            // A retry found that the transaction had already taken effect. The result of its
            // comparison is no longer known.
            (Self::ComparisonHeld, WireResponse::Transact(_)) => Reply::flag(true),
            _ => unexpected_response(),
        }
    }

    /// Converts an error into a reply. In Redis, a failed condition is a normal reply instead of an
    /// error.
    fn error_to_reply(self, error: &kv::Error) -> Reply {
        match (self, error.reason.as_str()) {
            (Self::OkOrNull, "VERSION_MISMATCH") => Reply::Null,
            (Self::ConditionHeld, "VERSION_MISMATCH" | "KEY_NOT_FOUND") => Reply::flag(false),
            (Self::Members(_), reason) => {
                failure_reply(reason).unwrap_or_else(|| errors::from_service(error))
            }
            (Self::FieldSum, "NOT_A_NUMBER") => errors::field_not_a_number(),
            (Self::SumAndAmount(_), "OUT_OF_BOUNDS") if error.effect() == kv::Effect::None => {
                let value = error
                    .metadata
                    .get("value")
                    .and_then(|text| text.parse().ok());
                value.map_or_else(unexpected_response, |value| integer_reply(value, 0))
            }
            _ => errors::from_service(error),
        }
    }
}

/// Returns the reply of `GET`.
pub(super) fn value_reply(stored: StoredValue) -> Reply {
    match stored {
        StoredValue::Absent => Reply::Null,
        StoredValue::Present(value) if !value.is_string() => errors::wrong_type(),
        StoredValue::Present(value) => Reply::Bulk(value.bytes),
        StoredValue::Conflict(versions) => errors::conflict(versions),
    }
}

fn unexpected_response() -> Reply {
    errors::from_service(
        &meridian_node_server::api_error::ApiError::unexpected_response().into_wire(),
    )
}
