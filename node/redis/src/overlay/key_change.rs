//! A transaction's buffered change to one key, and its conversion into a write of the commit
//! request.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::stored_value::RedisValue;

pub(crate) type FieldChange = kv::field_change::Change;

/// Specifies what happens to the TTL of a counter or a hash that is updated instead of replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TtlChange {
    Keep,
    /// Sets the expiry time, or removes the TTL if the time is `None`.
    Set(Option<u64>),
}

/// The combined effect of a transaction's commands on one key.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum KeyChange {
    Put(RedisValue),
    Delete,
    /// An increment. It is committed as an add instead of a put of the sum, so that concurrent
    /// increments from all zones are summed.
    Add {
        by: i64,
        ttl: TtlChange,
    },
    Expire(Option<u64>),
    /// Changes to some fields of a hash. The other fields are not written, so concurrent writes to
    /// them in any zone are preserved.
    Fields {
        changes: BTreeMap<Bytes, FieldChange>,
        ttl: TtlChange,
    },
    /// Operations on a set, a sorted set or a list, which the commit evaluates again.
    Members {
        ops: Vec<kv::MemberOp>,
        /// Whether they start from an empty collection, which replaces the stored value.
        replaces: bool,
        ttl: TtlChange,
    },
}

impl KeyChange {
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            Self::Put(value) => value.size_bytes(),
            Self::Fields { changes, .. } => {
                let bytes =
                    |(name, change): (&Bytes, &FieldChange)| name.len() + change.encoded_len();
                changes.iter().map(bytes).sum()
            }
            Self::Members { ops, .. } => ops.iter().map(prost::Message::encoded_len).sum(),
            Self::Delete | Self::Add { .. } | Self::Expire(_) => 0,
        }
    }
}

impl TtlChange {
    /// Returns the expiry time in the form that the `KvService` expects, where 0 means none.
    fn expires_at_ms(self) -> u64 {
        match self {
            Self::Keep => 0,
            Self::Set(at) => at.unwrap_or(0),
        }
    }

    /// Returns the increment of `key` that makes this change.
    pub(crate) fn to_add(self, key: Bytes, by: i64) -> kv::Add {
        kv::Add {
            key,
            by,
            expires_at_ms: self.expires_at_ms(),
            renews: self != Self::Keep,
            ..kv::Add::default()
        }
    }
}

/// Builds the operation that applies `add` only if the sum lies within `bounds`.
pub(crate) fn bounded_add(add: kv::Add, bounds: kv::Bounds) -> kv::BoundedWrite {
    kv::BoundedWrite {
        write: Some(kv::bounded_write::Write::Add(add)),
        bounds: vec![bounds],
    }
}

/// Builds the operation that applies `changes` to the fields of `key`. Each field name must occur
/// only once.
pub(crate) fn change_fields_op(
    key: Bytes,
    changes: impl IntoIterator<Item = (Bytes, FieldChange)>,
) -> kv::ChangeFields {
    let field = |(name, change)| kv::FieldChange {
        name,
        change: Some(change),
    };
    kv::ChangeFields {
        key,
        fields: changes.into_iter().map(field).collect(),
        ..kv::ChangeFields::default()
    }
}

/// Converts a buffered change to `key` into a write of the commit request. Expiry times are
/// absolute, so the time that a commit takes does not extend them.
pub(super) fn action(key: Bytes, change: KeyChange, merges_if_equal: bool) -> kv::action::Action {
    match change {
        KeyChange::Put(RedisValue {
            fields: Some(fields),
            expires_at_ms,
            ..
        }) => {
            let puts = fields
                .iter()
                .map(|(name, value)| (name.clone(), FieldChange::Put(value.clone())));
            kv::action::Action::ChangeFields(kv::ChangeFields {
                intent: kv::Intent::Overwrite.into(),
                expires_at_ms: expires_at_ms.unwrap_or(0),
                merges_if_equal,
                ..change_fields_op(key, puts)
            })
        }
        KeyChange::Fields { changes, ttl } => kv::action::Action::ChangeFields(kv::ChangeFields {
            expires_at_ms: ttl.expires_at_ms(),
            renews: ttl != TtlChange::Keep,
            merges_if_equal,
            ..change_fields_op(key, changes)
        }),
        KeyChange::Members { ops, replaces, ttl } => {
            kv::action::Action::ChangeMembers(kv::ChangeMembers {
                key,
                ops,
                intent: if replaces {
                    kv::Intent::Overwrite
                } else {
                    kv::Intent::Blind
                }
                .into(),
                expires_at_ms: ttl.expires_at_ms(),
                renews: ttl != TtlChange::Keep,
                ..kv::ChangeMembers::default()
            })
        }
        KeyChange::Put(value) => kv::action::Action::Put(kv::Put {
            key,
            value: value.bytes,
            intent: kv::Intent::Overwrite.into(),
            expires_at_ms: value.expires_at_ms.unwrap_or(0),
            merges_if_equal,
            ..kv::Put::default()
        }),
        KeyChange::Delete => kv::action::Action::Delete(kv::Delete {
            key,
            intent: kv::Intent::Overwrite.into(),
            ..kv::Delete::default()
        }),
        KeyChange::Add { by, ttl } => kv::action::Action::Add(ttl.to_add(key, by)),
        KeyChange::Expire(at) => kv::action::Action::Expire(kv::Expire {
            key,
            expires_at_ms: at.unwrap_or(0),
            ..kv::Expire::default()
        }),
    }
}
