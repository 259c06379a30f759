//! What commands make of a key, and the action that does it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::held::Value;

pub(in crate::redis) type FieldChange = kv::field_change::Change;

/// How long a number or a hash lasts that goes on from what is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lasts {
    AsBefore,
    /// For ever without a time.
    Until(Option<u64>),
}

/// What becomes of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Put(Value),
    Delete,
    /// What all zones add sums up, so the sum that was seen is not written.
    Add {
        by: i64,
        lasts: Lasts,
    },
    Expire(Option<u64>),
    /// Other fields stay, whatever zones write to them meanwhile.
    Fields {
        changes: BTreeMap<Bytes, FieldChange>,
        lasts: Lasts,
    },
}

impl Change {
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            Self::Put(value) => {
                let fields = value.fields.iter().flat_map(|fields| fields.iter());
                value.bytes.len()
                    + fields
                        .map(|(name, value)| name.len() + value.len())
                        .sum::<usize>()
            }
            Self::Fields { changes, .. } => {
                let bytes =
                    |(name, change): (&Bytes, &FieldChange)| name.len() + change.encoded_len();
                changes.iter().map(bytes).sum()
            }
            Self::Delete | Self::Add { .. } | Self::Expire(_) => 0,
        }
    }
}

impl Lasts {
    fn ttl_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::AsBefore => 0,
            Self::Until(at) => ttl_ms(at, now_ms),
        }
    }
}

/// Each name once.
pub(in crate::redis) fn change_of_fields(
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

/// How long is left until then; 0: for ever.
fn ttl_ms(expires_at_ms: Option<u64>, now_ms: u64) -> u64 {
    expires_at_ms.map_or(0, |at| at.saturating_sub(now_ms).max(1))
}

pub(super) fn action(key: Bytes, change: Change, now_ms: u64) -> kv::action::Action {
    match change {
        Change::Put(Value {
            fields: Some(fields),
            expires_at_ms,
            ..
        }) => {
            let puts = fields
                .iter()
                .map(|(name, value)| (name.clone(), FieldChange::Put(value.clone())));
            kv::action::Action::ChangeFields(kv::ChangeFields {
                intent: kv::Intent::Overwrite.into(),
                ttl_ms: ttl_ms(expires_at_ms, now_ms),
                ..change_of_fields(key, puts)
            })
        }
        Change::Fields { changes, lasts } => kv::action::Action::ChangeFields(kv::ChangeFields {
            ttl_ms: lasts.ttl_ms(now_ms),
            renews: lasts != Lasts::AsBefore,
            ..change_of_fields(key, changes)
        }),
        Change::Put(value) => kv::action::Action::Put(kv::Put {
            key,
            value: value.bytes,
            intent: kv::Intent::Overwrite.into(),
            ttl_ms: ttl_ms(value.expires_at_ms, now_ms),
            ..kv::Put::default()
        }),
        Change::Delete => kv::action::Action::Delete(kv::Delete {
            key,
            intent: kv::Intent::Overwrite.into(),
            ..kv::Delete::default()
        }),
        Change::Add { by, lasts } => kv::action::Action::Add(kv::Add {
            key,
            by,
            ttl_ms: lasts.ttl_ms(now_ms),
            renews: lasts != Lasts::AsBefore,
            ..kv::Add::default()
        }),
        Change::Expire(at) => kv::action::Action::Expire(kv::Expire {
            key,
            ttl_ms: ttl_ms(at, now_ms),
            ..kv::Expire::default()
        }),
    }
}
