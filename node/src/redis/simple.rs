//! The fast path for commands that map to a single operation of the store, as most commands in
//! practice do. Many such commands are executed concurrently in one batch.
//!
//! The replies must be the same as those of the general implementations in `commands`. Tests
//! compare the two.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::arguments::{Unit, is, number};
use super::asking::Answer;
use super::commands::{Condition, Setting, Words, pairs};
use super::refusals;
use super::reply::Reply;
use super::view::{FieldChange, Held, change_of_fields};
use crate::service::{Single, Worded};

/// Specifies how the result of an operation is converted into a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Says {
    Value,
    Done,
    /// `OK` if the write's condition held, and null otherwise.
    DoneOrNothing,
    /// 1 if the write's condition held, and 0 otherwise.
    Flag,
    Sum,
    /// The new value of an incremented hash field.
    FieldSum,
    /// The number of hash fields that were added or removed.
    Changed,
    /// 1 if the comparison of a transaction succeeded, and 0 otherwise.
    Held,
}

/// A command that has been translated into a single operation, with the format of its reply.
#[derive(Debug)]
pub(super) struct Simple {
    pub(super) single: Single,
    pub(super) says: Says,
}

/// Translates a command into a single operation, or returns `None` if the command cannot use the
/// fast path.
pub(super) fn of(words: &[Bytes], now_ms: u64, level: Option<kv::ReadLevel>) -> Option<Simple> {
    let (name, words) = (words.first()?, Words(words));
    let key = words.key().clone();
    let simple = |single, says| Some(Simple { single, says });
    let add = |by| simple(Single::Add(added(key.clone(), by)), Says::Sum);
    match words.0.len() {
        2 if is(name, "get") => {
            let get = kv::Get {
                key,
                level,
                ..kv::Get::default()
            };
            simple(Single::Get(get), Says::Value)
        }
        2 if is(name, "incr") => add(1),
        2 if is(name, "decr") => add(-1),
        3 if is(name, "incrby") => add(number(words.at(2)).ok()?),
        3 if is(name, "decrby") => add(number(words.at(2)).ok()?.checked_neg()?),
        2 if is(name, "del") || is(name, "unlink") => simple(deleted(key), Says::Held),
        3 if is(name, "expire") => expired(key, words, Unit::SECONDS, now_ms),
        3 if is(name, "pexpire") => expired(key, words, Unit::MILLISECONDS, now_ms),
        3.. if ["set", "setex", "psetex", "setnx"]
            .iter()
            .any(|set| is(name, set)) =>
        {
            set(key, words, now_ms)
        }
        3.. => of_fields(key, words),
        _ => None,
    }
}

/// Translates a command that writes hash fields. These writes read nothing first, so they cost the
/// same in a large hash as in a small one.
fn of_fields(key: Bytes, words: Words<'_>) -> Option<Simple> {
    let (name, field) = (words.at(0), words.at(2).clone());
    let (changes, says): (BTreeMap<Bytes, FieldChange>, _) = match words.0.len() {
        4.. if is(name, "hset") || is(name, "hmset") => {
            let puts = pairs(words)?.into_iter();
            let puts = puts.map(|(name, value)| (name.clone(), FieldChange::Put(value.clone())));
            (
                puts.collect(),
                if is(name, "hset") {
                    Says::Changed
                } else {
                    Says::Done
                },
            )
        }
        4 if is(name, "hsetnx") => (
            [(field, FieldChange::PutIfAbsent(words.at(3).clone()))].into(),
            Says::Flag,
        ),
        4 if is(name, "hincrby") => (
            [(field, FieldChange::Add(number(words.at(3)).ok()?))].into(),
            Says::FieldSum,
        ),
        _ if is(name, "hdel") => {
            let names = words.from(2).iter().cloned();
            (
                names
                    .map(|name| (name, FieldChange::Delete(true)))
                    .collect(),
                Says::Changed,
            )
        }
        _ => return None,
    };
    let single = Single::ChangeFields(change_of_fields(key, changes));
    Some(Simple { single, says })
}

fn added(key: Bytes, by: i64) -> kv::Add {
    kv::Add {
        key,
        by,
        ..kv::Add::default()
    }
}

fn deleted(key: Bytes) -> Single {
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
    Single::Transact(kv::Transact {
        compare: vec![kv::Compare {
            compare: Some(compare),
        }],
        then: vec![action(delete)],
        otherwise: vec![action(get)],
        op_id: None,
    })
}

/// Translates `EXPIRE` or `PEXPIRE`. Returns `None` if the expiry time has passed, because the
/// command is then a delete and runs as a transaction.
fn expired(key: Bytes, words: Words<'_>, unit: Unit, now_ms: u64) -> Option<Simple> {
    let expires_at_ms = u64::try_from(unit.at_ms(words.at(2), now_ms).ok()??).ok()?;
    (expires_at_ms > now_ms).then(|| Simple {
        single: Single::Expire(kv::Expire {
            key,
            expires_at_ms,
            ..kv::Expire::default()
        }),
        says: Says::Flag,
    })
}

fn set(key: Bytes, words: Words<'_>, now_ms: u64) -> Option<Simple> {
    let (setting, value) = Setting::read(words, now_ms).ok()?;
    let intent = match setting.condition {
        Condition::Always => kv::Intent::Overwrite,
        Condition::IfAbsent => kv::Intent::IfAbsent,
        Condition::IfPresent | Condition::IfEqual(_) | Condition::IfNotEqual(_) => return None,
    };
    if setting.tells || setting.keeps_time {
        return None;
    }
    if setting.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
        return None;
    }
    let says = if intent == kv::Intent::Overwrite {
        Says::Done
    } else if is(words.at(0), "setnx") {
        Says::Flag
    } else {
        Says::DoneOrNothing
    };
    let put = kv::Put {
        key,
        value: value.clone(),
        intent: intent.into(),
        expires_at_ms: setting.expires_at_ms.unwrap_or(0),
        ..kv::Put::default()
    };
    Some(Simple {
        single: Single::Put(put),
        says,
    })
}

impl Says {
    /// Converts the result of an operation into the reply to its command.
    pub(super) fn reply(self, answer: Answer) -> Reply {
        let worded = match answer {
            Ok(worded) => worded,
            Err(error) => return self.refusal(&error),
        };
        match (self, worded) {
            (Self::Value, Worded::Get(get)) => match Held::read(get) {
                Held::Nothing => Reply::Nothing,
                Held::One(value) if value.fields.is_some() => refusals::wrong_type(),
                Held::One(value) => Reply::Bulk(value.bytes),
                Held::Several(versions) => refusals::conflict(versions),
            },
            (Self::Done | Self::DoneOrNothing, Worded::Write(_)) => Reply::OK,
            (Self::Flag, Worded::Write(_)) => Reply::flag(true),
            (Self::Sum | Self::FieldSum | Self::Changed, Worded::Write(write)) => {
                match write.number {
                    Some(sum) => Reply::Number(sum),
                    None => unknown_answer(),
                }
            }
            (Self::Held, Worded::Transact(done)) if !done.repeated => Reply::flag(done.succeeded),
            // A retry found that the transaction had already taken effect. The result of its
            // comparison is no longer known.
            (Self::Held, Worded::Transact(_)) => Reply::flag(true),
            _ => unknown_answer(),
        }
    }

    /// Converts an error into a reply. In Redis, a failed condition is a normal reply instead of an
    /// error.
    fn refusal(self, error: &kv::Error) -> Reply {
        match (self, error.reason.as_str()) {
            (Self::DoneOrNothing, "VERSION_MISMATCH") => Reply::Nothing,
            (Self::Flag, "VERSION_MISMATCH" | "KEY_NOT_FOUND") => Reply::flag(false),
            (Self::FieldSum, "NOT_A_NUMBER") => refusals::field_is_no_number(),
            _ => refusals::of(error),
        }
    }
}

fn unknown_answer() -> Reply {
    refusals::of(&crate::convert::Failure::unexpected_answer().into_wire())
}
